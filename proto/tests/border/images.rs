//! Volumes that are file systems of their own survive the round trip, and need their level.

use std::sync::Arc;

use cluster::{Command, ContainerSpec, Entry, StorageKind};
use proto::{log, wire};

use crate::samples;

#[test]
fn what_is_said_of_images_comes_back_and_asks_for_its_level() {
    let kind = StorageKind::Loop { path: "/srv/images".into(), bytes: 10 << 30, protected: true };
    let register = Command::RegisterStorage { name: samples::name("images"), kind };
    let spec = Arc::new(ContainerSpec { disk_bytes: 20 << 30, ..samples::spec() });
    let create = Command::CreateContainer { spec, annotations: Arc::default(), desired: cluster::Desired::Running };
    let at = samples::entries()[0].1.at;
    for command in [register, create] {
        let entry = Entry { at, request: None, actor: None, command };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::PORTS_AND_USERS, "{entry:?}");
    }
}
