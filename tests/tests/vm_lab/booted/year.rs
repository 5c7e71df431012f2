//! A year in an evening: two nodes and a witness keep PostgreSQL on a mirror, a service and scheduled backups through
//! `QUORATE_EVENTS` events, in the order of `QUORATE_SEED`. After each, no acknowledged row is lost, nothing has restarted
//! without need, and no alarm is left. `status` must not be well while a client fails. `QUORATE_STORY` chooses events by
//! their names, with commas between them.

use std::collections::BTreeSet;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use tests::outside_judge::{self, NOTICED_WITHIN};
use tests::processes::number;
use tests::sim::random::Chance;
use tests::vm_lab::booted::clock::{between, hold};
use tests::vm_lab::booted::lan::{FILES, Server};
use tests::vm_lab::postgres::{Writer, ask};
use tests::vm_lab::{at_once, roots, shell};

use super::*;

const WITNESS: &str = "m3";
const REBALANCE: &str = "cluster rebalance";
const SERVICE: &str = "10.9.1.80";

/// Packs only what PostgreSQL needs, because emulated machines import, copy and back up each byte of it.
const PACK_POSTGRES: &str = r#"cd "$1"
    programs=$(echo usr/bin/{sh,setpriv} usr/lib/postgresql/*/bin/postgres)
    libraries=$(chroot . ldd $programs | grep -o '\s/[^ ]*' | cut -c3- | sort -u)
    tar --numeric-owner --dereference -cf "$OLDPWD/files/postgres.tar" bin/sh $programs $libraries tmp usr/lib/locale \
        etc/{passwd,group,postgresql} var/lib/postgresql usr/lib/postgresql/*/lib/plpgsql.so \
        usr/share/{postgresql/*/timezonesets,zoneinfo/Etc}"#;

#[derive(Clone, Copy, Debug)]
enum Event {
    Reboot,
    Poweroff,
    PowerCut,
    RebootOfAll,
    PoweroffOfAll,
    PowerCutOfAll,
    ClusterShutdown,
    Update,
    Reinstallation,
    Rename,
    RestoreAsCopy,
    SwitchReboot,
    HostName,
    Renumbering,
    WrongClock,
    Firewall,
    StalledDisk,
    LostRootDisk,
}

impl Event {
    const ALL: [Event; 18] = [
        Event::Reboot,
        Event::Poweroff,
        Event::PowerCut,
        Event::RebootOfAll,
        Event::PoweroffOfAll,
        Event::PowerCutOfAll,
        Event::ClusterShutdown,
        Event::Update,
        Event::Reinstallation,
        Event::Rename,
        Event::RestoreAsCopy,
        Event::SwitchReboot,
        Event::HostName,
        Event::Renumbering,
        Event::WrongClock,
        Event::Firewall,
        Event::StalledDisk,
        Event::LostRootDisk,
    ];

    fn is_wanted(&self) -> bool {
        let names = std::env::var("QUORATE_STORY").unwrap_or_default();
        names.is_empty() || names.split(',').any(|name| name.eq_ignore_ascii_case(&format!("{self:?}")))
    }
}

struct Site<'a> {
    lab: &'a Booted,
    writer: &'a Writer,
    renumberings: u8,
    /// The present names of the database and of the two backends, which write records as [`WRITERS`].
    names: [String; 3],
    _vault: Server,
}

#[test]
#[ignore = "tests/group year"]
fn year_in_an_evening() {
    let (seed, events) = (setting("QUORATE_SEED", 1), setting("QUORATE_EVENTS", 40));
    // The lab's network namespace reaches no package mirror, so the root is made first.
    if vm_lab::lacks().is_none() {
        roots::postgres();
    }
    with_machines(3, Installed::Today, |lab| {
        let writer = start_database(lab);
        let (mut site, mut random, mut left) = (Site::set_up(lab, &writer), Chance::new(seed, "year"), Vec::new());
        let mut faults = Vec::new();
        for count in 1..=events {
            // Each kind happens once before any happens again.
            if left.is_empty() {
                left.extend(Event::ALL.into_iter().filter(Event::is_wanted));
            }
            let (event, place) = (left.swap_remove(random.below(left.len() as u64) as usize), random.below(3) as usize);
            lab.note(&format!("event {count} of seed {seed}: {event:?}, {}", place + 1));
            let before = site.starts();
            let (may_restart, untrue) = judge_status(lab, &writer, || {
                let may_restart = site.undergo(event, place);
                site.assert_well();
                may_restart
            });
            faults.extend(untrue.iter().map(|fault| format!("event {count}: {fault}")));
            for ((name, before), after) in site.names.iter().zip(before).zip(site.starts()) {
                if before != after && !may_restart.contains(name) {
                    faults.push(format!("event {count}: {name} has restarted without need"));
                }
            }
            site.separate_backends();
            lab.note(&format!("event {count}: {} rows, none lost; faults so far: {faults:?}", site.writer.count()));
        }
        site.await_scheduled_backups();
        assert_eq!(faults, NO_FAULTS);
    });
}

/// Returns the result of `event`, and the outages of clients during which `status` was well. Each question costs the machines
/// time, so `status` is asked only while a client fails.
fn judge_status<T>(lab: &Booted, writer: &Writer, event: impl FnOnce() -> T) -> (T, Vec<String>) {
    let successes = || {
        let [one, two] = WRITERS.map(|name| (name, lab.records.acks(name).iter().map(|ack| ack.at).collect()));
        [("db", writer.times()), one, two]
    };
    let began = successes().iter().filter_map(|(_, times)| times.last().copied()).min().expect("they have run");
    let (is_over, wait) = channel::<()>();
    let ask_while_failing = move || {
        let mut well = Vec::new();
        while wait.recv_timeout(Duration::from_secs(8)) == Err(RecvTimeoutError::Timeout) {
            let asked = Instant::now();
            let fails = |times: &[Instant]| times.last().is_some_and(|last| between(*last, asked) >= NOTICED_WITHIN);
            if !successes().iter().any(|(_, times)| fails(times)) {
                continue;
            }
            let mut machines = lab.machines.iter().filter(|machine| machine.vm.is_on());
            let status = machines.find_map(|machine| machine.ask("quoratectl --timeout 5s status").ok());
            well.extend(
                status.filter(|text| text.starts_with("Everything is well")).map(|_| between(began, Instant::now())),
            );
        }
        well
    };
    let (result, well) = std::thread::scope(|scope| {
        let (asking, is_over) = (scope.spawn(ask_while_failing), is_over);
        let result = event();
        drop(is_over);
        (result, asking.join().expect("it does not panic"))
    });
    let verdicts = successes().map(|(name, times)| {
        let times: Vec<Duration> = times.iter().filter(|at| **at >= began).map(|at| between(began, *at)).collect();
        outside_judge::judge(name, &times, &well)
    });
    lab.note(&format!("{} outages of a minute", verdicts.iter().map(|it| it.outages).sum::<usize>()));
    (result, verdicts.into_iter().flat_map(|verdict| verdict.faults).collect())
}

fn start_database(lab: &Booted) -> Writer {
    at_once(&lab.machines, update::set_up_program);
    reinstalling::add_disks(lab);
    lab.form_cluster(Third::Witness);
    // A year's power cuts come within minutes, and no container is to blame for them.
    lab.ctl("cluster settings --carrier-guard off");
    shell(lab.folder(), PACK_POSTGRES, &[roots::postgres().as_os_str()]);
    lab.ctl(&format!("template import postgres --plain-http --from {FILES}/postgres.tar"));
    lab.ctl(&format!(
        "container run db --template postgres --network lan=10.9.1.50 --cpu 0.1 --memory 256MiB --disk 256MiB \
            --privileges system --stop-grace 5s -- /bin/sh -c '{}'",
        postgres::BARE
    ));
    Writer::start([10, 9, 1, 50].into(), Duration::from_secs(1))
}

impl Site<'_> {
    fn set_up<'a>(lab: &'a Booted, writer: &'a Writer) -> Site<'a> {
        lab.ctl(&format!("service add web --address lan={SERVICE} --port 8080 --drain 2s"));
        for name in WRITERS {
            let command = format!("busybox httpd -p 8080 -h /etc; exec records {name} /data 3");
            lab.run_writer(name, &format!("--service web --apart web --stop-grace 1s -- /bin/sh -c '{command}'"));
        }
        let vault = Server::start(lab.folder(), "vault", "rclone serve restic vault --addr 10.9.1.254:8000");
        lab.ctl("backup target add vault rest:http://10.9.1.254:8000/site");
        lab.ctl("backup schedule --every 10min --keep-last 3 --keep-within 0 --alarm-after 1h --pause-max 1m");
        let site = Site {
            lab,
            writer,
            renumberings: 0,
            names: ["db", WRITERS[0], WRITERS[1]].map(str::to_owned),
            _vault: vault,
        };
        site.await_scheduled_backups();
        site.assert_well();
        site.separate_backends();
        site
    }

    /// Lets an event happen, to the machine or container at `place` if it hits one. Returns the containers that may restart.
    fn undergo(&mut self, event: Event, place: usize) -> Vec<String> {
        let (lab, machine) = (self.lab, &self.lab.machines[place]);
        // The third machine is the witness.
        let node = &lab.machines[place % 2];
        match event {
            Event::Reboot => {
                let drained = self.running_on(machine, self.backends());
                machine.reboot();
                drained
            }
            Event::Poweroff => {
                let drained = self.running_on(machine, self.backends());
                lab.poweroff(&[machine]);
                self.await_work();
                lab.power_on(&[machine]);
                drained
            }
            Event::PowerCut => {
                let hit = self.cut_power(machine);
                lab.power_on(&[machine]);
                hit
            }
            Event::Reinstallation => {
                let hit = self.cut_power(machine);
                let token = forget(lab, machine);
                lab.reinstall(machine);
                lab.power_on(&[machine]);
                update::set_up_program(machine);
                if machine.name != WITNESS {
                    reinstalling::add_empty_disk(machine);
                }
                machine.run(&format!(
                    "quoratectl join {token} --never-paused {}",
                    if machine.name == WITNESS { "--only member" } else { "" }
                ));
                hit
            }
            Event::RebootOfAll => {
                at_once(&lab.machines, Machine::reboot);
                self.names.to_vec()
            }
            Event::PoweroffOfAll | Event::ClusterShutdown => {
                if let Event::ClusterShutdown = event {
                    lab.ctl("cluster shutdown");
                }
                lab.poweroff(&lab.all());
                lab.power_on(&lab.all());
                self.names.to_vec()
            }
            Event::PowerCutOfAll => {
                lab.machines.iter().for_each(|machine| machine.vm.power_off());
                lab.power_on(&lab.all());
                self.names.to_vec()
            }
            Event::Update => {
                update::update_with_new_kernel(lab);
                self.backends().to_vec()
            }
            Event::SwitchReboot => {
                planned::reboot_switch(lab);
                Vec::new()
            }
            Event::HostName => {
                site::rename_host(node, &format!("host-{}", lab.revision()));
                Vec::new()
            }
            Event::Renumbering => {
                self.renumberings += 1;
                site::renumber(lab, 1 + self.renumberings % 4);
                self.names.to_vec()
            }
            Event::WrongClock => {
                site::set_wrong_clock(lab, machine);
                Vec::new()
            }
            // With a firewall on both nodes there is no better place.
            Event::Firewall if machine.name == WITNESS => {
                site::load_firewall(lab, &lab.all_but(machine), || {});
                self.names.to_vec()
            }
            Event::Firewall => {
                let hit = self.running_on(node, &self.names);
                site::load_firewall(lab, &[node], || self.await_work());
                hit
            }
            Event::StalledDisk => {
                let hit = self.running_on(node, &self.names);
                site::stall_disk(node);
                hit
            }
            Event::LostRootDisk => {
                let hit = self.cut_power(node);
                reinstalling::replace_root_disk(lab, node);
                hit
            }
            Event::Rename => vec![self.rename(place)],
            Event::RestoreAsCopy => {
                self.restore_as_copy();
                Vec::new()
            }
        }
    }

    /// Backends of a service never migrate live, so a drain restarts them.
    fn backends(&self) -> &[String] {
        &self.names[1..]
    }

    fn running_on(&self, machine: &Machine, names: &[String]) -> Vec<String> {
        names.iter().filter(|name| self.lab.machine_of(name).name == machine.name).cloned().collect()
    }

    /// Returns the containers that ran on the machine, once they work elsewhere.
    fn cut_power(&self, machine: &Machine) -> Vec<String> {
        let hit = self.running_on(machine, &self.names);
        machine.vm.power_off();
        // The cut lasts until the node is fenced, also if it had no container.
        hold(10);
        self.await_work();
        hit
    }

    /// Returns the new name. The restart gives the container its new host name; before that it cannot migrate live.
    fn rename(&mut self, place: usize) -> String {
        let (new, before) = (format!("renamed-{}", self.lab.revision()), self.starts());
        self.lab.ctl(&format!("container rename {} {new}", self.names[place]));
        self.await_work();
        assert_eq!(self.starts(), before);
        self.lab.ctl(&format!("container restart {new} --wait"));
        self.names[place].clone_from(&new);
        new
    }

    fn restore_as_copy(&self) {
        let (lab, database, all_rows) = (self.lab, &self.names[0], "select number from acknowledged");
        let rows = BTreeSet::from_iter(self.writer.ask(all_rows));
        lab.ctl(&format!("backup now {database}"));
        lab.ctl(&format!("backup restore {database} --as copy"));
        lab.ctl("container start copy --wait");
        let address = lab.container("copy")["addresses"][0]["address"].as_str().and_then(|text| text.parse().ok());
        let restored = BTreeSet::from_iter(ask(address.expect("the copy has an address"), all_rows));
        assert_eq!(rows.difference(&restored).count(), 0, "the copy lacks rows from before its backup");
        lab.ctl("container rm copy --wait");
    }

    /// Waits until each container has a good backup from the last period of the schedule.
    fn await_scheduled_backups(&self) {
        let since: u64 = self.lab.machines[0].run("date -d '10 minutes ago' +%s000").trim().parse().expect("a time");
        for name in &self.names {
            until(&format!("the schedule saves {name}"), || {
                let status = self.lab.json("backup status");
                let coverage = items(&status["coverage"]).iter().find(|it| it["name"] == *name)?;
                (number(coverage["good"].get("takenUnixMs")?) >= since).then_some(())
            });
        }
    }

    /// Returns for each container a text that changes when it restarts. It is current after [`Site::await_work`].
    fn starts(&self) -> [String; 3] {
        let [one, two] = WRITERS.map(|name| self.lab.records.acks(name).last().expect("it has run").epoch.to_string());
        [self.writer.ask("select pg_postmaster_start_time()").concat(), one, two]
    }

    fn await_work(&self) {
        std::thread::scope(|scope| {
            scope.spawn(|| self.writer.await_more(3));
            starts(self.lab);
        });
        let fetch = format!(
            "curl -sf --noproxy '*' -m 10 --retry 20 --retry-delay 3 --retry-all-errors {SERVICE}:8080/inittab"
        );
        shell(self.lab.folder(), &fetch, &[]);
    }

    /// Gives the command that the alarm `misplaced` names. The cluster restarts no backend by itself to separate them.
    fn separate_backends(&self) {
        if self.lab.json("cluster status")["alarms"].to_string().contains(REBALANCE) {
            let before = self.starts();
            // Rebalancing sends nothing to a node that has failed three times within an hour.
            if items(&self.lab.json("node list")["nodes"]).iter().any(|node| node["flapping"] == true) {
                self.lab.ctl(&format!("container move {} --wait", self.names[1]));
            } else {
                self.lab.ctl(&format!("{REBALANCE} --wait"));
            }
            self.lab.await_well();
            self.await_work();
            let after = self.starts();
            assert!(before[0] == after[0] && (before[1] == after[1] || before[2] == after[2]), "one backend restarts");
        }
    }

    fn assert_well(&self) {
        self.lab.await_well_except(|alarm| alarm.contains(REBALANCE));
        self.await_work();
        assert_eq!(self.writer.lost(), [0; 0], "acknowledged and not there");
        for node in &self.lab.machines[..2] {
            ["postgres", "records"].into_iter().for_each(|template| self.lab.await_template(template, node));
        }
        await_live_outlook(self.lab, &self.names[0]);
    }
}
