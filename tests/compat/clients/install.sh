#!/bin/sh
# Usage: install.sh DIR
# Installs the pinned third-party clients in DIR, then lints the programs that use them and puts those there too.
set -eu
mkdir -p "$1"
dir=$(cd "$1" && pwd)
cd "$(dirname "$0")"

for tool in "python3:Python 3.15" "javac:Java 25" "mvn:Maven 3.10" "npm:Node.js 26"; do
    command -v "${tool%:*}" >/dev/null || { echo "${tool%:*} is missing: install ${tool#*:}" >&2; exit 1; }
done
ln -sf "$(python3 -c 'import sys; print(sys.executable)')" "$dir/python3"
ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || { echo "PostgreSQL is missing: install the Debian package postgresql" >&2; exit 1; }

# Usage: install_if_changed NAME PINS COMMAND...
# Runs COMMAND to fill DIR/NAME, unless that was last filled from the same file PINS.
install_if_changed() {
    name=$1 pins=$2
    shift 2
    if ! cmp -s "$pins" "$dir/$name.installed"; then
        rm -rf "${dir:?}/$name" "$dir/$name.installed"
        mkdir "$dir/$name"
        "$@"
        cp "$pins" "$dir/$name.installed"
    fi
}

pip_install() {
    python3 -m pip install --root-user-action=ignore --quiet --disable-pip-version-check --no-deps --target "$dir/$name" --requirement "$pins"
}

maven_install() {
    mvn --batch-mode --quiet --file "$pins" -Dmaven.repo.local="$dir/maven" -DoutputDirectory="$dir/$name" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
}

npm_install() {
    cp node/package.json "$pins" "$dir/$name"
    (cd "$dir/$name" && npm ci --engine-strict --ignore-scripts --no-audit --no-fund)
}

install_if_changed python python/requirements.txt pip_install
install_if_changed python-lint python/requirements-lint.txt pip_install
"$dir/python-lint/bin/ruff" check --no-cache python
"$dir/python-lint/bin/ruff" format --no-cache --check python
PYTHONPATH=$dir/python:$dir/python-lint python3 -s -m mypy --strict --cache-dir "$dir/mypy" python/use_etcd3gw.py
cp python/use_etcd3gw.py "$dir"

install_if_changed java java/pom.xml maven_install
javac --release 25 -Xlint:all -Werror -classpath "$dir/java/*" -d "$dir/java" java/UseJetcd.java

install_if_changed node node/package-lock.json npm_install
cp node/*.js "$dir/node"
(cd "$dir/node" && node_modules/.bin/eslint --max-warnings 0 .)
