#!/bin/bash
# Fills `files` in the lab's folder, which has the folders `programs` and `records`: `publish.sh ROOT CHECKOUT VERSION`.
set -euo pipefail
root=$1 checkout=$2 version=$3

cp -r "$root"/{debian,rootfs.tar.xz} files/
DPKG_DEB_COMPRESSOR_LEVEL=1 "$checkout/deploy/build-packages" --programs "$PWD/programs" --no-rpm --version "$version" "$PWD/files/debian"
read -ra preinstalled <"$root/recommended"
for package in "${preinstalled[@]}"; do
    dpkg-deb --field files/debian/quorate_*.deb Depends Recommends | grep -w "$package" ||
        { echo "the machines have $package, which the package does not bring; change tests/roots/server.sh" >&2; exit 1; }
done

# This system writes a record a second. Its shutdown takes longer than a lease, and ends with a record of HOST-end.
sed -i 's/$/ 1/' records/etc/inittab
echo '::shutdown:/bin/sh /etc/shutdown' >>records/etc/inittab
cat >records/etc/shutdown <<'END'
sleep 12
mkdir -p /data/end
/bin/records "$(hostname)-end" /data/end 100 &
until grep -q nanosleep /proc/$!/wchan; do sleep 0.2; done
END
tar -C records -cf files/records.tar .
rm -r programs records

cd files
size() { stat -c %s "$1"; }
sha256() { sha256sum "$1" | cut -c-64; }
for deb in debian/*.deb; do
    name=${deb//%/}
    [ "$name" = "$deb" ] || mv "$deb" "$name"
    dpkg-deb --field "$name"
    printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "${name#*/}" "$(size "$name")" "$(sha256 "$name")"
done >debian/Packages
printf 'Date: Sat, 01 Jan 2000 00:00:00 UTC\nSHA256:\n %s %s Packages\n' "$(sha256 debian/Packages)" "$(size debian/Packages)" >debian/Release
echo '{"index": {"images": {"datatype": "image-downloads", "path": "streams/v1/images.json"}}}' >streams/v1/index.json
cat >streams/v1/images.json <<END
{"products": {"debian:trixie:amd64:default": {
    "aliases": "debian/trixie,debian/13", "arch": "amd64", "os": "Debian", "release": "trixie", "variant": "default",
    "versions": {"20260318_07:42": {"items": {"root.tar.xz": {
        "ftype": "root.tar.xz", "path": "rootfs.tar.xz", "size": $(size rootfs.tar.xz), "sha256": "$(sha256 rootfs.tar.xz)"
    }}}}
}}}
END
