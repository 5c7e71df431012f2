//! Limits, volumes, devices and the other settings of the three products.

use super::*;

#[test]
fn proxmox_lists_each_difference_and_the_important_ones_first() {
    let text = "#caf%C3%A9%3A\n#100%\nswap: 512\ncores: 2\ncpulimit: 4\nfeatures: fuse=1,nesting=1,mknod=1\n\
                hostname: old\nmemory: 2048\nmp0: local:101/a.raw,mp=/srv,backup=1,size=512M\nmp1: /tank,mp=/media\n\
                rootfs: local:101/b.raw,size=8G\nunprivileged: 1\nlxc.cgroup2.devices.allow: c 10:200 rwm\n\
                lxc.mount.entry: /dev/net/tun dev/net/tun none bind,create=file\n\n[before]\nmemory: 64\n";
    let outcome = check(&[(PCT, text), ("etc/vzdump/pct.fw", "[RULES]")]);
    assert_eq!((outcome.limits(), outcome.spec.fuse), ([2_000, 2048, 8704], true));
    assert_eq!(outcome.spec.annotations["description"], "café:\n100%");
    let subjects: Vec<_> = outcome.differences.iter().filter_map(|line| line.split(" (").next()).collect();
    assert_eq!(
        subjects,
        [
            "mp1: /tank at /media",
            "owners in /tank",
            "pct.fw: rules of the firewall",
            "feature mknod: 1",
            "processes: no limit",
            "host name: old",
            "swap: 512"
        ]
    );
}

#[test]
fn missing_limits_are_listed_with_the_numbers_that_replace_them() {
    let incus = check(&[(INDEX, &index("", "root: {type: disk, path: /}"))]);
    assert_eq!(incus.lists("memory: no limit (it gets 512 MiB").limits(), [1_000, 512, 0]);
    check(&[(INDEX, &index("limits.memory: 50%", ""))]).lists("memory: 50% (it gets 512 MiB");
    check(&[(VPS, "PHYSPAGES=0:unlimited\nDISKSPACE=1G\nDISK_QUOTA=no")])
        .lists("memory: no limit")
        .lists("disk: no limit");
    check(&[(PCT, "rootfs: z:a,size=0T\nmp0: z:b,mp=/srv,backup=1,size=1G")])
        .lists("cores: no limit (it gets 1;")
        .lists("disk: no limit (it gets 10 GiB")
        .omits("memory");
}

#[test]
fn limits_are_read_in_the_units_of_their_product() {
    for (file, text, limits) in [
        (VPS, "PHYSPAGES=\"0:262144\"\nPRIVVMPAGES=2G\nDISKSPACE=\"4G:5G\"\nCPUS=2\nCPULIMIT=50", [500, 1024, 5120]),
        (VPS, "PHYSPAGES=0:2147483647\nPRIVVMPAGES=65536:65536\nDISKSPACE=1048576", [1_000, 256, 1024]),
        (VPS, "PHYSPAGES=\"0:2G\" # it's raised\nCPUS=1\nCPUS=3 # a=b\n#CPUS=9\nDISKSPACE='1g'#x", [3_000, 2048, 1024]),
        (INDEX, &index("limits.cpu: '0-3,6'", "root: {type: disk, path: /, size: 2GiB}"), [5_000, 512, 2048]),
        (INDEX, &index("limits.cpu: 2, limits.cpu.allowance: 25ms/100ms", ""), [250, 512, 0]),
    ] {
        assert_eq!(check(&[(file, text)]).limits(), limits, "{text}");
    }
    assert_eq!(check(&[(VPS, "DESCRIPTION=\"rack #2\" # note")]).spec.annotations["description"], "rack #2");
}

#[test]
fn architecture_and_privileges_are_compared() {
    check(&[(PCT, "arch: arm64")]).lists("arch: aarch64 (no node").lists("privileged (");
    check(&[(PCT, "arch: i386\nunprivileged: 1")]).omits("arch").omits("privileged");
    check(&[(INDEX, &index("security.privileged: true", ""))]).lists("privileged (");
    let program = format!("\x7fELF\x02\x01{}\x15\0", "\0".repeat(12));
    Outcome::of(&original(&[("bin/sh", &program)]), &[], &target()).lists("arch: ppc64le");
}

#[test]
fn entrypoint_and_environment_are_carried_over_without_privileges() {
    let text = "entrypoint: nginx -g 'daemon off;'\nenv: A=1\0B=x=y\nlxc.environment.runtime: C=3";
    let spec = check(&[(PCT, text)]).spec;
    assert_eq!(spec.command, ["nginx", "-g", "daemon off;"]);
    assert_eq!(["A", "B", "C"].map(|name| &spec.environment[name]), ["1", "x=y", "3"]);
    assert_eq!(spec.privileges(), v1::Privileges::System);
}

#[test]
fn devices_shares_and_volumes_get_their_own_remedy() {
    check(&[(PCT, "dev0: /dev/kvm,gid=4\nlxc.mount.entry: /dev/dri dev/dri none bind\nmp0: z:a,mp=/srv")])
        .lists("dev0: /dev/kvm; lxc.mount.entry: /dev/dri (Quorate passes no devices")
        .lists("set backup=1")
        .omits("folder add");
    check(&[(INDEX, &index("", "g: {type: gpu}, t: {type: unix-char, path: /dev/net/tun}"))])
        .lists("type=gpu (Quorate passes no")
        .omits("tun");
    check(&[(VPS, "DEVICES=\"c:10:200:rw c:188:0:rw\""), ("etc/vzdump/vps.mount", "mount")])
        .lists("c 188:0 (")
        .omits("10:200")
        .lists("vps.mount");
    check(&[("etc/fstab", "#old:/a /a nfs\nnas:/b /b nfs4 ro"), ("etc/systemd/system/c.mount", "[Mount]\nType=cifs")])
        .lists("nas:/b at /b; /etc/systemd/system/c.mount: cifs (a container cannot mount")
        .omits("old:");
    check(&[("etc/inittab", "tty1::respawn:/sbin/getty 38400 tty1")]).lists("gettys on tty1");
}

#[test]
fn kernel_files_of_the_host_are_no_folders() {
    for (entry, remedy) in [
        ("/sys/kernel/debug sys/kernel/debug", "its own /proc and /sys"),
        ("/proc mnt/proc", "its own /proc and /sys"),
        ("/var/lib/lxcfs/proc/meminfo proc/meminfo", "its own /proc and /sys"),
        ("/dev mnt/dev", "no devices"),
        ("/var/lib/lxc/100/ttyUSB0 dev/ttyUSB0", "no devices"),
    ] {
        let config = format!("unprivileged: 1\nlxc.mount.entry: {entry} none bind");
        check(&[(PCT, &config)]).lists(remedy).omits("folder add").omits("chown");
    }
    check(&[(PCT, "mp0: /system,mp=/devel")]).lists("folder add");
}

#[test]
fn what_has_no_room_is_refused_before_the_upload() {
    let (target, spec) = (target(), |text| check(&[(PCT, text)]).spec);
    let node = |text, named| target.node_with_room(&spec(text), named).ok();
    assert_eq!([node("memory: 512", ""), node("memory: 2048", "")], [Some(""), Some("large")]);
    assert_eq!([node("memory: 2048", "small"), node("memory: 8192", ""), node("cores: 9", "")], [None; 3]);
    assert!(target.ensure_disk_holds(&spec("rootfs: z:a,size=1G"), 2 << 30).is_err());
    assert!(target.ensure_disk_holds(&spec("rootfs: z:a,size=0"), 2 << 30).is_ok());
}
