#!/bin/bash
# Makes a Debian 13 with the servers of Ceph in the folder `tree`.
set -euo pipefail
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=ceph-mon,ceph-mgr,ceph-osd,ceph-common trixie tree
