//! Compares containers with the bare runtime on the same bundle: created and deleted one after another, taken over in
//! large numbers when a node loses its power, and entered by programs. Needs root and crun or runc. The node's own root
//! file system is the template, so nothing has to be fetched.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use proto::v1;
use proto::v1::cluster_service_client::ClusterServiceClient;
use proto::v1::container_service_client::ContainerServiceClient;
use proto::v1::event_service_client::EventServiceClient;
use proto::v1::template_service_client::TemplateServiceClient;
use serde_json::{Value, json};
use tonic::Streaming;
use tonic::transport::Channel;

use super::bare::{self, Bare};
use super::{Figure, Sample, members, usage};
use crate::processes::{program, request_id};

const TEMPLATE: &str = "own-root";
const COMMAND: [&str; 2] = ["/bin/sleep", "1000000"];
/// Memory of each container: a node of the playground has room for 512 of them.
const MEMORY: u64 = 8 << 20;
/// Limit for every step. None takes as long unless it has failed.
const WITHIN: Duration = Duration::from_secs(300);

pub struct Options {
    /// Containers on the node that loses its power.
    pub containers: usize,
    /// Containers that are created and deleted one after another, and programs run inside.
    pub singly: usize,
    pub runtime: String,
}

pub async fn measure(dir: &Path, options: &Options) -> Result<Figure> {
    ensure!(rustix::process::geteuid().is_root(), "only root runs containers by an OCI runtime");
    let cluster = Cluster::start(dir, &options.runtime).await?;
    let mut events = cluster.events().await?;
    let (mut made, mut deleted) = (Sample::default(), Sample::default());
    let mut bundle = None;
    for number in 0..options.singly {
        let name = format!("single-{number}");
        let began = Instant::now();
        cluster.create([name.clone()].into()).await?;
        await_events(&mut events, "container-running", 1).await?;
        made.add(began.elapsed());
        bundle = bundle.or(bare::bundle_beneath(&cluster.dir)?);
        let began = Instant::now();
        cluster.delete(&name).await?;
        await_events(&mut events, "container-deleted", 1).await?;
        deleted.add(began.elapsed());
    }
    let bundle = bundle.context("no container left a bundle to compare with")?;
    let bare = Bare::new(dir.join("bare"), &options.runtime, &bundle)?;
    let alone = bare.singly(options.singly)?;

    let names: Vec<String> = (0..options.containers).map(|number| format!("many-{number}")).collect();
    cluster.create(names.clone()).await?;
    let lost = await_events(&mut events, "container-running", names.len()).await?.on("node-1");
    ensure!(lost > 1, "node-1 took {lost} of {} containers", names.len());
    let mut inside = Sample::default();
    for number in 0..options.singly {
        let began = Instant::now();
        cluster.run_inside(&names[number % names.len()]).await?;
        inside.add(began.elapsed());
    }
    cluster.ctl(&["dev", "kill", "--dir", &cluster.dir.display().to_string(), "node-1"])?;
    let cut = Instant::now();
    let Came { first, last, .. } = await_events(&mut events, "container-running", lost).await?;
    let agent_mib = cluster.agent_of("node-2").map_or(0, usage::resident_mib);
    drop(cluster);
    let together = bare.together(lost)?;

    let rate = |count: usize, span: Duration| (count - 1).max(1) as f64 / span.as_secs_f64().max(1e-3);
    let (ours, theirs) = (rate(lost, last - first), rate(lost, together));
    let [start, end, begins] = [&mut made, &mut deleted, &mut inside].map(|sample| sample.quantile_ms(0.5));
    let (mut bare_made, mut bare_deleted) = alone;
    let [bare_start, bare_end] = [&mut bare_made, &mut bare_deleted].map(|sample| sample.quantile_ms(0.5));
    let text = format!(
        "containers by {}: created and running after {start:.0} ms in the median, the bare runtime needs {bare_start:.0} ms; deleted \
         after {end:.0} ms, bare {bare_end:.0} ms; {} taken over {:.1} s after a power cut, at {ours:.0} starts a second, bare \
         {theirs:.0} (ratio {:.2}); the agent then has {agent_mib} MiB; a program inside is over after {begins:.0} ms",
        options.runtime,
        lost,
        (last - cut).as_secs_f64(),
        ours / theirs,
    );
    let json = json!({
        "figure": "containers", "runtime": options.runtime, "containers": lost, "singly": options.singly,
        "create_ms": start, "bare_create_ms": bare_start, "delete_ms": end, "bare_delete_ms": bare_end,
        "taken_over_ms": (last - cut).as_millis() as u64, "starts_per_second": ours, "bare_starts_per_second": theirs,
        "agent_mib": agent_mib, "exec_ms": begins,
    });
    Ok(Figure::new(text, json))
}

/// A playground, which ends with this value.
struct Cluster {
    dir: PathBuf,
    channel: Channel,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.ctl(&["dev", "down", "--dir", &self.dir.display().to_string()]) {
            eprintln!("figures: {error:#}");
        }
    }
}

impl Cluster {
    async fn start(dir: &Path, runtime: &str) -> Result<Cluster> {
        let dir = dir.join("playground");
        let up = ["-o", "json", "dev", "up", "--runtime", runtime, "--dir", &dir.display().to_string()];
        let said = quoratectl(&up)?;
        let known: Value = serde_json::from_slice(&said).context("read what the playground is")?;
        // The last member has a machine of its own. While it leads, the power cut costs a node and nothing else.
        let server = known["servers"].as_array().and_then(|all| all.last()?.as_str()).context("it has members")?;
        let status = members::status(server).await?;
        let channel = members::connect(server).await?;
        let own = status.members.iter().find(|member| member.id == status.member).context("it is a member")?;
        let lead = v1::TransferLeaderRequest { request_id: request_id(), member: own.name.clone() };
        ClusterServiceClient::new(channel.clone()).transfer_leader(lead).await?;
        members::within(WITHIN, "the member that lives alone leads", async || {
            Ok(members::status(server).await?.standing() == v1::MemberStanding::Leader)
        })
        .await?;
        let template = v1::Template { name: TEMPLATE.into(), version: "1".into(), ..v1::Template::default() };
        let request = v1::RegisterTemplateRequest { request_id: request_id(), template: Some(template) };
        TemplateServiceClient::new(channel.clone()).register(request).await?;
        Ok(Cluster { dir, channel })
    }

    fn ctl(&self, words: &[&str]) -> Result<()> {
        quoratectl(words).map(drop)
    }

    async fn events(&self) -> Result<Streaming<v1::WatchReply>> {
        let request = v1::WatchRequest { from_revision: 0, filter: None };
        Ok(EventServiceClient::new(self.channel.clone()).watch(request).await?.into_inner())
    }

    /// Creates all of them on node-1 while it lives.
    async fn create(&self, names: Vec<String>) -> Result<()> {
        let item = |name| v1::CreateContainerRequest {
            request_id: request_id(),
            desired: v1::DesiredState::Running.into(),
            spec: Some(v1::ContainerSpec {
                name,
                template: TEMPLATE.into(),
                storage: "shared".into(),
                command: COMMAND.map(str::to_owned).into(),
                resources: Some(v1::Resources { cpu_millis: 10, memory_bytes: MEMORY }),
                preferred_owners: vec![v1::OwnerTier { nodes: vec!["node-1".into()] }],
                stop_grace_ms: Some(0),
                ..v1::ContainerSpec::default()
            }),
        };
        let request = v1::BatchCreateContainersRequest { items: names.into_iter().map(item).collect() };
        let reply = ContainerServiceClient::new(self.channel.clone()).batch_create(request).await?.into_inner();
        for result in reply.results {
            ensure!(result.problem.is_none(), "create a container: {:?}", result.problem);
        }
        Ok(())
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let request = v1::DeleteContainerRequest { request_id: request_id(), container: name.to_owned() };
        ContainerServiceClient::new(self.channel.clone()).delete(request).await?;
        Ok(())
    }

    /// Runs `true` in the container and waits for its end.
    async fn run_inside(&self, name: &str) -> Result<()> {
        let start =
            v1::ExecStart { container: name.to_owned(), command: vec!["/bin/true".into()], ..v1::ExecStart::default() };
        let first = v1::ExecRequest { message: Some(v1::exec_request::Message::Start(start)) };
        let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([first]), tokio_stream::pending());
        let mut said = ContainerServiceClient::new(self.channel.clone()).exec(requests).await?.into_inner();
        while let Some(reply) = said.message().await? {
            if let Some(v1::exec_reply::Message::Ended(code)) = reply.message {
                ensure!(code == 0, "true ended with {code} in {name}");
                return Ok(());
            }
        }
        bail!("nobody said how true ended in {name}")
    }

    fn agent_of(&self, node: &str) -> Option<u32> {
        let machines: BTreeMap<u32, Vec<u8>> = std::fs::read_dir("/proc")
            .ok()?
            .flatten()
            .filter_map(|entry| {
                let pid = entry.file_name().to_str()?.parse().ok()?;
                Some((pid, std::fs::read(entry.path().join("cmdline")).ok()?))
            })
            .collect();
        let holds = |line: &[u8], word: &str| line.windows(word.len()).any(|part| part == word.as_bytes());
        let known = std::fs::read(self.dir.join("dev.json")).ok()?;
        let known: Value = serde_json::from_slice(&known).ok()?;
        let machine = known["machines"].as_object()?.iter().find(|(_, it)| it["node"]["name"] == node)?.0;
        let own = self.dir.join(machine).display().to_string() + "/";
        let is_agent = |line: &[u8]| holds(line, "quorate-agent") && holds(line, &own);
        machines.iter().find(|(_, line)| is_agent(line)).map(|(pid, _)| *pid)
    }
}

fn quoratectl(words: &[&str]) -> Result<Vec<u8>> {
    let mut command = Command::new(program("quoratectl"));
    let output =
        command.args(words).stdin(Stdio::null()).stderr(Stdio::inherit()).output().context("start quoratectl")?;
    ensure!(output.status.success(), "quoratectl {words:?} ended badly ({}); see above", output.status);
    Ok(output.stdout)
}

/// Events that arrived while they were waited for.
struct Came {
    first: Instant,
    last: Instant,
    /// The node of each event.
    nodes: Vec<String>,
}

impl Came {
    fn on(&self, node: &str) -> usize {
        self.nodes.iter().filter(|name| *name == node).count()
    }
}

/// Waits for `count` events of that kind.
async fn await_events(events: &mut Streaming<v1::WatchReply>, kind: &str, count: usize) -> Result<Came> {
    let (mut first, mut left, mut nodes) = (None, count, Vec::new());
    let all = async {
        while left > 0 {
            let reply = events.message().await?.context("the stream of events ended")?;
            let came: Vec<String> =
                reply.events.into_iter().filter(|event| event.kind == kind).map(|event| event.node).collect();
            if !came.is_empty() {
                first.get_or_insert_with(Instant::now);
            }
            left = left.saturating_sub(came.len());
            nodes.extend(came);
        }
        anyhow::Ok(Instant::now())
    };
    let last = tokio::time::timeout(WITHIN, all).await;
    let last = last.with_context(|| format!("{left} of {count} times nothing became {kind}"))??;
    Ok(Came { first: first.unwrap_or(last), last, nodes })
}
