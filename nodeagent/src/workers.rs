//! Limits the operations that keep this node busy at the same time. A free worker goes to the most important of those that
//! wait, so that a failover of many containers brings that one back first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{Class, ContainerSpec};
use decide::Effect;
use tokio::sync::oneshot;

/// The lowest comes first, as in placement: guaranteed containers, and then by priority.
pub type Rank = (bool, Reverse<u16>);

/// The rank of work on containers that run.
pub const FIRST: Rank = (false, Reverse(u16::MAX));

/// Number of rounds in a row that [`Throttle`] may skip.
const SKIPS_MAX: u32 = 3;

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

/// A rank, and the number of the arrival.
type QueuePosition = (Rank, u64);

struct Queue {
    count: usize,
    /// Both have the number of workers that each operation takes.
    working: BTreeMap<QueuePosition, usize>,
    waiting: BTreeMap<QueuePosition, (usize, oneshot::Sender<()>)>,
    arrivals: u64,
}

/// A place in the queue, and then the workers. Both are free again when this is dropped.
pub struct Ticket {
    workers: Arc<Workers>,
    place: QueuePosition,
    pub count: usize,
    woken: oneshot::Receiver<()>,
}

/// Lets a regular look at all containers leave the processors to the starts of a failover.
pub struct Throttle {
    workers: Arc<Workers>,
    skipped: u32,
}

impl Workers {
    pub fn new(count: usize) -> Workers {
        Workers(Mutex::new(Queue { count, working: BTreeMap::new(), waiting: BTreeMap::new(), arrivals: 0 }))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues for `count` workers, or for all if there are fewer.
    pub fn ticket(self: &Arc<Self>, rank: Rank, count: usize) -> Ticket {
        let ((wake, woken), queue) = (oneshot::channel(), &mut *self.queue());
        queue.arrivals += 1;
        let place = (rank, queue.arrivals);
        queue.waiting.insert(place, (count.min(queue.count), wake));
        queue.hand_out();
        Ticket { workers: Arc::clone(self), place, count, woken }
    }

    pub fn throttle(self: &Arc<Self>) -> Throttle {
        Throttle { workers: Arc::clone(self), skipped: 0 }
    }
}

impl Queue {
    /// Half of the workers stay idle beside a more important start, which would otherwise share its processor.
    fn hand_out(&mut self) {
        while let Some(next) = self.waiting.first_entry() {
            let is_outranked = self.working.keys().any(|(rank, _)| *rank != FIRST && *rank < next.key().0);
            let most = if is_outranked { self.count / 2 } else { self.count };
            if self.working.values().sum::<usize>() + next.get().0 > most {
                return;
            }
            let (place, (count, wake)) = next.remove_entry();
            self.working.insert(place, count);
            let _ = wake.send(());
        }
    }
}

impl Ticket {
    /// Waits until it has its workers. Call it once.
    pub async fn turn(&mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = self.workers.queue();
        queue.waiting.remove(&self.place);
        queue.working.remove(&self.place);
        queue.hand_out();
    }
}

impl Throttle {
    /// Whether this round is to be left out, because operations wait for workers.
    pub fn skips_round(&mut self) -> bool {
        let skips = self.skipped < SKIPS_MAX && !self.workers.queue().waiting.is_empty();
        self.skipped = if skips { self.skipped + 1 } else { 0 };
        skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn works(ticket: &Ticket) -> bool {
        !ticket.woken.is_empty()
    }

    #[test]
    fn free_worker_goes_to_the_highest_priority_and_then_to_the_first() {
        let workers = Arc::new(Workers::new(1));
        let first = workers.ticket(FIRST, 2);
        let [low, high, later] = [1, 9, 9].map(|priority| workers.ticket((true, Reverse(priority)), 1));
        drop(first);
        assert_eq!([&low, &high, &later].map(works), [false, true, false]);
        drop(high);
        assert_eq!([&low, &later].map(works), [false, true]);
    }

    #[test]
    fn more_important_start_has_its_processor_to_itself() {
        let workers = Arc::new(Workers::new(4));
        let [high, others @ ..] = [9, 1, 1, 1].map(|priority| workers.ticket((true, Reverse(priority)), 2));
        assert_eq!((works(&high), others.each_ref().map(works)), (true, [false; 3]));
        drop(high);
        assert_eq!(others.each_ref().map(works), [true, true, false]);
    }

    #[test]
    fn throttle_skips_a_few_rounds_while_starts_wait() {
        let workers = Arc::new(Workers::new(1));
        let (mut throttle, _working) = (workers.throttle(), workers.ticket(FIRST, 1));
        assert!(!throttle.skips_round());
        let _waiting = workers.ticket(FIRST, 1);
        assert_eq!([(); 5].map(|()| throttle.skips_round()), [true, true, true, false, true]);
    }
}
