//! Models the steps that a live migration adds to a handover: freeze, send, kill or thaw, restore, and the way back. Desired
//! sets may be late, one report may arrive late and repeatedly, and CRIU may fail at every step.
//!
//! Follows `cluster/src/apply/live.rs`, `decide/src/departure.rs` and `nodeagent/src/containers/moves.rs`. The model of the
//! handover shows that nothing of a fenced node runs, so here a fence ends a node's container at once.

use stateright::{Model, Property};

use crate::{RuleSet, Rules};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rule {
    KilledAfterConfirmation,
    KilledWhileFrozen,
    ClosedAfterUnmount,
    ReportNamesAttempt,
    OnlyTheKillGivesMemory,
    FenceVoidsMemory,
    LateErrorVoidsMemory,
}

impl Rules for Rule {
    const ALL: &'static [Rule] = &[
        Rule::KilledAfterConfirmation,
        Rule::KilledWhileFrozen,
        Rule::ClosedAfterUnmount,
        Rule::ReportNamesAttempt,
        Rule::OnlyTheKillGivesMemory,
        Rule::FenceVoidsMemory,
        Rule::LateErrorVoidsMemory,
    ];

    fn bit(self) -> u32 {
        1 << self as u8
    }
}

/// Bounds of one search.
#[derive(Clone, Copy, Debug)]
pub struct Live {
    pub rules: RuleSet<Rule>,
    pub attempts: u8,
    /// Maximum number of faults that may cost the memory. A dump may fail any number of times.
    pub faults: u8,
    pub epochs: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Order {
    Run,
    Prepare {
        attempt: u8,
    },
    Handoff {
        attempt: u8,
    },
    /// The attempt was refused, and the move goes on by restart.
    Restart {
        attempt: u8,
    },
    Arriving {
        attempt: u8,
        way_back: bool,
    },
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Wanted {
    Unknown,
    Nothing,
    Run { epoch: u8, resume: Option<u8> },
    Send { epoch: u8, attempt: u8 },
    Receive { attempt: u8 },
    Stop { epoch: u8 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum End {
    HandedOver { attempt: u8 },
    NotResumed,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Its processes exist, and none has run.
    Restored,
    Runs,
    Frozen {
        attempt: u8,
        confirmed: bool,
    },
    /// Its volume is still mounted.
    Killed(End),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Report {
    NotLive { attempt: u8 },
    Closed(End),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Image {
    attempt: u8,
    /// Nothing has run since it was saved.
    is_fresh: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    wanted: Wanted,
    work: Option<(u8, Phase)>,
    image: Option<Image>,
    report: Option<(u8, Report)>,
    /// On its disk: the newest epoch and the newest attempt that it has begun.
    begun: u8,
    tried: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The node that has the current epoch, and its order.
    assignment: Option<(usize, Order)>,
    epoch: u8,
    attempt: u8,
    nodes: [Node; 2],
    /// A report that stays under way for ever, with its sender and its epoch.
    late: Option<(usize, u8, Report)>,
    faults: u8,
    resumed_stale: bool,
    started_anew: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    // Steps of the leader:
    Prepare,
    Handoff,
    Abort,
    Arrived,
    Assign(usize),
    // Messages:
    Order(usize),
    Report(usize),
    Delay(usize),
    Late,
    // Steps of a node:
    Freeze(usize),
    Send(usize),
    Thaw(usize),
    Kill(usize),
    Stop(usize),
    Unmount(usize),
    Start(usize),
    Unseal(usize),
    Fault(Fault, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// The report of the node says that CRIU refuses, and the container may move by restart.
    Refusal,
    /// A user or the leader's time limit stops the container there.
    StopOrder,
    Fence,
    AgentCrash,
    /// CRIU or the runtime fails, at whatever step the container is.
    Error,
}

impl State {
    fn wanted(&self, at: usize) -> Wanted {
        let epoch = self.epoch;
        match self.assignment {
            Some((node, order)) if node == at => match order {
                Order::Run | Order::Prepare { .. } => Wanted::Run { epoch, resume: None },
                Order::Arriving { attempt, .. } => Wanted::Run { epoch, resume: Some(attempt) },
                Order::Handoff { attempt } => Wanted::Send { epoch, attempt },
                Order::Restart { .. } | Order::Stop => Wanted::Stop { epoch },
            },
            Some((_, Order::Prepare { attempt } | Order::Handoff { attempt })) => Wanted::Receive { attempt },
            _ => Wanted::Nothing,
        }
    }

    fn assign(&mut self, to: usize, order: Order) {
        (self.assignment, self.epoch) = (Some((to, order)), self.epoch + 1);
    }

    /// Its processes run, and write to the volume.
    fn runs(&mut self, at: usize, epoch: u8) {
        self.nodes[at].work = Some((epoch, Phase::Runs));
        self.nodes[at].image = None;
        self.nodes[1 - at].image.iter_mut().for_each(|image| image.is_fresh = false);
    }

    fn thaw(&mut self, at: usize) -> Option<()> {
        let (epoch, Phase::Frozen { attempt, .. }) = self.nodes[at].work? else { return None };
        self.runs(at, epoch);
        self.nodes[at].report = Some((epoch, Report::NotLive { attempt }));
        Some(())
    }
}

impl Live {
    fn on(&self, rule: Rule) -> bool {
        self.rules.has(rule)
    }

    fn apply(&self, state: &mut State, (from, epoch, report): (usize, u8, Report)) -> Option<()> {
        let (_, order) = state.assignment.filter(|(node, _)| *node == from && epoch == state.epoch)?;
        let arrive = |attempt, way_back| Order::Arriving { attempt, way_back };
        match (report, order) {
            (Report::NotLive { attempt: said }, Order::Prepare { attempt } | Order::Handoff { attempt })
                if said == attempt || !self.on(Rule::ReportNamesAttempt) =>
            {
                state.assignment = Some((from, Order::Run));
            }
            (Report::NotLive { .. }, _) => return None,
            (Report::Closed(End::HandedOver { attempt: said }), Order::Handoff { attempt }) if said == attempt => {
                state.assign(1 - from, arrive(attempt, true));
            }
            (Report::Closed(_), Order::Restart { attempt }) if !self.on(Rule::OnlyTheKillGivesMemory) => {
                state.assign(1 - from, arrive(attempt, false));
            }
            (Report::Closed(End::NotResumed), Order::Arriving { attempt, way_back: true }) => {
                state.assign(1 - from, arrive(attempt, false));
            }
            (Report::Closed(_), _) => state.assignment = None,
        }
        Some(())
    }

    fn lead(&self, state: &mut State, step: Step) -> Option<()> {
        let (node, order) = state.assignment?;
        let order = match (step, order) {
            (Step::Prepare, Order::Run) if state.attempt < self.attempts && state.epoch < self.epochs => {
                state.attempt += 1;
                Order::Prepare { attempt: state.attempt }
            }
            (Step::Handoff, Order::Prepare { attempt })
                if state.nodes[1 - node].wanted == Wanted::Receive { attempt } =>
            {
                Order::Handoff { attempt }
            }
            (Step::Abort, Order::Prepare { .. }) => Order::Run,
            (Step::Arrived, Order::Arriving { .. }) if state.nodes[node].work == Some((state.epoch, Phase::Runs)) => {
                Order::Run
            }
            _ => return None,
        };
        state.assignment = Some((node, order));
        Some(())
    }

    fn start(state: &mut State, at: usize) -> Option<()> {
        let node = &mut state.nodes[at];
        let (epoch, resume) = match node.wanted {
            Wanted::Run { epoch, resume } => (epoch, resume),
            Wanted::Send { epoch, .. } => (epoch, None),
            _ => return None,
        };
        if node.work.is_some() || epoch <= node.begun {
            return None;
        }
        node.begun = epoch;
        match resume {
            Some(attempt) if node.image.is_some_and(|it| it.attempt == attempt) => {
                node.work = Some((epoch, Phase::Restored))
            }
            Some(_) => node.work = Some((epoch, Phase::Killed(End::NotResumed))),
            None => {
                state.started_anew = true;
                state.runs(at, epoch);
            }
        }
        Some(())
    }

    /// Takes a step of a node that has the container.
    fn work(&self, state: &mut State, at: usize, step: Step) -> Option<()> {
        let (Node { wanted, work, image, tried, .. }, other) = (state.nodes[at], state.nodes[1 - at]);
        let (epoch, phase) = work?;
        let phase = match (step, phase, wanted) {
            (Step::Freeze(_), Phase::Runs, Wanted::Send { epoch: of, attempt }) if of == epoch && attempt > tried => {
                state.nodes[at].tried = attempt;
                Phase::Frozen { attempt, confirmed: false }
            }
            (Step::Send(_), Phase::Frozen { attempt, confirmed: false }, _)
                if other.wanted == Wanted::Receive { attempt } =>
            {
                state.nodes.iter_mut().for_each(|node| node.image = Some(Image { attempt, is_fresh: true }));
                Phase::Frozen { attempt, confirmed: true }
            }
            (Step::Kill(_), Phase::Frozen { attempt, confirmed }, _)
                if wanted == Wanted::Send { epoch, attempt }
                    && (confirmed || !self.on(Rule::KilledAfterConfirmation)) =>
            {
                if !self.on(Rule::KilledWhileFrozen) {
                    state.runs(at, epoch);
                }
                let end = End::HandedOver { attempt };
                if !self.on(Rule::ClosedAfterUnmount) {
                    state.nodes[at].report = Some((epoch, Report::Closed(end)));
                }
                Phase::Killed(end)
            }
            (Step::Stop(_), Phase::Runs, Wanted::Stop { .. }) => Phase::Killed(End::Stopped),
            (Step::Unseal(_), Phase::Restored, _) => {
                state.resumed_stale |= !image?.is_fresh;
                state.runs(at, epoch);
                Phase::Runs
            }
            (Step::Unmount(_), Phase::Killed(end), _) => {
                (state.nodes[at].work, state.nodes[at].report) = (None, Some((epoch, Report::Closed(end))));
                return Some(());
            }
            _ => return None,
        };
        state.nodes[at].work = Some((epoch, phase));
        Some(())
    }

    fn fail(&self, state: &mut State, fault: Fault, at: usize) -> Option<()> {
        state.faults = state.faults.checked_sub(1)?;
        let order = state.assignment.filter(|(node, _)| *node == at).map(|(_, order)| order);
        match fault {
            Fault::Refusal => {
                let Order::Handoff { attempt } = order? else { return None };
                state.nodes[at].report.filter(|said| *said == (state.epoch, Report::NotLive { attempt }))?;
                state.assignment = Some((at, Order::Restart { attempt }));
            }
            Fault::StopOrder => state.assignment = Some((at, order.map(|_| Order::Stop)?)),
            Fault::Fence => {
                let node = &mut state.nodes[at];
                (node.wanted, node.work, node.report) = (Wanted::Unknown, None, None);
                match order {
                    Some(Order::Arriving { attempt, way_back: true }) if !self.on(Rule::FenceVoidsMemory) => {
                        state.assign(1 - at, Order::Arriving { attempt, way_back: false });
                    }
                    Some(_) => state.assignment = None,
                    None => {}
                }
            }
            Fault::AgentCrash => {
                let _ = state.thaw(at);
                let node = &mut state.nodes[at];
                node.wanted = Wanted::Unknown;
                // The next agent knows that the epoch has ended, and not how.
                if let Some((_, phase @ (Phase::Restored | Phase::Killed(_)))) = &mut node.work {
                    *phase = Phase::Killed(End::Stopped);
                }
            }
            Fault::Error => {
                let (_, phase) = state.nodes[at].work.as_mut()?;
                *phase = Phase::Killed(match phase {
                    Phase::Restored => End::NotResumed,
                    Phase::Runs if !self.on(Rule::LateErrorVoidsMemory) => End::NotResumed,
                    Phase::Runs | Phase::Frozen { .. } => End::Stopped,
                    Phase::Killed(_) => return None,
                });
            }
        }
        Some(())
    }
}

impl Model for Live {
    type State = State;
    type Action = Step;

    /// Returns the first state. The container runs on node 0 in epoch 1, and everybody knows that.
    fn init_states(&self) -> Vec<State> {
        let idle = Node { wanted: Wanted::Nothing, work: None, image: None, report: None, begun: 0, tried: 0 };
        let wanted = Wanted::Run { epoch: 1, resume: None };
        vec![State {
            assignment: Some((0, Order::Run)),
            epoch: 1,
            attempt: 0,
            nodes: [Node { wanted, work: Some((1, Phase::Runs)), begun: 1, ..idle }, idle],
            late: None,
            faults: self.faults,
            resumed_stale: false,
            started_anew: false,
        }]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        use Step::*;
        steps.extend([Prepare, Handoff, Abort, Arrived, Late]);
        for at in 0..2 {
            steps.extend(
                [Assign, Order, Report, Delay, Freeze, Send, Thaw, Kill, Stop, Unmount, Start, Unseal]
                    .map(|step| step(at)),
            );
            steps.extend(FAULTS.map(|fault| Fault(fault, at)));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        let report = |at: usize| state.nodes[at].report.map(|(epoch, report)| (at, epoch, report));
        match step {
            Step::Prepare | Step::Handoff | Step::Abort | Step::Arrived => self.lead(&mut next, step)?,
            Step::Assign(at) if state.assignment.is_none() && state.epoch < self.epochs => next.assign(at, Order::Run),
            Step::Delay(at) if state.late.is_none() => next.late = report(at),
            Step::Assign(_) | Step::Delay(_) => return None,
            Step::Order(at) => next.nodes[at].wanted = state.wanted(at),
            Step::Report(at) => self.apply(&mut next, report(at)?)?,
            Step::Late => self.apply(&mut next, state.late?)?,
            Step::Thaw(at) => next.thaw(at)?,
            Step::Start(at) => Live::start(&mut next, at)?,
            Step::Freeze(at)
            | Step::Send(at)
            | Step::Kill(at)
            | Step::Stop(at)
            | Step::Unmount(at)
            | Step::Unseal(at) => {
                self.work(&mut next, at, step)?;
            }
            Step::Fault(fault, at) => self.fail(&mut next, fault, at)?,
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Live>> {
        fn resumed(state: &State, at: usize, epoch: u8) -> bool {
            !state.started_anew && state.nodes[at].work == Some((epoch, Phase::Runs))
        }
        vec![
            Property::always("SingleMount", |_, state: &State| state.nodes.iter().any(|node| node.work.is_none())),
            Property::always("MemoryOnce", |_, state: &State| !state.resumed_stale),
            Property::always("MemoryKept", |it: &Live, state: &State| {
                state.faults < it.faults || state.assignment.is_some()
            }),
            Property::sometimes("it arrives", |_, state: &State| resumed(state, 1, 2)),
            Property::sometimes("it goes back", |_, state: &State| state.attempt == 1 && resumed(state, 0, 3)),
        ]
    }
}

const FAULTS: [Fault; 5] = [Fault::Refusal, Fault::StopOrder, Fault::Fence, Fault::AgentCrash, Fault::Error];
