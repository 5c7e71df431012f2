//! Compares failovers with those of Pacemaker and DRBD, which `pacemaker.sh` sets up. Each sample begins with a new
//! installation of the same three booted machines, cuts the power of m1, and ends when every container has synced a record
//! on m2. Times are those of the machines' clock.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::json;

use super::{Figure, median};
use crate::vm_lab::booted::{Booted, Installed, Machine, Third, clock, items};
use crate::vm_lab::{self, at_once, roots, within};

/// Address of the power switch, as in `pacemaker.sh`.
const SWITCH: &str = "10.9.1.254:8080";
/// Seconds between a container's records, as in `pacemaker.sh`. The first comes at once, and more would only keep the
/// emulated machines busy.
const RECORD_EVERY: u64 = 10;
/// Seconds of rest before a cut. Quorate's leases from before a change of members or profile have ended by then.
const SETTLE: u64 = 5;
/// Maximum number of set-ups for one sample. A host that stalls can disturb one.
const ATTEMPTS: usize = 3;
/// Real time after which a wait fails. Emulated machines need minutes for Pacemaker's agents of 20 containers.
const PATIENCE: Duration = Duration::from_secs(1_800);

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "system", content = "profile")]
enum Setup {
    /// With this lease profile.
    Quorate(&'static str),
    /// With this profile of `pacemaker.sh`.
    Pacemaker(&'static str),
}

/// One power cut. Its times are seconds since the cut.
#[derive(Serialize)]
struct Cut {
    /// The machine that was Quorate's leader or Pacemaker's DC.
    leader: String,
    /// When the power switch was told to switch m1 off. Quorate uses none.
    fenced_s: Option<f64>,
    first_s: f64,
    last_s: f64,
}

/// Cuts the power `times` times under one container and under `crowd`, for each setup in turn. Leaves the journal of m2
/// from each sample in `dir`.
pub fn measure(dir: &Path, times: usize, crowd: usize) -> Result<Figure> {
    vm_lab::lacks().map_or(Ok(()), |reason| Err(anyhow::Error::msg(reason)))?;
    ensure!(crowd <= 20, "the machines have room for 20 containers at most");
    let setups = [Setup::Pacemaker("tuned"), Setup::Quorate("default"), Setup::Pacemaker("default")];
    let crowded = setups.into_iter().filter(|_| crowd > 1).map(|setup| (setup, crowd, Vec::new()));
    // A shorter lease saves the same time with any number of containers.
    let single = [Setup::Quorate("fast")].into_iter().chain(setups).map(|setup| (setup, 1, Vec::new()));
    let mut cases: Vec<(Setup, usize, Vec<Cut>)> = crowded.chain(single).collect();

    let lab = Booted::on_root(roots::pacemaker(), 3, Installed::Today, &[]);
    let switch = TcpListener::bind(SWITCH).context("listen as the power switch")?;
    switch.set_nonblocking(true)?;
    let versions = lab.machines[0].run("dpkg-query --show corosync drbd-utils pacemaker quorate");
    let mut serial = 0;
    for round in 0..times {
        // Both systems fail over later if they lose their leader too, so each machine has that part in turn.
        let leader = &lab.machines[round % lab.machines.len()];
        for (setup, count, cuts) in &mut cases {
            let mut attempts = 0..ATTEMPTS;
            let cut = loop {
                attempts.next().context("the cluster does not come to rest; measure on a quieter machine")?;
                if serial > 0 {
                    lab.machines.iter().for_each(|machine| lab.reinstall(machine));
                    lab.power_on(&lab.all());
                }
                serial += 1;
                let writers: Vec<String> = (1..=*count).map(|number| format!("s{serial}c{number}")).collect();
                match sample(&lab, &switch, *setup, leader, &writers)? {
                    Some(cut) => break cut,
                    None => lab.note(&format!("{} was disturbed, so the sample begins again", setup.name())),
                }
            };
            lab.note(&format!("{}, {count} containers: {}", setup.name(), json!(cut)));
            let journal = lab.machines[1].run("journalctl --boot --output short-monotonic");
            std::fs::write(dir.join(format!("s{serial}.journal")), journal).context("save a journal")?;
            cuts.push(cut);
        }
    }

    let repeated = serial - times * cases.len();
    let mut text = format!("power cut to the first synced record of the last container, medians of {times}:\n");
    let mut results = Vec::new();
    for (setup, count, cuts) in cases {
        let median = median(cuts.iter().map(|cut| cut.last_s));
        let all: Vec<String> =
            cuts.iter().map(|cut| format!("{:.1} s with leader {}", cut.last_s, cut.leader)).collect();
        text += &format!("{count:>3} under {:<18} {median:>6.1} s ({})\n", setup.name(), all.join(", "));
        results.push(json!({ "setup": setup, "containers": count, "median_s": median, "cuts": cuts }));
    }
    text += &format!("by the machines' slowed clock; m1 was cut, m2 took over; {repeated} samples repeated\n");
    text += "only Quorate encrypts its traffic; DRBD's fence handler has a fix that Debian lacks; no record lost";
    let versions: serde_json::Map<_, _> =
        versions.lines().filter_map(|line| line.split_once('\t')).map(|(name, it)| (name.into(), it.into())).collect();
    let json = json!({ "figure": "pacemaker", "times": times, "repeated": repeated, "versions": versions, "results": results });
    Ok(Figure::new(text, json))
}

/// Starts `writers` on m1 of newly installed machines, and cuts its power. Returns `None` if the cluster does not stay as
/// it was set up, or fences a healthy machine.
fn sample(
    lab: &Booted,
    listener: &TcpListener,
    setup: Setup,
    leader: &Machine,
    writers: &[String],
) -> Result<Option<Cut>> {
    let (victim, survivor) = (&lab.machines[0], &lab.machines[1]);
    let mut switch = Switch { lab, listener, is_on: [true; 3], switched_off: None };
    let others_are_on = || lab.all_but(victim).iter().all(|machine| machine.vm.is_on());
    let set_up = || {
        setup.start(lab, leader, writers);
        lab.note(&format!("{} is set up", setup.name()));
        clock::hold(SETTLE);
        if !others_are_on() {
            lab.note("a healthy machine was fenced before the cut");
            return false;
        }
        let (leading, count) = (setup.leader(lab), running(victim));
        lab.note(&format!("before the cut, {leading} leads and {count} containers run on {}", victim.name));
        leading == leader.name && count == writers.len()
    };
    let times = std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            // The lab panics when a command fails, which would lose hours of earlier samples.
            if !catch_unwind(AssertUnwindSafe(set_up)).unwrap_or(false) {
                return None;
            }
            let epoch = |writer: &String| within(PATIENCE, "a first record", || lab.records.acks(writer).pop()).epoch;
            let epochs: Vec<u64> = writers.iter().map(epoch).collect();
            lab.note("the power of m1 is cut");
            let cut = Instant::now();
            victim.vm.power_off();
            let first_elsewhere = |(writer, epoch): (&String, u64)| {
                let first = || lab.records.acks(writer).into_iter().find(|ack| ack.epoch > epoch).map(|ack| ack.at);
                let outcome = || if others_are_on() { first().map(Some) } else { Some(None) };
                within(PATIENCE, &format!("{writer} writes again"), outcome)
            };
            let Some(firsts) = writers.iter().zip(epochs).map(first_elsewhere).collect::<Option<Vec<_>>>() else {
                lab.note("a healthy machine was fenced after the cut");
                return None;
            };
            Some((cut, firsts))
        });
        while !work.is_finished() {
            switch.serve().context("serve as the power switch")?;
        }
        anyhow::Ok(work.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    let Some((cut, firsts)) = times else { return Ok(None) };

    ensure!(running(survivor) == writers.len(), "not all containers run on {}", survivor.name);
    let faults: Vec<String> = writers.iter().filter_map(|writer| lab.records.disorder(writer)).collect();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    let seconds = |moment: Instant| clock::between(cut, moment).as_secs_f64();
    let (first, last) = firsts.iter().min().zip(firsts.iter().max()).context("no container")?;
    let is_fenced = switch.switched_off.is_some_and(|moment| (cut..*first).contains(&moment));
    ensure!(is_fenced || matches!(setup, Setup::Quorate(_)), "Pacemaker has not fenced between cut and start");
    let fenced_s = switch.switched_off.map(seconds);
    Ok(Some(Cut { leader: leader.name.clone(), fenced_s, first_s: seconds(*first), last_s: seconds(*last) }))
}

/// Counts the recorders on a machine.
fn running(machine: &Machine) -> usize {
    machine.run("pgrep -x records || true").lines().count()
}

impl Setup {
    fn name(self) -> String {
        match self {
            Setup::Quorate(profile) => format!("Quorate {profile}"),
            Setup::Pacemaker(profile) => format!("Pacemaker {profile}"),
        }
    }

    /// Forms the cluster, and returns when it has started `writers` and is idle.
    fn start(self, lab: &Booted, leader: &Machine, writers: &[String]) {
        let names = writers.join(" ");
        match self {
            Setup::Quorate(profile) => {
                lab.form_cluster(Third::Witness);
                // The peer's containers have no CPU limit, so each of these may use the machine's whole core.
                lab.ctl(&format!("cluster settings --profile {profile} --cpu-overcommit 32"));
                lab.machines[0].run(&format!(
                    "for name in {names}; do
                        quoratectl container run $name --template records --network lan --cpu 1 --memory 64MiB \
                            --preferred-owner m1 -- /bin/records $name /data {RECORD_EVERY}
                    done"
                ));
                lab.await_well();
                if self.leader(lab) != leader.name {
                    leader.await_success(&format!("quoratectl cluster transfer-leader {}", leader.name));
                }
            }
            Setup::Pacemaker(profile) => {
                let step = |machine: &Machine, step: &str| {
                    let script = include_str!("pacemaker.sh");
                    machine.run(&format!("cat >peer <<'SCRIPT'\n{script}SCRIPT\nbash peer {step} {profile} {names}"));
                };
                at_once(&lab.machines, |machine| step(machine, "prepare"));
                step(leader, "elect");
                at_once(&lab.all_but(leader), |machine| drop(machine.run("systemctl start pacemaker")));
                step(&lab.machines[0], "configure");
                lab.note("Pacemaker is configured");
                step(&lab.machines[0], "await_idle");
                at_once(&lab.machines, |machine| step(machine, "await_unthrottled"));
            }
        }
    }

    /// Returns the name of the machine that is Quorate's leader or Pacemaker's DC.
    fn leader(self, lab: &Booted) -> String {
        if let Setup::Pacemaker(_) = self {
            return lab.machines[0].run("crmadmin --dc_lookup --quiet").trim().to_owned();
        }
        let status = lab.json("cluster status");
        let leader = items(&status["members"]).iter().find(|member| member["id"] == status["leader"]);
        leader.and_then(|member| member["name"].as_str()).unwrap_or_default().to_owned()
    }
}

/// A power switch that answers at once, with the web page that `fence_eps` expects. Outlet 01 feeds m1. A machine stays
/// off when its outlet is switched on again.
struct Switch<'l> {
    lab: &'l Booted,
    listener: &'l TcpListener,
    is_on: [bool; 3],
    /// When an outlet was first switched off.
    switched_off: Option<Instant>,
}

impl Switch<'_> {
    /// Answers one request, or waits a moment if there is none.
    fn serve(&mut self) -> io::Result<()> {
        match self.listener.accept() {
            // An agent whose machine has lost its power leaves its request unfinished.
            Ok((stream, _)) => drop(self.answer(&stream)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(Duration::from_millis(2)),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn answer(&mut self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let request: String = lines.take_while(|line| !line.is_empty()).collect();
        let mut page = String::from("HTTP/1.0 200 OK\r\n\r\n");
        for (machine, is_on) in self.lab.machines.iter().zip(&mut self.is_on) {
            let outlet = format!("P{:02}", machine.vm.number);
            if request.contains(&format!("?{outlet}=0")) {
                machine.vm.power_off();
                self.switched_off.get_or_insert_with(Instant::now);
                *is_on = false;
            }
            *is_on |= request.contains(&format!("?{outlet}=1"));
            page += &format!("{outlet}={}<br>", u8::from(*is_on));
        }
        stream.write_all(page.as_bytes())
    }
}
