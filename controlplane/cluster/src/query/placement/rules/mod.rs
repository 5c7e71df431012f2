//! The rules that a node must pass, in the order in which they are checked. The first that refuses is reported.
//! A new rule is a file here, a variant of `Rejection` and a line in the table.

mod up;
mod schedulable;
mod group;
mod possible_owners;
mod architecture;
pub(super) mod agent;
mod systems;
mod template;
mod storage;
pub(super) mod copies;
mod disks;
mod folders;
mod network;
mod ports;
pub(super) mod anti_affinity;
mod runtime;
mod start_failures;
mod memory;
mod cpu;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::Rejection;
use crate::level;
use crate::model::container::Container;
use crate::model::group::Group;
use crate::model::ids::{Name, NodeId};
use crate::model::node::Node;
use crate::model::report::NodeReport;
use crate::model::resources::Resources;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::model::time::WallTime;
use crate::state::State;

/// A container that needs a place, with everything that does not depend on the node, so that it is looked up once.
pub(super) struct PlacementRequest<'a> {
    state: &'a State,
    pub container: &'a Container,
    /// Its first template that is not registered.
    pub unknown_template: Option<&'a Name>,
    template: Option<&'a Template>,
    /// Its registered application templates, the lowest first.
    applications: Vec<&'a Template>,
    /// `None` if its storage is not registered.
    pub storage: Option<&'a Storage>,
    /// Lowest feature level of an agent that runs it as intended.
    agent_level: u32,
    /// Containers of its groups per failure domain. Computed only if scores are compared.
    near: OnceCell<BTreeMap<Arc<str>, u32>>,
    /// No node whose bridges pass the test frame can take it. Computed only for a node whose bridge does not.
    has_no_open_bridge: OnceCell<bool>,
    /// It has room reserved somewhere, which counts as free for it.
    may_claim: bool,
    /// Its resource group, whose owners count for it.
    pub group: Option<&'a Group>,
    /// It may run only where the other members of its group do.
    pub follows_group: bool,
    /// It can wait until the node has copies of its mirrors.
    pub awaits_copies: bool,
}

impl<'a> PlacementRequest<'a> {
    pub fn of(state: &'a State, container: &'a Container) -> PlacementRequest<'a> {
        let spec = &container.spec;
        let of_job = match container.job.as_deref() {
            // An older agent would throw the replaced files away.
            Some(_) if container.snapshot_of_job().is_some() => Some(level::WAYS_BACK),
            // Its origin matters to members. The agent must be able to read the saved definition.
            Some(crate::Job::Retrieve { .. }) => Some(level::Level::level(&spec.backup)),
            _ => Some(level::Level::level(&container.job)).filter(|level| *level >= level::BACKUPS),
        };
        let template = |name: &Name| state.template(name).map(|template| &**template);
        PlacementRequest {
            state,
            container,
            unknown_template: spec.templates().find(|name| state.template(name).is_none()),
            template: template(&spec.template),
            applications: spec.application_templates.iter().filter_map(template).collect(),
            storage: state.storage(&spec.storage).map(|storage| &**storage),
            agent_level: agent::agent_level(state, spec).max(of_job.unwrap_or(level::FIRST)),
            near: OnceCell::new(),
            has_no_open_bridge: OnceCell::new(),
            may_claim: container.assignment().is_some(),
            group: state.group_of(container).map(|group| &**group),
            follows_group: state.shared_group_of(container).is_some(),
            awaits_copies: container
                .assignment()
                .is_some_and(|held| state.node(held.node).is_some_and(|it| it.up().is_some())),
        }
    }

    /// Returns the request for the question where its whole group could go.
    pub fn with_its_group(state: &'a State, container: &'a Container) -> PlacementRequest<'a> {
        PlacementRequest { follows_group: false, ..PlacementRequest::of(state, container) }
    }

    /// Returns the question whether it may run on `node`, where `used` is reserved.
    pub fn at(&'a self, node: &'a Node, used: Resources) -> Case<'a> {
        let claim = if self.may_claim { self.state.claim(node.id, self.container.id) } else { None };
        let used_by_others = claim.map_or(used, |claim| used.minus(claim.spec(self.container).resources));
        Case { request: self, container: self.container, node, used_by_others }
    }

    /// Returns its registered templates, the lowest first.
    pub fn templates(&self) -> impl Iterator<Item = &'a Template> {
        self.template.into_iter().chain(self.applications.iter().copied())
    }

    pub fn state(&self) -> &'a State {
        self.state
    }

    /// Returns the last report of `node`.
    pub fn report_of(&self, node: NodeId) -> Option<&NodeReport> {
        self.state.node_report(node).map(|kept| &*kept.report)
    }

    fn near(&self) -> &BTreeMap<Arc<str>, u32> {
        self.near.get_or_init(|| anti_affinity::by_domain(self))
    }

    pub fn now(&self) -> WallTime {
        self.state.clock()
    }
}

/// One container and one node.
pub(super) struct Case<'a> {
    pub request: &'a PlacementRequest<'a>,
    pub container: &'a Container,
    pub node: &'a Node,
    /// Resources reserved on the node for other containers.
    pub used_by_others: Resources,
}

type Rule = fn(&Case) -> Result<(), Rejection>;

const TABLE: [Rule; 19] = [
    up::rule,
    group::rule,
    schedulable::rule,
    possible_owners::rule,
    architecture::rule,
    template::rule,
    agent::rule,
    systems::rule,
    storage::rule,
    copies::rule,
    disks::rule,
    folders::rule,
    network::rule,
    ports::rule,
    anti_affinity::rule,
    runtime::rule,
    start_failures::rule,
    memory::rule,
    cpu::rule,
];

impl Case<'_> {
    /// Errs with the first rule that refuses.
    pub fn judge(&self) -> Result<(), Rejection> {
        TABLE.iter().try_for_each(|rule| rule(self))
    }

    /// Returns the refusal that would remain if the node were up and took new work.
    pub fn lasting_rejection(&self) -> Option<Rejection> {
        use Rejection::*;
        let lasts = |it: &Rejection| matches!(it, NotPossibleOwner | WrongArchitecture { .. } | AreaElsewhere { .. });
        TABLE.iter().filter_map(|rule| rule(self).err()).find(lasts)
    }

    /// Whether missing templates are all that keeps the container away.
    pub fn lacks_templates_only(&self) -> bool {
        let is_missing = |refusal: &Rejection| matches!(refusal, Rejection::TemplateMissing { .. });
        self.judge().is_err() && TABLE.iter().filter_map(|rule| rule(self).err()).all(|refusal| is_missing(&refusal))
    }
}
