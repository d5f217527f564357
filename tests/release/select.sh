#!/usr/bin/env bash
# Prints the release stages that the changes since a commit can affect, and the reasons on stderr. The table is in the file `paths`.
# Usage, in the repository: select.sh COMMIT STAGE..., with the stages that `all` stands for.
set -euo pipefail

table=$(dirname "$0")/paths
commit=$(git rev-parse --quiet --verify --end-of-options "$1^{commit}") ||
    { echo "cannot select the release stages: $1 is not a commit of this repository" >&2 && exit 2; }
mapfile -t rows < <(grep -v -e '^#' -e '^$' "$table")

# Sets `stages` from the first row that matches a path.
look_up() {
    local row
    for row in "${rows[@]}"; do
        # shellcheck disable=SC2053 # the row starts with a pattern
        if [[ $1 == ${row%% *} ]]; then
            read -r _ stages <<<"$row"
            return
        fi
    done
    stages=all
}

changed=$(git diff --name-only --no-renames "$commit" -- && git ls-files --others --exclude-standard)
selected=()
while read -r path; do
    [ -n "$path" ] || continue
    look_up "$path"
    echo "$path selects: $stages" >&2
    case $stages in
    none) ;;
    all) selected+=("${@:2}") ;;
    *) selected+=("$stages") ;;
    esac
done <<<"$changed"
echo "${selected[*]}" | xargs -n 1 | sort -u | xargs
