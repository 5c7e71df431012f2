//! Applies one command to the state, completely or not at all, and returns the outcome and the events. There is no I/O
//! and no clock here. A refusal is plain data and part of the replicated result. Below [`RULES`] the state hash covers
//! its words, so a refusal that those levels can produce is reworded only with `reworded!`.

mod valid;
mod members;
mod site;
mod access;
mod oidc;
mod settings;
mod objects;
mod networks;
mod links;
mod renumbering;
mod network_updates;
mod catalogue_and_folders;
mod shutdown;
mod services;
mod disks;
mod reservations;
mod nodes;
mod fencing;
mod pauses;
mod containers;
mod changes;
mod deleted;
mod repairs;
mod handover;
mod live;
mod last_migration;
mod reports;
mod failures;
mod checks_hold;
mod readiness;
mod node_history;
mod jobs;
mod volumes;
mod replaced;
mod backups;
mod backup_records;
mod pins;
mod mirrors;
mod mirror_encryption;
mod mirror_work;
mod mirror_disks;
mod san;
mod storage_moves;
mod notifications;
mod planned_work;
mod groups;
mod group_members;
mod rebalancing;
mod updates;
mod findings;
pub mod recovery;
#[cfg(test)]
mod tests;

pub use deleted::lost_mount;
pub use mirrors::check_mirror_finding;
pub use reservations::check_disk_finding;
pub use services::check_finding;
pub use valid::{backup_id as check_backup_id, program, repository as check_repository};

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use planted::checked;

use crate::command::{Applied, Command, Done, Entry, Kind, Outcome, RefusalText, Rejected};
use crate::event::Event;
use crate::level::{BACKUP_RECORDS, REVISIONS, RULES};
use crate::model::container::Container;
use crate::model::ids::{ContainerId, NodeId, Revision};
use crate::model::member::Membership;
use crate::model::node::{Intent, Node};
use crate::model::reason::{Reason, StoredReason, Unhashed, Wording};
use crate::model::report::NodeReport;
use crate::model::template::Template;
use crate::state::State;
use crate::state::sessions::{Remembered, Seen};

/// Applies the normal entry at `index`. A repeated request changes only the revision.
/// `index` must be above the state's revision: entries come in order, once.
pub fn apply(state: &mut State, index: Revision, entry: &Entry) -> Applied {
    assert!(index > state.revision(), "entry {index} after {} was applied", state.revision());
    state.advance(index, entry.at);
    let Some(request) = entry.request else { return Step::begin(state, index, entry).carry_out(&entry.command) };
    let refused = |rejected| Applied {
        revision: index,
        outcome: Err(rejected),
        events: Vec::new(),
        repeated: false,
        changed: None,
    };
    match state.sessions().look_up(request, state.clock()) {
        Seen::Before(remembered) => remembered.repeated(request),
        Seen::Expired => refused(Rejected::RequestExpired),
        Seen::Ahead(millis) => {
            let problem = format!(
                "its session was born {} s after now by the cluster's clock, and too many such are known; set the clock \
                 of the machine that drew it, or of the member that leads",
                millis / 1_000
            );
            refused(Rejected::Invalid { field: "request_id", problem: problem.into() })
        }
        Seen::Never => {
            let applied = Step::begin(state, index, entry).carry_out(&entry.command);
            let fingerprint = state.has_level(RULES).then_some(request.fingerprint);
            let wording = if fingerprint.is_some() { Wording::Current } else { Wording::Old };
            let outcome = applied.outcome.clone().map_err(|rejected| rejected.in_wording(wording));
            let changed = applied.changed;
            state.remember(request, Remembered { revision: index, outcome, fingerprint, changed });
            applied
        }
    }
}

/// Whether `ReportNode` would accept this report. For the leader, before it proposes.
pub fn check_report(report: &NodeReport) -> Result<(), Rejected> {
    valid::report(report)
}

/// Applies a configuration entry, which changes the voters.
pub fn apply_membership(state: &mut State, index: Revision, membership: Membership) -> Applied {
    assert!(index > state.revision(), "entry {index} after {} was applied", state.revision());
    state.advance(index, state.clock());
    let Membership { voters, outgoing, learners, .. } = membership.clone();
    state.set_membership(membership);
    let events = vec![Event::MembershipChanged { voters, outgoing, learners }];
    Applied { revision: index, outcome: Ok(Done::Nothing), events, repeated: false, changed: None }
}

/// One command being applied. Every arm checks everything before its first write, so a refusal changes nothing.
struct Step<'a> {
    state: &'a mut State,
    index: Revision,
    /// The account that has asked for the command.
    actor: Option<&'a Arc<str>>,
    events: Vec<Event>,
    /// Nodes that may have lost their last container in this step.
    touched: BTreeSet<NodeId>,
    /// A container got another definition or desired state, which the cluster's manifest holds.
    redefines: bool,
}

impl<'a> Step<'a> {
    fn begin(state: &'a mut State, index: Revision, entry: &'a Entry) -> Step<'a> {
        Step {
            state,
            index,
            actor: entry.actor.as_ref(),
            events: Vec::new(),
            touched: BTreeSet::new(),
            redefines: false,
        }
    }

    fn carry_out(mut self, command: &Command) -> Applied {
        let (before, tells) = (self.state.hash(), self.state.has_level(REVISIONS));
        let outcome = self.dispatch(command);
        checked!(outcome.is_ok() || self.events.is_empty(), "a refusal left events: {outcome:?}");
        self.note_lost_memories();
        self.note_drained();
        let is_changed = self.state.hash() != before;
        if is_changed && self.actor.is_some() && self.events.is_empty() {
            self.tell_of_request(command);
        }
        if is_changed
            && (self.redefines || backup_records::changes_manifest(command))
            && self.state.has_level(BACKUP_RECORDS)
        {
            self.outdate_manifests();
        }
        let changed = tells.then_some(is_changed);
        Applied { revision: self.index, outcome, events: self.events, repeated: false, changed }
    }

    fn dispatch(&mut self, command: &Command) -> Outcome {
        use Command::*;
        self.refuse_new_work(command)?;
        match command {
            Settle => Ok(Done::Nothing),

            AddMember { name, peer_address, api_address, secret } => {
                self.add_member(name, peer_address, api_address, *secret)
            }
            RemoveMember { member } => self.remove_member(*member),
            UpdateSettings { settings } => self.update_settings(settings),
            SetAccount { name, role, token } => self.set_account(name, *role, token),
            RemoveAccount { name } => self.remove_account(name),
            AddToken { account, token, replaces } => self.add_token(account, token, *replaces),
            RemoveToken { account, secret } => self.remove_token(account, *secret),
            AddJoinToken(token) => self.add_join_token(token),
            RemoveJoinToken { secret } => self.remove_join_token(*secret),
            SetAuthorities(authorities) => self.set_authorities(authorities),
            Oidc(command) => self.change_oidc(command),
            Join(join_request) => self.join(join_request),
            TripBrake { silent, of } => self.trip_brake(*silent, *of),
            ReleaseBrake => self.release_brake(),
            RaiseLevel { level } => self.raise_level(*level),

            JoinNode { name, role, labels, failure_domain, secret, is_never_paused } => {
                self.join_node(name, *role, labels, failure_domain, *secret, *is_never_paused)
            }
            SetNeverPaused { nodes, is_never_paused } => self.set_never_paused(nodes, *is_never_paused),
            RegisterNode(registration) => self.register_node(registration),
            SetNodeRole { node, role } => self.set_node_role(*node, *role),
            SetNodeIntent { node, intent } => self.set_node_intent(*node, *intent),
            AcknowledgeTerms { node, incarnation, terms } => self.acknowledge_terms(*node, *incarnation, *terms),
            NoteNodeClass { node, incarnation, class, reason } => {
                self.note_node_class(*node, *incarnation, *class, reason)
            }
            ReportNode { node, incarnation, report } => self.report_node(*node, *incarnation, report),
            BeginFencing { node, incarnation, cause } => self.begin_fencing(*node, *incarnation, cause),
            RecordFenced { node, incarnation, proof } => self.record_fenced(*node, *incarnation, proof),
            RemoveNode { node } => self.remove_node(*node),

            CreateContainer { spec, annotations, desired } => self.create_container(spec, annotations, *desired),
            ApplyContainer { spec, annotations, desired, change, if_revision } => {
                changes::is_unchanged(self.state, self.state.container_named(&spec.name), *if_revision)?;
                self.apply_container(spec, annotations, *desired, *change)
            }
            SetDesired { container, desired } => self.set_desired(*container, *desired),
            RestartContainer { container } => self.restart_container(*container),
            MoveContainer { container, target } => self.move_container(*container, *target),
            MoveBy { container, target, method } => self.move_by(*container, *target, *method),
            AnnotateContainer { container, changes, if_revision } => {
                changes::is_unchanged(self.state, self.state.container(*container), *if_revision)?;
                self.annotate_container(*container, changes)
            }
            RenameContainer { container, name } => self.rename_container(*container, name),
            Network(command) => self.change_network(command),
            LeaseAddress { container, hardware, address } => self.lease_address(*container, *hardware, *address),
            Externals(command) => self.change_externals(command),
            MoveIn { spec, annotations, node, upload } => {
                self.node(*node)?;
                self.create_with(spec, annotations, crate::Job::MoveIn { node: *node, upload: upload.clone() }, None)
            }
            SetOnQuorumLoss { container, on_quorum_loss } => self.set_on_quorum_loss(*container, *on_quorum_loss),
            Assign { container, after, node, incarnation, decision } => {
                self.assign_container(*container, *after, *node, *incarnation, decision)
            }
            RecordUnplaceable { container, decision } => self.record_unplaceable(*container, decision),
            HoldContainer { container, after, reason } => self.hold_container(*container, *after, reason),
            BeginHandover { container, epoch, target, decision } => {
                self.begin_handover(*container, *epoch, *target, decision)
            }
            BeginHandoff { container, epoch } => self.begin_handoff(*container, *epoch),
            AbortHandover { container, epoch, reason } => self.abort_handover(*container, *epoch, reason),
            BlockHandover { container, epoch } => self.block_handover(*container, *epoch),
            ReportStatus { node, incarnation, reports } => self.report_status(*node, *incarnation, reports),

            RegisterTemplate { name, version, digest, kind, path, bytes, defaults, origin, architecture } => self
                .register_template(Template {
                    name: name.clone(),
                    version: Arc::clone(version),
                    digest: Arc::clone(digest),
                    kind: *kind,
                    path: Arc::clone(path),
                    registered: self.index,
                    bytes: *bytes,
                    defaults: Arc::clone(defaults),
                    origin: Arc::clone(origin),
                    architecture: Arc::clone(architecture),
                }),
            RemoveTemplate { name } => self.remove_template(name),
            NoteTemplateBrought(brought) => self.note_template_brought(brought),
            RegisterStorage { name, kind } => self.register_storage(name, kind),
            RemoveStorage { name } => self.remove_storage(name),
            ConfigureStorage { name, kind, settings } => self.configure_storage(name, kind.as_ref(), settings),
            RegisterNetwork { name, plan } => self.register_network(name, plan),
            RemoveNetwork { name } => self.remove_network(name),
            Service { service, command } => self.change_service(service, command),
            Disk { disk, command } => self.change_disk(disk, command),
            Notification(command) => self.change_notifications(command),
            Backup(command) => self.change_backups(command),
            Mirror { volume, storage, command } => self.change_mirror(*volume, storage, command),
            San(command) => self.change_lun(command),

            ResetBudget { container } => self.clear_failures(*container),
            TryAgain { container } => self.try_again(*container),
            RetryStart { container } => self.retry_start(*container),
            Excuse { container, node } => self.excuse(*container, *node),
            Hold { container, reason } => self.hold_on_request(*container, reason),
            Unhold { container } => self.end_holds(*container),
            FailOver { container, target } => self.fail_over(*container, *target),
            SetHealth { container, change } => self.set_health(*container, change),
            SetResources { container, resources } => self.set_resources(*container, *resources),

            Work(command) => self.planned_work(command),
            Group(command) => self.group_command(command),
            Rebalance(command) => self.rebalance(command),
            Power(command) => self.change_power(command),
            Site(command) => self.change_site(command),
            Repair(command) => self.carry_out_repair(command),
            Update(command) => self.update(command),

            BeginJob { container, job } => self.begin_job(*container, job),
            CloneContainer { source, snapshot, name } => self.clone_container(*source, snapshot.as_ref(), name),
            ImportContainer { spec, annotations, archive } => self.import_container(spec, annotations, archive),
        }
    }

    /// A draining node is drained when its last container has gone.
    fn note_drained(&mut self) {
        for id in std::mem::take(&mut self.touched) {
            let Some(node) = self.state.node(id) else { continue };
            if matches!(node.intent, Intent::Draining { .. }) && self.state.claim_count(id) == 0 {
                self.events.push(Event::NodeDrained { node: id, name: node.name.clone() });
            }
        }
    }

    /// Writes a container and notes which nodes it may have left.
    fn put(&mut self, mut container: Container) {
        live::settle_stage(&mut container);
        last_migration::forget_outdated_success(&mut container);
        let epoch = |it: &Container| it.assignment().map(|held| held.epoch);
        let leaves = |old: &&Arc<Container>| !old.spec_in_force().disks.is_empty() && epoch(old) != epoch(&container);
        if let Some(old) = self.state.container(container.id).filter(leaves).cloned() {
            self.leave_disks(&old);
        }
        if let Some(old) = self.state.container(container.id).and_then(|old| old.assignment()) {
            self.touched.insert(old.node);
            self.touched.extend(old.target());
        }
        let differs = |old: &Arc<Container>| {
            (old.desired, &old.annotations, &old.spec) != (container.desired, &container.annotations, &container.spec)
        };
        if self.state.has_level(REVISIONS) && self.state.container(container.id).is_some_and(differs) {
            container.revised = self.index;
        }
        self.redefines |= !container.spec.backup.is_drill && self.state.container(container.id).is_some_and(differs);
        if let Some(old) = self.state.container(container.id) {
            container = node_history::without_outdated(old, container);
            if readiness::has_new_probes(old, &container) {
                container = self.recheck(container);
            }
        }
        self.state.put_container(container);
    }

    /// Whether the cluster follows the rules of level 13. Older logs and older members need those from before.
    fn has_new_rules(&self) -> bool {
        self.state.has_level(RULES)
    }

    /// Returns a refusal as the fault of a run.
    fn as_fault(&self, rejected: Rejected) -> StoredReason {
        if !self.state.has_level(crate::level::REASONS) {
            return StoredReason::old(&rejected.in_wording(Wording::Old).to_string());
        }
        let text = Unhashed(rejected.to_string().into());
        self.state.storable(&Reason::Refused { code: rejected.code().to_owned(), text })
    }

    fn container(&self, id: ContainerId) -> Result<Container, Rejected> {
        let found = self.state.container(id).map(|container| Container::clone(container));
        found.ok_or_else(|| not_found(Kind::Container, id))
    }

    fn node(&self, id: NodeId) -> Result<Node, Rejected> {
        self.state.node(id).map(|node| Node::clone(node)).ok_or_else(|| not_found(Kind::Node, id))
    }
}

fn not_found(kind: Kind, what: impl fmt::Display) -> Rejected {
    Rejected::NotFound { kind, what: what.to_string().into() }
}

fn wrong_state(problem: impl Into<RefusalText>) -> Rejected {
    Rejected::WrongState { problem: problem.into() }
}

fn invalid(field: &'static str, problem: impl Into<RefusalText>) -> Rejected {
    Rejected::Invalid { field, problem: problem.into() }
}
