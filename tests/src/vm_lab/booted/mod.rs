//! Booted machines: Debian 13 servers with systemd, udev and one network card, on which the package runs as it is shipped.
//! Members are on the machines, and commands are those of root there.

pub mod clock;
mod machine;
pub mod lan;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::Value;

use self::clock::{PATIENCE, until};
use self::lan::{FILES, Server};
pub use self::machine::{CARD, Machine};
use super::records::{Ack, Records};
use super::vm::{Clock, Media, Vm};
use super::{at_once, network, roots, san, shell, within};
use crate::lab::namespaces::alone;
use crate::processes::releases::Release;
use crate::processes::{Folder, Programs, number};

/// The folder of the storage `mirrored`.
pub const MIRROR: &str = "/var/lib/quorate/mirror";

/// The address of the disk array. Each of its two ports is a path.
pub const ARRAY: &str = "10.9.1.4";

/// What the machines have at their first boot.
#[derive(Clone, Copy)]
pub enum Installed<'a> {
    /// Only Debian. Today's package lies in /root.
    Debian,
    /// Today's package, and the bridge br0.
    Today,
    /// The package of a release, and the bridge. apt offers today's.
    Released(&'a Release),
}

/// The part that the third machine has in a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Third {
    Node,
    Witness,
}

pub struct Booted {
    /// `m1` has the address 10.9.1.1, and so on.
    pub machines: Vec<Machine>,
    /// With it, the cluster's storage is `san`.
    pub array: Option<Vm>,
    pub records: Records,
    package: Option<PathBuf>,
    media: Media,
    began: Instant,
    _servers: [Server; 2],
    folder: Folder,
    _alone: File,
}

impl Booted {
    /// Boots `count` machines, once no other lab runs. The calling thread stays in the lab's network namespace. Only
    /// that thread may switch machines on, because they end with it.
    pub fn up(count: u8, installed: Installed<'_>) -> Booted {
        Booted::with_faulty_disks(count, installed, &[])
    }

    /// Like [`Booted::up`]. Each machine also has a faulty disk with each of these file systems.
    pub fn with_faulty_disks(count: u8, installed: Installed<'_>, file_systems: &[&'static str]) -> Booted {
        Booted::on_root(roots::server(), count, installed, file_systems)
    }

    /// Like [`Booted::with_faulty_disks`], on a root that is derived from [`roots::server`].
    pub fn on_root(root: PathBuf, count: u8, installed: Installed<'_>, file_systems: &[&'static str]) -> Booted {
        let (alone, folder, began) = (alone(), Folder::new("booted"), Instant::now());
        let today = lan::publish(&root, folder.path());
        let package = match installed {
            Installed::Debian => None,
            Installed::Today => Some(today),
            Installed::Released(release) => Some(lan::package_of(release, folder.path())),
        };
        network::enter();
        let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
        let script =
            r#"ssh-keygen -q -t ed25519 -N '' -C admin -f id_ed25519; echo "$1" >thread; echo "$2" >on; chmod +x on"#;
        shell(folder.path(), script, &[thread.as_ref(), include_str!("on.sh").as_ref()]);
        let (media, servers) = (Media { root, folder: folder.path().to_owned() }, lan::serve(folder.path()));
        let machines = (1..=count).map(|number| Machine::new(&media, number, file_systems)).collect();
        let records = Records::listen();
        let lab =
            Booted { machines, array: None, records, package, media, began, _servers: servers, folder, _alone: alone };
        lab.note(&format!("consoles and logs are in {}", lab.folder().display()));
        lab.machines.iter().for_each(|machine| lab.reinstall(machine));
        lab.power_on(&lab.all());
        lab
    }

    /// Adds the array of [`san`], whose machine has no systemd.
    pub fn add_array(&mut self) {
        let (folder, srv) = (self.folder().join("array"), self.folder().join("array/srv"));
        fs::create_dir_all(&srv).expect("a folder");
        let media = Media::new(roots::machine(), &folder, &Programs::optimized());
        self.array = Some(Vm::new(&media, 4, 1024, Clock::Real, Some(&srv)).with_array_disk(&san::disk_in(&folder)));
        self.power_array_on();
    }

    pub fn power_array_on(&self) {
        let array = self.array.as_ref().expect("the lab has an array");
        array.power_on();
        array.await_shell();
        san::serve(array, &[3260, 3261].map(|port| format!("{ARRAY}:{port}")));
    }

    /// Returns the name of the cluster's storage.
    fn storage(&self) -> &'static str {
        if self.array.is_some() { "san" } else { "mirrored" }
    }

    /// Makes a cluster with its storage, the network `lan` and the template `records`.
    pub fn form_cluster(&self, third: Third) {
        let token = join_token(&self.machines[0].run(&format!("{NEVER_PAUSED} quoratectl cluster init")));
        for machine in &self.machines[1..] {
            let only = if machine.name == "m3" && third == Third::Witness { "--only member" } else { "" };
            machine.run(&format!("{NEVER_PAUSED} quoratectl join {token} {only}"));
        }
        let place = if self.array.is_some() { format!("--device {}", san::LUN) } else { format!("--mirror {MIRROR}") };
        let storage = self.ctl(&format!("storage add {} {place} --size 128MiB", self.storage()));
        let is_released = !self.ctl("storage add --help").contains("--encrypt");
        assert!(is_released || self.array.is_some() || storage.contains("its traffic is encrypted"), "{storage}");
        self.ctl("network add lan --bridge br0 --subnet 10.9.1.0/24 --gateway 10.9.1.254 --pool 10.9.1.100-10.9.1.199");
        let import = self.ctl(&format!("template import records --plain-http --from {FILES}/records.tar"));
        assert!(is_released || !import.contains("not every node has the template"), "{import}");
        self.note("the cluster is formed");
    }

    /// Starts a system that writes records under its name, and one under NAME-end at the end of each shutdown.
    pub fn run_writer(&self, name: &str, options: &str) {
        self.ctl(&format!("container run {name} --template records --network lan --cpu 0.1 --memory 64MiB {options}"));
        self.next_record(name);
    }

    /// Waits for the next record of a writer.
    #[track_caller]
    pub fn next_record(&self, name: &str) -> Ack {
        let count = self.records.acks(name).len();
        within(PATIENCE, &format!("{name} writes"), || self.records.acks(name).get(count).copied())
    }

    /// Prints a line with the real time since the lab began.
    pub fn note(&self, text: &str) {
        eprintln!("{:>5} s  {text}", self.began.elapsed().as_secs());
    }

    /// The folder with the consoles of the machines. If a test fails, it is kept and gets their journals.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn all(&self) -> Vec<&Machine> {
        self.machines.iter().collect()
    }

    pub fn all_but(&self, machine: &Machine) -> Vec<&Machine> {
        self.machines.iter().filter(|other| other.name != machine.name).collect()
    }

    #[track_caller]
    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().find(|machine| machine.name == name).expect("a machine of the lab")
    }

    /// Cuts the power of a machine, and gives it a new root disk. /dev/vdb keeps its content.
    pub fn reinstall(&self, machine: &Machine) {
        machine.vm.power_off();
        machine.install(&self.media, self.package.as_deref());
    }

    /// Switches machines on together, and waits until they have booted.
    pub fn power_on(&self, machines: &[&Machine]) {
        machines.iter().for_each(|machine| machine.vm.power_on());
        for machine in machines {
            machine.await_boot();
            self.note(&format!("{} has booted", machine.name));
        }
    }

    /// Runs `poweroff` on machines together, and returns when the last was off.
    #[track_caller]
    pub fn poweroff(&self, machines: &[&Machine]) -> Instant {
        self.note("poweroff");
        at_once(machines, |machine| machine.begin_poweroff());
        self.await_off(machines)
    }

    /// Returns when the last of these machines has switched itself off.
    #[track_caller]
    pub fn await_off(&self, machines: &[&Machine]) -> Instant {
        let mut on = machines.to_vec();
        within(PATIENCE, "the machines switch themselves off", || {
            on.extract_if(.., |it| !it.vm.is_on()).for_each(|it| self.note(&format!("{} is off", it.name)));
            on.is_empty().then(Instant::now)
        })
    }

    /// Runs `quoratectl` on the first machine that is on. A shell reads the words. Panics if it fails.
    #[track_caller]
    pub fn ctl(&self, words: &str) -> String {
        self.machines.iter().find(|it| it.vm.is_on()).expect("a machine is on").run(&format!("quoratectl {words}"))
    }

    /// Returns the answer to a command that only reads, from the first machine that gives one.
    #[track_caller]
    pub fn json(&self, words: &str) -> Value {
        let ask = |machine: &Machine| {
            serde_json::from_str(&machine.ask(&format!("quoratectl --consistent --timeout 5s -o json {words}")).ok()?)
                .ok()
        };
        until(words, || self.machines.iter().filter(|machine| machine.vm.is_on()).find_map(ask))
    }

    pub fn container(&self, name: &str) -> Value {
        self.json(&format!("container show {name}"))["container"].take()
    }

    /// Returns the machine that a container is assigned to.
    #[track_caller]
    pub fn machine_of(&self, container: &str) -> &Machine {
        self.machine(self.container(container)["assignment"]["node"].as_str().expect("it has a node"))
    }

    /// Returns the machine that has a copy of a container and does not run it.
    #[track_caller]
    pub fn peer_of(&self, container: &str) -> &Machine {
        let container = self.container(container);
        let mut nodes = items(&container["mirror"]["copies"]).iter().filter_map(|copy| copy["node"].as_str());
        self.machine(nodes.find(|node| container["assignment"]["node"] != *node).expect("a second copy"))
    }

    pub fn revision(&self) -> u64 {
        number(&self.json("container list")["revision"])
    }

    /// Returns the texts of the events of that kind after a revision.
    pub fn events(&self, kind: &str, revision: u64) -> Vec<String> {
        let reply = self.json(&format!("events --kind {kind}"));
        let events = items(&reply["events"]).iter().filter(|event| number(&event["revision"]) > revision);
        events.map(|event| event["text"].to_string()).collect()
    }

    /// Waits until all members and nodes are up, all that is wanted runs with two current copies, and no alarm is left.
    #[track_caller]
    pub fn await_well(&self) {
        self.await_well_except(|_| false);
    }

    /// Like [`Booted::await_well`], but ignores the alarms whose text is expected.
    #[track_caller]
    pub fn await_well_except(&self, is_expected: fn(&str) -> bool) {
        let mut last = String::new();
        until("the cluster is well", || {
            let Some(trouble) = self.trouble(is_expected) else { return Some(()) };
            if trouble != last {
                self.note(&format!("waiting: {trouble}"));
                last = trouble;
            }
            None
        });
        self.note("the cluster is well");
    }

    /// Waits until a machine has a template, without which it cannot take over.
    pub fn await_template(&self, name: &str, machine: &Machine) {
        until(&format!("{} has the template {name}", machine.name), || {
            let reply = self.json("template list");
            let template = items(&reply["templates"]).iter().find(|template| template["name"] == name)?;
            let mut without = ["missingOn", "unknownOn"].into_iter().flat_map(|key| items(&template[key]));
            without.all(|node| *node != machine.name).then_some(())
        });
    }

    fn trouble(&self, is_expected: fn(&str) -> bool) -> Option<String> {
        let status = self.json("cluster status");
        if let Some(alarm) = items(&status["alarms"]).iter().filter_map(Value::as_str).find(|it| !is_expected(it)) {
            return Some(alarm.to_owned());
        }
        if status["containers"]["running"] != status["containers"]["wanted"] {
            return Some(format!("containers {}", status["containers"]));
        }
        let voters = items(&status["members"]).iter().filter(|member| member["role"] == "MEMBER_ROLE_VOTER");
        if voters.count() != self.machines.len() || status["joint"] == true {
            return Some("a machine does not vote".to_owned());
        }
        let storage = self.json(&format!("storage show {}", self.storage()));
        for node in items(&self.json("node list")["nodes"]) {
            let finding = items(&storage["storage"]["findings"]).iter().find(|it| it["node"] == node["name"]);
            if node["health"] != "NODE_HEALTH_UP" || finding.is_none_or(|it| it["usable"] != true) {
                return Some(format!("{} is {}, and finds {finding:?}", node["name"], node["health"]));
            }
        }
        let mut alarms = items(&storage["storage"]["mirrors"]).iter().filter_map(|mirror| mirror["alarm"].as_str());
        alarms.find(|alarm| !alarm.is_empty()).map(str::to_owned)
    }

    /// Writes the journal of each machine to the lab's folder, and its view of the cluster if it is on.
    fn save_logs(&self) {
        at_once(&self.machines, |machine| {
            let script = "set +e; journalctl --sync; cat /proc/drbd; ip -brief address; systemctl --failed
                for words in 'cluster status' 'container list' 'storage show mirrored' 'storage show san' 'events --stale'; do
                    quoratectl --timeout 3s $words
                done";
            let state = machine.ask(script).unwrap_or_else(|output| output);
            let _ = fs::write(self.folder().join(format!("{}.state", machine.name)), state);
        });
        for machine in &self.machines {
            machine.vm.power_off();
            let script = r#"unshare --mount sh -c "mount -o loop,nobarrier vm$1.disk mounted &&
                journalctl -D mounted/var/log/journal -o short-precise >m$1.journal" || true
                rm -rf "vm$1"*.disk files"#;
            shell(self.folder(), script, &[machine.vm.number.to_string().as_ref()]);
        }
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let hold = self.folder().join("hold");
        if std::env::var_os("QUORATE_HOLD").is_some() && File::create(&hold).is_ok() {
            self.note(&format!("the machines stay as they are until you delete {}", hold.display()));
            while hold.exists() {
                clock::hold(1);
            }
        }
        self.save_logs();
    }
}

/// The answer to the question of `cluster init` and `join`. Unlike the option, released programs ignore it.
pub const NEVER_PAUSED: &str = "QUORATE_NEVER_PAUSED=yes";

/// Returns the token in the output of `cluster init` or `cluster join-token`.
#[track_caller]
pub fn join_token(output: &str) -> String {
    output.split_whitespace().find(|word| word.starts_with("qj1_")).expect("it prints a token").to_owned()
}

/// Returns the items of a JSON array, and none of any other value.
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
