#!/bin/sh
# Prints install.sh with the address of its release. Usage: fill-installer.sh [URL]. Without a URL, its users must name a source.
set -eu

url=${1:-}
# The URL ends up in a sed replacement and in a shell string.
if [ -n "$url" ] && ! expr "$url" : 'https\{0,1\}://[][A-Za-z0-9:/._~%+@-]\{1,\}$' >/dev/null; then
    echo "package/fill-installer.sh: $url is not the http or https URL of a directory, without a query or special characters" >&2
    exit 1
fi
sed "s|^RELEASE_URL=\$|RELEASE_URL='$url'|" "$(dirname "$0")/install.sh"
