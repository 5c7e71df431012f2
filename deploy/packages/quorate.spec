# deploy/build-packages calls this with the finished files (`tree`) and their lists.
# The module for needrestart is loaded only where needrestart is installed.
%global __requires_exclude ^perl
%global __provides_exclude ^perl
# The example clients add no requirements.
%global __requires_exclude_from ^/usr/share/quorate/proto/

Name: quorate
Version: %{version}
Release: 1
Summary: Cluster manager for system containers
License: Apache-2.0
Recommends: (crun or runc), criu >= 3.19, busybox, curl, ca-certificates, e2fsprogs, lxcfs, nftables, restic >= 0.17.1, rsync, tar, zstd
Suggests: ceph-common, device-mapper-multipath, iscsi-initiator-utils, (drbd-utils or drbd84-utils)

# The programs are finished, and may be of another architecture.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w12.zstdio

%description
Members of the control plane, node agent and command line.

%package -n quorate-client
Summary: Command line of the cluster manager Quorate

%description -n quorate-client
Manages a cluster from a machine that is not part of it.

%install
cp -a %{tree}/. %{buildroot}/

%files -f %{lists}/all.rpm-files

%files -n quorate-client -f %{lists}/client.rpm-files

%pre
# The first argument of a script is the number of versions that will be installed.
installed=$(cat /usr/lib/quorate/version 2>/dev/null)
if [ "$1" -gt 1 ] && [ "$(printf '%%s\n' "$installed" %{version} | sort -V | tail -n 1)" != %{version} ]; then
    echo "quorate: %{version} is older than $installed, which is installed. It may not be able to read the stored data." >&2
    exit 1
fi

%post
if [ "$1" = 1 ]; then /usr/lib/quorate/services installed; else /usr/lib/quorate/services upgraded; fi

%preun
[ "$1" != 0 ] || /usr/lib/quorate/services removing

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload
