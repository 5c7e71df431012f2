//! The replicated state of a mirror's run: one container on a storage of kind mirror.

use std::sync::Arc;

use cluster::*;

pub use crate::sim::single_log::{CLUSTER, Log, id_of};
use crate::sim::single_log::{STORAGE, name};

pub const WEB: ContainerId = ContainerId(1);

impl Log {
    pub(super) fn with_mirror() -> Log {
        let mut log = Log::with_storage(StorageKind::Mirror {
            path: "/srv".into(),
            bytes: 1 << 30,
            first_port: 20_000,
            replace_after: Span::seconds(60),
        });
        log.create("web").expect("it is valid");
        log
    }

    pub(super) fn set_encryption(&mut self, is_on: bool) {
        let authorities = Authorities { certificates: Arc::new([Arc::from([1])]), accepts_plain: false };
        let _ = self.commit(Command::SetAuthorities(authorities));
        let settings = StorageSettings { encrypts: Some(is_on), ..StorageSettings::default() };
        self.commit(Command::ConfigureStorage { name: name(STORAGE), kind: None, settings }).expect("it is valid");
    }

    pub(super) fn mirror(&self) -> Option<&Mirror> {
        self.state.mirrors().next().map(|mirror| &**mirror)
    }

    pub(super) fn web(&self) -> &Container {
        self.state.container(WEB).expect("nobody deletes it")
    }

    pub(super) fn report_disk(&mut self, node: usize, disk: MirrorDisk) {
        let address = super::drbd::address_of(node).parse().ok().map(Address);
        let key = [node as u8; TunnelReport::KEY_BYTES].into();
        let tunnel = TunnelReport { key, address, ..TunnelReport::default() };
        self.report_storage(node, StorageFinding { disk, ..StorageFinding::default() }, tunnel);
    }

    pub(super) fn report(&mut self, node: usize, epoch: Epoch, what: Reported) {
        self.report_on(WEB, node, epoch, what);
    }
}
