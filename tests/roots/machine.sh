#!/bin/bash
# Makes the root disk, kernel and initial RAM disk of the virtual machines in the current folder.
set -euo pipefail
packages=apparmor,busybox-static,criu,crun,e2fsprogs,iproute2,jq,kmod,lxcfs,netbase,nfs-kernel-server,nftables
packages+=,ceph-common,dmsetup,drbd-utils,openssh-client,procps,restic,rsync,runc,systemd,zstd
packages+=,multipath-tools,open-iscsi,sg3-utils,udev
# The kernel is only unpacked: its package would build an initial RAM disk, which takes minutes.
# shellcheck disable=SC2016 # the shell of the hook expands that
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=$packages \
    --customize-hook='chroot "$1" sh -ec "cd /srv; apt-get download -qq \$(apt-cache depends linux-image-amd64 | sed -n \"s/.*Depends: //p\")"' \
    trixie tree
dpkg -x tree/srv/linux-image*.deb kernel
rm tree/srv/*.deb
mv kernel/boot/vmlinuz-* vmlinuz
mv kernel/usr/lib/modules tree/usr/lib/
version=$(ls tree/usr/lib/modules)
modules=tree/usr/lib/modules/$version/kernel
rm -r "$modules"/{sound,drivers/{gpu,iio,infiniband,media,net/{ethernet,wireless},staging,usb}}
# An emulated machine would take seconds to unpack each of the larger ones.
find "$modules" -name '*.xz' -print0 | xargs -0 -P "$(nproc)" -n 100 xz -d
chroot tree depmod "$version"

# The initial RAM disk loads the drivers of the disks, and nothing else.
mkdir -p ram/{bin,dev,modules,new}
cp tree/usr/bin/busybox ram/bin/
cp tree/usr/bin/busybox .
chroot tree modprobe -S "$version" -a --show-depends virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print 10 + NR, $2 }' |
    while read -r place module; do cp "tree$module" "ram/modules/$place.ko"; done
cat >ram/init <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module 2>/dev/null; done
until [ -e /dev/vdb ]; do sleep 0.1; done
mount -t ext4 /dev/vda /new
mount -t ext4 -o ro /dev/vdb /new/opt
mount --move /dev /new/dev
exec switch_root /new /bin/bash /opt/boot.sh
END
chmod +x ram/init
(cd ram && find . | bin/busybox cpio -o -H newc 2>/dev/null) >initrd
mkfs.ext4 -q -d tree disk 4G
rm -r kernel ram tree
