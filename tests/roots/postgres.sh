#!/bin/bash
# Makes a Debian 13 with systemd and a PostgreSQL that trusts the lab's network, in the folder `tree`.
set -euo pipefail
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=dbus,postgresql,systemd,systemd-sysv trixie tree
settings=$(echo tree/etc/postgresql/*/main)
echo 'host all postgres 10.9.1.0/24 trust' >>"$settings/pg_hba.conf"
printf '%s\n' "listen_addresses = '*'" 'ssl = off' 'jit = off' 'shared_buffers = 16MB' >"$settings/conf.d/lab.conf"
# A system on NFS copies its template at its first start, which an emulated machine does slowly.
rm -rf tree/usr/share/{doc,i18n,info,locale,man,zoneinfo/{right,America,Asia}} tree/usr/lib/postgresql/*/lib/{bitcode,llvmjit*} \
    tree/usr/lib/*/{libLLVM*,libz3*,gconv} tree/usr/share/perl/*/{Unicode,unicore} tree/var/lib/dpkg/info
