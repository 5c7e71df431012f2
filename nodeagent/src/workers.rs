//! Limits the operations that keep this node busy at the same time. A free worker goes to the most important of those that
//! wait, so that a failover of many containers brings that one back first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::{Class, ContainerSpec};
use decide::Effect;
use tokio::sync::oneshot;

/// The lowest comes first, as in placement: guaranteed containers, and then by priority.
pub type Rank = (bool, Reverse<u16>);

/// The rank of work on containers that run.
pub const FIRST: Rank = (false, Reverse(u16::MAX));

pub fn rank_of(spec: &ContainerSpec) -> Rank {
    (spec.class != Class::Guaranteed, Reverse(spec.priority))
}

/// Sorts the starts among `effects`, because the first ones get the workers that are free. None passes a stop or a
/// preparation, which may be that of its own container.
pub fn starts_by_rank(mut effects: Vec<Effect>) -> Vec<Effect> {
    let rank = |effect: &Effect| if let Effect::Start { spec, .. } = effect { Some(rank_of(&spec.spec)) } else { None };
    let is_ordered =
        |effect: &Effect| matches!(effect, Effect::Stop { .. } | Effect::Unprepare { .. } | Effect::Prepare { .. });
    for part in effects.split_mut(is_ordered) {
        part.sort_by_key(rank);
    }
    effects
}

pub struct Workers(Mutex<Queue>);

struct Queue {
    count: usize,
    free: usize,
    /// Keyed by rank and arrival, each with the number of workers that it takes.
    waiting: BTreeMap<(Rank, u64), (usize, oneshot::Sender<()>)>,
    arrivals: u64,
}

/// Workers that are free again when this is dropped.
pub struct Taken<'a>(&'a Workers, usize);

impl Workers {
    pub fn new(count: usize) -> Workers {
        Workers(Mutex::new(Queue { count, free: count, waiting: BTreeMap::new(), arrivals: 0 }))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for `count` workers, or for all if there are fewer. The future must not be dropped before its end.
    pub async fn take(&self, rank: Rank, count: usize) -> Taken<'_> {
        let ((wake, woken), count) = (oneshot::channel(), count.min(self.queue().count));
        {
            let queue = &mut *self.queue();
            queue.arrivals += 1;
            queue.waiting.insert((rank, queue.arrivals), (count, wake));
            queue.hand_out();
        }
        let _ = woken.await;
        Taken(self, count)
    }
}

impl Queue {
    fn hand_out(&mut self) {
        while let Some((count, wake)) =
            self.waiting.first_entry().filter(|it| it.get().0 <= self.free).map(|it| it.remove())
        {
            self.free -= wake.send(()).map_or(0, |()| count);
        }
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue();
        queue.free += self.1;
        queue.hand_out();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn free_worker_goes_to_the_highest_priority_and_then_to_the_first() {
        let (workers, order) = (Workers::new(1), Mutex::new(Vec::new()));
        let first = workers.take(FIRST, 2).await;
        let wait = async |name, priority| {
            let _worker = workers.take((true, Reverse(priority)), 1).await;
            order.lock().expect("no panic").push(name);
        };
        tokio::join!(wait("low", 1), wait("high", 9), wait("later", 9), async { drop(first) });
        assert_eq!(*order.lock().expect("no panic"), ["high", "later", "low"]);
    }
}
