#!/bin/bash
# Makes what the booted machines need in the current folder, with the kernel of machine.sh from the folder $1:
#
#   disk, vmlinuz, initrd   a Debian 13 server without Quorate
#   recommended             the packages that it has only because Quorate's package recommends them
#   rootfs.tar.xz           a Debian 13 for containers. Like the public one, it has networkd and resolved, and no SSH server.
#   debian/                 the packages that this one needs for an SSH server
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
add() { chroot tree apt-get install -qq -y --no-install-recommends "$@" >/dev/null; }

mmdebstrap --quiet --variant=apt --skip=cleanup/apt/lists --dpkgopt=force-unsafe-io \
    --dpkgopt=path-exclude=/usr/share/{doc,info,locale,man,zoneinfo,lintian,bash-completion,zsh}/'*' \
    --include=dbus,iproute2,iputils-ping,libpam-systemd,netbase,openssh-client,procps,systemd,systemd-sysv trixie tree
echo force-unsafe-io >tree/etc/dpkg/dpkg.cfg.d/99mmdebstrap
mkdir debian
add --download-only openssh-server
mv tree/var/cache/apt/archives/*.deb debian/
cp -a tree system
chroot system apt-get install -qq -y --no-install-recommends systemd-resolved >/dev/null
chroot system systemctl --quiet enable systemd-networkd
printf '[Match]\nName=eth0\n[Network]\nDHCP=true\n[DHCP]\nClientIdentifier=mac\n' >system/etc/systemd/network/eth0.network

# An emulated machine would take minutes to install these.
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin tree/usr/sbin/policy-rc.d
recommended=(bridge-utils busybox-static ca-certificates criu crun curl e2fsprogs lxcfs nftables restic rsync zstd)
echo "${recommended[@]}" >recommended
add apparmor dhcpcd-base ifupdown kmod linux-base sudo udev xz-utils drbd-utils netplan.io nut-client nut-server "${recommended[@]}"
add multipath-tools open-iscsi
# Only the stories with a SAN enable these, which would slow every boot.
chroot tree systemctl --quiet disable multipathd.service multipathd.socket iscsid.service iscsid.socket open-iscsi.service
rm tree/usr/sbin/policy-rc.d tree/etc/dpkg/dpkg.cfg.d/99mmdebstrap

for root in tree system; do
    rm -rf $root/var/lib/apt/lists/* $root/var/cache/apt/{*.bin,archives/*.deb} $root/etc/apt/sources.list.d/* \
        $root/etc/hostname $root/var/lib/dbus/machine-id $root/usr/lib/*/gconv
    echo 'deb [trusted=yes] http://files.lab.test/debian ./' >$root/etc/apt/sources.list
    : >$root/etc/machine-id
    touch $root/{etc,var}/.updated
done
tar -C system --exclude='./dev/*' -c . | xz -0 -T0 >rootfs.tar.xz

cp "$1"/{vmlinuz,busybox} .
debugfs -R 'rdump /usr/lib/modules tree/usr/lib' "$1/disk" 2>/dev/null
touch "tree/boot/vmlinuz-$(ls tree/usr/lib/modules)"
mkdir ram
(cd ram && ../busybox cpio -i -d 2>/dev/null) <"$1/initrd"
sed -i '\,/new/opt,d; s,/bin/bash /opt/boot.sh,/sbin/init,' ram/init
(cd ram && find . | bin/busybox cpio -o -H newc 2>/dev/null) >initrd
mkfs.ext4 -q -E lazy_itable_init=0 -i 131072 -d tree disk 16G
rm -r ram system tree
