#!/bin/bash
# Does to the new disk of a machine what Debian's installer would: `install.sh ROOT NUMBER [DEB]`, in the lab's folder
# and a mount namespace of its own. With DEB, the machine also has that package and the bridge br0.
set -euo pipefail
root=$1 number=$2 deb=${3-} lab=$PWD
rm -f "vm$number.disk"
cp --sparse=always --reflink=auto "$root/disk" "vm$number.disk"
truncate -s 8G "vm$number-spare.disk" # one that is there keeps its content
mkdir -p mounted
mount -o loop,nobarrier "vm$number.disk" mounted
cd mounted

echo "m$number" >etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 m%s\n' "$number" >etc/hosts
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
echo 'nameserver 10.9.1.254' >etc/resolv.conf
echo '/dev/vda / ext4 errors=remount-ro 0 0' >etc/fstab
{
    printf 'source /etc/network/interfaces.d/*\n\nauto lo\niface lo inet loopback\n\n# The primary network interface\n'
    if [ -z "$deb" ]; then
        printf 'allow-hotplug ens18\niface ens18 inet static\n'
    else
        printf 'auto br0\niface br0 inet static\n\tbridge_ports ens18\n\tbridge_hw ens18\n\tbridge_fd 0\n'
    fi
    printf '\taddress 10.9.1.%s/24\n\tgateway 10.9.1.254\n' "$number"
} >etc/network/interfaces

# The administrator has an SSH key, and answers questions with yes.
install -D -m 600 -t root/.ssh "$lab"/id_ed25519*
echo 'StrictHostKeyChecking accept-new' >root/.ssh/config
echo 'APT::Get::Assume-Yes "true";' >etc/apt/apt.conf.d/yes
if [ -n "$deb" ]; then
    cp "$deb" root/installed.deb
    TMPDIR=/tmp chroot . dpkg --force-unsafe-io --install root/installed.deb
    rm root/installed.deb
else
    cp "$lab"/files/debian/quorate_*.deb root/
fi

# The lab's shell listens on a virtio card that moves to a network namespace of its own before udev starts. So the
# machine has one card, and takes commands also while it is cut off or shuts down.
install -D -t opt/lab "$root/busybox"
cat >opt/lab/listen <<END
modprobe virtio_net
nsenter -t 1 -n ip link set eth0 netns \$\$
ip address add 10.9.0.$number/24 dev eth0
ip link set eth0 up
/opt/lab/busybox nc -ll -p 23 -e /bin/sh -c 'exec nsenter -t 1 -n bash 2>&1' &
END
cat >etc/systemd/system/lab.service <<'END'
[Unit]
DefaultDependencies=no
Before=systemd-udevd.service
[Service]
Type=forking
ExecStart=unshare --net sh -e /opt/lab/listen
Environment=HOME=/root NO_COLOR=1 DEBIAN_FRONTEND=noninteractive
WorkingDirectory=/root
IgnoreSIGPIPE=no
END
ln -s ../lab.service etc/systemd/system/sysinit.target.wants/

# The rest only shortens the boot.
for unit in {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer getty.target \
    {dev-hugepages,sys-kernel-{debug,tracing,config}}.mount \
    {e2scrub_reap,ldconfig,modprobe@,systemd-{binfmt,hwdb-update,journal-catalog-update,sysusers,udev-load-credentials}}.service; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done
rm -f etc/systemd/system/multi-user.target.wants/nut*
find etc/apparmor.d -maxdepth 1 -type f ! -name crun ! -name runc -delete
find usr/lib/systemd/system-generators -type f ! -name '*fstab*' -delete
sed -i 's/udevadm trigger .*/udevadm trigger --action=add -s block -s net -s misc/' usr/lib/systemd/system/systemd-udev-trigger.service
cd ..
umount mounted
