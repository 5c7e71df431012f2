//! Checks the advice that an operator gets about exports and mounts.

use tests::vm_lab::{PATIENCE, nfs, storage, within};

use super::*;

pub fn exports_and_mounts_are_judged_with_their_remedy(lab: &VmLab) {
    for version in nfs::VERSIONS {
        assert_says(&lab.ctl(&format!("storage show {}", storage(version))), "late writes to images are refused");
    }
    let validated = || lab.try_ctl("validate").unwrap_or_else(|said| said);
    assert_says(&validated(), "late-writes");

    let plain = lab.ctl(&format!("storage add plain --directory {}", nfs::mount_point(nfs::SPARE)));
    assert_says(&plain, "late writes to images are refused");

    lab.server.run(
        "mkdir -m 777 /srv/open; mkdir /srv/closed /srv/late
        exportfs -o rw,sync,no_subtree_check 10.9.2.0/24:/srv/{open,closed}
        exportfs -o rw,sync,no_subtree_check,no_root_squash 10.9.2.0/24:/srv/late",
    );
    for name in ["open", "closed"] {
        let mount = nfs::mount_command(&format!("/srv/{name}"), "3", &format!("/mnt/{name}"));
        NODES.iter().for_each(|node| drop(lab.node(node).run(&mount)));
        let refused = lab.try_ctl(&format!("storage add {name} --loop /mnt/{name}")).expect_err("root is squashed");
        assert_says(&refused, "no_root_squash");
    }

    // Without systemd, mounts do not reach the namespaces that exist already.
    let mount = nfs::mount_command("/srv/late", "3", "/mnt/late");
    lab.node("node-1").run(&format!("mount --make-rprivate /; {mount}"));
    lab.node("node-2").run(&mount);
    let refused = lab.try_ctl("storage add late --loop /mnt/late").expect_err("node-1 cannot use it");
    assert_says(&refused, "node-1 cannot use it");
    assert_says(&lab.ctl("storage show late"), "mount --make-rshared /");
    lab.node("node-1").run("mount --make-rshared /; quorate-agent leave");
    lab.start_agent("node-1");
    within(PATIENCE, "the remedy works", || (!lab.ctl("storage show late").contains("lost")).then_some(()));
}
