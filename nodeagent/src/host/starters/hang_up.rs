//! Ends a session whose user is gone, as the loss of a terminal would: SIGHUP at once, and SIGKILL only after a while.

use std::time::Instant;

use guard::starter::StarterError;
use rustix::process::Signal;

use super::{StarterKey, Starters};
use crate::host::exec::HANG_UP_GRACE;

impl Starters {
    /// Sends SIGHUP to the process group of task `id`, and returns. The group is killed if the task outlasts the grace.
    /// If the task ends before, processes that ignore SIGHUP go on, as those of `nohup` expect.
    pub(super) fn hang_up(&self, place: StarterKey, id: u64) -> Result<(), StarterError> {
        // Both connections are kept, because a later starter in this place gives the id to another task.
        let Some((mut client, watch)) = self.connect(place)?.zip(self.connect(place)?) else { return Ok(()) };
        let mut watch = watch.watch()?;
        client.signal_group(id, Signal::HUP.as_raw())?;
        // A stopped process handles no signal.
        client.signal_group(id, Signal::CONT.as_raw())?;
        let kill_at = Instant::now() + HANG_UP_GRACE;
        std::thread::spawn(move || {
            while let Ok(Some(ended)) = watch.next(kill_at.saturating_duration_since(Instant::now())) {
                if ended.id == id {
                    return;
                }
            }
            let _ = client.signal(id, Signal::KILL.as_raw(), true);
        });
        Ok(())
    }
}
