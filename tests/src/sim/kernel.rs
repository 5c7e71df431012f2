//! Simulates the kernel and the helper processes of a node, which outlive the agent and end with the boot. They claim,
//! run, end and unmount containers, each at its time, and report to the agent.

use cluster::{BootId, ContainerId, Epoch, NodeId};
use decide::Happened;
use decide::claims::{Claim, ClaimFault, Ring};

use super::agents::START;
use super::checks::Runner;
use super::claims::{Slots, newest};
use super::clock::MS;
use super::events::{Act, ToNode, WorldEvent};
use super::excuses::Excuse;
use super::host::{Work, WorkPhase};
use super::moves::Begins;
use super::net::Site;
use super::transcript::{Line, Show};
use super::world::World;
impl World {
    pub(crate) fn hands(&mut self, id: NodeId, boot: u128, act: Act) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id).filter(|node| self.machines[&node.site].boot.0 == boot) else {
            return self.counts.void += 1;
        };
        self.counts.handled += 1;
        let (life, site) = (node.life, node.site);
        let tell = |container, epoch, what| WorldEvent::Node {
            node: id,
            life,
            what: ToNode::Happened { container, epoch, what: Box::new(what) },
        };
        match act {
            Act::Claim { container, epoch } => {
                let Some(work) = node.works.get(&(container, epoch)).filter(|work| work.phase == WorkPhase::Starting)
                else {
                    return;
                };
                let (generation, incarnation) = (node.generation, work.incarnation);
                let (cluster, boot_id) = (self.cluster, BootId(boot));
                let mine = Claim { cluster, generation, container, epoch, node: id, incarnation, boot: boot_id };
                let ring = self.claims.entry(container).or_insert_with(|| Ring { medium: Slots::default() });
                ring.medium.forgets.set(now < node.writes_forgotten_until);
                if let Err(fault) = ring.claim(&mine) {
                    node.works.remove(&(container, epoch));
                    let kind =
                        if matches!(fault, ClaimFault::NotKept { .. }) { "claim not kept" } else { "claim refused" };
                    *self.counts.transitions.entry(kind).or_default() += 1;
                    let reason = fault.to_string().into();
                    return self.after(MS, tell(container, epoch, Happened::ClaimRefused { reason }));
                }
                let took = self.runtime_jitter(START) + self.time_to_take(epoch);
                self.after(took, WorldEvent::Hands { node: id, boot, act: Act::Run { container, epoch } });
            }
            Act::Run { container, epoch } => {
                if !node.works.get(&(container, epoch)).is_some_and(|work| work.phase == WorkPhase::Starting) {
                    return;
                }
                let taken = self.take_image(id, (container, epoch));
                let begins = taken.map_or_else(Begins::Not, |()| self.begins(id, (container, epoch)));
                let node = self.nodes.get_mut(&id).expect("just seen");
                if let Begins::Not(what) = begins {
                    node.works.remove(&(container, epoch));
                    return self.after(MS, tell(container, epoch, what));
                }
                let work = node.works.get_mut(&(container, epoch)).expect("just seen");
                work.phase = WorkPhase::Alive;
                let lies = now < node.lying_until || matches!(begins, Begins::ButFails);
                let Work { incarnation, policy, job, .. } = work.clone();
                if let Some(job) = &job {
                    self.job_begins(id, boot, (container, epoch), job);
                }
                let boot = self.machines[&site].boot;
                let runner = Runner { site, node: id, boot, incarnation, epoch, policy, since: now };
                self.judge_begin(id, container, epoch, policy);
                let machines = &self.machines;
                self.checks.begins(now, container, runner, |site| machines[&site].host_state(now));
                self.note_run(id, container, epoch, if job.is_some() { "begins its job" } else { "runs" });
                // A running container writes. Another epoch may have written and ended since this one claimed the area.
                match self.claims.get(&container).and_then(newest) {
                    Some(newest) if newest == epoch => {}
                    Some(newest) if newest > epoch => {
                        if !self.excuses(Excuse::Overlap, self.machines[&site].host_state(now).exposed) {
                            let what = format!("{container} {epoch} writes after {newest} did");
                            self.checks.violate(now, "NoStaleWrite", what);
                        }
                    }
                    // The next node would find no trace of this epoch.
                    _ => {
                        self.checks.violate(now, "ClaimKept", format!("{container} {epoch} runs, and no claim says so"))
                    }
                }
                let said = match lies {
                    true => Happened::StartFailed { reason: "so says the runtime".into() },
                    false => Happened::Started,
                };
                self.after(MS, tell(container, epoch, said));
            }
            Act::End { container, epoch } => {
                let Some(work) = node.works.get_mut(&(container, epoch)) else { return };
                if work.phase == WorkPhase::Starting {
                    node.works.remove(&(container, epoch));
                    let reason = "its helper was killed".into();
                    return self.after(MS, tell(container, epoch, Happened::StartFailed { reason }));
                }
                if work.phase == WorkPhase::Remains {
                    return;
                }
                work.phase = WorkPhase::Remains;
                let host_state = self.machines[&site].host_state(now);
                self.checks.ends(now, container, epoch, id, Some(host_state));
                self.note_run(id, container, epoch, "ends");
                let what = match self.nodes[&id].guard {
                    Some(_) => Happened::Exited { exit: cluster::Exit::Signal(9) },
                    None => Happened::EndedWithGuard,
                };
                self.after(MS, tell(container, epoch, what));
            }
            Act::Gone { container, epoch, tell: asked } => {
                node.works.remove(&(container, epoch));
                if asked {
                    self.unmount_image(id, (container, epoch));
                    self.after(MS, tell(container, epoch, Happened::Stopped));
                }
            }
            Act::Dumped { container, epoch, attempt } => self.dumped(id, (container, epoch), attempt),
            Act::JobOver { container, epoch } => self.job_ends(id, container, epoch),
            Act::Prepared { container, epoch } => self.after(MS, tell(container, epoch, Happened::Prepared)),
        }
    }

    pub(crate) fn runtime_jitter(&mut self, about: u64) -> u64 {
        about / 2 + self.runtime_chance.below(about + 1)
    }

    /// Lets some container there end by itself.
    pub(crate) fn exit_one(&mut self, site: Site, code: i32) -> bool {
        let Some(id) = self.machines.get(&site).and_then(|machine| machine.node) else { return false };
        let (pick, node) = (self.runtime_chance.draw() as usize, &self.nodes[&id]);
        let alive: Vec<_> =
            node.works.iter().filter(|(_, work)| work.phase == WorkPhase::Alive).map(|(key, _)| *key).collect();
        !alive.is_empty() && self.exit(id, alive[pick % alive.len()], code)
    }

    /// Lets this epoch end by itself, if its tasks run.
    pub(crate) fn exit(
        &mut self,
        id: NodeId,
        (container, epoch): (cluster::ContainerId, cluster::Epoch),
        code: i32,
    ) -> bool {
        let node = self.nodes.get_mut(&id).expect("it runs there");
        let (now, life, site) = (self.now, node.life, node.site);
        let Some(work) = node.works.get_mut(&(container, epoch)).filter(|work| work.phase == WorkPhase::Alive) else {
            return false;
        };
        work.phase = WorkPhase::Remains;
        let host_state = self.machines[&site].host_state(now);
        self.checks.ends(now, container, epoch, id, Some(host_state));
        self.note_run(id, container, epoch, "exits");
        let what = Box::new(Happened::Exited { exit: cluster::Exit::Code(code) });
        self.after(MS, WorldEvent::Node { node: id, life, what: ToNode::Happened { container, epoch, what } });
        true
    }

    pub(crate) fn note_run(&mut self, node: NodeId, container: ContainerId, epoch: Epoch, what: &str) {
        if self.transcript.wants(Show::Runs) {
            let name =
                self.newest.container(container).map_or_else(|| container.to_string(), |c| c.spec.name.to_string());
            self.note(Line { show: Show::Runs, text: format!("{name} {epoch} {what} on {node}") });
        }
    }
}
