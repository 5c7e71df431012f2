//! Live migrations with the drivers of this node: sends a container's memory, waits for it, and finds out beforehand
//! which containers cannot move.
//! Absent: whether a container whose memory has arrived is killed or runs on, which `decide` says.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use cluster::agent::WantedSpec;
use cluster::{ContainerId, LiveFinding, LiveOrder, LiveReport, Receiver, Revision};
use tokio::runtime::{Builder, Handle, Runtime as Threads};

use super::Containers;
use crate::chain;
use crate::config::Config;
use crate::host::cgroups::Hierarchies;
use crate::host::names::name_of;
use crate::host::starters::{leaf, leaf_of};
use crate::host::workload::Workload;
use crate::identity::{self, Identity};
use crate::migration::checkpoint::dump::{self, Frozen, Outcome};
use crate::migration::checkpoint::image::{self, Images};
use crate::migration::checkpoint::obstacles::{self, Obstacle};
use crate::migration::checkpoint::pre_copy::{self, Round};
use crate::migration::checkpoint::restore::Memory;
use crate::migration::checkpoint::{self, losses, proof};
use crate::migration::transfer::{NotSent, Receivers, Sender};
use crate::network::pause;
use crate::runtime::oci;
use crate::work::{Departure, Key, NotMoved, NotStarted, StartOrder};

/// Time for which the source keeps an image, in case the target cannot resume it.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// Interval at which new pages are sent while CRIU writes them.
const PAGES_LOOK: Duration = Duration::from_millis(5);
/// Time beyond that of a pre-copy in which what was saved must have been sent.
const LATE_BY: Duration = Duration::from_secs(2);
const INTERRUPTED: &str = "it is being stopped";
/// Interval of looks at all open files of a container. A young one is looked at more often, because it is still opening
/// them.
const OBSTACLES_EVERY: Duration = Duration::from_secs(300);
/// Time for a finding to reach the leader. The core sends a report of the node at most every 3 s.
const LOSS_REPORTED_WITHIN: Duration = Duration::from_secs(4);
/// Interval of looks at whether the process behind an obstacle has ended.
const PROCESS_LOOK: Duration = Duration::from_millis(250);
/// Refusals of CRIU that mean that a process, such as the journal, had just been written to by another or by the kernel.
const OF_THE_MOMENT: [&str; 3] = ["Control messages in queue", "closed in-flight socket", "has data to read"];

pub(super) struct Moves {
    images: Images,
    state_dir: PathBuf,
    /// Addresses of members from the configuration.
    seeds: Vec<String>,
    port: u16,
    /// Made for the first move. A transfer has threads of its own, so that it delays no report to the leader.
    transfers: OnceLock<(Threads, Receivers)>,
    /// Containers whose memory has arrived at their target.
    frozen: Mutex<BTreeMap<Key, Frozen>>,
    looks: Mutex<BTreeMap<Key, LiveCheck>>,
    /// Whether a restore has lost something since the last look, and the wait for that.
    news: (Mutex<bool>, Condvar),
    /// Whether each pre-copy that is under way is still wanted.
    pre_copies: Mutex<BTreeMap<Key, Weak<AtomicBool>>>,
}

struct LiveCheck {
    first: Instant,
    next: Instant,
    finding: LiveFinding,
    /// The process that is the obstacle.
    process: Option<i32>,
}

/// A running container, as the agent's own namespaces show it.
struct Sighted {
    /// Folder of its cgroup in cgroup2.
    group: PathBuf,
    /// Name of that group.
    name: PathBuf,
    bundle: PathBuf,
}

impl Moves {
    pub fn new(config: &Config, identity: &Identity) -> Moves {
        Moves {
            images: Images(config.moves_dir.join(identity.node.to_string())),
            state_dir: config.state_dir.clone(),
            seeds: [config.members.clone(), identity.members.clone()].concat(),
            port: config.moves_port,
            transfers: OnceLock::new(),
            frozen: Mutex::default(),
            looks: Mutex::default(),
            news: Default::default(),
            pre_copies: Mutex::default(),
        }
    }

    pub fn transfers(&self) -> (&Handle, &Receivers) {
        let (threads, receivers) = self.transfers.get_or_init(|| {
            let threads = Builder::new_multi_thread().worker_threads(2).thread_name("transfer").enable_all().build();
            (threads.expect("an agent that cannot start threads cannot go on"), Receivers::new(self.port))
        });
        (threads.handle(), receivers)
    }

    /// Ends the pre-copy of a container, and with it the move.
    pub fn interrupt(&self, key: Key) {
        self.pre_copies().get(&key).and_then(Weak::upgrade).inspect(|wanted| wanted.store(false, Ordering::Relaxed));
    }

    fn pre_copies(&self) -> MutexGuard<'_, BTreeMap<Key, Weak<AtomicBool>>> {
        self.pre_copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn frozen(&self) -> MutexGuard<'_, BTreeMap<Key, Frozen>> {
        self.frozen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the address from which this node reaches the members; that of the loopback only if there is no other.
    pub fn own_address(&self) -> Option<IpAddr> {
        let towards = |member: String| {
            let member = member.to_socket_addrs().ok()?.next()?;
            // Connecting such a socket sends nothing.
            let socket = UdpSocket::bind(if member.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
            socket.connect(member).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
        };
        self.members().into_iter().filter_map(towards).min_by_key(IpAddr::is_loopback)
    }

    pub fn members(&self) -> Vec<String> {
        [identity::known_members(&self.state_dir), self.seeds.to_vec()].concat()
    }

    /// Removes images that no move needs: all that are old, and younger ones until `bytes` are free.
    fn make_room(&self, bytes: u64) {
        for (age, image) in self.images.all() {
            let is_awaited = self.transfers.get().is_some_and(|(_, receivers)| receivers.awaits(&image));
            let is_frozen = self.frozen().values().any(|frozen| frozen.plan.image == image);
            // An image without a seal is being written or resumed.
            let gives_way = || image.is_sealed() && self.images.free_bytes() < bytes;
            let limit = if image.is_sealed() { KEPT_FOR } else { 10 * KEPT_FOR };
            let is_copied =
                self.pre_copies().iter().any(|(key, wanted)| wanted.strong_count() > 0 && image.is_of(key.0));
            if !is_awaited && !is_frozen && !is_copied && (age > limit || gives_way()) {
                image.discard();
            }
        }
    }
}

impl Drop for Moves {
    fn drop(&mut self) {
        // The last owner may be a task, which must not wait for threads.
        if let Some((threads, _)) = self.transfers.take() {
            threads.shutdown_background();
        }
    }
}

impl Containers {
    pub(super) fn begin_receiving(&self, key: Key, attempt: Revision, spec: &WantedSpec) -> Result<Receiver, NotMoved> {
        if let Some(obstacle) = pause::obstacle(spec.interfaces.iter().map(|interface| &*interface.bridge)) {
            return Err(NotMoved::Refused(format!("on {}, {obstacle}", self.node_name)));
        }
        let failed = |what: &str, error| NotMoved::Failed(format!("{} cannot {what}: {error}", self.node_name));
        let image = self.moves.images.begin(key.0, attempt).map_err(|error| failed("store its memory", error))?;
        let address = self.moves.own_address().ok_or_else(|| std::io::Error::other("it cannot reach any member"));
        let (threads, receivers) = self.moves.transfers();
        let receiver = address.and_then(|address| receivers.expect(threads, address, key.0, image));
        self.moves.make_room(spec.spec.resources.memory_bytes);
        receiver.map_err(|error| failed("listen for its memory", error))
    }

    /// Stops waiting for memory, and removes what has arrived.
    pub(super) fn end_receiving(&self, container: ContainerId) {
        if let Some(image) = self.moves.transfers.get().and_then(|(_, receivers)| receivers.forget(container)) {
            image.discard();
        }
    }

    /// Calls `start` with the saved memory that the order names, if any. That memory is gone afterwards.
    pub(super) fn start_with_memory(
        &self,
        order: &StartOrder,
        start: impl FnOnce(Option<Memory>) -> Result<(), NotStarted>,
    ) -> Result<(), NotStarted> {
        let Some(LiveOrder::Resume { attempt }) = order.spec.live.as_deref() else {
            self.end_receiving(order.key.0);
            return start(None);
        };
        let image = self.moves.images.of(order.key.0, *attempt);
        let outcome = match proof::program() {
            _ if !image.is_sealed() => Err(NotStarted::NotResumed("its memory is not on this node".to_owned())),
            None => Err(NotStarted::NotResumed("criu is not installed".to_owned())),
            Some(criu) => match start(Some(Memory { criu, image: image.clone() })) {
                // With the seal in this hand, no process of the image has run or ever will.
                Err(NotStarted::Failed(reason)) if image.unseal() => Err(NotStarted::NotResumed(reason)),
                outcome => outcome,
            },
        };
        let (container, epoch) = order.key;
        if let Err(NotStarted::Claim(error) | NotStarted::Failed(error) | NotStarted::NotResumed(error)) = &outcome {
            let log = image.keep_log(error);
            tracing::warn!(container = name_of(container), epoch = epoch.0, %error, log = %log.display(), "its memory could not be restored");
        }
        let lost = losses::of(&self.starters.run_dir().join("bundles").join(leaf(container, epoch)));
        if !lost.is_empty() {
            tracing::warn!(
                container = name_of(container),
                epoch = epoch.0,
                lost,
                "the live migration has lost part of its state"
            );
            *self.moves.news.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
            self.moves.news.1.notify_all();
            // The members must hear of the loss before they hear that it runs, or the move would be called a success.
            std::thread::sleep(LOSS_REPORTED_WITHIN);
        }
        self.moves.transfers.get().and_then(|(_, receivers)| receivers.forget(order.key.0));
        image.unseal();
        // Removing gigabytes takes a while, and the leader waits for the report.
        std::thread::spawn(move || image.discard());
        outcome
    }

    pub(super) fn send_memory(&self, key: Key, order: &Departure) -> Result<(), NotMoved> {
        let Departure { attempt, ref receiver, pause_max, pre_copy_max } = *order;
        let mut plan = self.plan_dump(key, attempt)?;
        self.end_backups(key);
        let image = plan.image.clone();
        let begun = Sender::connect(self.moves.transfers().0, receiver, pause_max)
            .map_err(|error| error.to_string())
            .and_then(|mut sender| {
                if !pre_copy_max.is_zero() && pre_copy::pays(&plan.group, plan.pid) {
                    self.pre_copy(key, &mut plan, &mut sender, pre_copy_max)?;
                }
                // Their streams lead out of the container.
                self.starters.end_guests_of(key).map_err(|error| chain(&error))?;
                Ok((sender, Frozen::begin(plan).map_err(|error| format!("start the dump: {error}"))?))
            });
        let (sender, frozen) = begun.map_err(NotMoved::Failed).inspect_err(|_| image.discard())?;
        let began = Instant::now();
        match stream(&frozen, sender, pause_max) {
            Ok(bytes) => {
                let elapsed_ms = began.elapsed().as_millis();
                tracing::info!(
                    container = name_of(key.0),
                    epoch = key.1.0,
                    bytes,
                    elapsed_ms,
                    "the target has its memory"
                );
                self.moves.frozen().insert(key, frozen);
                Ok(())
            }
            Err(failure) => {
                let runs_on = frozen.release();
                if let NotMoved::Refused(reason) | NotMoved::Failed(reason) = &failure {
                    image.keep_log(reason);
                }
                image.discard();
                Err(if runs_on { failure } else { NotMoved::Killed })
            }
        }
    }

    /// Sends memory while the container runs, and counts the rounds in `plan`. After a round that has failed or is late,
    /// the dump saves everything.
    fn pre_copy(
        &self,
        key: Key,
        plan: &mut dump::DumpPlan,
        sender: &mut Sender,
        within: Duration,
    ) -> Result<(), String> {
        let (began, mut sizes) = (Instant::now(), Vec::new());
        let wanted = Arc::new(AtomicBool::new(true));
        self.moves.pre_copies().retain(|_, wanted| wanted.strong_count() > 0);
        self.moves.pre_copies().insert(key, Arc::downgrade(&wanted));
        let mut took = Duration::ZERO;
        let has_room = |sizes: &[u64]| sizes.first().is_none_or(|first| self.moves.images.free_bytes() > 2 * first);
        while pre_copy::goes_on(&sizes) && began.elapsed() + took < within && has_room(&sizes) {
            let (start, round) = (Instant::now(), plan.image.round(plan.rounds + 1));
            if !send_round(plan, sender, began + within, &wanted)? {
                tracing::warn!(
                    container = name_of(key.0),
                    round = plan.rounds + 1,
                    "a round of the pre-copy has failed or is late"
                );
                (1..=plan.rounds + 1).for_each(|round| plan.image.round(round).discard());
                plan.rounds = 0;
                break;
            }
            sizes.push(round.page_bytes());
            // The next round is at most so long, unless the first has copied much more than changes.
            (plan.rounds, took) =
                (plan.rounds + 1, if sizes.len() > 1 { start.elapsed() } else { start.elapsed() / 4 });
        }
        tracing::info!(
            container = name_of(key.0),
            ?sizes,
            elapsed_ms = began.elapsed().as_millis(),
            "its memory is pre-copied"
        );
        self.end_backups(key);
        self.storages.volume_of(&plan.leaf).inspect(|volume| volume.flush());
        if wanted.load(Ordering::Relaxed) { Ok(()) } else { Err(INTERRUPTED.to_owned()) }
    }

    /// Returns the pid of the container's first process, as the agent sees it.
    pub(super) fn host_pid(&self, key: Key) -> Option<i32> {
        let workload = self.known(key).ok()?.1;
        self.first_process(&workload, &self.sight(&workload)?)
    }

    /// Checks that the container can be saved, and makes room for it.
    fn plan_dump(&self, key: Key, attempt: Revision) -> Result<dump::DumpPlan, NotMoved> {
        let (_, workload) = self.known(key).map_err(|error| NotMoved::Failed(chain(&error)))?;
        let gone = || NotMoved::Failed("its processes were not found".to_owned());
        let criu = proof::program().ok_or_else(|| NotMoved::Refused("its node has no criu".to_owned()))?;
        let sighted = self.sight(&workload).ok_or_else(gone)?;
        let pid = self.first_process(&workload, &sighted).ok_or_else(gone)?;
        let (run_dir, leaf) = (self.starters.run_dir().to_owned(), leaf_of(&workload));
        if let Some(obstacle) = obstacle(&sighted, pid, &leaf, &pause::bridges(&run_dir).unwrap_or_default()) {
            return Err(NotMoved::Refused(obstacle.reason));
        }
        // The target finds the interfaces by their names.
        let netns = std::fs::File::open(format!("/proc/{pid}/ns/net")).map_err(|_| gone())?;
        if let Ok(Some(name)) = pause::missing_end(&run_dir, &leaf, &netns) {
            return Err(NotMoved::Refused(format!("it has renamed its interface {name}, or given it away")));
        }
        let images = &self.moves.images;
        let folder = images.0.display();
        let image =
            images.begin(key.0, attempt).map_err(|error| NotMoved::Failed(format!("create {folder}: {error}")))?;
        let bytes = Hierarchies::find().held_memory(&sighted.name).unwrap_or(0);
        self.moves.make_room(bytes);
        if images.free_bytes() < bytes {
            image.discard();
            let mib = bytes.div_ceil(1 << 20);
            return Err(NotMoved::Failed(format!("its {mib} MiB of memory do not fit into {folder}")));
        }
        let volume = self.storages.volume_of(&leaf).ok_or_else(gone)?;
        // The unmount during the pause then has little left to write.
        volume.flush();
        let Sighted { group, bundle, .. } = sighted;
        Ok(dump::DumpPlan { criu, image, group, pid, bundle, output: volume.log(), run_dir, leaf, rounds: 0 })
    }

    /// Lets a frozen container run on.
    pub(super) fn thaw(&self, key: Key) {
        let Some(frozen) = self.moves.frozen().remove(&key) else { return };
        let image = frozen.plan.image.clone();
        image.unseal();
        frozen.release();
        image.discard();
    }

    /// Prepares a stop. A frozen container is killed as it is, unless it has time to end in order.
    pub(super) fn before_stop(&self, key: Key, grace: Duration) {
        if !grace.is_zero() {
            return self.thaw(key);
        }
        if let Some(frozen) = self.moves.frozen().remove(&key) {
            frozen.abandon();
        }
    }

    /// Returns why this node's way of running containers rules out live migrations.
    pub fn live_fault(&self) -> Option<String> {
        let runtime = match self.chosen() {
            Ok(runtime) => runtime,
            Err(fault) => return Some(fault.to_string()),
        };
        let client = guard::starter::Client::connect(self.starters.run_dir(), guard::Policy::Stop, 0);
        let greeting = client.and_then(|mut client| client.greeting());
        let is_whole = greeting.is_ok_and(|it| it.cgroup.is_some() && it.pid_namespace && !it.user_namespace);
        match runtime.name() {
            "process" => Some("it runs containers as plain processes; install crun or runc".to_owned()),
            _ => (!is_whole).then(|| "its guard has no cgroups or no pid namespaces".to_owned()),
        }
    }

    /// Waits for `within`. Returns true before that if the findings are outdated: a restore has lost something, or the
    /// process behind an obstacle has ended.
    pub fn await_live_news(&self, within: Duration) -> bool {
        let looks = || self.moves.looks.lock().unwrap_or_else(PoisonError::into_inner);
        let has_ended = |pid: &mut i32| !Path::new(&format!("/proc/{pid}")).exists();
        let step = if looks().values().any(|look| look.process.is_some()) { PROCESS_LOOK } else { within };
        let until = Instant::now() + within;
        while Instant::now() < until {
            let news = self.moves.news.0.lock().unwrap_or_else(PoisonError::into_inner);
            let waited = self.moves.news.1.wait_timeout_while(news, step, |has_news| !*has_news);
            let has_news = std::mem::take(&mut *waited.unwrap_or_else(PoisonError::into_inner).0);
            if has_news || looks().values_mut().any(|look| look.process.take_if(has_ended).is_some()) {
                return true;
            }
        }
        false
    }

    /// Looks at the running containers for obstacles, losses and for much memory, and clears away what moves have left.
    pub fn live_findings(&self) -> BTreeMap<ContainerId, LiveFinding> {
        self.moves.make_room(0);
        let (now, hierarchies) = (Instant::now(), Hierarchies::find());
        let bridges = pause::bridges(self.starters.run_dir()).unwrap_or_default();
        let mut looks = self.moves.looks.lock().unwrap_or_else(PoisonError::into_inner);
        let mut before = std::mem::take(&mut *looks);
        for (_, found) in self.found().unwrap_or_default().into_iter().filter(|(_, found)| found.alive) {
            let (workload, key) = (found.workload, (found.workload.container, found.workload.epoch));
            let Some(sighted) = self.sight(&workload) else { continue };
            dump::end_if_orphaned(&sighted.bundle, &sighted.group);
            let finding = LiveFinding { epoch: key.1, ..LiveFinding::default() };
            let mut look = before.remove(&key).unwrap_or(LiveCheck { first: now, next: now, finding, process: None });
            look.finding.lost = losses::of(&sighted.bundle).into();
            let bytes_before = look.finding.memory_bytes;
            let bytes = hierarchies.held_memory(&sighted.name).unwrap_or(0);
            look.finding.memory_bytes = rounded(look.finding.memory_bytes, bytes);
            // A user who has removed an obstacle is waiting for this look.
            if look.next <= now || !look.finding.obstacle.is_empty() || look.finding.memory_bytes != bytes_before {
                let pid = self.first_process(&workload, &sighted);
                let found = pid.and_then(|pid| obstacle(&sighted, pid, &leaf_of(&workload), &bridges));
                look.process = found.as_ref().and_then(|obstacle| obstacle.process);
                look.finding.obstacle = found.map(|obstacle| obstacle.reason).unwrap_or_default().into();
                look.finding.needs_new_target = pid.is_some_and(|pid| obstacles::needs_new_target(&sighted.group, pid));
                look.finding.skips_pre_copy =
                    look.finding.memory_bytes > 0 && pid.is_some_and(|pid| !pre_copy::pays(&sighted.group, pid));
                look.next = now + (now - look.first).min(OBSTACLES_EVERY);
            }
            looks.insert(key, look);
        }
        let mut told: Vec<_> = looks.iter().map(|(key, look)| (key.0, look.finding.clone())).collect();
        let is_plain = |it: &LiveFinding| (it.lost.is_empty(), it.obstacle.is_empty(), !it.needs_new_target);
        told.retain(|(_, finding)| finding.memory_bytes > 0 || is_plain(finding) != (true, true, true));
        told.sort_by_key(|(_, finding)| (is_plain(finding), std::cmp::Reverse(finding.memory_bytes)));
        told.into_iter().take(LiveReport::FINDINGS_MAX).collect()
    }

    fn sight(&self, workload: &Workload) -> Option<Sighted> {
        let leaf = leaf_of(workload);
        let name = oci::cgroups_path(&self.greeting(workload)?, &leaf)?;
        let group = guard::cgroup::Hierarchy::find()?.mount.join(name.strip_prefix("/").ok()?);
        Some(Sighted { group, name, bundle: self.starters.run_dir().join("bundles").join(leaf) })
    }

    fn first_process(&self, workload: &Workload, sighted: &Sighted) -> Option<i32> {
        checkpoint::first_process(&sighted.group, self.starters.task_of(workload).ok()??.pid)
    }
}

/// Saves and sends one round. Returns whether it is complete. Errs if the move cannot go on.
fn send_round(plan: &dump::DumpPlan, sender: &mut Sender, until: Instant, wanted: &AtomicBool) -> Result<bool, String> {
    let Ok(mut round) = Round::begin(plan) else { return Ok(false) };
    loop {
        let outcome = round.outcome();
        let is_wanted = |name: &str| (outcome == Some(true) || image::is_pages(name)) && wanted.load(Ordering::Relaxed);
        // A piece that is cut off would leave a hole in the stream, so a late target ends the move.
        match sender.send(&plan.image, is_wanted, until + LATE_BY) {
            Err(NotSent::Failed(reason)) => return Err(reason),
            Err(NotSent::Late) => return Err("its memory could not be sent in time, even while it ran".to_owned()),
            Ok(()) if !wanted.load(Ordering::Relaxed) => return Err(INTERRUPTED.to_owned()),
            Ok(()) if outcome.is_some() || Instant::now() >= until => return Ok(outcome == Some(true)),
            Ok(()) => std::thread::sleep(PAGES_LOOK),
        }
    }
}

/// Sends the image while it is written. Returns its size once the target has confirmed it.
fn stream(frozen: &Frozen, mut sender: Sender, pause_max: Duration) -> Result<u64, NotMoved> {
    let (image, until) = (&frozen.plan.image, Instant::now() + pause_max);
    let late = || {
        let allowed = cluster::Span::millis(pause_max.as_millis() as u64);
        NotMoved::Refused(format!("saving and sending its memory took longer than the {allowed} of `--pause-max`"))
    };
    let not_sent = |failure| match failure {
        NotSent::Late => late(),
        NotSent::Failed(reason) => NotMoved::Failed(reason),
    };
    loop {
        match frozen.outcome(PAGES_LOOK) {
            Some(Outcome::Saved) => break,
            Some(Outcome::Refused(reason)) if OF_THE_MOMENT.iter().any(|words| reason.contains(words)) => {
                return Err(NotMoved::Failed("a message to one of its processes was unread; try again".to_owned()));
            }
            Some(Outcome::Refused(reason)) => return Err(NotMoved::Refused(reason)),
            None if Instant::now() >= until => return Err(late()),
            None => sender.send(image, image::is_pages, until).map_err(not_sent)?,
        }
    }
    sender.send(image, |_| true, until).map_err(not_sent)?;
    let bytes = sender.finish(until).map_err(not_sent)?;
    image.seal().map_err(|error| NotMoved::Failed(format!("write to {}: {error}", image.0.display())))?;
    Ok(bytes)
}

fn obstacle(sighted: &Sighted, pid: i32, leaf: &str, bridges: &[(String, String)]) -> Option<Obstacle> {
    let own = bridges.iter().filter(|(owner, _)| owner == leaf).map(|(_, bridge)| bridge.as_str());
    pause::obstacle(own).map(Obstacle::of_container).or_else(|| obstacles::find(&sighted.group, pid))
}

/// Returns the memory to report: a power of two, or 0 for little. It stays as `before` until it has really changed.
fn rounded(before: u64, bytes: u64) -> u64 {
    match bytes {
        bytes if bytes <= before && bytes > before / 3 => before,
        0..=LiveReport::SMALL_BYTES => 0,
        bytes => bytes.next_power_of_two(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_trembles_around_a_step_is_reported_once() {
        let steps = [10, 100, 130, 127, 130, 80, 10].into_iter().scan(0, |told, mib: u64| {
            *told = rounded(*told, mib << 20);
            Some(*told >> 20)
        });
        assert_eq!(steps.collect::<Vec<_>>(), [0, 128, 256, 256, 256, 128, 0]);
    }
}
