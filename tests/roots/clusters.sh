#!/bin/bash
# Makes a Debian 12 with PostgreSQL and Pacemaker in the folder `tree`, by the steps of docs/guides/storage/shared-disks.md.
set -euo pipefail
packages=systemd,systemd-sysv,dbus,postgresql,pacemaker,pacemaker-cli-utils,corosync,nftables
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=$packages bookworm tree
chroot tree systemctl disable postgresql corosync pacemaker
echo "listen_addresses = '*'" >tree/etc/postgresql/15/main/conf.d/listen.conf
echo 'host all all samenet scram-sha-256' >>tree/etc/postgresql/15/main/pg_hba.conf
