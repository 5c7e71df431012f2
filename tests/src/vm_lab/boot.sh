#!/bin/bash
# The init of a virtual machine. The kernel's command line sets $number, the last part of each of its addresses.
: "${number:?}"
export PATH=/opt/programs:/usr/sbin:/usr/bin QUORATE_BIN_DIR=/opt/programs NO_COLOR=1
# With the options that systemd gives them.
bans=nosuid,nodev,noexec
busybox mkdir -p /dev/pts /dev/shm
busybox mount -t proc -o $bans proc /proc
busybox mount -t sysfs -o $bans sys /sys
busybox mount -t securityfs security /sys/kernel/security
busybox mount -t cgroup2 -o $bans,nsdelegate,memory_recursiveprot groups /sys/fs/cgroup
busybox mount -t tmpfs -o $bans,mode=755 run /run
busybox mount -o remount,nosuid /dev
busybox mount -t devpts -o nosuid,noexec terminals /dev/pts
busybox mount -t tmpfs -o nosuid,nodev shm /dev/shm
[ ! -e /dev/vdc ] || busybox mount -t ext4 /dev/vdc /srv
busybox mount --make-rshared /
busybox ln -s /proc/self/fd /dev/fd
busybox hostname "vm-$number"
modprobe -a virtio_net bridge
# Containers are connected to the network of the heartbeats.
ip -batch - <<END
link set lo up
link set eth0 up
link set eth2 up
link set eth3 up
link add br0 address 02:00:00:00:01:0$number up type bridge
link set eth1 master br0 up
address add 10.9.0.$number/24 dev eth0
address add 10.9.1.$number/24 dev br0
address add 10.9.2.$number/24 dev eth2
address add 10.9.3.$number/24 dev eth3
END
printf '#!/bin/sh\nexec bash 2>&1\n' >/run/shell
busybox nc -ll -p 23 -e /bin/sh /run/shell &
while :; do sleep 3600 & wait; done
