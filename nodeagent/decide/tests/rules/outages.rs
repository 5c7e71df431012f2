//! Containers whose device hangs while their storage answers.

use std::sync::Arc;

use crate::bench::*;
use cluster::agent::*;
use cluster::*;
use decide::*;

#[test]
fn only_the_epoch_whose_mirror_hangs_is_abandoned_and_only_when_it_is_to_stop() {
    let hangs = |container, epoch| {
        let hung = [((ContainerId(container), Epoch(epoch)), spec(1).storage.name.clone())].into();
        Input::Mirrors { findings: Vec::new(), frozen: [].into(), hung }
    };
    let want = |bench: &mut Bench, revision, items: &[DesiredItem]| {
        let watch = Arc::new(Watch { takeovers_fence: true, ..Watch::default() });
        bench.push(DesiredSet { watch, ..bench.set(revision, items) })
    };
    let mut bench = Bench::running();
    bench.answers.hands = false;
    want(&mut bench, 11, &[item(1, 7, Wanted::Run)]);
    assert!(!has(&bench.send(hangs(1, 7)), "abandon"), "nobody has told it to stop");
    bench.run_leased(600);
    assert!(!has(&bench.take(), "abandon"));
    assert!(!has(&bench.send(hangs(2, 7)), "abandon"));
    assert!(!has(&want(&mut bench, 12, &[]), "abandon"), "the device of its neighbour hangs");
    bench.send(hangs(1, 7));
    bench.run_leased(600);
    assert!(has(&bench.take(), "abandon c1 e7"));
    bench.happened(1, 7, Happened::Abandoned);
    assert!(bench.disk.is_closed(ContainerId(1), Epoch(7)));
}
