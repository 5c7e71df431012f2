//! Tests of a guard that takes over from one that was killed.

use std::os::unix::fs::FileExt;

use guard::{NamespaceState, Policy};
use rustix::process::{Pid, Signal, kill_process};

use crate::rig::{Rig, skip, until};

/// Words of the slot's first entry, for the policy `stop`. Those for `keep` follow them.
const NAMESPACE: u64 = 74;
const INIT_PID: u64 = 76;

#[test]
fn namespaces_that_were_being_made_become_usable() {
    let mut rig = Rig::new("half-made");
    if !rig.slot.state().fencing_class().enforced {
        return skip("no pid namespaces");
    }
    rig.incarnation(1);
    rig.kill_guard();
    // The guard had noted neither the pid of one init, nor that the other one listens.
    let file = std::fs::File::options().write(true).open(rig.folder.join("slot")).expect("the slot");
    for word in [INIT_PID, NAMESPACE, NAMESPACE + 1] {
        file.write_all_at(&[0; 8], word * 8).expect("written");
    }
    let namespaces = |rig: &Rig| rig.slot.incarnation(1).expect("known").namespace;
    assert_eq!(namespaces(&rig), [NamespaceState::None; 2]);

    rig.restart_guard();
    until("the loss is seen", || namespaces(&rig) == [NamespaceState::Lost, NamespaceState::Ready]);
    rig.slot.ask_namespace(1, Policy::Stop).expect("ask");
    until("a fresh namespace", || namespaces(&rig) == [NamespaceState::Ready; 2]);
    for policy in [Policy::Stop, Policy::Keep] {
        assert_eq!(rig.client(policy, 1).list().expect("list"), []);
    }
}

#[test]
fn end_of_an_adopted_init_is_noticed() {
    let mut rig = Rig::new("adopted");
    rig.incarnation(1);
    rig.kill_guard();
    rig.restart_guard();
    let (state, keep) = (|| rig.slot.incarnation(1).expect("known"), Policy::Keep as usize);
    assert_eq!(state().namespace[keep], NamespaceState::Ready);
    kill_process(Pid::from_raw(state().init_pid[keep]).expect("an init"), Signal::KILL).expect("killed");
    until("the loss is seen", || state().namespace[keep] == NamespaceState::Lost);
    rig.slot.ask_namespace(1, Policy::Keep).expect("ask");
    until("a fresh namespace", || state().namespace[keep] == NamespaceState::Ready);
}
