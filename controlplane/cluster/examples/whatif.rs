//! Measures how long plans take in a cluster of 1,000 nodes and 10,000 containers that keeps room for one loss.
//! `cargo run --release -p cluster --example whatif`
#![allow(clippy::disallowed_types, clippy::disallowed_macros, reason = "a measurement")]

mod measured;

use std::sync::Arc;
use std::time::Instant;

use cluster::planner::{Observed, Question, foresee, plan};
use cluster::{Command, ContainerId, IntentOrder, NodeId, SettingsChange};
use measured::Measured;

fn main() {
    let (mut cluster, calm) = (Measured::new(1_000, 64), Observed::default());
    (1..=10_000).for_each(|number| cluster.create(number, 1_024 + number % 10));
    plan(&cluster.state, &calm, cluster.state.clock()).commands.into_iter().for_each(|command| cluster.done(command));
    let settings = SettingsChange { tolerated_losses: Some(1), ..SettingsChange::default() };
    cluster.done(Command::UpdateSettings { settings: Box::new(settings) });

    let (state, container) = (&cluster.state, ContainerId(1));
    let like = Arc::clone(&state.container(container).expect("it was created").spec);
    let about = |command| Question { command: Some(command), ..Question::default() };
    for (what, question) in [
        ("node drain", about(Command::SetNodeIntent { node: NodeId(1), intent: IntentOrder::Drain })),
        ("container move", about(Command::MoveContainer { container, target: None })),
        ("lose 2, add 20", Question { lose: [NodeId(1), NodeId(2)].into(), command: None, add: Some((20, like)) }),
    ] {
        let begin = Instant::now();
        let forecast = foresee(state, &calm, state.clock(), &question).expect("nothing is refused");
        println!("{what}: {} moves foreseen in {:.1?}", forecast.moves.len(), begin.elapsed());
    }
}
