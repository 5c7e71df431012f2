//! An end that takes longer than K costs the fencing class, and nothing else does.

use guard::PauseState;

use super::*;

#[test]
fn an_end_that_hangs_past_k_costs_the_class_until_rehearsals_show_it_again() {
    if !can_freeze() {
        return skip("needs root and a version 1 freezer hierarchy");
    }
    let rig = Rig::new("hangs");
    rig.incarnation(1);
    rig.start(&mut rig.client(Policy::Stop, 1), 1, TICKING);
    until("runs", || processes_with(&rig.marker).len() == 1);
    let frozen = rig.freeze(processes_with(&rig.marker)[0]);
    assert!(rig.slot.state().fencing_class().enforced);
    rig.slot.latch(1).expect("latch");
    until("overdue", || rig.slot.incarnation(1).expect("known").overdue_at_ns.is_some());
    let state = rig.slot.incarnation(1).expect("known");
    assert!(!state.ended && state.dead_at_ns.is_none(), "nothing is said while it lives: {state:?}");
    assert!(!rig.slot.state().fencing_class().enforced);
    drop(frozen);
    until("ended", || rig.slot.incarnation(1).expect("known").ended);
    until("rehearsed", || rig.slot.state().fencing_class().enforced);
    let reason = rig.slot.state().fencing_class().reason;
    assert!(reason.contains("class lost and regained 1×"), "{reason}");
}

#[test]
fn later_pauses_make_no_earlier_end_overdue() {
    let rig = Rig::new("pauses");
    if !can_freeze() || !rig.slot.can_pause() {
        return skip("needs root, cgroup2 and a version 1 freezer hierarchy");
    }
    const KILL_MS: u32 = 1_000;
    rig.slot.want_terms(Terms { lease_ms: u32::MAX, kill_ms: KILL_MS }, 100);
    rig.slot.limit_pause(HOUR_NS / 1_000_000);
    for incarnation in 1..=3 {
        rig.incarnation(incarnation);
        rig.slot.want_thaw(incarnation);
        until("thawed", || rig.slot.pause_state() == PauseState::Runs { incarnation });
        if incarnation == 1 {
            rig.start(&mut rig.client(Policy::Pause, 1), 1, "mkfifo never; read line <never");
            until("it waits", || rig.folder.join("never").exists() && processes_with(&rig.marker).len() == 1);
        }
        // Like a task that waits for NFS, it keeps its group from reporting that it is frozen.
        let _stuck = rig.freeze(processes_with(&rig.marker)[0]);
        rig.slot.latch(incarnation).expect("latch");
        until("ended", || rig.slot.incarnation(incarnation).expect("known").ended);
        let state = rig.slot.state();
        assert!(state.incarnations.iter().all(|it| it.overdue_at_ns.is_none()), "{state:?}");
        assert!(state.fencing_class().enforced, "{state:?}");
        let overdue_from = boottime_ns() + u64::from(KILL_MS) * 1_000_000;
        until("K is over", || boottime_ns() > overdue_from);
    }
}
