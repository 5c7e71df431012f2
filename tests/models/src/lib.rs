//! Models the quorum lease, the handover with its live steps, pauses, the fence of images, mirrored disks and a SAN
//! as transition systems that are searched to the last state. A search returns the shortest run that breaks an invariant.
//!
//! Each rule of the design is a switch, because a model that finds nothing when a rule is missing would prove nothing
//! when it is there. The models share no code with the product; the simulator runs that.

pub mod fence;
pub mod handover;
pub mod lease;
pub mod live;
pub mod mirror;
pub mod pause;
pub mod san;

use std::fmt::Debug;
use std::marker::PhantomData;

use stateright::{Checker, Model, Path};

/// The rules of one model.
pub trait Rules: Copy + Debug + 'static {
    const ALL: &'static [Self];

    fn bit(self) -> u32;
}

/// The rules that a search follows.
#[derive(Clone, Copy, Debug)]
pub struct RuleSet<R>(u32, PhantomData<R>);

impl<R: Rules> RuleSet<R> {
    pub const fn all() -> RuleSet<R> {
        RuleSet(u32::MAX, PhantomData)
    }

    pub fn without(self, rule: R) -> RuleSet<R> {
        RuleSet(self.0 & !rule.bit(), PhantomData)
    }

    pub fn has(self, rule: R) -> bool {
        self.0 & rule.bit() != 0
    }
}

/// A run of `M` from its first state.
pub type Run<M> = Path<<M as Model>::State, <M as Model>::Action>;

/// Maps all states that differ only in names to the same state.
pub type Alike<M> = fn(&<M as Model>::State) -> <M as Model>::State;

/// The result of a search.
pub struct Searched<M: Model> {
    pub states: usize,
    pub depth: usize,
    /// The run that breaks each broken invariant.
    pub broken: Vec<(&'static str, Run<M>)>,
    /// States that should be reachable and were never reached.
    pub unseen: Vec<&'static str>,
}

/// Visits every reachable state once. States that `alike` maps to the same one count as one.
pub fn exhaust<M>(model: M, alike: Option<Alike<M>>) -> Searched<M>
where
    M: Model + Send + Sync + Clone + 'static,
    M::State: Clone + Debug + PartialEq + Send + Sync + std::hash::Hash,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let builder = model.clone().checker();
    match alike {
        Some(alike) => found(&model, builder.symmetry_fn(alike).spawn_dfs().join()),
        None => found(&model, builder.spawn_bfs().join()),
    }
}

/// Searches breadth first for a run that breaks the invariant `named`. The first one found is a shortest one.
pub fn refute<M>(model: M, named: &'static str) -> Searched<M>
where
    M: Model + Send + Sync + Clone + 'static,
    M::State: Clone + Debug + PartialEq + Send + Sync + std::hash::Hash,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let stop = stateright::HasDiscoveries::AnyOf([named].into());
    found(&model, model.clone().checker().finish_when(stop).spawn_bfs().join())
}

fn found<M>(model: &M, checker: impl Checker<M>) -> Searched<M>
where
    M: Model,
    M::State: Clone + Debug + PartialEq + std::hash::Hash,
    M::Action: Clone + Debug + PartialEq,
{
    let mut discoveries = checker.discoveries();
    let mut searched = Searched {
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        broken: Vec::new(),
        unseen: Vec::new(),
    };
    for property in model.properties() {
        let run = discoveries.remove(property.name);
        match (&property.expectation, run) {
            (stateright::Expectation::Sometimes, None) => searched.unseen.push(property.name),
            (stateright::Expectation::Sometimes, Some(_)) | (_, None) => {}
            (_, Some(run)) => searched.broken.push((property.name, run)),
        }
    }
    searched
}
