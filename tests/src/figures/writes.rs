//! Measures committed writes a second: three members on this machine, real syncs, the real gRPC API, a closed loop.
//! Each write annotates a container with 256 bytes under its own request id. It counts when its answer has arrived,
//! after a majority has it on disk and the leader has applied it. The growth of the log is checked against the number
//! of writes. Where etcd is installed, the same clients then write the same values to it.

use std::cell::Cell;
use std::collections::HashMap;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use proto::v1;
use proto::v1::container_service_client::ContainerServiceClient;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use uuid::Uuid;

use super::etcd::{self, Etcd};
use super::members;
use super::{Figure, Sample, median, usage};

/// Number of containers, as in a cluster of medium size: enough that not all clients write to the same one.
const CONTAINERS: usize = 100;
const BYTES: usize = 256;
/// Clients that share one connection or one stream.
const CLIENTS_PER_CONNECTION: usize = 250;
const STREAMS: usize = 4;
const WARM_UP: Duration = Duration::from_secs(2);

pub struct Options {
    /// Clients. Each has one write under way, or submits to one of at most four streams with `window` of them.
    pub clients: usize,
    pub streaming: bool,
    /// Writes that each client of a stream has under way. A session remembers no more than 128.
    pub window: usize,
    pub seconds: u64,
    /// Runs of Quorate, and as many of etcd.
    pub times: usize,
    /// Storage engine of the members: `sled` or `file`.
    pub store: String,
}

/// Phase of the measurement that the clients are in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    WarmUp,
    Measured,
    Over,
}

/// The result of one run.
#[derive(Clone, Copy)]
struct Run {
    rate: f64,
    p50_ms: f64,
    p99_ms: f64,
    cores: Cores,
}

/// Needs a runtime of one thread: a closed loop needs no more, and the members need the cores.
pub async fn measure(dir: &Path, options: &Options) -> Result<Figure> {
    let version = etcd::version().filter(|_| !options.streaming);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    // The two take turns, because the speed of the machine drifts.
    for _ in 0..options.times {
        ours.push(run_quorate(tempfile::tempdir_in(dir)?.path(), options).await?);
        if version.is_some() {
            theirs.push(run_etcd(tempfile::tempdir_in(dir)?.path(), options).await?);
        }
    }
    let of = |part: fn(&Run) -> f64| median(ours.iter().map(part));
    let (rate, p50, p99) = (of(|it| it.rate), of(|it| it.p50_ms), of(|it| it.p99_ms));
    let (leader, follower, own) = (of(|it| it.cores.leader), of(|it| it.cores.follower), of(|it| it.cores.own));
    // Processor time for each write limits a machine without other work, whatever else this one does meanwhile.
    let each = of(|it| (it.cores.leader + 2.0 * it.cores.follower + it.cores.own) * 1e6 / it.rate);
    let mode = match (options.streaming, options.window) {
        (false, _) => "unary".to_owned(),
        (true, 1) => "streaming".to_owned(),
        (true, window) => format!("streaming with {window} under way each"),
    };
    let Options { clients, times, seconds, window, store, .. } = options;
    let mut text = format!(
        "{rate:.0} writes/s of {BYTES} bytes committed, p50 {p50:.1} ms, p99 {p99:.1} ms; medians of {times} runs of \
         {seconds} s, {clients} clients, {mode}, store {store}; cores used: leader {leader:.2}, followers \
         {follower:.2} each, load {own:.2}; {each:.0} µs of processor a write in all",
    );
    let mut json = json!({
        "figure": "writes", "clients": clients, "mode": mode, "window": window, "store": store, "bytes": BYTES,
        "times": times, "seconds": seconds, "per_second": rate, "p50_ms": p50, "p99_ms": p99,
        "leader_cores": leader, "follower_cores": follower, "load_cores": own, "cpu_us_per_write": each,
    });
    if let Some(version) = version {
        let ratios: Vec<f64> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours.rate / theirs.rate).collect();
        let (rate, p50) = (median(theirs.iter().map(|it| it.rate)), median(theirs.iter().map(|it| it.p50_ms)));
        let ratio = median(ratios.iter().copied());
        text += &format!(
            "\netcd {version}: {rate:.0} writes/s, p50 {p50:.1} ms; Quorate has {ratio:.2} times that, the median of {ratios:.2?}"
        );
        json["etcd"] =
            json!({ "version": version, "per_second": rate, "p50_ms": p50, "ratio": ratio, "ratios": ratios });
    }
    Ok(Figure::new(text, json))
}

async fn run_quorate(dir: &Path, options: &Options) -> Result<Run> {
    let cluster = members::start(3, dir, &options.store);
    members::create_containers(&cluster, CONTAINERS, v1::DesiredState::Stopped).await?;
    let leader = cluster.leader();
    let api = &cluster.members[leader].api;
    let before = members::status(api).await?.revision;
    let pids = cluster.members.iter().map(|member| member.pid()).collect();
    let target = Target { api: api.clone(), pids, leader, is_etcd: false };
    let (answered, run) = LocalSet::new().run_until(load(target, options)).await?;
    let grown = (members::status(api).await?.revision - before) as usize;
    ensure!(grown >= answered, "{answered} writes were answered and the log grew by {grown}");
    ensure!(cluster.leader() == leader, "leadership moved while it was measured");
    Ok(run)
}

async fn run_etcd(dir: &Path, options: &Options) -> Result<Run> {
    let etcd = Etcd::start(dir)?;
    let leader = etcd.leader().await?;
    let target = Target { api: etcd.addresses[leader].clone(), pids: etcd.pids(), leader, is_etcd: true };
    Ok(LocalSet::new().run_until(load(target, options)).await?.1)
}

/// The members that get the load.
struct Target {
    /// Address of the leader.
    api: String,
    pids: Vec<u32>,
    /// Place of the leader in `pids`.
    leader: usize,
    is_etcd: bool,
}

/// Cores in use, on average, during the measurement.
#[derive(Clone, Copy)]
struct Cores {
    leader: f64,
    follower: f64,
    own: f64,
}

/// Returns the number of writes that were measured, and their figures.
async fn load(Target { api, pids, leader, is_etcd }: Target, options: &Options) -> Result<(usize, Run)> {
    let phase = Rc::new(Cell::new(Phase::WarmUp));
    let mut clients: JoinSet<Result<Sample>> = JoinSet::new();
    if options.streaming {
        let streams = STREAMS.min(options.clients);
        for number in 0..streams {
            let clients_here = options.clients / streams + usize::from(number < options.clients % streams);
            let client = ContainerServiceClient::new(members::connect(&api).await?);
            clients.spawn_local(stream(client, number, clients_here, options.window, Rc::clone(&phase)));
        }
    } else {
        let mut channel = members::connect(&api).await?;
        for number in 0..options.clients {
            if number > 0 && number % CLIENTS_PER_CONNECTION == 0 {
                channel = members::connect(&api).await?;
            }
            clients.spawn_local(unary(channel.clone(), is_etcd, number, Rc::clone(&phase)));
        }
    }
    let used = || -> Vec<Duration> { pids.iter().copied().chain([std::process::id()]).map(usage::cpu_time).collect() };
    let pause = async |wanted: Duration, clients: &mut JoinSet<Result<Sample>>| -> Result<()> {
        tokio::select! {
            () = tokio::time::sleep(wanted) => Ok(()),
            Some(ended) = clients.join_next() => {
                ended??;
                bail!("a client ended early")
            }
        }
    };
    pause(WARM_UP, &mut clients).await?;
    let (began, before) = (Instant::now(), used());
    phase.set(Phase::Measured);
    pause(Duration::from_secs(options.seconds), &mut clients).await?;
    phase.set(Phase::Over);
    let (took, after) = (began.elapsed(), used());
    let mut sample = Sample::default();
    while let Some(ended) = clients.join_next().await {
        sample.absorb(ended??);
    }
    let cores: Vec<f64> = before
        .iter()
        .zip(&after)
        .map(|(before, after)| after.saturating_sub(*before).as_secs_f64() / took.as_secs_f64())
        .collect();
    let members = cores[..cores.len() - 1].iter().sum::<f64>();
    let follower = (members - cores[leader]) / (cores.len() - 2) as f64;
    let cores = Cores { leader: cores[leader], follower, own: cores[cores.len() - 1] };
    let rate = sample.len() as f64 / took.as_secs_f64();
    Ok((sample.len(), Run { rate, p50_ms: sample.quantile_ms(0.5), p99_ms: sample.quantile_ms(0.99), cores }))
}

/// One client that sends a write, waits for its answer, and goes on.
async fn unary(channel: Channel, is_etcd: bool, number: usize, phase: Rc<Cell<Phase>>) -> Result<Sample> {
    let mut client = ContainerServiceClient::new(channel.clone());
    let (session, mut sample) = (Uuid::now_v7(), Sample::default());
    for sequence in 0_u64.. {
        let sent = Instant::now();
        let mut change = change(&session, sequence, number);
        match is_etcd {
            true => etcd::put(channel.clone(), change.container, change.set.pop_first().unwrap_or_default().1).await?,
            false => drop(client.annotate(change).await?),
        }
        match phase.get() {
            Phase::WarmUp => {}
            Phase::Measured => sample.add(sent.elapsed()),
            Phase::Over => break,
        }
    }
    Ok(sample)
}

/// One stream that carries `clients`, each with a session of its own and `window` writes under way.
async fn stream(
    mut client: ContainerServiceClient<Channel>,
    number: usize,
    clients: usize,
    window: usize,
    phase: Rc<Cell<Phase>>,
) -> Result<Sample> {
    let (items, outgoing) = mpsc::unbounded_channel();
    // Writes under way, by request id: their client and the time they were sent.
    let mut under_way: HashMap<String, (usize, Instant)> = HashMap::with_capacity(clients * window);
    let mut sessions: Vec<(Uuid, u64)> = (0..clients).map(|_| (Uuid::now_v7(), 0)).collect();
    let mut send = |under_way: &mut HashMap<_, _>, client: usize| {
        let (session, sequence) = (sessions[client].0, sessions[client].1);
        sessions[client].1 += 1;
        let change = change(&session, sequence, number + client * STREAMS);
        under_way.insert(change.request_id.clone(), (client, Instant::now()));
        let item = v1::SubmitRequest { change: Some(v1::submit_request::Change::Annotate(change)) };
        items.send(item).context("the stream of items ended")
    };
    for client in (0..clients).cycle().take(clients * window) {
        send(&mut under_way, client)?;
    }
    let mut sample = Sample::default();
    let mut results = client.submit(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
    loop {
        let result = results.message().await?.and_then(|reply| reply.result).context("the stream of results ended")?;
        ensure!(result.problem.is_none(), "a write failed: {:?}", result.problem);
        let (client, sent) = under_way.remove(&result.request_id).context("a result of no item that is under way")?;
        match phase.get() {
            Phase::WarmUp => {}
            Phase::Measured => sample.add(sent.elapsed()),
            Phase::Over => return Ok(sample),
        }
        send(&mut under_way, client)?;
    }
}

fn change(session: &Uuid, sequence: u64, number: usize) -> v1::AnnotateContainerRequest {
    // The text differs each time, because writing an equal value would change nothing.
    let text = format!("{sequence:0>BYTES$}");
    v1::AnnotateContainerRequest {
        request_id: format!("{session}/{sequence}"),
        container: members::container(number % CONTAINERS),
        set: [("figure".to_owned(), text)].into(),
        remove: Vec::new(),
        if_revision: None,
    }
}
