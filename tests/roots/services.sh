#!/bin/bash
# Makes a Debian 13 with common services and their clients in the folder `tree`. The units are Debian's own, and disabled,
# like both network managers. tests/systems/services configures and enables what it needs.
set -euo pipefail
system=dbus,ifupdown,iproute2,iputils-ping,netbase,procps,systemd,systemd-sysv
servers=avahi-daemon,dnsmasq,keepalived,mariadb-server,nginx,php-fpm,postfix,postgresql,redis-server,rsyslog,samba,tomcat10
clients=busybox,curl,iputils-arping,ldnsutils,smbclient
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=$system,$servers,$clients \
    --dpkgopt=path-exclude=/usr/share/{doc,info,locale,man}/'*' --dpkgopt='path-include=/usr/share/man/man[1-9]' trixie tree
chroot tree systemctl --quiet disable avahi-daemon.{service,socket} dnsmasq keepalived mariadb nginx php8.4-fpm postfix \
    postgresql redis-server rsyslog smbd nmbd tomcat10 networking systemd-networkd
# A timer that fires during a test would be one more process to migrate.
rm -r tree/etc/systemd/system/timers.target.wants
