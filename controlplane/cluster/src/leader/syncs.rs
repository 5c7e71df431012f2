//! Starts the syncs and verifications of mirrors when their turn has come.

use super::task::Subject;
use super::turn::{Loop, Turn, by_size};
use crate::command::Command;
use crate::model::time::Span;
use crate::query::volumes;
use crate::state::State;

/// Interval of steps while a copy waits to be replaced or to connect. One that does not connect loses its place by time
/// alone.
const WAITING_EVERY: Span = Span::seconds(5);

#[derive(Default)]
pub(super) struct Syncs(volumes::FailingSyncs);

impl Loop for Syncs {
    fn interval(&self, state: &State) -> Span {
        by_size(Span::millis(200), state)
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let state = turn.state;
        if self.0.observe(state, turn.now) {
            turn.again_in(WAITING_EVERY);
        }
        for (mirror, command) in volumes::due_work(state, turn.now, &self.0) {
            let (volume, storage) = (mirror.volume, mirror.storage.clone());
            turn.propose(Subject::Mirror(volume, storage.clone()), Command::Mirror { volume, storage, command });
        }
        for mirror in state.mirrors() {
            if let Some(at) = volumes::next_verification(state, mirror) {
                turn.is_due(at);
            }
            if mirror.swap.is_some() {
                turn.again_in(WAITING_EVERY);
            }
        }
    }
}
