//! The lab of separate kernels: two nodes and an NFS server, a disk array or a third node as virtual machines, with
//! separate networks for heartbeats and storage. Three members run outside the machines, in the lab's network namespace.
//! Needs root, and no KVM.
//! [`booted`] has whole servers instead, with systemd and the package.

pub mod booted;
pub mod capture;
pub mod ceph;
pub mod disk;
pub mod failover;
pub mod network;
pub mod nfs;
pub mod postgres;
pub mod records;
pub mod roots;
pub mod san;
pub mod vm;
pub mod volumes;

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use self::ceph::Ceph;
pub use self::network::Network;
use self::records::Records;
use self::vm::{Clock, Media, Vm};
use crate::lab::namespaces::{alone, tool};
pub use crate::processes::hold;
use crate::processes::wait::poll;
use crate::processes::{Folder, Programs, die_with_test, number};

/// Deadline for everything that a test waits for. Emulated machines are slow, and share the processors.
pub const PATIENCE: Duration = Duration::from_secs(300);
const LOOK: Duration = Duration::from_millis(250);
pub const NODES: [&str; 2] = ["node-1", "node-2"];
/// The machine of the NFS server, where it is a node.
pub const THIRD: &str = "node-3";
/// Last parts of the members' addresses.
const MEMBERS: [u8; 3] = [251, 252, 253];

/// Returns why this machine cannot run virtual machines, if so.
pub fn lacks() -> Option<String> {
    let tools = ["qemu-system-x86_64", "mmdebstrap", "mkfs.ext4", "ip", "cc", "strip", "xz"];
    let missing: Vec<&str> = tools.into_iter().filter(|name| !tool(name)).collect();
    match () {
        () if !rustix::process::getuid().is_root() => Some("virtual machines need root for their networks".into()),
        () if !cfg!(target_arch = "x86_64") => Some("the virtual machines run programs for x86-64".into()),
        () if !Path::new("/dev/net/tun").exists() => Some("there is no /dev/net/tun".into()),
        () => (!missing.is_empty()).then(|| format!("not installed: {}", missing.join(", "))),
    }
}

/// The storages of a lab.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Storages {
    #[default]
    Nfs,
    /// The storage [`volumes::OWN`], of that kind.
    Mirror,
    Rbd,
    /// The server's machine is the array.
    San,
    /// NFS, the mirror [`volumes::OWN`], and [`volumes::CEPH`].
    All,
}

impl Storages {
    fn has_nfs(self) -> bool {
        matches!(self, Storages::Nfs | Storages::All)
    }

    /// Returns the name of the storage of kind mirror.
    fn mirror(self) -> Option<&'static str> {
        matches!(self, Storages::Mirror | Storages::All).then_some(volumes::OWN)
    }

    /// Returns the name of the storage of kind rbd.
    fn rbd(self) -> Option<&'static str> {
        match self {
            Storages::Rbd => Some(volumes::OWN),
            Storages::All => Some(volumes::CEPH),
            Storages::Nfs | Storages::Mirror | Storages::San => None,
        }
    }

    /// Returns the name of the storage of kind san.
    fn san(self) -> Option<&'static str> {
        (self == Storages::San).then_some(volumes::OWN)
    }

    fn has_server(self) -> bool {
        self.has_nfs() || self == Storages::San
    }
}

/// Optional parts of a lab.
#[derive(Default)]
pub struct Options {
    pub storages: Storages,
    /// Without NFS, the server's machine is the node [`THIRD`].
    pub has_third: bool,
    /// The first two nodes have a faulty disk with each of these file systems, and on it a mirror of that name.
    /// [`disk::RAW`] gives a disk without either.
    pub faulty_disks: &'static [&'static str],
    /// The mirrors begin unencrypted, as they always do with `released`.
    pub has_plain_mirrors: bool,
    /// The second node boots the kernel of Debian's backports.
    pub has_backports_kernel: bool,
    /// Ceph keeps three copies on five OSDs, with its default times.
    pub has_five_osds: bool,
    /// The array does not call itself LIO, so it can be trusted to abort writes.
    pub has_other_array: bool,
    /// The template `postgres` is on the storages, beside `records`.
    pub postgres: bool,
    /// Nodes begin with these programs, until [`VmLab::upgrade`].
    pub released: Option<Programs>,
    /// Lease profile, if not the default.
    pub profile: Option<String>,
    /// Memory of each node beyond the usual 2 GiB.
    pub more_memory_mib: u32,
}

impl Options {
    /// Long leases, for a test that is not about time.
    pub fn relaxed() -> Options {
        Options { profile: Some("relaxed".to_owned()), ..Options::default() }
    }
}

/// A cluster with the network `lan`, and on each version of NFS a storage of kind loop: see [`storage`].
pub struct VmLab {
    pub server: Vm,
    nodes: [Vm; 2],
    pub storages: Storages,
    pub ceph: Option<Ceph>,
    pub records: Records,
    pub programs: Programs,
    members: Vec<Child>,
    folder: Folder,
    /// Events up to this revision belong to earlier stories.
    story_began: AtomicU64,
    /// The token of an admin, once the cluster is encrypted.
    token: OnceLock<String>,
    _alone: File,
}

/// Returns the name of the storage on that version of NFS.
pub fn storage(version: &str) -> String {
    format!("nfs-{}", version.replace('.', "-"))
}

impl VmLab {
    /// Boots everything, once no other lab runs. The calling thread stays in the lab's network namespace, and its end
    /// ends all machines.
    pub fn up(options: &Options) -> VmLab {
        let (root, postgres) = (roots::machine(), options.postgres.then(roots::postgres));
        let programs = Programs::optimized();
        let (alone, folder) = (alone(), Folder::new("vm-lab"));
        let srv = folder.path().join("srv");
        let (storages, has_nfs) = (options.storages, options.storages.has_nfs());
        let shares = nfs::VERSIONS.into_iter().rev().chain([nfs::SPARE]).filter(|_| has_nfs);
        let own = storages.mirror().into_iter().chain(storages.rbd()).chain(storages.san()).map(|name| srv.join(name));
        let folders: Vec<_> = shares.map(|share| srv.join("quorate").join(share)).chain(own).collect();
        for folder in &folders {
            records::make_template(&folder.join("templates/records"), &root.join("busybox"));
        }
        if let Some(tree) = &postgres {
            let template = folders[0].join("templates/postgres");
            let place = if has_nfs { folder.path().join("opt/postgres") } else { template.clone() };
            let script = r#"mkdir -p "$2" "$3"; cp -aT "$1" "$3""#;
            shell(folder.path(), script, &[tree, &template, &place].map(|path| path.as_os_str()));
        }
        if let Some(released) = options.released.clone().or_else(other_agents) {
            vm::add_programs(&folder.path().join("opt/released"), &released);
        }
        // Making a root needs the network of this machine.
        let ceph_root = storages.rbd().map(|_| roots::ceph());
        let second_root =
            if options.has_backports_kernel { roots::machine_with_backports_kernel() } else { root.clone() };
        network::enter();
        let media = Media::new(root, folder.path(), &programs);
        let second_media = Media { root: second_root, folder: folder.path().to_owned() };
        let mut server = Vm::new(&media, nfs::SERVER, 1024, Clock::Real, Some(&srv));
        if storages == Storages::San {
            server = server.with_array_disk(&san::disk_in(folder.path()));
        }
        let nodes = [(2, &media), (3, &second_media)].map(|(number, media)| {
            Vm::new(
                media,
                number,
                2048 + options.more_memory_mib,
                Clock::Real,
                (storages != Storages::Nfs).then_some(&srv),
            )
            .with_faulty_disks(options.faulty_disks)
        });
        nodes.iter().chain((storages.has_server() || options.has_third).then_some(&server)).for_each(Vm::power_on);
        let members = MEMBERS.map(|host| start_member(&programs, folder.path(), host)).into();
        let (ceph, records) =
            (ceph_root.map(|root| Ceph::start(root, folder.path(), options.has_five_osds)), Records::listen());
        let (story_began, token) = Default::default();
        let lab = VmLab {
            server,
            nodes,
            storages,
            ceph,
            records,
            programs,
            members,
            folder,
            story_began,
            token,
            _alone: alone,
        };
        lab.form_cluster(options);
        lab
    }

    fn form_cluster(&self, options: &Options) {
        let (first, profile) = (api(MEMBERS[0]), options.profile.as_deref().unwrap_or("default"));
        let init = format!("--server {first} cluster init --name lab --profile {profile}");
        within(PATIENCE, "the first member answers", || self.try_ctl(&init).ok());
        for host in &MEMBERS[1..] {
            self.ctl(&format!("cluster add-member m{host} --api {} --peer {} --enrol", api(*host), peer(*host)));
        }
        // Tests cut the power of one node after another under the same container, which is not to blame.
        self.ctl("cluster settings --tolerate 0 --pause-max 2m --carrier-guard off");
        let names: Vec<&str> = NODES.into_iter().chain(options.has_third.then_some(THIRD)).collect();
        let server = self.storages.has_server().then_some(&self.server);
        // A machine that is reset ends with the thread that has done so.
        names.iter().map(|name| self.node(name)).chain(server).for_each(Vm::await_shell);
        if options.has_other_array {
            self.server.run("mkdir -p /var/target; echo OTHER >/var/target/vendor");
        }
        std::thread::scope(|scope| {
            match server {
                Some(_) if self.storages == Storages::San => drop(scope.spawn(|| self.serve_luns())),
                Some(server) => drop(scope.spawn(|| nfs::serve(server))),
                None => {}
            }
            at_once(&names, |name| {
                self.node(name).prepare();
                if options.released.is_some() || other_agents().is_some() {
                    self.node(name).run("ln -s /opt/released /programs");
                }
                self.node(name)
                    .run(&format!("quoratectl --server {} node join {name} --never-paused", api(MEMBERS[0])));
            });
        });
        at_once(&names, |name| {
            self.mount_storages(name);
            self.start_agent(name);
            self.await_node(name);
        });
        let loops = nfs::VERSIONS.map(|version| format!("{} --loop {}", storage(version), nfs::mount_point(version)));
        let can_encrypt = self.storages.mirror().is_some() && options.released.is_none();
        if can_encrypt {
            self.encrypt_cluster();
        }
        let own = self.own_storages(can_encrypt && !options.has_plain_mirrors);
        let places: Vec<String> = loops.into_iter().filter(|_| self.storages.has_nfs()).chain(own).collect();
        for error in places.iter().filter_map(|place| self.try_ctl(&format!("storage add {place} --size 128MiB")).err())
        {
            // Under emulation, a released agent takes longer for its first check of Ceph than it allows itself.
            assert!(options.released.is_some() && error.contains("has not answered"), "{error}");
        }
        names.iter().for_each(|name| self.await_node(name));
        self.ctl("template register records --path templates/records");
        if options.postgres {
            self.ctl("template register postgres --path templates/postgres");
        }
        self.ctl("network add lan --subnet 10.9.1.0/24 --bridge br0 --pool 10.9.1.100-10.9.1.199");
    }

    fn encrypt_cluster(&self) {
        self.ctl("cluster secure");
        let account = self.json("account create lab --role admin");
        self.token.get_or_init(|| account["token"].as_str().expect("a token").to_owned());
        within(PATIENCE, "all connections are encrypted", || self.try_ctl("cluster secure --finish").ok());
    }

    /// Returns the variables with which `quoratectl` reaches the cluster.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let token = self.token.get().map(|token| ("QUORATE_TOKEN", token.clone()));
        [("QUORATE_SERVERS", MEMBERS.map(api).join(","))].into_iter().chain(token).collect()
    }

    /// Stops the containers of earlier stories, and forgets their events and the agents' logs.
    pub fn begin_story(&self) {
        let containers = self.json("container list")["containers"].take();
        let names: Vec<&str> =
            containers.as_array().into_iter().flatten().filter_map(|it| it["spec"]["name"].as_str()).collect();
        at_once(&names, |name| drop(self.ctl(&format!("container stop {name} --wait"))));
        for node in NODES {
            self.await_node(node);
            self.node(node).run(": >/var/log/agent");
        }
        self.story_began.store(number(&self.json("container list")["revision"]), Ordering::Relaxed);
    }

    fn mount_storages(&self, name: &str) {
        if self.storages.has_nfs() {
            nfs::mount(self.node(name));
            // An emulated machine takes a quarter of an hour to read this template by NFS. Like NFS, an overlay cannot
            // show other owners, so the agent still copies the template into the image.
            let template = format!("{}/templates/postgres", nfs::mount_point("4.2"));
            let mount = format!("mount -t overlay -o lowerdir=/opt/postgres:/media overlay {template}");
            self.node(name).run(&format!("[ ! -d /opt/postgres ] || {mount}"));
        }
        if self.storages != Storages::Nfs {
            self.prepare_for_volumes(self.node(name));
        }
        if self.storages == Storages::San {
            self.log_in(self.node(name));
        }
    }

    /// Stops or continues the members at these places.
    pub fn signal_members(&self, places: std::ops::Range<usize>, signal: Signal) {
        self.members[places].iter().for_each(|member| kill_process(Pid::from_child(member), signal).expect("it lives"));
    }

    /// The folder with the consoles of the machines and the logs of the members. It is kept if a test fails.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    #[track_caller]
    pub fn node(&self, name: &str) -> &Vm {
        let place = || NODES.iter().position(|it| *it == name).expect("a node of the lab");
        if name == THIRD { &self.server } else { &self.nodes[place()] }
    }

    /// Boots a node whose power was cut, and waits until it can take containers.
    pub fn boot(&self, name: &str) {
        self.boot_all(&[name]);
    }

    pub fn boot_all(&self, names: &[&str]) {
        names.iter().for_each(|name| self.node(name).power_on());
        names.iter().for_each(|name| self.node(name).await_shell());
        at_once(names, |name| {
            self.node(name).prepare();
            self.mount_storages(name);
            self.start_agent(name);
            self.await_node(name);
        });
    }

    /// Cuts the power of the server, and returns when it serves again.
    pub fn restart_server(&self) {
        self.server.power_off();
        self.server.power_on();
        self.server.await_shell();
        if self.storages == Storages::San { self.serve_luns() } else { nfs::serve_again(&self.server) }
    }

    /// Starts the agent of a node, with the released programs if it still has those.
    pub fn start_agent(&self, name: &str) {
        let mirrors = format!("QUORATE_AGENT_MIRROR_ADDRESS={}", Network::Storage.address(self.node(name).number));
        let start = format!("{mirrors} setsid quorate-agent run --cpu-millis 16000 >>/var/log/agent 2>&1 &");
        self.node(name).run(&format!("sync --file-system /; PATH=/programs:$PATH; {start}"));
    }

    /// Replaces the released agent of a node by today's. Its containers run on.
    pub fn upgrade(&self, name: &str) {
        self.node(name).run("rm /programs");
        self.restart_agent(name);
    }

    pub fn restart_agent(&self, name: &str) {
        self.node(name).run("pkill -KILL -f '^quorate-agent run'; while pgrep -f '^quorate-agent run'; do :; done");
        self.start_agent(name);
    }

    /// Waits until a node is up, of class F1, and has every storage.
    #[track_caller]
    pub fn await_node(&self, name: &str) {
        within(PATIENCE, &format!("{name} can take containers"), || {
            let node = self.json(&format!("node show {name}"))["node"].take();
            let mut storages = node["report"]["storages"].as_array().into_iter().flatten();
            let is_up = node["health"] == "NODE_HEALTH_UP" && node["report"]["incarnation"] == node["incarnation"];
            (is_up && node["fencingClass"] == "FENCING_CLASS_F1" && storages.all(|it| it["usable"] == true))
                .then_some(())
        });
    }

    /// Runs `quoratectl` with these words, and returns its output. Panics if it fails.
    #[track_caller]
    pub fn ctl(&self, words: &str) -> String {
        self.try_ctl(words).unwrap_or_else(|error| panic!("quoratectl {words}: {error}"))
    }

    /// Returns the output of `quoratectl`. If it fails, its errors follow the output.
    pub fn try_ctl(&self, words: &str) -> Result<String, String> {
        self.try_words(&words.split_whitespace().collect::<Vec<_>>())
    }

    pub fn try_words(&self, words: &[&str]) -> Result<String, String> {
        let mut ctl = Command::new(self.programs.path("quoratectl"));
        ctl.args(["--timeout", "20m"]).args(words).envs(self.environment());
        let output = ctl.stdin(Stdio::null()).output().expect("quoratectl starts");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stdout) + &text(&output.stderr))
        }
    }

    #[track_caller]
    pub fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("-o json {words}"))).expect("JSON")
    }

    pub fn container(&self, name: &str) -> Value {
        self.json(&format!("container show {name}"))["container"].take()
    }

    /// Returns the node that a container is assigned to.
    #[track_caller]
    pub fn node_of(&self, container: &str) -> &'static str {
        let node = self.container(container)["assignment"]["node"].take();
        NODES.into_iter().chain([THIRD]).find(|name| node == *name).expect("it has a node")
    }

    /// Starts a program that writes records under its name, and waits for the first.
    pub fn run_writer(&self, name: &str, storage: &str, options: &str) {
        self.run_records(name, storage, &format!("{options} -- /bin/records {name} /data"));
        self.records.more(name, 1);
    }

    /// Starts a container of the template `records`. Without a command in `rest` it is a system.
    pub fn run_records(&self, name: &str, storage: &str, rest: &str) {
        let fixed = "--template records --network lan --memory 64MiB --stop-grace 1s";
        self.ctl(&format!("container run {name} --storage {storage} {fixed} {rest}"));
    }

    /// Returns the path on the server of a container's image on that version of NFS.
    pub fn image_of(&self, container: &str, version: &str) -> String {
        let id = self.container(container)["id"].as_str().expect("an id").trim_start_matches('c').to_owned();
        format!("{}/{version}/containers/{id}/.quorate/area.img", nfs::EXPORT)
    }

    /// Stops a container, and returns what is wrong with the records that it has acknowledged.
    pub fn faults(&self, container: &str, version: &str) -> Vec<String> {
        self.ctl(&format!("container stop {container} --wait"));
        let faults = self.records.faults(container, &self.server, &self.image_of(container, version), "/data");
        faults.into_iter().map(|fault| format!("{container}: {fault}")).collect()
    }

    /// Returns this story's events of that kind, a line each.
    pub fn events(&self, kind: &str) -> Vec<String> {
        let reply = self.json(&format!("events --kind {kind}"));
        let events = reply["events"].as_array().into_iter().flatten();
        let events = events.filter(|event| number(&event["revision"]) > self.story_began.load(Ordering::Relaxed));
        events.map(|event| event["text"].as_str().unwrap_or_default().to_owned()).collect()
    }
}

impl Drop for VmLab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for words in ["events --stale", "cluster status"] {
                eprintln!("{}", self.try_ctl(words).unwrap_or_else(|error| error));
            }
            for machine in self.nodes.iter().chain([&self.server]) {
                let console = std::fs::read_to_string(self.folder().join(format!("vm{}.console", machine.number)));
                for line in console.unwrap_or_default().lines().filter(|line| line.contains("Kernel panic")) {
                    eprintln!("machine {}: {line}", machine.number);
                }
            }
            for node in self.nodes.iter().chain((self.storages != Storages::Nfs).then_some(&self.server)) {
                let show = |line: &str| eprintln!("machine {}: {line}", node.number);
                let _ = node.follow(
                    "tail -n 40 /var/log/agent; dmesg | tail -n 25; cat /proc/drbd",
                    Some(Duration::from_secs(10)),
                    show,
                );
            }
            shell(self.folder(), "rm -rf ./*.disk srv", &[]);
        }
        for member in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// Returns the programs in `QUORATE_AGENTS_FROM`. With those of a release, the story of a mended fault must fail.
fn other_agents() -> Option<Programs> {
    std::env::var_os("QUORATE_AGENTS_FROM").map(Programs::released)
}

fn api(host: u8) -> String {
    format!("{}:7440", Network::Heartbeats.address(host))
}

fn peer(host: u8) -> String {
    format!("{}:7441", Network::Heartbeats.address(host))
}

fn start_member(programs: &Programs, folder: &Path, host: u8) -> Child {
    Network::Heartbeats.add_address(host);
    let (name, mut member) = (format!("m{host}"), Command::new(programs.path("quorated")));
    member.args(["run", "--insecure", "--name", &name, "--listen", &api(host), "--peer-listen", &peer(host)]);
    member.arg("--data-dir").arg(folder.join(&name)).stdin(Stdio::null());
    member.stderr(File::create(folder.join(name).with_extension("log")).expect("a log"));
    die_with_test(&mut member);
    member.spawn().expect("quorated starts")
}

/// Does `work` for each item, on a thread of its own.
pub fn at_once<T: Sync>(items: &[T], work: impl Fn(&T) + Sync) {
    std::thread::scope(|scope| items.iter().for_each(|item| drop(scope.spawn(|| work(item)))));
}

/// Asks until `answer` returns something. Panics with `what` after `patience`.
#[track_caller]
pub fn within<T>(patience: Duration, what: &str, answer: impl FnMut() -> Option<T>) -> T {
    let Some(answer) = poll(patience, LOOK..=LOOK, answer) else { panic!("waited {patience:?} in vain: {what}") };
    answer
}

/// Runs a bash script in `folder` of this machine. Panics at its first command that fails.
#[track_caller]
pub fn shell(folder: &Path, script: &str, arguments: &[&OsStr]) {
    let mut bash = Command::new("bash");
    bash.args(["-ec", script, "script"]).args(arguments).current_dir(folder).stdin(Stdio::null());
    let output = bash.output().expect("bash starts");
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
}
