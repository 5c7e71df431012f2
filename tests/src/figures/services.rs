//! Measures a balanced service in the lab: throughput and latency beside the direct path to a member, and what a power
//! loss of the node that receives the traffic costs. HAProxy behind keepalived is measured alike, if both are installed.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::{Figure, Sample};
use crate::lab::balanced::{Connection, PORT, Prober, connect};
use crate::lab::outside::outside;
use crate::lab::{Lab, NODES, namespaces};
use crate::processes::until_so;

const SERVICE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 78, 0, 80));
const PROXY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 78, 0, 90));
const MEMBERS: [&str; 2] = ["web-1", "web-2"];
/// Number of connections that are open during each power cut.
const OPEN: usize = 200;
/// The paths take turns in this many rounds, so that other work on the machine hits all alike.
const ROUNDS: usize = 9;
/// One round sends this many lines of one MiB, makes this many round trips, and opens this many connections.
const LINES: usize = 256;
const TRIPS: usize = 500;
const CONNECTIONS: usize = 50;

/// The measurements of one way to the members.
#[derive(Default)]
struct Route {
    sending: Sample,
    trip: Sample,
    connecting: Sample,
    gap: Sample,
    lost: usize,
}

pub fn measure(dir: &Path, cuts: usize, profile: &str) -> Result<Figure> {
    if let Some(reason) = namespaces::lacks() {
        bail!("the lab cannot run here: {reason}");
    }
    let lab = Lab::up(&dir.join("lab"), namespaces::runtime().context("no container runtime")?, NODES, profile, "F1");
    lab.add_networks();
    lab.line(&format!("service add web --address lan={SERVICE} --port {PORT}"));
    for (name, node) in MEMBERS.into_iter().zip(["node-4", "node-5"]) {
        lab.run_echo(name, node, "--network lan --service web");
        lab.line(&format!("container set {name} --cpu 1"));
        // The address stays away from the members, whose loss is another matter.
        lab.line(&format!("node cordon {node}"));
    }
    lab.await_serving("web", &MEMBERS);
    let members = MEMBERS.map(|name| lab.addresses_of(name)[0]);
    let has_proxy = ["haproxy", "keepalived"].into_iter().all(is_installed);
    let proxy = |number| Proxy::start(&lab, dir, number, &members);
    let mut proxies = (0..2).filter(|_| has_proxy).map(proxy).collect::<Result<Vec<_>>>()?;

    let mut routes = vec![("direct", members[0], Route::default()), ("service", SERVICE, Route::default())];
    if has_proxy {
        await_answer(&lab, PROXY);
        routes.push(("haproxy", PROXY, Route::default()));
    }
    for _ in 0..ROUNDS {
        for (_, address, route) in &mut routes {
            let (to, before) = (SocketAddr::new(*address, PORT), std::mem::take(route));
            *route = outside(&lab, move || before.after_round(to)).with_context(|| format!("talk to {to}"))?;
        }
    }
    for _ in 0..cuts {
        let node = lab.director("web");
        routes[1].2.cut(&lab, SERVICE, || lab.dev("kill", &[&node]));
        lab.await_health(&node, "FENCED");
        lab.dev("power-on", &[&node]);
        lab.await_health(&node, "UP");
        lab.await_serving("web", &MEMBERS);
        if let Some((_, _, route)) = routes.get_mut(2) {
            let holder = proxies.iter().position(Proxy::has_address).context("no proxy has the address")?;
            let gone = proxies.remove(holder);
            let number = gone.number;
            route.cut(&lab, PROXY, || drop(gone));
            proxies.push(proxy(number)?);
        }
    }

    let (mut lines, mut json) = (Vec::new(), json!({"figure": "services", "profile": profile, "cuts": cuts}));
    for (name, _, route) in &mut routes {
        let (text, numbers) = route.results();
        lines.push(format!("{name}: {text}"));
        json[*name] = numbers;
    }
    if !has_proxy {
        lines.push("haproxy: not measured; install haproxy and keepalived".to_owned());
    }
    Ok(Figure::new(format!("{}\n{profile} profile, {cuts} cuts with {OPEN} open connections", lines.join("\n")), json))
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("-v").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

fn await_answer(lab: &Lab, at: IpAddr) {
    let answers = move || Connection::here((at, PORT).into(), Duration::from_millis(100)).is_ok();
    until_so(&format!("{at} answers"), || outside(lab, answers));
}

impl Route {
    fn after_round(mut self, to: SocketAddr) -> std::io::Result<Route> {
        let open = || Connection::here(to, Duration::from_secs(5));
        let timed = |sample: &mut Sample, work: &mut dyn FnMut() -> std::io::Result<()>| {
            let began = Instant::now();
            work().map(|()| sample.add(began.elapsed()))
        };
        let mut connection = open()?;
        let mut line = vec![b'x'; 1 << 20];
        line[(1 << 20) - 1] = b'\n';
        timed(&mut self.sending, &mut || (0..LINES).try_for_each(|_| connection.ask(&line).map(drop)))?;
        (0..TRIPS).try_for_each(|_| timed(&mut self.trip, &mut || connection.ask(b"\n").map(drop)))?;
        (0..CONNECTIONS).try_for_each(|_| timed(&mut self.connecting, &mut || open().map(drop)))?;
        Ok(self)
    }

    /// Measures the longest time without a new connection around `cut`, and counts the open ones that are lost.
    fn cut(&mut self, lab: &Lab, address: IpAddr, cut: impl FnOnce()) {
        let prober = Prober::start(lab, address);
        let mut open = connect(lab, address, OPEN);
        cut();
        await_answer(lab, address);
        self.lost += open.iter_mut().map(Connection::is_alive).filter(|is_alive| !is_alive).count();
        let answered = prober.stop().into_iter().filter(|attempt| attempt.outcome.is_ok()).map(|attempt| attempt.ended);
        let answered: Vec<Instant> = answered.chain([Instant::now()]).collect();
        self.gap.add(answered.windows(2).map(|two| two[1] - two[0]).max().unwrap_or_default());
    }

    fn results(&mut self) -> (String, Value) {
        let gbit = (LINES << 23) as f64 / 1e6 / self.sending.quantile_ms(0.5);
        let [trip, connecting] = [&mut self.trip, &mut self.connecting].map(|it| it.quantile_ms(0.5) * 1_000.0);
        let mut text = format!("{gbit:.1} Gbit/s, round trip {trip:.0} µs, new connection {connecting:.0} µs");
        let mut json = json!({"gbit_per_s": gbit, "round_trip_us": trip, "connection_us": connecting});
        if !self.gap.is_empty() {
            let ([p50, max], lost) = ([0.5, 1.0].map(|share| self.gap.quantile_ms(share)), self.lost);
            text += &format!("; power loss: gap p50 {p50:.0} ms, max {max:.0} ms, {lost} connections lost");
            json["power_loss"] = json!({"gap_p50_ms": p50, "gap_max_ms": max, "lost": lost});
        }
        (text, json)
    }
}

/// A machine on the lab's bridge with HAProxy and keepalived, both with their defaults. Dropping it cuts its power.
struct Proxy {
    number: u8,
    switch: i64,
    /// The first process, which holds its network.
    haproxy: Child,
    keepalived: Option<Child>,
}

/// Returns the command `line`, to be run in the network of the process `pid`.
fn within(pid: i64, line: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{pid}/ns/net")).args(line.split(' '));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

impl Proxy {
    fn start(lab: &Lab, dir: &Path, number: u8, members: &[IpAddr]) -> Result<Proxy> {
        let servers: String = members.iter().map(|member| format!("  server at-{member} {member}:{PORT}\n")).collect();
        let timeouts = "  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n";
        let (proxy, vrrp) = (dir.join("haproxy.cfg"), dir.join("keepalived.conf"));
        fs::write(&proxy, format!("global\n  maxconn 400\nlisten web\n  bind :{PORT}\n{timeouts}{servers}"))?;
        let instance =
            format!("state BACKUP\ninterface eth0\nvirtual_router_id 9\nvirtual_ipaddress {{\n{PROXY}/24\n}}");
        fs::write(&vrrp, format!("vrrp_instance web {{\nnopreempt\n{instance}\n}}\n"))?;

        let haproxy = Command::new("unshare").args(["--net", "haproxy", "-db", "-q", "-f"]).arg(&proxy).spawn()?;
        let mut it = Proxy { number, switch: lab.switch, haproxy, keepalived: None };
        let pid = i64::from(it.haproxy.id());
        until_so("haproxy runs", || {
            fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "haproxy\n")
        });
        for (place, line) in [
            (lab.switch, format!("ip link add proxy{number} up master public type veth peer name eth0 netns {pid}")),
            (pid, format!("ip address add 10.78.0.{}/24 dev eth0", 91 + number)),
            (pid, "ip link set eth0 up".to_owned()),
        ] {
            ensure!(within(place, &line).status()?.success(), "{line} failed");
        }
        // Its child processes end with the pid namespace.
        let own = "unshare --pid --fork --kill-child --mount-proc keepalived --dont-fork --vrrp";
        let pids = ["--pid", "--vrrp_pid"].map(|flag| format!("{flag}={}/keepalived-{pid}{flag}", dir.display()));
        it.keepalived = Some(within(pid, own).args(pids).arg("--use-file").arg(&vrrp).spawn()?);
        Ok(it)
    }

    fn has_address(&self) -> bool {
        let routes = fs::read_to_string(format!("/proc/{}/net/fib_trie", self.haproxy.id()));
        routes.is_ok_and(|routes| routes.contains(&PROXY.to_string()))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // The cable goes first: a machine without power says no goodbye.
        let _ = within(self.switch, &format!("ip link delete proxy{}", self.number)).status();
        for process in self.keepalived.iter_mut().chain([&mut self.haproxy]) {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}
