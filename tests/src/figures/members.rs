//! Starts the members of a measurement, and speaks to them by gRPC.

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::v1;
use proto::v1::cluster_service_client::ClusterServiceClient;
use proto::v1::container_service_client::ContainerServiceClient;
use tonic::transport::{Channel, Endpoint};

use crate::processes::{Cluster, request_id};

/// Containers in one request.
const BATCH: usize = 500;

/// Starts `count` members with `store` as their engine, their data in `dir`, and real syncs.
pub fn start(count: usize, dir: &Path, store: &str) -> Cluster {
    Cluster::begin("figures", count, "default", &["--store", store], |member| member.data_dir = dir.join(&member.name))
}

/// Registers what containers need and creates `count` of them.
pub async fn create_containers(cluster: &Cluster, count: usize, desired: v1::DesiredState) -> Result<()> {
    cluster.furnish();
    let channel = connect(&cluster.members[cluster.leader()].api).await?;
    let item = |number: usize| v1::CreateContainerRequest {
        request_id: request_id(),
        desired: desired.into(),
        spec: Some(v1::ContainerSpec {
            name: container(number),
            template: "plain".into(),
            storage: "shared".into(),
            command: vec!["/bin/true".into()],
            resources: Some(v1::Resources { cpu_millis: 100, memory_bytes: 64 << 20 }),
            ..v1::ContainerSpec::default()
        }),
    };
    for first in (0..count).step_by(BATCH) {
        let request = v1::BatchCreateContainersRequest { items: (first..count).take(BATCH).map(item).collect() };
        let reply = ContainerServiceClient::new(channel.clone()).batch_create(request).await?.into_inner();
        for result in reply.results {
            ensure!(result.problem.is_none(), "create a container: {:?}", result.problem);
        }
    }
    Ok(())
}

/// Returns the name of the container with this number.
pub fn container(number: usize) -> String {
    format!("figure-{number}")
}

/// Opens one connection with the settings of a client that needs low latency.
pub async fn connect(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .connect_timeout(Duration::from_secs(5))
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20);
    endpoint.connect().await.with_context(|| format!("connect to {address}"))
}

pub async fn status(address: &str) -> Result<v1::StatusReply> {
    Ok(ClusterServiceClient::new(connect(address).await?).status(v1::StatusRequest {}).await?.into_inner())
}

/// Asks until the answer is yes. Errs with `what` and the last answer after `limit`.
pub async fn within(limit: Duration, what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    loop {
        match holds().await {
            Ok(true) => return Ok(()),
            Ok(false) if began.elapsed() > limit => anyhow::bail!("waited {} s in vain until {what}", limit.as_secs()),
            Err(error) if began.elapsed() > limit => return Err(error.context(format!("waited until {what}"))),
            Ok(false) | Err(_) => tokio::time::sleep(Duration::from_millis(25)).await,
        }
    }
}

/// Returns an address with a port that nobody listens on now.
pub fn free_address() -> Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0").context("find a free port")?.local_addr()?.to_string())
}
