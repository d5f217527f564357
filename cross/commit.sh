#!/bin/sh
# Prints the source's commit and its time in seconds, also without git. If the commit is unknown, it prints `unknown` and the
# time of Cargo.toml.
set -eu

cd "$(dirname "$0")/.."
# `git archive` fills this in (.gitattributes), so an archive builds the same bytes as a clone.
# shellcheck disable=SC2016
archived='$Format:%H %ct$'

case $archived in
[0-9a-f]*) echo "$archived" ;;
# Without --git-dir, git would find a repository that merely contains this directory.
*) git --git-dir=.git log -1 --no-show-signature --format='%H %ct' 2>/dev/null || echo "unknown $(date -r Cargo.toml +%s)" ;;
esac
