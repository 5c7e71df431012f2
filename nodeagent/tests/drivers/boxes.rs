//! Root file system, rights and limits of containers under an OCI runtime.

use super::*;

/// A template with nothing but a static busybox. `None`, with the reason printed, if there is none.
fn template(folder: &Path) -> Option<PathBuf> {
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().map(Path::new).find(|path| path.exists());
    let Some(busybox) = busybox else {
        not_run("", "no static busybox for a template");
        return None;
    };
    let root = folder.join("share/templates/tiny");
    std::fs::create_dir_all(root.join("bin")).expect("folder");
    std::fs::copy(busybox, root.join("bin/busybox")).expect("copy");
    for name in ["sh", "sleep", "cat", "hostname", "id", "ls", "ps", "grep", "mount"] {
        std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).expect("link");
    }
    Some(root)
}

fn an_oci_container_is_boxed_in(name: &str) {
    let node = Node::new(&format!("{name}-box"));
    let Some(runtime) = node.runtime(name) else { return };
    let Some(root) = template(&node.folder) else { return };
    let script = "
        exec > /data/seen 2>&1
        echo pid $$ host $(hostname)
        echo changed >> /bin/mark; echo mark $(cat /bin/mark)
        echo area $QUORATE_PRIVATE_AREA own $(ls -a /data/.quorate | grep -c claim)
        echo privileges $(grep NoNewPrivs /proc/self/status)
        echo caps $(grep CapEff /proc/self/status)
        echo kcore $(cat /proc/kcore | head -c 1 2>/dev/null)
        (echo 1 > /proc/sys/kernel/panic) 2>/dev/null && echo sysctl written
        mount -t tmpfs none /sys 2>/dev/null && echo mounted
        grep memory: /proc/self/cgroup
        while :; do sleep 1; done";
    let spec = StartSpec { layers: vec![root.clone()], ..node.spec(1, 1, script) };
    std::fs::write(spec.volume.folder().join(".quorate/claim"), "ours").expect("write");
    runtime.start(&spec).expect("start");
    until("it has looked around", || node.wrote(1, "seen").contains("caps"));
    let seen = node.wrote(1, "seen");
    for line in ["pid 1 host host-1", "mark changed", "area /data own 0", "privileges NoNewPrivs: 1"] {
        assert!(seen.contains(line), "{line:?} is missing in:\n{seen}");
    }
    assert!(seen.contains("caps CapEff: 00000000800405fb") || !seen.contains("000001ff"), "{seen}");
    assert!(!seen.contains("sysctl written") && !seen.contains("mounted"), "{seen}");
    assert!(!root.join("bin/mark").exists(), "the template is not written to");

    // Its changes are kept in its volume.
    runtime.stop(&workload(1, 1), NO_GRACE).expect("stop");
    std::fs::remove_file(spec.volume.folder().join("seen")).expect("remove");
    runtime.start(&StartSpec { workload: workload(1, 2), ..spec }).expect("start");
    until("it has looked around", || node.wrote(1, "seen").contains("caps"));
    assert!(node.wrote(1, "seen").contains("mark changed changed"), "{}", node.wrote(1, "seen"));
    runtime.stop(&workload(1, 2), NO_GRACE).expect("stop");
    assert_eq!(std::fs::read_dir(node.folder.join("run/bundles")).expect("read").count(), 0, "no bundle is left");
}

#[test]
fn a_crun_container_is_boxed_in() {
    an_oci_container_is_boxed_in("crun");
}

#[test]
fn a_runc_container_is_boxed_in() {
    an_oci_container_is_boxed_in("runc");
}

/// The agent may run under any umask. In the container, ordinary users must still be able to open these.
#[test]
fn modes_in_a_container_do_not_depend_on_the_umask() {
    let usual = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let node = Node::new("umask");
    let (Some(runtime), Some(root)) = (node.runtime("crun"), template(&node.folder)) else { return };
    let script = "ls -ld / /etc /etc/hosts /etc/hostname /etc/resolv.conf >/data/seen; while :; do sleep 1; done";
    runtime.start(&StartSpec { layers: vec![root], ..node.spec(1, 1, script) }).expect("start");
    until("it has looked around", || node.wrote(1, "seen").lines().count() == 5);
    let seen = node.wrote(1, "seen");
    for line in seen.lines() {
        assert!(line.starts_with("drwxr-xr-") || line.starts_with("-rw-r--r--"), "{seen}");
    }
    runtime.stop(&workload(1, 1), NO_GRACE).expect("stop");
    rustix::process::umask(usual);
}

#[test]
fn limits_are_in_force_where_cgroups_allow() {
    let node = Node::new("limits");
    let Some(runtime) = node.runtime("crun") else { return };
    // A kernel that does not weigh disks starts it all the same.
    runtime.start(&StartSpec { io_weight: 250, pids_max: 200, ..node.spec(1, 1, RUNS) }).expect("start");
    until("runs", || living(&node.marker) == 1);
    let root = guard::cgroup::Hierarchy::find().expect("cgroup2");
    let root = guard::cgroup::default_root(&root, &node.folder.join("run")).expect("root");
    let group = Path::new(root.file_name().expect("a name")).join("i1/stop/c1-1");
    // Version 1 has a hierarchy for each kind of limit, version 2 one for all.
    let limit = |hierarchy: &str, first: &str, second: &str| {
        let top = Path::new("/sys/fs/cgroup");
        let path = match top.join(hierarchy).is_dir() {
            true => top.join(hierarchy).join(&group).join(first),
            false => top.join(&group).join(second),
        };
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).trim().to_owned()
    };
    assert_eq!(limit("memory", "memory.limit_in_bytes", "memory.max"), (64 << 20).to_string());
    assert_eq!(limit("pids", "pids.max", "pids.max"), "200");
    assert!(["50000", "50000 100000"].contains(&&*limit("cpu", "cpu.cfs_quota_us", "cpu.max")), "half a processor");

    // They change while it runs, up and down.
    for (cpu_millis, memory_bytes) in [(2_000, 128 << 20), (1_000, 32 << 20)] {
        runtime.resize(&workload(1, 1), cluster::Resources { cpu_millis, memory_bytes }).expect("resize");
        assert_eq!(limit("memory", "memory.limit_in_bytes", "memory.max"), memory_bytes.to_string());
        let quota = cpu_millis * 100;
        let said = limit("cpu", "cpu.cfs_quota_us", "cpu.max");
        assert!([quota.to_string(), format!("{quota} 100000")].contains(&said), "{said}");
    }
    let all = cluster::Resources { cpu_millis: 1_000, memory_bytes: 4096 };
    let refused = runtime.resize(&workload(1, 1), all).expect_err("it uses more");
    assert!(nodeagent::chain(&refused).contains("it uses"), "{refused:?}");
}

/// Simulates NFS, where the kernel cannot keep the changes of an overlay: this path cannot be written in mount
/// options.
#[test]
fn a_template_is_copied_where_nothing_can_be_laid_over_it() {
    let node = Node::new("copied");
    let (Some(runtime), Some(root)) = (node.runtime("crun"), template(&node.folder)) else { return };
    let share = node.folder.join("share,2");
    std::fs::create_dir(&share).expect("a folder");
    let area = share.join("1");
    std::fs::create_dir_all(area.join(".quorate")).expect("a folder");
    let script = "echo more >>/bin/mark; cat /bin/mark >/data/seen; while :; do sleep 1; done";
    for epoch in 1..=2 {
        let spec =
            StartSpec { volume: Volume::of_folder(&area), layers: vec![root.clone()], ..node.spec(1, epoch, script) };
        runtime.start(&spec).expect("start");
        let seen = || std::fs::read_to_string(area.join("seen")).unwrap_or_default();
        until("it sees what it changed before", || seen() == "more\n".repeat(epoch as usize));
        runtime.stop(&workload(1, epoch), NO_GRACE).expect("stop");
    }
    assert!(area.join(".quorate/rootfs").is_dir(), "its own copy");
    assert!(!root.join("bin/mark").exists(), "the template is not written to");
}
