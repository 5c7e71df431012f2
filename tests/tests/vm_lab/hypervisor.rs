//! A hypervisor pauses a node. Its clocks stop, so its lease outlasts the pause.

use tests::vm_lab::{PATIENCE, hold, storage, within};

use super::*;

pub fn paused_node_is_not_fenced_by_time(lab: &VmLab) {
    lab.run_writer("doubted", &storage("4.2"), "--preferred-owner node-1");
    lab.ctl("node confirm-never-paused --all --revoke");
    await_words(lab, "status", "`quoratectl node confirm-never-paused node-");

    lab.node("node-1").pause();
    await_words(lab, "alarms", "node-1 is silent and cannot be fenced without you");
    // The longest lease of the relaxed profile is over by then.
    hold(8);
    assert_eq!((lab.node_of("doubted"), lab.events("node-fenced")), ("node-1", Vec::new()));
    lab.node("node-1").unpause();
    let back = Instant::now();
    lab.records.first("doubted", |ack| ack.at > back + std::time::Duration::from_secs(3));

    lab.ctl("node confirm-never-paused node-1 node-2");
    assert_eq!(lab.faults("doubted", "4.2"), NO_FAULTS);
}

/// The admin's word was wrong. The node hears nothing from the members, so only its guard can end the old copy.
pub fn guard_ends_old_copies_right_after_a_pause(lab: &VmLab) {
    lab.run_writer("twice", &storage("4.2"), "--preferred-owner node-1 --on-quorum-loss stop");
    let (name, epoch) = (lab.node_of("twice"), lab.records.more("twice", 3).epoch);
    let node = lab.node(name);
    node.run(
        "pid=$(pgrep -x records); rm -f /run/alive /run/ended
        (while grep -q '^State:.[RSD]' /proc/$pid/status; do
            echo $(</sys/class/rtc/rtc0/since_epoch) $(</proc/uptime) >>/run/alive; sleep 0.1
        done; touch /run/ended) >/dev/null 2>&1 &
        sleep 1",
    );
    node.pause();
    node.cut(&[Network::Heartbeats]);
    lab.records.first("twice", |ack| ack.epoch > epoch);
    node.unpause();
    within(PATIENCE, "the old copy ends", || (!node.run("ls /run/ended 2>/dev/null || true").is_empty()).then_some(()));

    // The real-time clock jumps at the pause.
    let overlap =
        "awk 'NR > 1 && $1 > last + 5 { from = $2 } { last = $1; to = $2 } END { print from ? to - from : 0 }'";
    let seconds: f64 = node.run(&format!("{overlap} /run/alive")).trim().parse().expect("a number");
    println!("after the pause, two copies ran for {seconds:.2} s");
    // Without the guard, it ends soon after, when the server refuses its write.
    assert!(seconds < 1.0, "the guard has not seen the pause: the old copy ran for {seconds} s");
    node.heal(&[Network::Heartbeats]);
    lab.await_node(name);
    assert_eq!(lab.faults("twice", "4.2"), NO_FAULTS);
}
