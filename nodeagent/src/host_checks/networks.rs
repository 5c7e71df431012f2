//! Checks the networks of the cluster on this node, again and again.
//! In: the networks. Out: for each the reason why containers cannot use it here, once that has lasted; and why ports
//! of this node cannot lead to containers.
//! The kernel answers at once, so no look can hang.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::agent::{Watch, WatchedNetwork};
use cluster::{Address, Forwarding, Name};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::storages::Pace;
use super::{Check, Findings, MissingSince};
use crate::host::clock::next_round;
use crate::network::Fault;

/// Faults of each network and of published ports, and the addresses of this node.
type CheckResult = (BTreeMap<Name, Fault>, Forwarding, Arc<[Address]>);

/// Time for which a bridge may be missing before containers are moved. Restarting the host's networking takes
/// seconds.
pub const LOST_AFTER: Duration = Duration::from_secs(10);

/// Doubts about one network.
#[derive(Default)]
struct Suspicion {
    of_no_use: MissingSince,
    lost: MissingSince,
}

pub async fn monitor(
    mut watch: watch::Receiver<Arc<Watch>>,
    findings: Findings,
    mut look: impl FnMut(&[WatchedNetwork]) -> CheckResult + Send,
    pace: Pace,
    lost_after: Duration,
) {
    let mut suspicions: BTreeMap<Name, Suspicion> = BTreeMap::new();
    let mut said: BTreeMap<Name, Arc<str>> = BTreeMap::new();
    let mut test_frames: BTreeMap<Name, bool> = BTreeMap::new();
    let mut last_watched = Arc::clone(&watch.borrow());
    let mut due = Instant::now();
    loop {
        tokio::select! {
            changed = watch.changed() => if changed.is_err() { return },
            () = sleep_until(due) => {}
        }
        let watched = watch.borrow_and_update().clone();
        let (looked, forwarding, addresses) = look(&watched.networks);
        due = next_round(pace.every);
        // The time for which a former bridge was missing does not count against a new one.
        let before = std::mem::replace(&mut last_watched, Arc::clone(&watched));
        let bridge = |watch: &Watch, name: &Name| {
            watch.networks.iter().find(|it| it.name == *name).map(|it| (it.bridge.clone(), it.vlan))
        };
        suspicions.retain(|name, _| looked.contains_key(name) && bridge(&before, name) == bridge(&watched, name));
        let (mut networks, mut lost) = (BTreeMap::new(), BTreeSet::new());
        let mut after = Some(watched.recheck);
        let frames_before = std::mem::take(&mut test_frames);
        for (network, Fault { mut why, is_loss, mut test_frame }) in looked {
            let suspicion = suspicions.entry(network.clone()).or_default();
            let is_lost = suspicion.lost.is_over(!is_loss, lost_after) && is_loss;
            if !suspicion.of_no_use.is_over(why.is_empty(), pace.again) {
                due = Instant::now() + pace.again;
                // A fault that is found first is reported at once: no container is sent here meanwhile, and none has
                // to leave.
                if said.get(&network).is_some_and(|fault| fault.is_empty()) {
                    tracing::warn!(%network, %why, "network: usable -> in doubt");
                    (why, after, test_frame) = (Arc::default(), None, frames_before.get(&network).copied());
                }
            }
            if is_lost && !why.is_empty() {
                lost.insert(network.clone());
            }
            test_frames.extend(test_frame.map(|has_passed| (network.clone(), has_passed)));
            networks.insert(network, why);
        }
        said.clone_from(&networks);
        findings.note_check(Check::Networks, after, |report| {
            report.networks = Arc::new(networks);
            report.networks_lost = Arc::new(lost);
            report.test_frames = Arc::new(test_frames.clone());
            report.forwarding = forwarding;
            report.addresses = addresses;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Mutex;

    use decide::Input;
    use tokio::sync::mpsc;

    use super::*;

    const FAST: Pace = Pace { every: Duration::from_millis(5), again: Duration::from_millis(20), ..Pace::USUAL };

    #[tokio::test]
    async fn a_network_that_is_gone_for_a_moment_is_no_news_and_one_that_stays_away_is() {
        let lan = Name::new("lan").expect("a good name");
        // Results of the looks, in order. The last one is repeated.
        let finds = Mutex::new(VecDeque::from(["there is none", "", "it is down", "", "it is down"]));
        let name = lan.clone();
        let look = move |_: &[WatchedNetwork]| {
            let mut finds = finds.lock().expect("one look at a time");
            let why = if finds.len() > 1 { finds.pop_front() } else { finds.front().copied() }.unwrap_or_default();
            (
                BTreeMap::from([(name.clone(), Fault { why: why.into(), is_loss: !why.is_empty(), test_frame: None })]),
                Forwarding::default(),
                Arc::default(),
            )
        };
        let (inputs, mut heard) = mpsc::unbounded_channel();
        let (_watch, watched) = watch::channel(Arc::default());
        let lost_after = Duration::from_millis(200);
        tokio::spawn(monitor(watched, Findings { report: Arc::default(), inputs }, look, FAST, lost_after));
        for wanted in [("there is none", false), ("", false), ("it is down", false), ("it is down", true)] {
            match tokio::time::timeout(Duration::from_secs(20), heard.recv()).await {
                Ok(Some(Input::Finds(report))) => {
                    assert_eq!((&*report.networks[&lan], report.networks_lost.contains(&lan)), wanted);
                }
                other => panic!("{wanted:?} was never said: {other:?}"),
            }
        }
    }
}
