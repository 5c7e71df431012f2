//! Runs the leader's loops, and plays their tasks: proposals go through the replica and the check of the reserve, and
//! orders reach only nodes that have a session. DHCP servers, repositories and notification targets always work.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{BackupCommand, Creation, RunEnd};
use cluster::leader::{Failure, Loops, Observations, Order, Reply, Subject, Task, TaskResult, Ticket};
use cluster::query::backups::{drill_note, drill_spec};
use cluster::{
    Address, Alarm, AlarmKind, Backup, Command, Job, MemberId, NodeId, PowerAction, Run, Span, State, Work, planner,
};
use replica::{Answer, Change, Input, ProposeError, Replica};

use super::clock::{MS, SECOND};
use super::events::{ToMember, WorldEvent};
use super::world::World;

/// Time for a backup, an update program or the copy of a template, and for any other task.
const LONG_TASK: u64 = SECOND;
const SHORT_TASK: u64 = 5 * MS;
const DHCP_LEASE: Span = Span::seconds(40);

/// The loops of a member, while it leads in one term.
#[derive(Default)]
pub struct Leading {
    term: u64,
    loops: Loops,
    /// Tasks that wait for the replica, and tasks that take their time elsewhere.
    asked: BTreeMap<replica::Ticket, Ticket>,
    running: BTreeMap<Ticket, Task>,
}

struct Seen<'a> {
    world: &'a World,
    leader: MemberId,
    replica: &'a Replica,
}

impl Observations for Seen<'_> {
    fn leader(&self) -> MemberId {
        self.leader
    }

    fn lag(&self, member: MemberId) -> Option<u64> {
        let (world, status) = (self.world, self.replica.status());
        let is_cut = world.net.is_cut(world.member_site(self.leader), world.member_site(member));
        let held = world.process(member).and(status.matched.get(&member)).filter(|_| !is_cut)?;
        Some(status.last.index.saturating_sub(*held))
    }

    fn wants_to_vote(&self, _: MemberId) -> bool {
        true
    }

    fn is_being_removed(&self, member: MemberId) -> bool {
        self.world.operator.replaces(member) || !self.world.members.contains_key(&member)
    }

    fn all_read(&self, _: &State, _: u32) -> bool {
        true
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.world.has_session(self.leader, node)
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.replica.status().nodes.get(&node).is_some_and(|view| view.suspect)
    }

    fn alarms(&self, state: &State) -> Vec<Alarm> {
        let down = state.nodes().filter(|node| node.up().is_none());
        let down = down
            .map(|node| AlarmKind::NODE_DOWN.about(&node.name, cluster::AlarmText::new("is down").said_of(&node.name)));
        down.chain(cluster::query::updates::alarm(state)).collect()
    }
}

impl World {
    /// Takes the steps that are due on member `id`, if it leads.
    pub(crate) fn step_loops(&mut self, id: MemberId) {
        let Some(process) = self.process_mut(id) else { return };
        let (replica, term) = (&process.replica, process.replica.tail().hard_state.term);
        let Some(state) = replica.state().filter(|_| replica.is_leader()) else { return process.leading = None };
        let leading = process.leading.take().filter(|leading| leading.term == term);
        let (mut leading, now) =
            (leading.unwrap_or_else(|| Box::new(Leading { term, ..Leading::default() })), replica.cluster_time());
        if leading.loops.next_due(state).is_none_or(|due| due > now) {
            return process.leading = Some(leading);
        }
        let replica = &self.process(id).expect("it leads").replica;
        let orders =
            leading.loops.step(replica.state().expect("it leads"), &Seen { world: self, leader: id, replica }, now);
        if let Some(Subject::Loop(name)) = leading.loops.hindrances().into_keys().next() {
            self.checks.violate(self.now, "Panic", format!("the loop of {name} has panicked"));
        }
        self.process_mut(id).expect("it leads").leading = Some(leading);
        orders.into_iter().for_each(|order| self.take_order(id, order));
    }

    fn take_order(&mut self, id: MemberId, order: Order) {
        let life = self.members[&id].life;
        let Some(process) = self.process_mut(id) else { return };
        let (Some(leading), Some(state)) = (&mut process.leading, process.replica.state()) else { return };
        let (own, task) = match order {
            Order::Cancel(ticket) => return drop(leading.running.remove(&ticket)),
            Order::Start(ticket, task) => (ticket, task),
        };
        let ticket = replica::Ticket(process.next_ticket);
        let input = match task {
            Task::Propose(command) if let Some(gap) = opened_gap(state, &command) => {
                return self.finish_task(id, own, &Err(Failure::Refused(gap.to_string())));
            }
            Task::Propose(command) => Input::Propose { ticket, request: None, actor: None, command: Box::new(command) },
            Task::AddLearner(member) => Input::ChangeMembership { ticket, change: Change::AddLearner(member) },
            Task::Promote(member) => Input::ChangeMembership { ticket, change: Change::Promote(member) },
            Task::HandOverLeadership => Input::TransferLeader { ticket, to: None },
            task => {
                let is_long =
                    matches!(task, Task::Attempt { .. } | Task::RunProgram { .. } | Task::CopyTemplate { .. });
                let what = ToMember::TaskEnds { term: leading.term, ticket: Box::new(own.clone()) };
                leading.running.insert(own, task);
                return self.after(
                    if is_long { LONG_TASK } else { SHORT_TASK },
                    WorldEvent::Member { member: id, life, what },
                );
            }
        };
        process.next_ticket += 1;
        leading.asked.insert(ticket, own);
        self.input(id, input);
    }

    /// Takes an answer of the replica that no client waits for.
    pub(crate) fn answer_loop(&mut self, id: MemberId, ticket: replica::Ticket, answer: Answer) {
        let Some(ticket) = self.leading(id).and_then(|leading| leading.asked.remove(&ticket)) else { return };
        let result = match answer {
            Answer::Applied(applied) => applied
                .outcome
                .map(|_| Reply::Applied(applied.revision))
                .map_err(|refusal| Failure::Refused(refusal.to_string())),
            Answer::Failed(ProposeError::Refused(reason)) => Err(Failure::Refused(reason)),
            Answer::Failed(error) => Err(Failure::Unanswered(error.to_string())),
            Answer::Done | Answer::State(_) => Ok(Reply::Done),
        };
        self.finish_task(id, ticket, &result);
    }

    pub(crate) fn end_task(&mut self, id: MemberId, term: u64, ticket: Ticket) {
        let task =
            self.leading(id).filter(|leading| leading.term == term).and_then(|leading| leading.running.remove(&ticket));
        let Some((task, state)) = task.zip(self.process(id).and_then(|process| process.replica.state().cloned()))
        else {
            return;
        };
        let result = self.play_task(id, &state, task).ok_or_else(|| Failure::Unanswered("no answer".to_owned()));
        self.finish_task(id, ticket, &result);
    }

    fn finish_task(&mut self, id: MemberId, ticket: Ticket, result: &TaskResult) {
        let Some(process) = self.process_mut(id) else { return };
        let (Some(leading), Some(state)) = (&mut process.leading, process.replica.state()) else { return };
        if let Some(order) = leading.loops.finish(ticket, result, state, process.replica.cluster_time()) {
            self.take_order(id, order);
        }
    }

    /// Returns `None` if the node of the task is out of reach.
    fn play_task(&mut self, leader: MemberId, state: &State, task: Task) -> Option<Reply> {
        let reaches = |node: &NodeId| self.has_session(leader, *node);
        let (kind, reply) = match task {
            Task::CopyTemplate { node, .. } if reaches(&node) => ("template copied", self.copy_template()),
            Task::MeasureCpu(node) if reaches(&node) => {
                ("CPU measured", Reply::Cpu(self.nodes[&node].works.keys().map(|key| (*key, Span::ZERO)).collect()))
            }
            Task::Lease(request) if request.purpose == cluster::leader::LeasePurpose::Release => {
                ("address released", Reply::Done)
            }
            Task::Lease(request) if reaches(&request.node) => {
                let next = 10 + self.site.leases.len() as u8;
                let host = *self.site.leases.entry(request.link.hardware).or_insert(next);
                let is_kept = request.purpose == cluster::leader::LeasePurpose::Keep;
                let address = if is_kept { request.link.address } else { Address([10, 0, 1, host].into()) };
                let server = Some(Address([10, 0, 1, 1].into()));
                ("address leased", Reply::Lease(cluster::DhcpGrant::new(address, server, DHCP_LEASE)))
            }
            Task::Attempt { run, losses, node, .. } if reaches(&node) => {
                let run = state.backups().runs.get(&run).filter(|run| run.losses == losses)?;
                ("run carried out", Reply::Ended(Box::new(self.play_run(state, run))))
            }
            Task::EndAttempt { .. } => return Some(Reply::Done),
            Task::WriteDefinitions { node, batch, .. } if reaches(&node) && self.is_current(leader) => {
                self.site
                    .definitions
                    .extend(batch.iter().filter_map(|(id, _)| Some((*id, Arc::clone(&state.container(*id)?.spec)))));
                ("definitions written", Reply::Done)
            }
            Task::RunProgram { node, .. } if reaches(&node) => {
                ("update program run", Reply::ProgramEnded(self.run_update_program(node)))
            }
            Task::Reboot { node, boot } if reaches(&node) && !self.healed => {
                let site = self.node_site(node);
                if self.machines[&site].boot == boot {
                    self.begin_os_shutdown(site, PowerAction::Reboot);
                }
                ("reboot ordered", Reply::Done)
            }
            Task::Deliver { message, .. } => {
                self.site.notified.extend(message.map(|message| message.number));
                ("notification delivered", Reply::Done)
            }
            _ => return None,
        };
        *self.counts.transitions.entry(kind).or_default() += 1;
        Some(reply)
    }

    fn play_run(&mut self, state: &State, run: &Run) -> Command {
        let backup = Backup { id: "1a2b3c4d".into(), ..Backup::default() };
        match &run.work {
            Work::Save { subject, .. } => {
                self.site.saved.insert(*subject, self.now);
                let end = RunEnd { run: run.number, losses: run.losses, made: Some(backup), ..RunEnd::default() };
                Command::Backup(BackupCommand::End(Box::new(end)))
            }
            Work::Verify { target, container } if let Some(original) = state.container(*container) => {
                let job = Job::Retrieve {
                    target: target.clone(),
                    backup: backup.id,
                    bytes: 0,
                    is_new: true,
                    origin: Arc::default(),
                    is_copy: false,
                };
                let spec = Arc::new(drill_spec(&original.spec, run.number));
                Command::Backup(BackupCommand::Create(Box::new(Creation {
                    copy: None,
                    spec,
                    annotations: Arc::default(),
                    job,
                    home: None,
                    run: Some(run.number),
                    note: drill_note(state, &original.spec, &[]),
                })))
            }
            _ => run.passing(),
        }
    }

    fn leading(&mut self, id: MemberId) -> Option<&mut Leading> {
        self.process_mut(id)?.leading.as_deref_mut()
    }

    fn has_session(&self, member: MemberId, node: NodeId) -> bool {
        let link = self.nodes.get(&node).and_then(|node| node.agent.as_ref()?.session);
        link.and_then(|link| self.sessions.get(&link))
            .is_some_and(|session| session.member == member && !session.broken)
    }
}

fn opened_gap(state: &State, command: &Command) -> Option<planner::Gap> {
    planner::is_weighed(state, command).then(|| planner::weigh(state, [], std::slice::from_ref(command)).pop()?)?
}
