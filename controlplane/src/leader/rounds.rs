//! Paces the rounds of a leader's task, so that a task without work sets no timer.

use std::sync::Arc;
use std::time::Duration;

use cluster::State;
use tokio::sync::watch;

use crate::runtime::{Handle, View};

pub(super) struct Rounds(watch::Receiver<Arc<View>>);

impl Rounds {
    pub fn new(handle: &Handle) -> Rounds {
        Rounds(handle.views())
    }

    /// Returns the view for the next round after `pause`. Unless this member leads and `has_work`, it also waits until
    /// the view differs from that of the last round.
    pub async fn next(&mut self, pause: Duration, has_work: impl FnOnce(&State) -> bool) -> Arc<View> {
        tokio::time::sleep(pause).await;
        let view = Arc::clone(&self.0.borrow());
        if !(view.leads && view.state.as_ref().is_some_and(has_work)) {
            // A member that ends aborts its tasks.
            let _ = self.0.changed().await;
        }
        Arc::clone(&self.0.borrow_and_update())
    }
}
