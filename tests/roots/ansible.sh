#!/bin/bash
# Makes a Debian 13 that Ansible can manage in the folder `tree`.
set -euo pipefail
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=acl,dbus,procps,python3,sudo,systemd,systemd-sysv \
    --dpkgopt=path-exclude=/usr/share/{doc,info,locale,man}/'*' trixie tree
