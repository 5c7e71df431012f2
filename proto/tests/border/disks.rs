//! Shared disks in snapshots, and between members and agents.

use std::sync::Arc;

use cluster::agent::{DesiredSet, JobOrder, MountOrder, Source, ToAgent, WantedDisk, WantedSpec, Watch, WatchedDevice};
use cluster::*;
use proto::{snapshot, wire};

use crate::samples;
use crate::samples::disks::{image, pg};

fn part() -> DiskUse {
    let (up, down) = (["a".into(), "b c".into()].into(), ["d".into()].into());
    DiskUse { rank: 1, claim: DiskClaim::Asked, up, down, ..DiskUse::new(pg(), "/srv".into()) }
}

#[test]
fn a_snapshot_holds_disks_and_their_members() {
    let mut persistent = samples::state().persistent().clone();
    let mut member = Container::clone(persistent.containers.values().next().expect("a container"));
    let (id, epoch, text) = (member.id, Epoch(2), Arc::<str>::from("why"));
    Arc::make_mut(&mut member.spec).disks = [part()].into();
    persistent.containers.insert(id, Arc::new(member));
    let reason = cluster::StoredReason::old(&text);
    let release = Some(Release { urgency: Urgency::End, reason: reason.clone(), is_blocked: true });
    let held = Reservation { number: 7, epoch, stage: ReservationStage::Mounted, reason: reason.clone(), release };
    let disk = Disk {
        name: pg(),
        id: DiskId(40),
        spec: image(),
        number: 8,
        confirmed: 7,
        is_blank: true,
        reservations: [(id, held)].into(),
        member_states: [(
            id,
            DiskMemberState { epoch, is_ready: true, wants: true, asked: 9, fault: Some(text.clone()) },
        )]
        .into(),
        next: Some((id, reason.clone())),
        is_kept_free: true,
        snapshots: vec![DiskSnapshot { name: pg(), number: 3, taken: WallTime(5), replaced: None }],
        job: Some(DiskJob { number: 8, container: id, epoch, operation: DiskOperation::Restore, snapshot: pg() }),
        job_fault: Some(reason),
    };
    persistent.disks.insert(pg(), Arc::new(disk));
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::DISKS);
}

#[test]
fn orders_arrive_as_they_were_sent() {
    let is_set = |said| if let ToAgent::Desired(set) = said { Some(set) } else { None };
    let mut set = DesiredSet::clone(&samples::to_agent().into_iter().find_map(is_set).expect("a desired set"));
    let (spec, path) = (WantedSpec::clone(&set.specs[0].1), Arc::<str>::from("/dev/disk/by-id/wwn-1"));
    let on_device = WantedDisk {
        id: DiskId(40),
        part: part(),
        source: Source::Device { path: path.clone() },
        mode: DiskMode::OneWriter,
        mount: Some(MountOrder {
            number: 7,
            confirmed: 5,
            is_blank: true,
            release: Some((Urgency::Now, "why".into())),
        }),
        holder: Some(("pg-1".into(), 6)),
        job: Some(JobOrder {
            number: 8,
            operation: DiskOperation::Snapshot,
            snapshot: 8,
            is_held: true,
            keep: vec![3, 8],
        }),
    };
    let source = Source::Image { storage: spec.storage.clone(), bytes: 1 << 30 };
    let in_image = WantedDisk { source, mount: None, holder: None, job: None, ..on_device.clone() };
    set.specs[0].1 = Arc::new(WantedSpec { disks: [on_device, in_image].map(Arc::new).into(), ..spec });
    set.watch =
        Arc::new(Watch { devices: vec![WatchedDevice { disk: pg(), path, reserves: true }], ..Watch::default() });
    assert_eq!(DesiredSet::try_from(wire::DesiredSet::from(&set)), Ok(set));
}

#[test]
fn older_members_keep_a_report_without_its_devices() {
    let (devices, live) =
        (Arc::new([(pg(), "".into())].into()), Arc::new(LiveReport { works: true, ..Default::default() }));
    let report = Arc::new(NodeReport { devices, live, ..NodeReport::default() });
    assert_eq!(NodeReport::try_from(wire::NodeReport::from(&*report)).as_ref(), Ok(&*report));
    let older = cluster::command::reduced::reduced(report, level::MIGRATION);
    assert!(older.devices.is_empty() && older.live.works);
}
