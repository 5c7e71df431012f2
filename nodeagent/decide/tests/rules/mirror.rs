//! The time limit of a mirror's sync. The simulator of a mirror checks the other rules.

use cluster::volumes::MirrorOrder;
use cluster::{MirrorCopy, Moment, Span};
use decide::mirror::{Action, Device, Disk, Keeper, Link};

fn source(out_of_sync: u64) -> Device {
    Device {
        link: Link::Syncing,
        disk: Disk::UpToDate,
        peer_disk: Disk::Inconsistent,
        out_of_sync,
        ..Device::default()
    }
}

/// Returns the seconds at which a sync is aborted, of the first 300. Each abort breaks the link for one second.
fn aborts(is_current: bool, device_at: impl Fn(u64) -> Device) -> Vec<u64> {
    let copy = |is_current| Some(MirrorCopy { is_current, address: "10.0.0.1".into(), ..MirrorCopy::default() });
    let (own, peer) = (copy(is_current), copy(!is_current));
    let order = MirrorOrder { own, peer, is_open: true, is_peer_up: true, ..MirrorOrder::default() };
    let (mut keeper, mut aborts) = (Keeper::default(), Vec::new());
    keeper.notes.listens_with.1.fill("10.0.0.1".to_owned());
    for second in 0..300 {
        let (now, mut device) = (Moment(0) + Span::seconds(second), device_at(second));
        if aborts.last().is_some_and(|last| last + 1 == second) {
            device.link = Link::StandAlone;
        }
        if let Some(action) = keeper.look(now, Some(&order), Some(&device), false).and_then(|turn| turn.action) {
            keeper.done(now, action, &order, Ok(()));
            aborts.extend((action == Action::AbortStalledSync).then_some(second));
        }
    }
    aborts
}

#[test]
fn stalled_sync_is_aborted_with_a_limit_that_doubles() {
    let target = Device { disk: Disk::Inconsistent, peer_disk: Disk::UpToDate, ..source(4096) };
    assert_eq!(aborts(true, |_| source(0)), [30, 92, 214]);
    assert_eq!(aborts(true, |second| source(second * 4096)), [30, 92, 214]);
    assert_eq!(aborts(false, |_| target), [30, 92, 214]);
}

#[test]
fn slow_sync_is_not_aborted() {
    assert_eq!(aborts(true, |second| source((100 - second / 29) * 4096)), [0; 0]);
}

#[test]
fn equal_copies_reset_the_limit() {
    let equal = Device { link: Link::Connected, peer_disk: Disk::UpToDate, ..source(0) };
    assert_eq!(aborts(true, |second| if (40..250).contains(&second) { equal } else { source(0) }), [30, 280]);
}
