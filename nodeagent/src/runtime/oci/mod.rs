//! Runs containers with an OCI runtime, crun or runc. The runtime is started through the starter, so that everything
//! is born in the namespace that ends with the lease.
//! The root file system and /data are mounts that the container's volume provides.
//! Older runtimes refuse hosts with both versions of cgroups. The starter hides version 2 from them and starts
//! them in the workload's group there, by which they are killed.
//! Modules: `state` (files in the run directory), `limits`, `tmpfs`, `bundle` (config.json) with `seccomp`, `names`,
//! `disks` and `folders`, `system` (needs of an init) with `console`, `getty`, `identity`, `rename` and `tmp`,
//! `user_namespace`, `exec` with `users`, `privileges` (those of a system) with `addresses`, and `resume` for live
//! migrations.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use cluster::Resources;
use guard::cgroup::START;
use guard::starter::{Client, Greeting, Label, Mode, Start, StarterError};

use self::bundle::{Bundle, DATA, Prepared, Users};
use self::identity::Identity;
use self::limits::Limits;
use self::privileges::{cores, two_step_start};
use self::state::BundleDir;
use self::system::{INIT, Init, POWER_OFF};
use super::check::RuntimeFault;
use super::{Runtime, StartSpec, rescue};
use crate::host::cgroups::Hierarchies;
use crate::host::console::{TERMINAL, holder};
use crate::host::error::DriverError;
use crate::host::exec::{Console, Inside, Program, Size};
use crate::host::files::make_folder;
use crate::host::starters::{GUEST, Own, SIGTERM, Starters, exec, exec_in, label_of, leaf_of};
use crate::host::workload::{Exited, Found, Workload};
use crate::network;
use crate::storage::LOG;
use crate::storage::volume::last_start::{self, Started};
use crate::storage::volume::{Mounts, Starter, Volume, mount_points};

pub use self::limits::cgroups_path;

mod addresses;
mod bundle;
pub(super) mod console;
mod disks;
mod exec;
mod folders;
mod getty;
mod identity;
mod limits;
mod names;
pub mod privileges;
mod rename;
mod replace;
mod resume;
mod seccomp;
pub mod user_namespace;
mod state;
pub mod system;
mod tmp;
pub mod tmpfs;
pub mod users;

/// Time to begin a container. A slower runtime is killed. runc needs 160 ms on an idle machine.
const BEGIN: Duration = Duration::from_secs(30);
const CLEAR: Duration = Duration::from_secs(10);

/// An OCI runtime, called as a program.
pub struct OciRuntime {
    name: &'static str,
    program: PathBuf,
    /// This agent's program, which connects containers to networks.
    agent: PathBuf,
    starters: Arc<Starters>,
    /// The log has already mentioned that this node does not weigh disks.
    unweighed: Once,
    reads_users: OnceLock<bool>,
}

impl OciRuntime {
    /// `name` is `crun` or `runc`, `program` its path.
    pub fn new(name: &'static str, program: impl Into<PathBuf>, starters: Arc<Starters>) -> OciRuntime {
        let agent = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("quorate-agent"));
        OciRuntime {
            name,
            program: program.into(),
            agent,
            starters,
            unweighed: Once::new(),
            reads_users: OnceLock::new(),
        }
    }

    /// Runs a throw-away container to its end in the namespace for proofs. Fails with the runtime's own message.
    pub fn prove(&self) -> Result<(), RuntimeFault> {
        let run_dir = self.starters.run_dir();
        let mut client = Client::connect(run_dir, guard::Policy::Stop, 0)?;
        let greeting = client.greeting()?;
        let place = BundleDir::new(run_dir, self.name, format!("proof-{}", std::process::id()));
        let outcome = self.prove_in(&mut client, &greeting, &place);
        self.clear_away(Some(&mut client), &place, &Label::default());
        outcome
    }

    fn prove_in(&self, client: &mut Client, greeting: &Greeting, place: &BundleDir) -> Result<(), RuntimeFault> {
        let (volume, label) = (Volume::of_folder(place.bundle.join("area")), Label::default());
        place.make()?;
        make_folder(volume.folder(), 0o700).map_err(DriverError::io("create", volume.folder()))?;
        let mounts = volume.mount(&mut self.starter(client, Workload::PROOF, &label, place), &[]);
        let Mounts { root, data, .. } = mounts.map_err(DriverError::from)?;
        let spec = Bundle {
            prepared: Prepared { root, ..Prepared::default() },
            command: vec!["/bin/true".to_owned()],
            env: Vec::new(),
            data: &data,
            working_dir: DATA,
            hostname: "proof",
            cgroups_path: limits::cgroups_path(greeting, &place.id),
            resources: limits::resources(greeting, 0, 0, 0),
            memory_bytes: 0,
            init: None,
            console: false,
            user: users::User::default(),
            stop_signal: 0,
        };
        place.write(spec)?;
        let mut argv = self.argv(greeting, place);
        argv.extend(["run", "--bundle"].map(Into::into));
        argv.extend([place.bundle.clone().into_os_string(), place.id.clone().into()]);
        match client.run(label, exec(argv, &place.log), BEGIN)? {
            0 => Ok(()),
            code => Err(place.words().map_or(RuntimeFault::Silent(code), RuntimeFault::Refused)),
        }
    }

    /// Whether the runtime reads from a user namespace who its users are. Then the bundle must not say it: runc has
    /// warned since 1.1.12 that this will be an error. Older ones need it.
    fn reads_users(&self) -> bool {
        *self.reads_users.get_or_init(|| {
            let said = Command::new(&self.program).arg("--version").stdin(Stdio::null()).output();
            self.name == "runc" && said.is_ok_and(|said| version(&String::from_utf8_lossy(&said.stdout)) >= [1, 1, 12])
        })
    }

    fn place(&self, workload: &Workload) -> BundleDir {
        BundleDir::new(self.starters.run_dir(), self.name, leaf_of(workload))
    }

    fn starter<'a>(
        &'a self,
        client: &'a mut Client,
        workload: Workload,
        label: &'a Label,
        place: &'a BundleDir,
    ) -> Starter<'a> {
        let (agent, run_dir) = (&self.agent, self.starters.run_dir());
        Starter { client, workload, label, agent, run_dir, bundle: &place.bundle, log: &place.log }
    }

    /// The program and its options before the verb.
    fn argv(&self, greeting: &Greeting, place: &BundleDir) -> Vec<std::ffi::OsString> {
        let mut argv: Vec<std::ffi::OsString> = vec![self.program.clone().into(), "--root".into()];
        argv.extend([place.state.clone().into_os_string(), "--log".into(), place.runtime_log.clone().into()]);
        if self.name == "crun" && greeting.user_namespace {
            // Cgroups belong to somebody else there.
            argv.push("--cgroup-manager=disabled".into());
        }
        argv
    }

    fn begin(&self, client: &mut Client, spec: &StartSpec, place: &BundleDir) -> Result<u64, DriverError> {
        let workload = spec.workload;
        let failed = |source| DriverError::starter("start", workload)(source);
        let greeting = client.greeting().map_err(failed)?;
        let label = label_of(&workload, self.name, &spec.name);
        place.make()?;
        let init =
            (spec.command.is_empty() && spec.rescue.is_none()).then(|| Init::of_container(&spec.layers, &spec.volume));
        let (mut prepared, volume) = self.prepare(client, &greeting, place, spec, &label)?;
        let tools = spec.rescue.as_ref().map(rescue::mounts).transpose().map_err(std::io::Error::other);
        prepared.mounts.extend(tools.map_err(DriverError::io("describe", &place.bundle))?.into_iter().flatten());
        let user = users::prepare(&mut self.starter(client, workload, &label, place), spec)?;
        // Without a group of its own, the process that takes the output would look like a rest of the container.
        let holder = holder(&self.agent).filter(|_| greeting.cgroup.is_some() && greeting.pid_namespace);
        let (console, relay) = if init.is_some() { (holder, None) } else { (None, holder) };
        // A container with a user namespace got its identity together with its root file system.
        let lacks_identity = init.is_some() && prepared.users.is_none();
        let (root, identity) = (prepared.root.clone(), lacks_identity.then(|| Identity::of(spec, &prepared.root)));
        let birth = self.birth(&greeting, place, spec, &prepared, &label)?;
        let within = if birth.is_some() { BEGIN + network::PLUG_WITHIN } else { BEGIN };
        let bundle = Bundle {
            prepared,
            command: match init {
                _ if spec.rescue.is_some() => rescue::command(),
                Some(_) => vec![INIT.to_owned()],
                None => spec.command.clone(),
            },
            env: bundle::environment(spec),
            data: &volume.data,
            working_dir: spec.working_dir.as_deref().unwrap_or(if init.is_some() { "/" } else { DATA }),
            hostname: &spec.hostname,
            cgroups_path: limits::cgroups_path(&greeting, &place.id),
            resources: limits::resources(&greeting, spec.cpu_millis, spec.memory_bytes, spec.pids_max),
            memory_bytes: spec.memory_bytes,
            init,
            console: console.is_some(),
            user,
            stop_signal: spec.stop_signal,
        };
        if let Some(memory) = &spec.memory {
            return self.resume(client, (&greeting, place), spec, bundle, resume::Saved { memory, console });
        }
        place.write(bundle)?;
        disks::add(self.starters.run_dir(), place, spec)?;
        if init == Some(Init::Systemd) {
            let mark = place.booting();
            fs::write(&mark, "").map_err(DriverError::io("create", &mark))?;
        }
        // Addresses of sockets are short, so the console's socket is named by a path relative to the runtime's
        // working directory.
        let (folder, log) = match &console {
            Some(_) => (place.bundle.clone(), place.log.clone()),
            None => ("/".into(), log_of(spec, &volume)?),
        };
        let launch = |verb: &[&str]| {
            let mut argv = self.argv(&greeting, place);
            argv.extend(verb.iter().chain(&["--pid-file"]).map(Into::into));
            argv.extend([place.pid_file.clone().into(), "--bundle".into(), place.bundle.clone().into()]);
            if console.is_some() {
                argv.extend(["--console-socket", TERMINAL].map(Into::into));
            }
            argv.push(place.id.clone().into());
            argv
        };
        let mut argv = launch(if birth.is_some() { &["create"] } else { &["run", "--detach"] });
        let getty = (console.is_some() && init != Some(Init::Systemd)).then(|| getty::GettyPlan {
            pid_file: place.pid_file.clone(),
            create: launch(&["create"]),
            start: [self.argv(&greeting, place), vec!["start".into(), place.id.clone().into()]].concat(),
        });
        if spec.has_identity() || birth.is_some() {
            let console = console.map(|holder| spec.volume.prepare_log().map(|log| (holder, log))).transpose()?;
            let plan = system::BootPlan { console, identity, root, config: place.config(), birth, getty };
            let around = system::around(&self.agent, &plan, argv);
            argv = around.map_err(|error| DriverError::io("describe", &place.bundle)(error.into()))?;
        }
        if let Some(relay) = relay {
            argv.splice(..0, [relay.into(), guard::relay::EXECUTE.into(), place.bundle.clone().into()]);
        }
        let action = exec_in(folder, argv, &log);
        let start = Start {
            label,
            mode: Mode::Through { pid_file: place.pid_file.clone() },
            action,
            // A runtime that does not see cgroup2 leaves its container in the group in which it was started. Any
            // other moves the container into a group of its own, and its helpers stay in the one beside it.
            leaf: greeting.cgroup.is_some().then(|| match greeting.unified_hidden {
                true => leaf_of(&workload),
                false => leaf_of(&workload) + START,
            }),
        };
        let id = client.start(start, within).map_err(|error| match (error, place.words()) {
            (StarterError::Refused { no_lease: false, .. }, Some(reason)) => {
                DriverError::Runtime { operation: "start", workload, reason }
            }
            (error, _) => failed(error),
        })?;
        self.finish_limits(&greeting, place, spec);
        if spec.rescue.is_none()
            && let Err(error) = note_start(spec)
        {
            tracing::warn!(%error, "this container may get its host name and SSH keys again at its next start");
        }
        Ok(id)
    }

    /// Returns what has to be done between `create` and `start` of a system, and leads its ports to it. `None` for a
    /// container with the privileges of a program.
    fn birth(
        &self,
        greeting: &Greeting,
        place: &BundleDir,
        spec: &StartSpec,
        prepared: &Prepared,
        label: &Label,
    ) -> Result<Option<two_step_start::TwoStepPlan>, DriverError> {
        let Some(system) = prepared.system() else { return Ok(None) };
        let (netns, agent, log, run_dir) = (place.netns(), &self.agent, &place.log, self.starters.run_dir());
        let StartSpec { workload, interfaces, ports, .. } = spec;
        let order =
            network::Order { workload, interfaces, ports, agent, run_dir, netns: &netns, log, label, is_paused: false };
        network::open_ports(&order)?;
        let filter = network::filter::FilterPlan { guarded: spec.guarded.clone(), served: Vec::new() };
        let network = (!interfaces.is_empty()).then(|| (network::plan(&order), filter));
        let group = limits::cgroups_path(greeting, &place.id);
        Ok(Some(two_step_start::TwoStepPlan::new(system, place, self.argv(greeting, place), group, network)))
    }

    /// Sets the limits that the runtime does not. A container runs even if one of them cannot be set.
    fn finish_limits(&self, greeting: &Greeting, place: &BundleDir, spec: &StartSpec) {
        let Some(path) = limits::cgroups_path(greeting, &place.id) else { return };
        let StartSpec { cpu_millis, memory_bytes, io_weight, .. } = *spec;
        // A failure here only makes the next resize repeat the sizes.
        let _ = fs::write(place.sized_for(), memory_bytes.to_string());
        let hierarchies = Hierarchies::find();
        if let Err(error) = (Limits { cpu_millis, memory_bytes, io_weight }).finish(&hierarchies, &path) {
            tracing::warn!(workload = place.id, %error, "a limit of this container could not be set");
        }
        if let Some(group) = hierarchies.group("cpuset", &path).filter(|_| spec.is_system() && cpu_millis > 0) {
            cores::ask(&place.bundle, group, cpu_millis);
        }
        if io_weight > 0 && !limits::weighs_disks(Path::new("/sys/block"), &hierarchies) {
            self.unweighed.call_once(|| {
                tracing::warn!(
                    "the I/O weights of containers have no effect on this node: no disk has the scheduler bfq (see \
                     /sys/block/*/queue/scheduler), and io.cost.qos is enabled for none"
                );
            });
        }
    }

    /// Prepares what the bundle needs and the runtime does not make itself. Also returns the mounts of its volume.
    fn prepare(
        &self,
        client: &mut Client,
        greeting: &Greeting,
        place: &BundleDir,
        spec: &StartSpec,
        label: &Label,
    ) -> Result<(Prepared, Mounts), DriverError> {
        let starter = &mut self.starter(client, spec.workload, label, place);
        let (volume, users) = if spec.user_namespace {
            let (prepared, volume) = user_namespace::prepare(starter, greeting, place, spec)?;
            let first = (!self.reads_users()).then_some(prepared.first);
            (volume, Some(prepared.system.map_or(Users::Program { path: prepared.users, first }, Users::System)))
        } else {
            (spec.volume.mount(starter, &spec.layers)?, None)
        };
        let root = volume.root.clone();
        let folders = folders::prepare(starter, place, spec)?;
        if spec.is_system() {
            return Ok((Prepared { root, users, mounts: folders, netns: None }, volume));
        }
        let hostname = (!spec.command.is_empty()).then_some(&*spec.hostname);
        let mut mounts =
            names::mounts(&spec.volume, &volume.notes, hostname, spec.rescue.is_none().then_some(&spec.interfaces))?;
        let tmp = tmp::mount(spec)
            .map_err(|error| DriverError::io("describe", &place.bundle)(std::io::Error::other(error)))?;
        mounts.extend(tmp.into_iter().chain(folders));
        if spec.interfaces.is_empty() {
            return Ok((Prepared { root, mounts, users, netns: None }, volume));
        }
        let (netns, agent, log) = (place.netns(), &self.agent, &place.log);
        let StartSpec { workload, interfaces, ports, .. } = spec;
        let run_dir = self.starters.run_dir();
        let order = network::Order {
            workload,
            interfaces,
            ports,
            agent,
            run_dir,
            netns: &netns,
            log,
            label,
            is_paused: spec.memory.is_some(),
        };
        network::plug(client, &order)?;
        Ok((Prepared { root, netns: Some(netns), users, mounts }, volume))
    }

    /// A system may have chosen other sizes. They hold as long as its memory does.
    fn resize_tmpfs(&self, workload: &Workload, memory_bytes: u64) -> Result<(), DriverError> {
        let (note, bytes) = (self.place(workload).sized_for(), memory_bytes.to_string());
        if fs::read_to_string(&note).is_ok_and(|noted| noted == bytes) {
            return Ok(());
        }
        let (doing, workload) = ("resize the file systems of", *workload);
        let failed = |source| DriverError::starter(doing, workload)(source);
        let Some(task) = self.starters.task_of(&workload).map_err(failed)? else { return Ok(()) };
        let (log, label) = (self.place(&workload).bundle.join("resize.log"), label_of(&workload, GUEST, ""));
        let own = Own { doing, workload, agent: &self.agent, verb: "resize-tmpfs", log: &log, label: &label };
        let plan = tmpfs::TmpfsPlan { pid: task.pid, memory_bytes };
        // A failure may leave one of them resized.
        let _ = fs::remove_file(&note);
        own.run(&mut self.starters.client(&workload).map_err(failed)?, &plan, CLEAR)?;
        fs::write(&note, bytes).map_err(DriverError::io("write", &note))
    }

    /// Removes every trace of a workload that is over. Missing files are no error, and the next start meets what
    /// stays.
    fn clear_away(&self, client: Option<&mut Client>, place: &BundleDir, label: &Label) {
        if let Some(client) = client {
            if let (true, Ok(greeting)) = (place.state.join(&place.id).exists(), client.greeting()) {
                let mut argv = self.argv(&greeting, place);
                argv.extend(["delete", "--force"].map(Into::into));
                argv.push(place.id.clone().into());
                let _ = client.run(label.clone(), exec(argv, &place.log), CLEAR);
            }
            mount_points::unmount_all(client, label, &place.bundle);
            for namespace in [place.users(), place.netns()].into_iter().filter(|namespace| namespace.exists()) {
                mount_points::unmount(client, label, namespace);
            }
        }
        let _ = fs::remove_dir_all(place.state.join(&place.id));
        // The container's data lie below what is still mounted.
        if let Err(error) = mount_points::remove(&place.bundle) {
            return tracing::warn!(
                %error, bundle = %place.bundle.display(),
                "something is still mounted in this directory, so it is not removed"
            );
        }
        // Overlays make this folder without any permission, which stops everybody but root.
        let work = Volume::of_folder(place.bundle.join("area")).notes().join("work/work");
        let _ = fs::set_permissions(work, fs::Permissions::from_mode(0o700));
        let _ = fs::remove_dir_all(&place.bundle);
    }
}

impl Runtime for OciRuntime {
    fn name(&self) -> &'static str {
        self.name
    }

    fn start(&self, spec: &StartSpec) -> Result<(), DriverError> {
        let workload = spec.workload;
        self.starters.make_way(&workload)?;
        let place = self.place(&workload);
        let label = label_of(&workload, self.name, &spec.name);
        let mut client = self.starters.client(&workload).map_err(DriverError::starter("start", workload))?;
        self.clear_away(Some(&mut client), &place, &label);
        match self.starters.unless_killed(&workload, &mut client, |client| self.begin(client, spec, &place)) {
            Ok(id) => {
                self.starters.started(&workload, self.name, id);
                Ok(())
            }
            Err(error) => {
                // After a time-out the connection is closed and the start still under way, so it has to be ended
                // first.
                if matches!(error, DriverError::Starter { source: StarterError::TimedOut { .. }, .. }) {
                    self.starters.end(&workload, SIGTERM, Duration::ZERO)?;
                }
                network::unplug(self.starters.run_dir(), &leaf_of(&workload))?;
                self.clear_away(self.starters.client(&workload).ok().as_mut(), &place, &label);
                Err(error)
            }
        }
    }

    fn stop(&self, workload: &Workload, grace: Duration) -> Result<(), DriverError> {
        let place = self.place(workload);
        let signal = system::stop_signal(&place.config());
        // The program lives until the stop is over. With its output closed it might end too early.
        let _power_off = (signal == Some(SIGTERM) && !grace.is_zero())
            .then(|| self.run_inside(workload, &Program { command: vec![POWER_OFF.to_owned()], ..Program::default() }));
        let signal = signal.or_else(|| system::signal_of_command(&place.config()));
        let end = || self.starters.end(workload, signal.unwrap_or(SIGTERM), grace);
        privileges::aborting_fuse(&place.bundle, grace, end)?;
        cores::give_back(&place.bundle);
        let label = label_of(workload, self.name, "");
        self.clear_away(self.starters.client(workload).ok().as_mut(), &place, &label);
        Ok(())
    }

    fn run_inside(&self, workload: &Workload, program: &Program) -> Result<Inside, DriverError> {
        exec::run(self, workload, program)
    }

    fn console(&self, workload: &Workload, size: Option<Size>) -> Result<Console, DriverError> {
        console::attach(&self.place(workload), workload, size)
    }

    fn booting(&self, workload: &Workload) -> Option<PathBuf> {
        Some(self.place(workload).booting()).filter(|mark| mark.exists())
    }

    fn resize(&self, workload: &Workload, resources: Resources) -> Result<(), DriverError> {
        let greeting = self.starters.client(workload).and_then(|mut client| client.greeting());
        let greeting = greeting.map_err(DriverError::starter("change the limits of", *workload))?;
        let Some(path) = limits::cgroups_path(&greeting, &leaf_of(workload)) else { return Ok(()) };
        let (hierarchies, bundle) = (Hierarchies::find(), self.place(workload).bundle);
        if let Some(group) = hierarchies.group("cpuset", &path).filter(|_| cores::are_placed(&bundle)) {
            cores::ask(&bundle, group, resources.cpu_millis);
        }
        let resized = limits::resize(&hierarchies, &path, resources);
        resized.map_err(DriverError::io("change the limits in", path))?;
        if let Err(error) = self.resize_tmpfs(workload, resources.memory_bytes) {
            tracing::warn!(error = %crate::chain(&error), "a file system in memory keeps its size until the next start");
        }
        Ok(())
    }

    fn runs_init(&self, workload: &Workload) -> bool {
        system::stop_signal(&self.place(workload).config()).is_some()
    }

    fn has_image(&self, workload: &Workload) -> bool {
        mount_points::image(&self.place(workload).bundle).exists()
    }

    fn netns(&self, workload: &Workload) -> Option<PathBuf> {
        Some(self.place(workload).netns()).filter(|netns| netns.exists())
    }

    fn found(&self) -> Result<Vec<Found>, DriverError> {
        self.starters.found(self.name)
    }

    fn watch(&self, exits: Sender<Exited>) {
        self.starters.watch(self.name, exits);
    }
}

/// The numbers in a line such as `runc version 1.1.12+ds1`; zeros if there are none.
fn version(said: &str) -> [u32; 3] {
    let word = said.lines().next().and_then(|line| line.split(' ').next_back()).unwrap_or_default();
    let mut numbers = word.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

fn note_start(spec: &StartSpec) -> std::io::Result<()> {
    let ssh_keys = if spec.has_identity() { spec.ssh_keys.clone() } else { Vec::new() };
    let started = Started { name: spec.hostname.clone(), machine_id: spec.machine_id, ssh_keys };
    last_start::note(&spec.volume, started, spec.has_identity())
}

/// File for the output of the container's first program.
fn log_of(spec: &StartSpec, volume: &Mounts) -> Result<PathBuf, DriverError> {
    let log = spec.volume.prepare_log()?;
    if !spec.user_namespace {
        return Ok(log);
    }
    // Opened in the way the container's users see it, because programs without a relay open it again. The node's
    // root cannot make files there.
    guard::nfs::append(&log).map_err(DriverError::io("create", &log))?;
    Ok(volume.notes.join(LOG))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let known = ["runc version 1.1.5+ds1\ncommit: 1", "runc version 1.1.12", "runc version 1.3.0-rc.2", "what?"];
        assert_eq!(known.map(version), [[1, 1, 5], [1, 1, 12], [1, 3, 0], [0, 0, 0]]);
    }
}
