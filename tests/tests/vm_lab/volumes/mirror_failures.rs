//! The failures of a mirror that the short run does not show: the rows of the table in docs/internals/design/volumes.md.

use std::time::Instant;

use rustix::process::Signal;
use tests::vm_lab::{THIRD, hold};

use super::*;

fn run_on_first(lab: &VmLab, options: &str) {
    lab.run_writer("web", OWN, &format!("--preferred-owner node-1 --restart always:100/1h {options}"));
    lab.await_whole();
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn writer_goes_on_without_its_peer_its_link_or_a_member() {
    with_own(Storages::Mirror, |lab| {
        lab.node("node-1")
            .run("modprobe drbd; mkdir -p /run/lock; drbdsetup new-resource theirs; drbdsetup new-minor theirs 0 0");
        run_on_first(lab, "");
        let cut = Instant::now();
        lab.node("node-2").power_off();
        println!("the secondary has died: writes stood for {:.1?}", stall(lab, "web", cut));
        await_alarm(lab, "web has only one current copy, on node-1");
        lab.boot("node-2");
        lab.await_whole();

        let cut = Instant::now();
        lab.node("node-2").cut(&[Network::Storage]);
        println!("the link has broken: writes stood for {:.1?}", stall(lab, "web", cut));
        lab.restart_agent("node-1");
        lab.node("node-2").heal(&[Network::Storage]);
        lab.await_whole();

        lab.signal_members(2..3, Signal::STOP);
        hold(10);
        assert_eq!(lab.records.more("web", 5).epoch, 1);
        lab.signal_members(2..3, Signal::CONT);
        assert_eq!(lab.events("mirror-degraded").len(), 2);

        // The primary loses only the members.
        lab.node("node-1").cut(&[Network::Heartbeats]);
        lab.records.first("web", |ack| ack.epoch > 1);
        lab.node("node-1").heal(&[Network::Heartbeats]);
        lab.await_node("node-1");
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
        assert_says(&lab.node("node-1").run("drbdsetup show theirs"), "minor 0");
    });
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn writer_freezes_while_no_majority_can_leave_it_alone() {
    with_own(Storages::Mirror, |lab| {
        run_on_first(lab, "--on-quorum-loss keep");
        lab.signal_members(0..2, Signal::STOP);
        hold(10);
        lab.records.more("web", 5);
        lab.node("node-2").cut(&[Network::Storage]);
        hold(3);
        let frozen = lab.records.acks("web").len();
        hold(10);
        assert_eq!(lab.records.acks("web").len(), frozen);
        lab.signal_members(0..2, Signal::CONT);
        assert_eq!(lab.records.more("web", 5).epoch, 1);
        lab.node("node-2").heal(&[Network::Storage]);
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn stale_or_unproven_copy_is_promoted_only_by_an_operators_word() {
    with_own(Storages::Mirror, |lab| {
        let cut_both = || NODES.iter().for_each(|node| lab.node(node).power_off());
        let waits = |words: &str| {
            await_alarm(lab, words);
            let before = lab.records.acks("web").len();
            hold(10);
            assert_eq!(lab.records.acks("web").len(), before, "{words}");
        };
        run_on_first(lab, "");
        cut_both();
        NODES.iter().for_each(|node| lab.boot(node));
        lab.records.more("web", 5);
        lab.await_whole();

        // The only current copy dies. The stale one returns first, and the current one needs nobody.
        let (current, stale) = (lab.node_of("web"), other(lab.node_of("web")));
        lab.node(stale).power_off();
        await_alarm(lab, "only one current copy");
        lab.records.more("web", 20);
        lab.node(current).power_off();
        lab.boot(stale);
        waits("web has no copy that is known to be up to date");
        assert_says(&lab.ctl("container why web"), "stale");
        lab.node(stale).power_off();
        lab.boot(current);
        lab.records.more("web", 5);
        lab.boot(stale);
        lab.await_whole();

        cut_both();
        lab.boot(stale);
        waits("--accept-data-loss");
        lab.ctl(&format!("storage promote --container web --node {stale} --accept-data-loss"));
        lab.records.more("web", 5);
        lab.boot(current);
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn failing_disk_costs_its_copy_and_no_record() {
    with_own(Storages::Mirror, |lab| {
        run_on_first(lab, "");
        for (node, epoch) in [("node-2", 1), ("node-1", 2)] {
            lab.fail_disk(node);
            await_alarm(lab, &format!("only one current copy, on {}", other(node)));
            lab.records.first("web", |ack| ack.epoch == epoch);
            assert_eq!((lab.records.more("web", 10).epoch, lab.node_of("web")), (epoch, other(node)));
            lab.node(node).power_off();
            lab.boot(node);
            lab.await_whole();
        }
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn copies_follow_a_move_and_are_made_anew_for_a_node_that_is_gone() {
    with_lab(&Options { storages: Storages::Mirror, has_third: true, ..Options::default() }, |lab| {
        run_on_first(lab, "--preferred-owner node-2");
        assert_eq!(lab.usable_copies("web"), NODES);
        lab.ctl(&format!("container move web --to {THIRD} --wait"));
        assert_eq!(lab.usable_copies("web"), ["node-1", THIRD]);
        within(PATIENCE, "the old copy is removed", || {
            lab.node("node-2").run("ls /srv/own/copies/*/").is_empty().then_some(())
        });

        let epoch = lab.records.more("web", 5).epoch;
        lab.node(THIRD).power_off();
        lab.records.first("web", |ack| ack.epoch > epoch);
        within(PATIENCE, "node-2 has a new copy", || (lab.usable_copies("web") == NODES).then_some(()));
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

/// DRBD's pings use a second socket, so the link seems sound while the source gets no packet of one type.
#[test]
#[ignore = "tests/group mirror-failures"]
fn stalled_sync_is_aborted_and_continued() {
    // Source: drbd_protocol.h in Linux.
    const MAGIC_AND_VOLUME: &str = "0x8620ec200000";
    const P_RS_DATA_REQUEST: u16 = 0x09;
    const P_STATE: u16 = 0x0e;
    const P_COMPRESSED_BITMAP: u16 = 0x24;
    with_own(Storages::Mirror, |lab| {
        run_on_first(lab, "");
        lab.ctl(&format!("storage set {OWN} --sync-rate 1MiB"));
        let (source, target) = (lab.node("node-1"), lab.node("node-2"));
        let await_kernel = |words| within(PATIENCE, words, || source.run("dmesg").contains(words).then_some(()));
        for (packet, stalls_in) in
            [(P_STATE, "SyncSource ->"), (P_RS_DATA_REQUEST, "SyncSource ->"), (P_COMPRESSED_BITMAP, "WFBitMapS ->")]
        {
            target.cut(&[Network::Storage]);
            await_alarm(lab, "web has only one current copy");
            write_mib(lab, "web", "new", 12);
            let rule = format!("type filter hook input priority 0; @ih,0,64 {MAGIC_AND_VOLUME}{packet:04x} drop;");
            let drop_packets = || source.run(&format!("nft 'table inet lab {{ chain in {{ {rule} }}; }}'"));
            source.run("dmesg -c");
            if packet == P_COMPRESSED_BITMAP {
                drop_packets();
                target.heal(&[Network::Storage]);
            } else {
                target.heal(&[Network::Storage]);
                await_alarm(lab, "catching up");
                drop_packets();
            }
            await_kernel(stalls_in);
            source.run("nft delete table inet lab");
            lab.await_whole();
            let log = source.run("dmesg");
            assert!(log.matches("drbd_sync_handshake").count() > 1, "packet {packet} stalled nothing: {log}");
            assert_eq!(log.contains("missed the resync finished event"), packet == P_STATE, "{log}");
            assert!(!log.contains("full sync"), "{log}");
        }
        assert_eq!(lab.records.more("web", 5).epoch, 1);
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

/// A link that is closed freezes the primary at once, with requests under way. One that falls silent does not.
#[test]
#[ignore = "tests/group mirror-failures"]
fn syncs_of_files_outlast_a_link_that_is_closed() {
    with_own(Storages::Mirror, |lab| {
        run_on_first(lab, "");
        let (primary, file) = (lab.node("node-1"), format!("{}/clean", lab.data_of("web")));
        write_mib(lab, "web", "clean", 1);
        for round in 1..=3 {
            primary.run(&format!("yes {file} 2>&- | xargs -n 2000 -P 4 sync --data >/dev/null 2>&1 &"));
            lab.records.more("web", 20);
            lab.node("node-2").run("drbdsetup disconnect $(cat $(find /run -path '*/mirrors/*/ends')) --force");
            within(PATIENCE, "it goes on alone", || (lab.events("mirror-degraded").len() >= round).then_some(()));
            primary.run("pkill -x xargs; pkill -x sync || true");
            within(PATIENCE, "every sync has ended", || {
                primary.run("pgrep -x -r D,R,S sync || true").is_empty().then_some(())
            });
            lab.await_whole();
        }
        assert_eq!(lab.records.more("web", 5).epoch, 1);
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
    });
}

#[test]
#[ignore = "tests/group mirror-failures"]
fn image_of_a_disk_that_is_seconds_old_does_not_pass_for_it() {
    with_lab(&Options { storages: Storages::Mirror, ..Options::relaxed() }, |lab| {
        lab.run_writer("alone", OWN, "--preferred-owner node-1");
        lab.await_whole();
        lab.node("node-2").power_off();
        within(PATIENCE, "its copy is alone", || (lab.usable_copies("alone") == ["node-1"]).then_some(()));
        lab.records.more("alone", 5);

        let node = lab.node("node-1");
        node.stall();
        vm_lab::shell(lab.folder(), "cp --sparse=always vm2-srv.disk image.disk", &[]);
        node.resume();
        vm_lab::hold(12);
        node.power_off();
        vm_lab::shell(lab.folder(), "mv image.disk vm2-srv.disk", &[]);
        let acks = lab.records.acks("alone").len();

        lab.boot("node-1");
        await_words(lab, &format!("storage show {OWN}"), "older image");
        assert_eq!(lab.records.acks("alone").len(), acks, "it has started without its last records");
    });
}
