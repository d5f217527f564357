#!/bin/sh
# Packages a binary as an archive, a Debian package and a container image, in target/dist. The output is reproducible: the same
# binary and commit give the same bytes.
#
# Usage: pack.sh NAME BINARY, with a NAME from cross/targets.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
name=${1:?usage: pack.sh NAME BINARY}
binary=${2:?usage: pack.sh NAME BINARY}
cd "$root"
dist=${CARGO_TARGET_DIR:-target}/dist
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
# All timestamps are the commit's.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(cross/commit.sh | cut -d' ' -f2)}
export SOURCE_DATE_EPOCH TZ=UTC LC_ALL=C
read -r _ target debian platform _ <<EOF
$(grep "^$name " cross/targets)
EOF
mkdir -p "$dist"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# put MODE SOURCE DESTINATION: copies a file into the work directory.
put() {
    install -D -m "$1" "$2" "$work/$3"
}

# fill SOURCE DESTINATION: copies a template, and substitutes its @VARIABLES@.
fill() {
    mkdir -p "$(dirname "$work/$2")"
    sed "s/@NAME@/$name/g; s/@VERSION@/$version/g; s/@ARCHITECTURE@/${debian%%-*}/g; s/@SIZE@/$size/g;
        s/@DATE@/$date/g; s/@DAY@/$day/g; s|@RELAXED_PREFIXES@|$relaxed_prefixes|g" "$1" >"$work/$2"
}

# guides FOLDER: copies the pages that README.md links to, and the files that those pages use.
guides() {
    for guide in ARCHITECTURE.md CONTRIBUTING.md cross/README.md docs/*.md docs/internals/*.md docs/img/* docs/moving.sh docs/ansible.yml docs/monitoring/alerts.yml docs/monitoring/dashboard.json; do
        put 644 "$guide" "$1/$guide"
    done
}

# reset_times FOLDER: sets all modification times to the commit's.
reset_times() {
    find "$work/$1" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
}

size=$(($(stat -c %s "$binary") / 1024 + 200))
date=$(date -d "@$SOURCE_DATE_EPOCH" '+%B %-d, %Y')
day=$(date -R -d "@$SOURCE_DATE_EPOCH")
relaxed_prefixes=$(grep ^ETCD_RELAXED_PREFIXES= src/commands/board/model/service/low_wear.env)
python3 package/notices.py "$target" >"$work/notices"

folder=bramble-$version-$name-linux
put 755 "$binary" "$folder/bramble"
for text in README.md CHANGELOG.md LICENSE systemd/bramble* package/bramble.default package/completion.bash; do
    put 644 "$text" "$folder/$(basename "$text")"
done
put 644 systemd/k3s.service.d/bramble-copy.conf "$folder/bramble-copy.conf"
put 644 "$work/notices" "$folder/THIRD-PARTY"
guides "$folder"
fill package/bramble.1 "$folder/bramble.1"
chmod 644 "$work/$folder/bramble.1"
reset_times "$folder"
tar -C "$work" --format=ustar --sort=name --owner=0 --group=0 --numeric-owner -cf - "$folder" | gzip -9n >"$dist/$folder.tar.gz"
echo "$dist/$folder.tar.gz"

package/image.sh "$binary" "$platform" "$dist/bramble-$version-$name-image.tar"

put 755 "$binary" deb/usr/bin/bramble
for unit in systemd/bramble* systemd/k3s.service.d/*; do
    put 644 "$unit" "deb/lib/systemd/system/${unit#*/}"
done
put 644 package/bramble.default deb/etc/default/bramble
put 644 package/completion.bash deb/usr/share/bash-completion/completions/bramble
put 644 README.md deb/usr/share/doc/bramble/README.md
put 644 CHANGELOG.md deb/usr/share/doc/bramble/CHANGELOG.md
guides deb/usr/share/doc/bramble
fill package/deb/changelog debian
gzip -9n <"$work/debian" >"$work/changelog"
put 644 "$work/changelog" deb/usr/share/doc/bramble/changelog.gz
cat LICENSE "$work/notices" >"$work/copyright"
put 644 "$work/copyright" deb/usr/share/doc/bramble/copyright
gzip -9n <"$work/$folder/bramble.1" >"$work/manual"
put 644 "$work/manual" deb/usr/share/man/man1/bramble.1.gz
put 644 package/deb/overrides deb/usr/share/lintian/overrides/bramble
for script in preinst postinst prerm postrm control; do
    fill "package/deb/$script" "deb/DEBIAN/$script"
done
echo /etc/default/bramble >"$work/deb/DEBIAN/conffiles"
chmod 755 "$work"/deb/DEBIAN/p*
chmod 644 "$work"/deb/DEBIAN/c*
find "$work/deb" -type d -exec chmod 755 {} +
reset_times deb
# Before 1.21.9, as on Ubuntu 22.04, dpkg ignores this variable but rejects the corresponding option.
DPKG_DEB_THREADS_MAX=1 dpkg-deb -Zxz --root-owner-group --build "$work/deb" "$dist/bramble_${version}_$debian.deb" >/dev/null
echo "$dist/bramble_${version}_$debian.deb"
