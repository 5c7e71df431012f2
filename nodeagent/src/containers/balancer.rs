//! Carries out the node's part in balanced services: one thread for each address that it directs and for each member.
//! In: `Effect::Balance`. Out: `Input::Balanced`, and counts of traffic on request.
//! Directors and members outlive the agent. The first order of the next one adopts them, or removes them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cluster::agent::{WantedMember, WantedService};
use cluster::{ContainerId, DirectorFinding, Epoch, HeldBuckets, Incarnation, MemberFinding, ServiceId};
use decide::{Balanced, Balancing, Input, Readiness};
use proto::wire;
use tokio::sync::mpsc::UnboundedSender;

use super::Containers;
use crate::host::clock;
use crate::network::Bridges;
use crate::network::balance::director::{self, Director};
use crate::network::balance::member::Member;
use crate::work::Key;

/// Interval at which a director is checked, or tried again after a fault.
const RECONCILE_EVERY: Duration = Duration::from_secs(2);
/// Interval at which a member with old connections is asked whether it still has them.
const HELD_EVERY: Duration = Duration::from_millis(500);
/// Minimum time between two reports that some of them have ended, because each becomes an entry of the log.
const HELD_TOLD_EVERY: Duration = Duration::from_secs(2);
/// Folder in the run directory with a note for each member: the next agent must know what to take away from it.
const NOTES: &str = "members";
/// Characters of a fault that are reported.
const FAULT_CHARS: usize = 250;

/// Cheap to clone.
#[derive(Clone)]
pub struct Balancer {
    orders: Sender<Arc<Balancing>>,
    shared: Arc<Shared>,
}

struct Shared {
    run_dir: PathBuf,
    containers: Arc<Containers>,
    inputs: UnboundedSender<Input>,
    newest: Mutex<Option<Arc<Balancing>>>,
    bridges: Bridges,
}

/// The work of one thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Director { service: ServiceId, place: usize },
    Member { service: ServiceId, key: Key },
}

/// A message to such a thread. If its sender is dropped, the thread ends and leaves everything as it is.
#[derive(Clone, PartialEq)]
enum Order {
    Follow { service: Arc<WantedService>, incarnation: Incarnation, is_muted: bool },
    Leave,
}

struct Worker {
    orders: Sender<Order>,
    last: Order,
    thread: JoinHandle<()>,
}

impl Balancer {
    pub fn start(
        run_dir: PathBuf,
        containers: Arc<Containers>,
        inputs: UnboundedSender<Input>,
    ) -> io::Result<Balancer> {
        let shared =
            Arc::new(Shared { run_dir, containers, inputs, newest: Mutex::default(), bridges: Bridges::open()? });
        let (orders, taken) = channel();
        let own = shared.clone();
        std::thread::Builder::new().name("balancer".to_owned()).spawn(move || own.assign(&taken))?;
        Ok(Balancer { orders, shared })
    }

    pub fn order(&self, order: Arc<Balancing>) {
        *self.shared.newest.lock().unwrap_or_else(PoisonError::into_inner) = Some(order.clone());
        // Cannot fail: the thread lives as long as this sender.
        let _ = self.orders.send(order);
    }

    /// Counts the traffic of the service `only`, or of all if that is empty, and calls `then` on another thread.
    pub fn count(&self, only: String, then: impl FnOnce(wire::ServicesCounted) + Send + 'static) {
        let shared = self.shared.clone();
        let count = move || then(wire::ServicesCounted { members: shared.count(&only) });
        // The leader lists a node that does not answer as silent.
        let _ = std::thread::Builder::new().name("count".to_owned()).spawn(count);
    }
}

/// Returns every role that `order` gives this node, with its service.
fn roles(order: &Balancing) -> BTreeMap<Role, Arc<WantedService>> {
    let mut roles = BTreeMap::new();
    for wanted in order.services.iter().flat_map(|services| services.iter()) {
        let (service, wanted) = (wanted.id, Arc::new(wanted.clone()));
        let directed = wanted.addresses.iter().enumerate().filter(|(_, address)| address.term.is_some());
        roles.extend(directed.map(|(place, _)| (Role::Director { service, place }, wanted.clone())));
        let running =
            wanted.members.iter().map(|it| (it.container, it.epoch)).filter(|key| order.running.contains(key));
        roles.extend(running.map(|key| (Role::Member { service, key }, wanted.clone())));
    }
    roles
}

/// Waits for a newer order until `until`, and replaces `order` by the newest. False if the agent ends.
fn next(orders: &Receiver<Order>, order: &mut Order, until: Instant) -> bool {
    match orders.recv_timeout(until.saturating_duration_since(Instant::now())) {
        Ok(newer) => *order = orders.try_iter().last().unwrap_or(newer),
        Err(RecvTimeoutError::Timeout) => {}
        Err(RecvTimeoutError::Disconnected) => return false,
    }
    true
}

fn fault(error: &anyhow::Error) -> Arc<str> {
    format!("{error:#}").chars().take(FAULT_CHARS).collect::<String>().into()
}

impl Shared {
    /// Starts, instructs and ends the threads.
    fn assign(self: Arc<Shared>, orders: &Receiver<Arc<Balancing>>) {
        let mut workers: BTreeMap<Role, Worker> = BTreeMap::new();
        let mut has_swept_members = false;
        let mut allowed = None;
        for (number, order) in orders.iter().enumerate() {
            let roles = roles(&order);
            if number == 0 {
                self.sweep_directors(&roles);
            }
            if order.services.is_some() && !std::mem::replace(&mut has_swept_members, true) {
                self.sweep_members(&roles);
            }
            // Before the members are told, so that none is reported as ready while its answers are dropped.
            if let Some(services) = &order.services {
                let members = roles.keys().copied().filter(|role| matches!(role, Role::Member { .. }));
                let members = Some(members.collect::<Vec<_>>());
                if allowed != members {
                    self.containers.allow_services(services);
                    allowed = members;
                }
            }
            workers.retain(|_, worker| !worker.thread.is_finished());
            for (role, worker) in &mut workers {
                let stays =
                    roles.contains_key(role) || (order.services.is_none() && matches!(role, Role::Member { .. }));
                if !stays {
                    worker.tell(Order::Leave);
                }
            }
            for (role, service) in roles {
                let is_muted = order.muted && matches!(role, Role::Director { .. });
                let follow = Order::Follow { service, incarnation: order.incarnation, is_muted };
                match workers.get_mut(&role).filter(|worker| worker.last != Order::Leave) {
                    Some(worker) => worker.tell(follow),
                    None => {
                        let before = workers.remove(&role);
                        workers.extend(self.spawn(role, follow, before).map(|worker| (role, worker)));
                    }
                }
            }
        }
    }

    /// Starts the thread for `role`. It begins when the one `before` has left.
    fn spawn(self: &Arc<Shared>, role: Role, first: Order, before: Option<Worker>) -> Option<Worker> {
        let (orders, taken) = channel();
        let (shared, last) = (self.clone(), first.clone());
        let work = move || {
            if let Some(before) = before {
                let _ = before.thread.join();
            }
            match role {
                Role::Director { service, place } => shared.direct(service, place, first, &taken),
                Role::Member { service, key } => shared.serve(service, key, first, &taken),
            }
        };
        let spawned = std::thread::Builder::new().name("service".to_owned()).spawn(work);
        let thread =
            spawned.inspect_err(|error| tracing::error!(%error, ?role, "cannot start a thread for a service")).ok()?;
        Some(Worker { orders, last, thread })
    }

    fn tell(&self, service: ServiceId, what: Balanced) {
        // The core is gone only when the agent ends.
        let _ = self.inputs.send(Input::Balanced { service, what });
    }

    fn direct(&self, id: ServiceId, place: usize, mut order: Order, orders: &Receiver<Order>) {
        let mut director: Option<Director> = None;
        let mut told = None;
        while let Order::Follow { service, incarnation, is_muted } = &order {
            let followed = match &mut director {
                Some(director) => Ok(director),
                None => Director::new(&self.run_dir, *incarnation, id, place).map(|new| director.insert(new)),
            };
            let followed = followed.and_then(|it| it.follow(service, *is_muted).map(|()| it.announces_at()));
            let found = DirectorFinding {
                place: place as u8,
                term: service.addresses[place].term.unwrap_or_default(),
                version: service.directing.as_ref().map_or(0, |routing| routing.version),
                fault: followed.as_ref().err().map(fault),
            };
            if told.replace(found.clone()).as_ref() != Some(&found) {
                self.tell(id, Balanced::Director(found));
            }
            let reconcile = Instant::now() + RECONCILE_EVERY;
            let until = followed.ok().filter(|_| !is_muted).map_or(reconcile, |announce| announce.min(reconcile));
            if !next(orders, &mut order, until) {
                return;
            }
        }
        if let Some(Err(error)) = director.as_mut().map(Director::remove) {
            tracing::error!(service = %id, error = %fault(&error), "cannot remove the director of a VIP");
        }
    }

    fn serve(&self, id: ServiceId, key: Key, mut order: Order, orders: &Receiver<Order>) {
        let note = self.run_dir.join(NOTES).join(format!("{}-{}-{}", id.0, key.0.0, key.1.0));
        let (mut member, mut addresses) = (None, Vec::new());
        let mut watch = MemberWatch::new(key);
        while let Order::Follow { service, .. } = &order {
            addresses = service.addresses.iter().map(|it| it.address.0).collect();
            let wanted = service.members.iter().find(|it| (it.container, it.epoch) == key).expect("it has this role");
            let entered = match &mut member {
                Some(member) => Ok(member),
                None => write_note(&note, &addresses).and_then(|()| self.enter(key)).map(|new| member.insert(new)),
            };
            let until = watch.look(entered, service, wanted, &self.bridges);
            self.tell(id, Balanced::Member(watch.found.clone()));
            if !next(orders, &mut order, until) {
                return;
            }
        }
        if let Some(member) = &mut member {
            member.leave(id, &addresses);
        }
        let _ = fs::remove_file(note);
    }

    /// Moves this thread into the network of a container.
    fn enter(&self, key: Key) -> Result<Member> {
        let opened = self.containers.socket_to(key, |_| File::open("/proc/thread-self/ns/net").map(Into::into));
        Member::enter(&opened.map_err(|reason| anyhow!(reason))?.0)
    }

    fn sweep_directors(&self, roles: &BTreeMap<Role, Arc<WantedService>>) {
        let is_at = |role: &Role, path: &PathBuf| matches!(role, Role::Director { service, place } if director::path(&self.run_dir, *service, *place) == *path);
        for path in director::found(&self.run_dir).iter().filter(|path| !roles.keys().any(|role| is_at(role, path))) {
            if let Err(error) = director::sweep(path) {
                tracing::error!(path = %path.display(), error = %fault(&error), "cannot remove an old director");
            }
        }
    }

    /// Takes the addresses from containers that left their service while no agent ran.
    fn sweep_members(&self, roles: &BTreeMap<Role, Arc<WantedService>>) {
        for note in fs::read_dir(self.run_dir.join(NOTES)).into_iter().flatten().flatten() {
            let numbers: Vec<u64> = note.file_name().to_string_lossy().split('-').flat_map(str::parse).collect();
            let [service, container, epoch] = numbers[..] else { continue };
            let (service, key) = (ServiceId(service), (ContainerId(container), Epoch(epoch)));
            if !roles.contains_key(&Role::Member { service, key }) {
                let addresses: Vec<IpAddr> =
                    fs::read_to_string(note.path()).unwrap_or_default().lines().flat_map(str::parse).collect();
                // Fails if the container has ended.
                let _ = apart(|| self.enter(key).map(|mut member| member.leave(service, &addresses)));
                let _ = fs::remove_file(note.path());
            }
        }
    }

    fn count(&self, only: &str) -> Vec<wire::MemberTraffic> {
        let order = self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut counted = Vec::new();
        for (role, wanted) in order.iter().flat_map(|order| roles(order)) {
            if !only.is_empty() && wanted.name.as_str() != only {
                continue;
            }
            let of = |container: ContainerId| wire::MemberTraffic {
                service: wanted.name.to_string(),
                container: container.0,
                ..wire::MemberTraffic::default()
            };
            // A role that has just begun or ended has nothing to count.
            match role {
                Role::Director { service, place } => {
                    let sums = apart(|| director::counted(&director::path(&self.run_dir, service, place)));
                    counted.extend(sums.into_iter().flatten().map(|(container, [connections, packets, bytes])| {
                        wire::MemberTraffic { connections, packets, bytes, ..of(container) }
                    }));
                }
                Role::Member { key, .. } => {
                    let open = apart(|| self.enter(key)?.connections(&wanted));
                    counted.extend(open.map(|open| wire::MemberTraffic { open: open.len() as u64, ..of(key.0) }));
                }
            }
        }
        counted
    }
}

/// Runs `work`, which enters a network namespace, on a thread of its own.
fn apart<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|_| Err(anyhow!("its thread has failed"))))
}

fn write_note(note: &Path, addresses: &[IpAddr]) -> Result<()> {
    let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
    let written = fs::create_dir_all(note.parent().expect("it is in a folder")).and_then(|()| fs::write(note, text));
    written.with_context(|| format!("write {}", note.display()))
}

impl Worker {
    fn tell(&mut self, order: Order) {
        if self.last != order {
            self.last = order.clone();
            // Fails if the thread has left.
            let _ = self.orders.send(order);
        }
    }
}

/// The findings about one member, and the times at which they are renewed.
struct MemberWatch {
    found: MemberFinding,
    readiness: Readiness,
    check_at: Instant,
    held_at: Instant,
}

impl MemberWatch {
    fn new((container, epoch): Key) -> MemberWatch {
        let found = MemberFinding { container, epoch, version: 0, fault: None, held: None };
        MemberWatch { found, readiness: Readiness::default(), check_at: Instant::now(), held_at: Instant::now() }
    }

    /// Brings the member up to date, and renews what is due. Returns the time of the next look.
    fn look(
        &mut self,
        member: Result<&mut Member>,
        service: &WantedService,
        wanted: &WantedMember,
        bridges: &Bridges,
    ) -> Instant {
        let member = member.and_then(|member| member.follow(service, wanted).map(|()| &*member));
        if member.is_ok() {
            self.found.version = service.passing.as_ref().map_or(0, |routing| routing.version);
        }
        if self.check_at <= Instant::now() {
            let failed = match &member {
                Ok(member) => member.check(service, wanted, !self.readiness.is_ready()).err().as_ref().map(fault),
                Err(error) => Some(fault(error)),
            };
            // A member that clients cannot reach may have no other node to move to.
            let cut_off =
                || service.addresses.iter().find_map(|it| bridges.loss(&it.bridge)).map(|loss| fault(&anyhow!(loss)));
            self.found.fault = self.readiness.checked(failed.or_else(cut_off));
            self.check_at = Instant::now() + clock::duration(self.readiness.pause());
        }
        // Before every director has the table, new connections may still come in buckets that have moved away.
        let Some(Ok(held)) = member.ok().filter(|_| service.settled).map(|it| it.held(service, wanted)) else {
            return self.check_at;
        };
        let held = held.map(|buckets| HeldBuckets { version: self.found.version, buckets });
        let is_waiting = held.as_ref().is_some_and(|held| !held.buckets.is_empty());
        let is_same_table = self.found.held.as_ref().is_some_and(|told| told.version == self.found.version);
        if !is_waiting || !is_same_table || self.held_at.elapsed() >= HELD_TOLD_EVERY {
            (self.found.held, self.held_at) = (held, Instant::now());
        }
        if is_waiting { self.check_at.min(Instant::now() + HELD_EVERY) } else { self.check_at }
    }
}
