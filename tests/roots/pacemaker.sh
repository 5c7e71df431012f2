#!/bin/bash
# Makes the folder of server.sh, which is $1, again in the current folder, with Pacemaker on its disk. Only
# `figures pacemaker` needs it.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
cp -a --sparse=always --reflink=auto "$1"/* .
mkdir tree
mount -o loop disk tree
mount -t proc proc tree/proc
echo 'deb http://deb.debian.org/debian trixie main' >tree/etc/apt/sources.list.d/debian.list
mv tree/etc/apt/sources.list .
cp --remove-destination /etc/resolv.conf tree/etc/
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin tree/usr/sbin/policy-rc.d
chroot tree apt-get update -qq
chroot tree apt-get install -qq -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
    corosync fdisk fence-agents-eps pacemaker pacemaker-cli-utils resource-agents >/dev/null
chroot tree systemctl --quiet disable corosync logd pacemaker
mv sources.list tree/etc/apt/
rm -rf tree/usr/sbin/policy-rc.d tree/etc/apt/sources.list.d/* tree/var/lib/apt/lists/* tree/var/cache/apt/{*.bin,archives/*.deb}
umount tree/proc tree
rmdir tree
