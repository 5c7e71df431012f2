//! Models the takeover of one volume on a SAN. The old holder has two paths, acts on orders that may be outdated, and can
//! lose its power. The array can hold a write back for any time, even beyond a preempt, and that can lose its answer.
//!
//! Follows `decide/src/san` and `apply/san`. The 60 s for which an absent key waits are a step that is possible once the
//! array has no write inside.

use stateright::{Model, Property};

use crate::{RuleSet, Rules};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rule {
    OnlyLiveKeysGetVolumes,
    GateShutBeforeNewKey,
    NobodyUnregisters,
    VolumeWaitsForItsKey,
    OnlyRevokedKeysPreempted,
    AbsenceProvesNothing,
    PreemptProvesNothing,
    ReplacementCountsOnlyUncontested,
    PathAddedUnderSuspendedGate,
}

impl Rules for Rule {
    const ALL: &'static [Rule] = &[
        Rule::OnlyLiveKeysGetVolumes,
        Rule::GateShutBeforeNewKey,
        Rule::NobodyUnregisters,
        Rule::VolumeWaitsForItsKey,
        Rule::OnlyRevokedKeysPreempted,
        Rule::AbsenceProvesNothing,
        Rule::PreemptProvesNothing,
        Rule::ReplacementCountsOnlyUncontested,
        Rule::PathAddedUnderSuspendedGate,
    ];

    fn bit(self) -> u32 {
        1 << self as u8
    }
}

#[derive(Clone, Copy)]
pub struct San {
    pub rules: RuleSet<Rule>,
    /// The array aborts the writes of a key that it preempts, and an admin has said so.
    pub aborts_writes: bool,
}

/// The old holder gets these two keys, one after the other.
const FIRST: usize = 0;
const SECOND: usize = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Stage {
    #[default]
    Unissued,
    Issued,
    Live,
    Revoked,
    Gone,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Holder {
    #[default]
    Nobody,
    /// The old holder, under its first key.
    Old,
    New,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Log {
    stages: [Stage; 2],
    holder: Holder,
    /// The new holder was named to preempt the first key.
    is_contested: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Array {
    /// The key of each path of the old holder.
    keys: [Option<usize>; 2],
    is_unreserved: bool,
    /// The path of a write that is accepted, and not carried out yet.
    inside: Option<usize>,
}

/// A step of the old holder that takes several commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Work {
    #[default]
    Idle,
    /// It registers a key. `had_first` says that a path still had the first key before.
    Registers {
        key: usize,
        had_first: bool,
    },
    /// It adds this path, and has seen the key on the other one.
    AddsPath(usize),
    ChecksOtherPath(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct OldHolder {
    orders: Log,
    work: Work,
    /// The keys that it has registered, or has given up. It registers each once.
    has_used: [bool; 2],
    is_gate_open: [bool; 2],
    is_mounted: bool,
    /// The write inside the array is from before its last boot, so no gate waits for it.
    has_lost_write: bool,
    has_replaced_first: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    log: Log,
    array: Array,
    old: OldHolder,
    has_seen_absence: bool,
    has_new_holder_mounted: bool,
    has_late_write: bool,
    has_live_key_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    // The log.
    Issue,
    MakeLive,
    GrantToOld,
    RevokeForOldHolder,
    RevokeForNewHolder,
    AcceptReplacement,
    GrantToNew,
    // The old holder.
    GetOrders,
    BeginRegistration,
    Register(usize),
    EndRegistration,
    Mount,
    Write(usize),
    Release,
    ShutGate,
    BeginPath(usize),
    RegisterPath,
    EndPath,
    LosePower,
    // The new holder.
    Preempt,
    PreemptWithoutAnswer,
    SeeAbsence,
    Wait,
    MountAnew,
    Unregister,
    // The array.
    Land,
}

impl Array {
    fn has(&self, key: usize) -> bool {
        self.keys.contains(&Some(key))
    }

    fn remove(&mut self, key: usize) {
        self.keys = self.keys.map(|own| own.filter(|own| *own != key));
    }

    fn preempt(&mut self, key: usize, aborts_writes: bool) {
        self.inside = self.inside.filter(|path| !aborts_writes || self.keys[*path] != Some(key));
        self.remove(key);
    }
}

impl State {
    /// Whether a gate could be shut or suspended now, which waits for the writes in flight.
    fn is_drained(&self) -> bool {
        self.array.inside.is_none() || self.old.has_lost_write
    }

    /// A command on a path needs a login, which ends the writes of that path's last session.
    fn log_in(&mut self, path: usize) {
        if self.old.has_lost_write && self.array.inside == Some(path) {
            self.array.inside = None;
        }
    }

    fn end_first_key(&mut self) {
        self.log.stages[FIRST] = Stage::Gone;
        if self.log.holder == Holder::Old {
            self.log.holder = Holder::Nobody;
        }
    }
}

impl San {
    fn trusts_preempts(&self) -> bool {
        self.aborts_writes || !self.rules.has(Rule::PreemptProvesNothing)
    }

    fn step_of_log(&self, state: &mut State, step: Step) -> Option<()> {
        let (has, [first, second]) = (|rule| self.rules.has(rule), state.log.stages);
        let is_current = matches!(first, Stage::Issued | Stage::Live);
        match step {
            Step::Issue if first == Stage::Unissued => state.log.stages[FIRST] = Stage::Issued,
            Step::Issue if !is_current && second == Stage::Unissued => state.log.stages[SECOND] = Stage::Issued,
            Step::MakeLive => {
                let is_due = |key: &usize| state.log.stages[*key] == Stage::Issued && state.old.is_gate_open[*key];
                let key = [FIRST, SECOND].into_iter().find(is_due)?;
                state.log.stages[key] = Stage::Live;
            }
            Step::GrantToOld if first == Stage::Live || is_current && !has(Rule::OnlyLiveKeysGetVolumes) => {
                (state.log.holder == Holder::Nobody).then_some(())?;
                state.log.holder = Holder::Old;
            }
            Step::RevokeForOldHolder if is_current => state.log.stages[FIRST] = Stage::Revoked,
            Step::RevokeForNewHolder if is_current || first == Stage::Revoked => {
                state.log.stages[FIRST] = Stage::Revoked;
                state.log.is_contested = true;
            }
            Step::AcceptReplacement if first == Stage::Revoked && state.old.has_replaced_first => {
                (!state.log.is_contested || !has(Rule::ReplacementCountsOnlyUncontested)).then_some(())?;
                state.end_first_key();
            }
            Step::GrantToNew if state.log.holder == Holder::Nobody || !has(Rule::VolumeWaitsForItsKey) => {
                state.log.holder = Holder::New;
            }
            _ => return None,
        }
        Some(())
    }

    fn step_of_old_holder(&self, state: &mut State, step: Step) -> Option<()> {
        let (has, old) = (|rule| self.rules.has(rule), state.old);
        let is_suspended =
            matches!(old.work, Work::AddsPath(_) | Work::ChecksOtherPath(_)) && has(Rule::PathAddedUnderSuspendedGate);
        match (step, old.work) {
            (Step::GetOrders, _) => state.old.orders = state.log,
            (Step::BeginRegistration, Work::Idle) => {
                let key = old.orders.stages.iter().position(|stage| *stage == Stage::Issued)?;
                let is_shut = !old.is_gate_open[FIRST] || !has(Rule::GateShutBeforeNewKey);
                (is_shut && !old.has_used[key]).then_some(())?;
                state.old.has_used[key] = true;
                state.old.work = Work::Registers { key, had_first: state.array.has(FIRST) };
            }
            (Step::Register(path), Work::Registers { key, .. }) => {
                state.log_in(path);
                state.array.keys[path] = Some(key);
            }
            (Step::EndRegistration, Work::Registers { key, had_first }) if state.array.has(key) => {
                // A path that is down still has the first key.
                if key == SECOND {
                    state.old.has_replaced_first = had_first && (!state.array.has(FIRST) || self.trusts_preempts());
                    state.array.preempt(FIRST, self.aborts_writes);
                }
                state.old.is_gate_open[key] = true;
                state.old.work = Work::Idle;
            }
            (Step::Mount, _) if old.orders.holder == Holder::Old && old.is_gate_open[FIRST] => {
                // An answer counts only for the request that waits, so it mounts once.
                (!old.is_mounted).then_some(())?;
                state.old.is_mounted = true;
            }
            (Step::Write(path), _) if old.is_mounted && old.is_gate_open[FIRST] && !is_suspended => {
                let is_accepted = state.array.keys[path].is_some() || state.array.is_unreserved;
                (is_accepted && state.array.inside.is_none()).then_some(())?;
                state.array.inside = Some(path);
            }
            (Step::Release, Work::Idle) if state.log.holder == Holder::Old && state.is_drained() => {
                // The table of the volume is `error`. The first key has no other volume, so this stands for that.
                (!old.has_lost_write && old.is_gate_open[FIRST]).then_some(())?;
                state.old.is_gate_open[FIRST] = false;
                state.log.holder = Holder::Nobody;
            }
            (Step::ShutGate, Work::Idle) if state.is_drained() => state.old.is_gate_open[FIRST] = false,
            (Step::BeginPath(path), Work::Idle) if old.is_gate_open[FIRST] && state.is_drained() => {
                (state.array.keys[path].is_none() && state.array.keys[1 - path] == Some(FIRST)).then_some(())?;
                state.old.work = Work::AddsPath(path);
            }
            (Step::RegisterPath, Work::AddsPath(path)) => {
                state.array.keys[path] = Some(FIRST);
                state.old.work = Work::ChecksOtherPath(path);
            }
            (Step::EndPath, Work::ChecksOtherPath(path)) if state.is_drained() => {
                state.old.is_gate_open[FIRST] = state.array.keys[1 - path] == Some(FIRST);
                state.old.work = Work::Idle;
            }
            (Step::LosePower, _) if old.has_used[FIRST] && !old.has_used[SECOND] => {
                let has_lost_write = state.array.inside.is_some();
                state.old = OldHolder { has_used: old.has_used, has_lost_write, ..OldHolder::default() };
            }
            _ => return None,
        }
        Some(())
    }

    fn step_of_new_holder(&self, state: &mut State, step: Step) -> Option<()> {
        let has = |rule| self.rules.has(rule);
        // The order may be of any age. One that named the node would hit whichever key that has now.
        let is_ordered = state.log.is_contested;
        let victim = if has(Rule::OnlyRevokedKeysPreempted) || !state.array.has(SECOND) { FIRST } else { SECOND };
        match step {
            Step::Preempt if is_ordered && state.array.has(victim) => {
                state.has_live_key_lost |= state.log.stages[victim] == Stage::Live;
                state.array.preempt(victim, self.aborts_writes);
                // An earlier preempt may have left a write inside, which this one no longer finds.
                if !state.has_seen_absence && self.trusts_preempts() {
                    state.end_first_key();
                }
            }
            Step::PreemptWithoutAnswer if is_ordered => state.array.remove(FIRST),
            Step::SeeAbsence if is_ordered && !state.array.has(FIRST) => state.has_seen_absence = true,
            Step::Wait if state.has_seen_absence => {
                (state.array.inside.is_none() || !has(Rule::AbsenceProvesNothing)).then_some(())?;
                state.end_first_key();
            }
            Step::MountAnew if state.log.holder == Holder::New => state.has_new_holder_mounted = true,
            Step::Unregister if state.has_new_holder_mounted && !has(Rule::NobodyUnregisters) => {
                state.array.is_unreserved = true;
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for San {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        use Step::*;
        steps.extend([Issue, MakeLive, GrantToOld, RevokeForOldHolder, RevokeForNewHolder, AcceptReplacement]);
        steps.extend([GrantToNew, GetOrders, BeginRegistration, EndRegistration, Mount, Release, ShutGate]);
        steps.extend([RegisterPath, EndPath, LosePower, Land]);
        steps.extend([Preempt, PreemptWithoutAnswer, SeeAbsence, Wait, MountAnew, Unregister]);
        steps.extend([0, 1].into_iter().flat_map(|path| [Register(path), Write(path), BeginPath(path)]));
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        if step == Step::Land {
            state.array.inside.take()?;
            state.has_late_write |= state.has_new_holder_mounted;
        } else {
            self.step_of_log(&mut state, step)
                .or_else(|| self.step_of_old_holder(&mut state, step))
                .or_else(|| self.step_of_new_holder(&mut state, step))?;
        }
        state.old.has_lost_write &= state.array.inside.is_some();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<San>> {
        vec![
            Property::always("NoLateWrite", |_, state: &State| !state.has_late_write),
            Property::always("LiveKeyStays", |_, state: &State| !state.has_live_key_lost),
            Property::sometimes("taken from a node that has it mounted", |_, state: &State| {
                state.has_new_holder_mounted && state.old.is_mounted && state.old.is_gate_open[FIRST]
            }),
            Property::sometimes("the old holder is back with a new key", |_, state: &State| {
                state.has_new_holder_mounted && state.log.stages[SECOND] == Stage::Live
            }),
        ]
    }
}
