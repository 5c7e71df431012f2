//! Deleted containers, OOM kills, and the commands that mend trouble inside a container.

use std::sync::Arc;

use cluster::{Command, ContainerId, DeletedContainer, OomKills, RepairCommand, State};

use super::fields::{nested, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, Result, name};
use crate::v1;
use crate::wire::{self, repair_command};

nested! { cluster::Template = wire::Template }

same_fields! {
    OomKills = wire::OomKills { epoch, count, at: at_unix_ms, limit_bytes, is_acknowledged }
    DeletedContainer = wire::DeletedContainer {
        container, at: at_unix_ms, revision, digests, next_id, mirror, discarded_on, removed_templates,
        removed_storage, origins,
    }
}

same_oneof! {
    RepairCommand = repair_command::What in wire::RepairCommand.what {
        Undelete { container, name } in repair_command::Undelete,
        Discard { storage, node, containers } in repair_command::Discard,
        Kill { container },
        CancelJob { container },
        NoteOomKills { container, epoch, count } in repair_command::NoteOomKills,
        NoteCall { container, text } in repair_command::NoteCall,
        HoldChecks { container, span: span_ns, reason } in repair_command::HoldChecks,
        ResumeChecks { container },
        StartAfresh { container },
        TakeCopies { storage, node } in repair_command::TakeCopies,
    }
}

/// Returns the container with that name, or else with that id, that was deleted last.
pub fn deleted<'s>(state: &'s State, text: &str) -> Option<&'s Arc<DeletedContainer>> {
    let id = text.trim_prefix('@').strip_prefix('c').and_then(|digits| digits.parse().ok());
    let named = state.deleted().values().filter(|it| it.container.spec.name.as_str() == text);
    named.max_by_key(|it| it.revision).or_else(|| state.deleted().get(&ContainerId(id?)))
}

pub(super) fn stop(request: &v1::StopContainerRequest, state: &State) -> Result<Command> {
    let container = super::request::container(state, "container", &request.container)?.id;
    Ok(match request.force {
        true => Command::Repair(RepairCommand::Kill { container }),
        false => Command::SetDesired { container, desired: cluster::Desired::Stopped },
    })
}

pub(super) fn undelete(request: &v1::UndeleteContainerRequest, state: &State) -> Result<Command> {
    let text = &request.container;
    let alive = super::request::container(state, "container", text);
    // An earlier namesake must not come back in its place.
    if alive.as_ref().is_ok_and(|it| it.desired == cluster::Desired::Deleted) {
        let hint = format!("try again after `quoratectl container wait {text} --for deleted`");
        return Err(ConvertError::invalid("container", format!("{text} is still being stopped")).hint(hint));
    }
    let Some(deleted) = deleted(state, text) else {
        return Err(match alive {
            Ok(_) => ConvertError::invalid("container", format!("{text} is not deleted")),
            Err(_) => ConvertError::not_found(
                "container",
                format!("there is no deleted container {text} whose files are kept"),
            )
            .hint("`quoratectl storage leftovers STORAGE` lists those; `quoratectl backup restore` brings back others"),
        });
    };
    if let Some(mount) = cluster::apply::lost_mount(state, deleted).filter(|_| !request.force) {
        let problem = format!("{text} had {mount}, which is gone or no longer accepts it");
        let hint =
            "--force, or `force` in the API, brings it back without that; add the mount again before you start it";
        return Err(ConvertError::invalid("container", problem).hint(hint));
    }
    let name = if request.name.is_empty() { deleted.container.spec.name.clone() } else { name("name", &request.name)? };
    Ok(Command::Repair(RepairCommand::Undelete { container: deleted.container.id, name }))
}

impl From<&v1::VolumeUsage> for cluster::query::volumes::fill::Fill {
    fn from(volume: &v1::VolumeUsage) -> Self {
        use cluster::query::volumes::fill::percent;
        Self {
            bytes_percent: percent(volume.used_bytes, volume.free_bytes),
            inodes_percent: percent(volume.used_inodes, volume.inodes.saturating_sub(volume.used_inodes)),
            is_shared: volume.is_shared,
        }
    }
}

impl v1::ContainerUsage {
    /// Returns its memory without file caches, if its node can tell them apart.
    pub fn held_bytes(&self) -> u64 {
        if self.memory_held_bytes > 0 { self.memory_held_bytes } else { self.memory_bytes }
    }

    /// Returns the room that its own files take; 0 if that is not known.
    pub fn files_bytes(&self) -> u64 {
        self.volume.filter(|it| !it.is_shared).map_or(self.area_bytes, |it| it.used_bytes)
    }
}

impl v1::VolumeUsage {
    /// Returns how full it is, in bytes or in inodes; `None` for a file system that others use too.
    pub fn own_percent(&self) -> Option<u64> {
        let fill = cluster::query::volumes::fill::Fill::from(self);
        (!self.is_shared).then_some(fill.bytes_percent.max(fill.inodes_percent))
    }
}
