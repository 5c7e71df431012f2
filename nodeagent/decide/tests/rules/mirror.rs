//! Rules of a mirror that depend on what the simulator lacks: DRBD's bitmap, and disks that hang.

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorAsk, MirrorCopy, Moment, Span};
use decide::mirror::{Action, Device, Disk, Fault, Keeper, Link};

fn source(out_of_sync: u64) -> Device {
    Device {
        link: Link::Syncing,
        disk: Disk::UpToDate,
        peer_disk: Disk::Inconsistent,
        out_of_sync,
        ..Device::default()
    }
}

/// Returns one side of a connected pair with one current copy.
fn open_pair(is_current: bool) -> (Keeper, MirrorOrder) {
    let ready = MirrorCopy { state: CopyState::Ready, address: "10.0.0.1".into(), ..MirrorCopy::default() };
    let [own, peer] = [is_current, !is_current].map(|is_current| Some(MirrorCopy { is_current, ..ready.clone() }));
    let mut keeper = Keeper::default();
    keeper.notes.listens_with.1.fill(ready.address.to_string());
    (keeper, MirrorOrder { own, peer, is_open: true, is_peer_up: true, ..MirrorOrder::default() })
}

/// Returns the seconds at which a sync is aborted, of the first 300. Each abort breaks the link for one second.
fn aborts(is_current: bool, device_at: impl Fn(u64) -> Device) -> Vec<u64> {
    let ((mut keeper, order), mut aborts) = (open_pair(is_current), Vec::new());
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

#[test]
fn stale_copy_does_not_rejoin_while_blocks_are_out_of_sync() {
    for is_primary in [true, false] {
        let (mut keeper, order) = open_pair(true);
        let mut look = |link, peer_disk, out_of_sync| {
            let device = Device { link, peer_disk, is_primary, ..source(out_of_sync) };
            keeper.look(Moment(0), Some(&order), Some(&device), is_primary).expect("the order is the newest")
        };
        assert_eq!(look(Link::Connected, Disk::UpToDate, 0).ask, Some(MirrorAsk::Rejoined));
        let turn = look(Link::Connected, Disk::UpToDate, 4096);
        assert_eq!((turn.action, turn.ask), (Some(Action::Disconnect), None));
        assert_eq!(look(Link::StandAlone, Disk::Unknown, 4096).ask, Some(MirrorAsk::Alone));
    }
}

#[test]
fn detach_that_waits_for_the_disk_is_finished_although_the_copy_is_current_again() {
    let ((mut keeper, stale), (_, current)) = (open_pair(false), open_pair(true));
    let frozen =
        Device { link: Link::Connected, peer_disk: Disk::UpToDate, is_primary: true, is_frozen: true, ..source(0) };
    for (second, order) in [(0, &stale), (1, &stale), (2, &current)] {
        let now = Moment(0) + Span::seconds(second);
        let turn = keeper.look(now, Some(order), Some(&frozen), true).expect("the order is the newest");
        assert_eq!((turn.action, turn.ask, turn.is_writable), (Some(Action::FailWrites), None, false));
        let busy = Fault { text: "its disk is busy".into(), has_lost_files: false, lacks_disk: false };
        keeper.done(now, Action::FailWrites, order, Err(busy));
    }
}
