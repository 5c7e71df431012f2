//! The members whose disk is nearly full, as far as this one knows. Each says so in its hello.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::MemberId;

#[derive(Clone, Default)]
pub struct LowDisks(Arc<Mutex<BTreeSet<MemberId>>>);

impl LowDisks {
    pub fn note(&self, member: MemberId, is_low: bool) {
        let mut members = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if is_low {
            members.insert(member);
        } else {
            members.remove(&member);
        }
    }

    pub fn has(&self, member: MemberId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&member)
    }

    /// Watches the disk of this member until the task is aborted.
    pub async fn watch(self, member: MemberId, data_dir: std::path::PathBuf) {
        const EVERY: std::time::Duration = std::time::Duration::from_secs(5);
        loop {
            let (folder, was_low) = (data_dir.clone(), self.has(member));
            let is_low = tokio::task::spawn_blocking(move || proto::own_disk::is_low(&folder, was_low)).await;
            self.note(member, is_low.unwrap_or(was_low));
            tokio::time::sleep(EVERY).await;
        }
    }
}
