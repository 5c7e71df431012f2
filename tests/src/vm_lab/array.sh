#!/bin/bash
# Makes this machine a disk array with Linux's iSCSI target: `array.sh PORTAL...`. It serves two LUNs from /dev/vdd, each
# through a device of the device mapper that a test can stall or grow. It has the settings of docs/guides/storage/san.md.
# Files in /var/target depart from those, for one trial each: `vendor` has another vendor name, and `without-acls` is empty.
set -euo pipefail
export DM_DISABLE_UDEV=1
target=/sys/kernel/config/target gib=2097152
modprobe -a target_core_iblock iscsi_target_mod dm_mod
mount -t configfs config /sys/kernel/config
mkdir -p /var/target/pr
# LIO does not sync the file with the keys.
chattr +S /var/target/pr

serve() { # serve NUMBER SERIAL FIRST_GIB GIB
    local lun=$target/core/iblock_0/lun$1 saved=/var/target/pr/aptpl_$2
    dmsetup create "lun$1" --table "0 $(($4 * gib)) linear /dev/vdd $(($3 * gib))"
    mkdir -p "$lun"
    echo "udev_path=/dev/mapper/lun$1" >"$lun/control"
    echo "$2" >"$lun/wwn/vpd_unit_serial"
    [ ! -e /var/target/vendor ] || cat /var/target/vendor >"$lun/wwn/vendor_id"
    echo 1 >"$lun/enable"
    echo 1 >"$lun/attrib/emulate_tpu"
    [ -e "$saved" ] || return 0
    tr -d '\0' <"$saved" | awk '/_END/ { print "" } /=/ { printf "%s,", $0 }' |
        while read -r registration; do echo "$registration" >"$lun/pr/res_aptpl_metadata"; done
}
serve 0 aaaaaaaaaaaaaaaaaaaaaaaaa 0 "$(cat /var/target/size 2>/dev/null || echo 24)"
serve 1 bbbbbbbbbbbbbbbbbbbbbbbbb 40 4

# Within one portal group LIO does not tell a node's paths apart.
count=0
for portal; do
    group=$target/iscsi/iqn.2000-01.test:array/tpgt_$((++count))
    mkdir -p "$group/np/$portal"
    for lun in 0 1; do
        mkdir -p "$group/lun/lun_$lun"
        ln -s "$target/core/iblock_0/lun$lun" "$group/lun/lun_$lun/lun"
        [ ! -e /var/target/without-acls ] || continue
        for machine in 1 2 3; do
            mkdir -p "$group/acls/iqn.2000-01.test:$machine/lun_$lun"
            ln -s "$group/lun/lun_$lun" "$group/acls/iqn.2000-01.test:$machine/lun_$lun/lun"
        done
    done
    echo 0 >"$group/attrib/authentication"
    if [ -e /var/target/without-acls ]; then
        echo 1 >"$group/attrib/generate_node_acls"
        echo 0 >"$group/attrib/demo_mode_write_protect"
    fi
done
for group in "$target"/iscsi/*/tpgt_*; do echo 1 >"$group/enable"; done
