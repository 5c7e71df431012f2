//! The keeper's two waits: the one after a preempt, and the one of a node that is cut off from everything.

use cluster::agent::LunOrder;
use cluster::{Moment, Name, RemovalProof, Span};
use decide::san::{Array, Keeper, Registrations};

const OWN: u64 = 1;
const VICTIM: u64 = 2;

/// A LUN with one path, whose gate is open.
struct Lun {
    seconds: u64,
    lease_end: u64,
    has_path: bool,
    gate: Option<u64>,
    found: Registrations,
}

impl Array for Lun {
    fn now(&self) -> Moment {
        Moment(0) + Span::seconds(self.seconds)
    }
    fn lease_end(&self) -> Option<Moment> {
        Some(Moment(0) + Span::seconds(self.lease_end))
    }
    fn gate(&mut self) -> Option<Option<u64>> {
        Some(self.gate)
    }
    fn open_gate(&mut self, _: u64, _: &[String]) -> bool {
        panic!("a live key gets no second gate")
    }
    fn shut_gate(&mut self, _: u64) -> bool {
        self.gate.take().is_some()
    }
    fn suspend_gate(&mut self, _: u64, _: &str) -> bool {
        panic!("no path is added")
    }
    fn resume_gate(&mut self, _: u64, _: Option<&str>) -> bool {
        panic!("no path is added")
    }
    fn unfinished_path(&mut self, _: u64) -> Option<String> {
        None
    }
    fn paths(&mut self) -> Vec<String> {
        self.has_path.then(|| "sda".to_owned()).into_iter().collect()
    }
    fn has_active_path(&mut self) -> bool {
        self.has_path
    }
    fn paths_without(&mut self, _: u64) -> Vec<(String, bool)> {
        Vec::new()
    }
    fn has_key(&mut self, _: &str, key: u64) -> Option<bool> {
        Some(key == OWN)
    }
    fn register(&mut self, _: &str, _: u64) -> Option<bool> {
        panic!("a live key is not registered again")
    }
    fn reserve(&mut self, _: u64) {}
    fn preempt(&mut self, _: u64, victim: u64) -> bool {
        self.found.keys.retain(|key| *key != victim);
        true
    }
    fn read_keys(&mut self) -> Option<Registrations> {
        self.has_path.then(|| self.found.clone())
    }
}

fn set_up() -> (Keeper, LunOrder, Lun) {
    let order = LunOrder {
        storage: Name::new("san").expect("a name"),
        key: Some(OWN),
        is_live: true,
        preempts: vec![VICTIM],
        trusts_preempts: false,
        outlasts_lease: false,
        is_ready: true,
        takes_over: false,
        survey: None,
        obstacle: "".into(),
        extents: 8,
        free_extents: 8,
        grants: Vec::new(),
        delays: Vec::new(),
    };
    let found = Registrations { keys: vec![OWN, VICTIM], is_reserved: true };
    (Keeper::default(), order, Lun { seconds: 0, lease_end: 1_000, has_path: true, gate: Some(OWN), found })
}

fn proof_at(seconds: u64, keeper: &mut Keeper, order: &LunOrder, lun: &mut Lun) -> RemovalProof {
    lun.seconds = seconds;
    keeper.round(order, true, lun);
    keeper.removals()[0].proof
}

#[test]
fn confirmed_preempt_is_proof_only_after_the_wait() {
    let (mut keeper, order, mut lun) = set_up();
    let proofs = [10, 69, 70].map(|seconds| proof_at(seconds, &mut keeper, &order, &mut lun));
    assert_eq!(proofs, [RemovalProof::Absent, RemovalProof::Absent, RemovalProof::Waited]);

    let (mut keeper, order, mut lun) = set_up();
    let order = LunOrder { trusts_preempts: true, ..order };
    assert_eq!(proof_at(10, &mut keeper, &order, &mut lun), RemovalProof::Preempted);
}

#[test]
fn wait_begins_anew_when_the_key_comes_back() {
    let (mut keeper, order, mut lun) = set_up();
    proof_at(0, &mut keeper, &order, &mut lun);
    lun.found.keys.push(VICTIM);
    let proofs = [50, 109, 110].map(|seconds| proof_at(seconds, &mut keeper, &order, &mut lun));
    assert_eq!(proofs, [RemovalProof::Absent, RemovalProof::Absent, RemovalProof::Waited]);
}

#[test]
fn node_without_lease_and_paths_shuts_its_gate_before_a_successor_can_start() {
    let is_shut = |seconds, has_path, outlasts_lease| {
        let (mut keeper, order, lun) = set_up();
        let mut lun = Lun { seconds, lease_end: 0, has_path, ..lun };
        keeper.round(&LunOrder { outlasts_lease, ..order }, true, &mut lun);
        assert_eq!(keeper.given_up().is_some(), lun.gate.is_none());
        lun.gate.is_none()
    };
    assert!(is_shut(30, false, false));
    assert!(!is_shut(29, false, false), "paused containers outlast a short outage");
    assert!(!is_shut(300, true, false), "with a path it sees whether its key is preempted");
    assert!(!is_shut(300, false, true), "nobody takes the volume of a container that is kept running");
}
