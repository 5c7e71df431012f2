#!/bin/bash
# Copies the files of machine.sh from the folder $1 to the current one, with the kernel of Debian 12 in place of theirs.
set -euo pipefail
mmdebstrap --quiet --variant=extract --include=linux-image-amd64 bookworm tree
mv tree/boot/vmlinuz-* vmlinuz
modules=$(realpath tree/lib/modules/*)
version=${modules##*/}
rm -r "$modules"/kernel/{sound,drivers/{gpu,iio,infiniband,media,net/{ethernet,wireless},staging,usb}}

cp --sparse=always --reflink=auto "$1/disk" "$1/busybox" .
mkdir root ram
(cd ram && ../busybox cpio -i -d 2>/dev/null) <"$1/initrd"
rm ram/modules/*
unshare --mount bash -euo pipefail -s "$modules" "$version" <<'END'
mount -o loop disk root
mv "$1" root/usr/lib/modules/
chroot root depmod "$2"
chroot root modprobe -S "$2" -a --show-depends virtio_pci virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print 10 + NR, $2 }' |
    while read -r place module; do cp "root$module" "ram/modules/$place.ko"; done
umount root
END
(cd ram && find . | bin/busybox cpio -o -H newc 2>/dev/null) >initrd
rm -r ram root tree
