//! Makes the spec that comes closest to the original. It reports nothing: `compare` finds what differs.

use cluster::{PIDS_MAX_HIGHEST, PIDS_MAX_LOWEST};
use proto::convert::import::EMPTY;
use proto::v1;

use super::links::{self, Link};
use super::original::Original;
use super::target::Target;
use crate::commands::container::set::overlaid;

pub struct ImportPlan<'a> {
    pub spec: v1::ContainerSpec,
    /// The networks of `spec`, each with the interface of the original that it stands for.
    pub links: Vec<Link<'a>>,
    /// The options of the command, which come before the original's settings.
    pub options: &'a v1::ContainerSpec,
}

impl<'a> ImportPlan<'a> {
    pub fn new(original: &Original, options: &'a v1::ContainerSpec, target: &'a Target) -> ImportPlan<'a> {
        let resources = v1::Resources {
            cpu_millis: original.cpu_millis.number().unwrap_or(target.settings.container_cpu_millis),
            memory_bytes: original.memory_bytes.number().unwrap_or(target.settings.container_memory_bytes),
        };
        let allowed = |count: u64| count.clamp(PIDS_MAX_LOWEST.into(), PIDS_MAX_HIGHEST.into()) as u32;
        let mut spec = v1::ContainerSpec {
            template: EMPTY.to_owned(),
            resources: Some(resources),
            disk_bytes: original.disk_bytes.number().unwrap_or_default(),
            pids_max: original.processes.number().map_or(0, allowed),
            ..original.portable.clone()
        };
        // With a command it would otherwise be a program, whose root is that of the node.
        if !spec.command.is_empty() {
            spec.set_privileges(v1::Privileges::System);
        }
        let mut spec = overlaid(&spec, options);
        // The cluster refuses a network that it lacks, and names the remedy.
        let Some(links) = links::connect(&original.interfaces, &options.networks, &target.networks) else {
            return ImportPlan { spec, links: Vec::new(), options };
        };
        spec.networks = links::attachments(&links);
        ImportPlan { spec, links, options }
    }
}
