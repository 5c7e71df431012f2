//! A machine comes back changed, and the manual's remedy works.

use tests::vm_lab::booted::MIRROR;
use tests::vm_lab::booted::clock::hold;

use super::*;

pub fn mirror_disk_that_is_not_mounted_is_not_replaced_by_the_root_disk(lab: &Booted) {
    let machine = lab.peer_of("one");
    machine.run(&format!(
        "systemctl stop quorate-leave
        mkfs.ext4 -q /dev/vdb; mount /dev/vdb /mnt
        cp -a --sparse=always {MIRROR}/. /mnt; umount /mnt; find {MIRROR} -mindepth 1 -delete"
    ));
    let epochs = starts(lab);
    machine.reboot();
    assert_refuses_its_folder(lab, machine);
    machine.run(&format!("mount /dev/vdb {MIRROR}"));
    lab.await_well();

    let options = &code_blocks("docs/operate/shutdown.md", "Mounts and tunnels")[0];
    machine.run(&format!(
        "systemctl stop quorate-leave
        umount {MIRROR}; mkfs.ext4 -qF /dev/vdb
        echo '/dev/vdb {MIRROR} ext4 {options}' >>/etc/fstab; mount {MIRROR}
        systemctl start quorate-leave"
    ));
    assert_refuses_its_folder(lab, machine);
    machine.run("quorate-agent new-disk mirrored");
    lab.await_well();
    machine.run(&format!("ls {MIRROR}/copies/*/*/data"));
    assert_eq!(starts(lab), epochs);
}

fn assert_refuses_its_folder(lab: &Booted, machine: &Machine) {
    let assert_empty = || assert_eq!(machine.run(&format!("find {MIRROR} -mindepth 1 ! -name lost+found")), "");
    let has_alarm = || lab.json("cluster status")["alarms"].to_string().contains("new-disk");
    until("an alarm names the remedy", || {
        assert_empty();
        has_alarm().then_some(())
    });
    hold(10);
    assert_empty();
    assert!(has_alarm());
}

/// Root fills the disk twice: the second time it takes the member's reserve too.
pub fn member_on_a_full_disk_starts_and_is_whole_once_there_is_room(lab: &Booted) {
    let (machine, epochs) = (lab.peer_of("one"), starts(lab));
    let reserve = machine.run("find /var/lib/quorate -maxdepth 2 -name reserve | grep .");
    let fill = "for size in 1G 32M 1M 32K 4K; do while fallocate -l $size $(mktemp -p /ballast); do :; done; done 2>&1";
    let works =
        || machine.await_success("systemctl is-active quorated && quoratectl storage set mirrored --sync-rate 100MiB");
    machine.run(&format!("mkdir /ballast; systemctl stop quorated; {fill}; systemctl start quorated"));
    machine.await_success(&format!("! test -e {reserve}"));
    works();
    machine.run(&format!("systemctl stop quorated; {fill}; systemctl start --no-block quorated"));
    machine.await_success("test $(systemctl show --value -p NRestarts quorated) -gt 5");
    machine.run("rm -r /ballast");
    works();
    machine.await_success(&format!("test -e {reserve}"));
    lab.await_well();
    assert_eq!(starts(lab)[0], epochs[0]);
}
