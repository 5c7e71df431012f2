#!/bin/bash
# Copies the files of machine.sh from the folder $1 to the current one, and adds the kernel of Debian 13's backports.
# Machines boot that one. Both kernels are installed on the disk.
set -euo pipefail
# The kernel's packages are only unpacked: they would build an initial RAM disk, which takes minutes.
# shellcheck disable=SC2016 # the shell of the hook expands that
mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --skip=cleanup/apt \
    --setup-hook='sed -n "1s/ trixie / trixie-backports /p" "$1/etc/apt/sources.list" >"$1/etc/apt/sources.list.d/backports.list"' \
    --customize-hook='chroot "$1" sh -ec "cd /srv
        version=\$(apt-cache depends linux-image-amd64/trixie-backports | sed -n \"s/.*Depends: linux-image-//p\")
        apt-get download -qq linux-base-\$version linux-binary-\$version linux-modules-\$version"' \
    trixie tree
for package in tree/srv/*.deb; do dpkg -x "$package" kernel; done
mv "$(find kernel -type f -name 'vmlinuz*' -print -quit)" vmlinuz
modules=$(realpath kernel/usr/lib/modules/*)
version=${modules##*/}
rm -r "$modules"/kernel/{sound,drivers/{gpu,iio,infiniband,media,net/{ethernet,wireless},staging,usb}}
# An emulated machine would take seconds to unpack each of the larger ones.
find "$modules" -name '*.xz' -print0 | xargs -0 -P "$(nproc)" -n 100 xz -d

cp --sparse=always --reflink=auto "$1/disk" "$1/busybox" .
mkdir root ram
(cd ram && ../busybox cpio -i -d 2>/dev/null) <"$1/initrd"
rm ram/modules/*
unshare --mount bash -euo pipefail -s "$modules" "$version" <<'END'
mount -o loop disk root
mv "$1" root/usr/lib/modules/
cp vmlinuz "root/boot/vmlinuz-$2"
chroot root depmod "$2"
chroot root modprobe -S "$2" -a --show-depends virtio_pci virtio_blk ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print 10 + NR, $2 }' |
    while read -r place module; do cp "root$module" "ram/modules/$place.ko"; done
umount root
END
(cd ram && find . | bin/busybox cpio -o -H newc 2>/dev/null) >initrd
rm -r ram root tree kernel
