//! Keeps `get | apply` of the first two released `quoratectl` harmless. They send whole definitions without the fields
//! that came later, whose absence would remove a container's group or folders. This module fills those in from the
//! cluster before the call goes on, and leaves out of lists the values that these clients cannot read back.
//!
//! They do not name their version, and are recognized by the user agent of their library. The first has no encryption.
//! The functions below name what each release had, so a new field of these messages is kept without a change here.
//! 0.4.0 names its version, and lacks two wishes for backups and the options of interfaces.
//! Neither it nor 0.5.0 can read `moves: restart` back. 0.5.0 lacks the DNS servers of a container.
//!
//! This list is closed. Later releases send a field mask, and a request with a mask is passed on as it is.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::request::Parts;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use proto::v1::container_service_client::ContainerServiceClient;
use proto::v1::network_service_client::NetworkServiceClient;
use proto::v1::storage_service_client::StorageServiceClient;
use proto::{Problem, methods, v1};
use tls::{Caller, Way};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::Grpc;
use crate::rpc::forwarding::HOP;
use crate::rpc::gateway::MESSAGE_BYTES;

const APPLY: &str = methods::container::APPLY;
const PLAN: &str = methods::manifest::PLAN;
const LIST: &str = methods::container::LIST;
/// The user agent of both releases.
const RELEASED_AGENT: &str = "tonic/0.14.9";
/// Bytes before a gRPC message: a flag for compression, and the length.
const PREFIX: usize = 5;
/// Maximum number of containers that are looked up at the same time.
const LOOKUPS: usize = 32;

/// Whether `request` carries a manifest or asks for its content, and may come from such a client.
pub(super) fn may_have_sent(request: &Request<Body>) -> bool {
    let (path, Some(agent)) = (request.uri().path(), request.headers().get(header::USER_AGENT)) else { return false };
    let may_be_first = || path != LIST && agent.as_bytes().starts_with(b"tonic/") && is_plain(request.extensions());
    [APPLY, PLAN, LIST].contains(&path)
        && (agent == RELEASED_AGENT || may_be_first() || names_its_version(request.headers()))
        && !request.headers().contains_key(HOP)
}

fn is_third(headers: &http::HeaderMap) -> bool {
    headers[header::USER_AGENT].as_bytes().starts_with(b"quoratectl/0.4.")
}

fn names_its_version(headers: &http::HeaderMap) -> bool {
    is_third(headers) || headers[header::USER_AGENT].as_bytes().starts_with(b"quoratectl/0.5.")
}

fn is_plain(extensions: &http::Extensions) -> bool {
    extensions.get::<Caller>().is_some_and(|caller| caller.way == Way::Plain)
}

/// Has `api` answer `request`, as such a client needs it.
pub(super) async fn serve(api: Grpc, request: Request<Body>) -> Result<Response<Body>, !> {
    if request.uri().path() == LIST {
        let knows_pause = names_its_version(request.headers());
        return Ok(readable(api.oneshot(request).await?, knows_pause).await.unwrap_or_else(Status::into_http));
    }
    match completed(&api, request).await {
        Ok(request) => api.oneshot(request).await,
        Err(status) => Ok(status.into_http()),
    }
}

/// Leaves out the policy `pause` and `moves: restart`, which would be printed as numbers. A container keeps them if they
/// are left out.
async fn readable(answer: Response<Body>, knows_pause: bool) -> Result<Response<Body>, Status> {
    if answer.headers().contains_key(Status::GRPC_STATUS) {
        return Ok(answer);
    }
    let (head, body) = answer.into_parts();
    let body = body.collect().await?;
    let (trailers, mut frame) = (body.trailers().cloned(), body.to_bytes());
    if let Some(Ok(mut list)) = frame.get(PREFIX..).map(v1::ListContainersReply::decode) {
        for spec in list.containers.iter_mut().filter_map(|container| container.spec.as_mut()) {
            if spec.moves() == v1::Moves::Restart {
                spec.set_moves(v1::Moves::Unspecified);
            }
            if !knows_pause && !matches!(spec.on_quorum_loss(), v1::OnQuorumLoss::Stop | v1::OnQuorumLoss::Keep) {
                spec.set_on_quorum_loss(v1::OnQuorumLoss::Unspecified);
            }
        }
        frame = framed(&list);
    }
    Ok(Response::from_parts(head, Body::new(Full::new(frame).with_trailers(std::future::ready(trailers.map(Ok))))))
}

async fn completed(api: &Grpc, request: Request<Body>) -> Result<Request<Body>, Status> {
    let (mut head, body) = request.into_parts();
    let read = Limited::new(body, PREFIX + MESSAGE_BYTES).collect().await;
    let frame = read.map_err(|error| match error.is::<LengthLimitError>() {
        true => {
            let text = format!("the message has more than {MESSAGE_BYTES} bytes");
            Problem::new(Code::ResourceExhausted, "body-too-large", text).hint("send less at a time").into()
        }
        false => Status::from_error(error),
    });
    let mut frame = frame?.to_bytes();
    let message = frame.get(PREFIX..).unwrap_or_default();
    // A message that cannot be decoded goes on as it is, and the API says what is wrong with it.
    if head.uri.path() == APPLY {
        if let Some(mut asked) = decoded::<v1::ApplyContainerRequest>(message)
            && asked.update_mask.is_empty()
            && let Some(spec) = asked.spec.take()
        {
            asked.spec = Some(container(api.clone(), &head, spec).await?);
            frame = framed(&asked);
        }
    } else if let Some(mut asked) = decoded::<v1::PlanManifestRequest>(message)
        && asked.update_mask.is_empty()
        && let Some(manifest) = asked.manifest.as_mut().filter(|_| !asked.delete)
    {
        let lookups =
            stream::iter(std::mem::take(&mut manifest.containers)).map(|spec| container(api.clone(), &head, spec));
        manifest.containers = lookups.buffered(LOOKUPS).try_collect().await?;
        for network in manifest.networks.iter_mut().filter(|_| !names_its_version(&head.headers)) {
            complete_network(api.clone(), &head, network).await?;
        }
        // The kind of a mirror or of Ceph is unknown to them, so they send none.
        for storage in manifest.storages.iter_mut().filter(|storage| storage.kind.is_none()) {
            let get = v1::GetStorageRequest { storage: storage.name.clone(), ..Default::default() };
            let stored = found(StorageServiceClient::new(api.clone()).get(call(&head, get)).await)?;
            storage.kind = stored.and_then(|reply| reply.storage?.kind);
        }
        frame = framed(&asked);
    }
    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Request::from_parts(head, Body::new(Full::new(frame))))
}

fn decoded<M: Message + Default>(message: &[u8]) -> Option<M> {
    proto::check_entries::<M>(message).ok().and_then(|()| M::decode(message).ok())
}

async fn complete_network(api: Grpc, head: &Parts, network: &mut v1::Network) -> Result<(), Status> {
    let of_second = |sent: v1::Network, stored: v1::Network| {
        let v1::Network { name, subnet, bridge, gateway, pool, role, mtu, name_servers, search_domain, strict, .. } =
            sent;
        let strict = strict || stored.strict && is_plain(&head.extensions);
        v1::Network { name, subnet, bridge, gateway, pool, role, mtu, name_servers, search_domain, strict, ..stored }
    };
    if of_second(network.clone(), v1::Network::default()) == *network {
        let get = v1::GetNetworkRequest { network: network.name.clone(), ..Default::default() };
        let stored = found(NetworkServiceClient::new(api).get(call(head, get)).await)?;
        *network = of_second(network.clone(), stored.and_then(|reply| reply.network).unwrap_or_default());
    }
    Ok(())
}

/// Returns `spec` with the fields of the existing container that came after the oldest release that can have sent it.
async fn container(api: Grpc, head: &Parts, spec: v1::ContainerSpec) -> Result<v1::ContainerSpec, Status> {
    let releases = [
        (is_third(&head.headers) && (spec.backup.is_some() || !spec.networks.is_empty()), of_third as fn(_, _) -> _),
        (names_its_version(&head.headers) && !spec.networks.is_empty(), of_fourth),
        (!names_its_version(&head.headers) && is_plain(&head.extensions), of_first),
        (head.headers[header::USER_AGENT] == RELEASED_AGENT, of_second),
    ];
    let fitting =
        releases.into_iter().find(|(may_be, complete)| *may_be && complete(spec.clone(), Default::default()) == spec);
    let omits_moves = spec.moves == i32::from(v1::Moves::Unspecified);
    if fitting.is_none() && !omits_moves {
        return Ok(spec);
    }
    let get = v1::GetContainerRequest { container: spec.name.clone(), consistent: true, ..Default::default() };
    let stored = found(ContainerServiceClient::new(api).get(call(head, get)).await)?;
    let stored = stored.and_then(|reply| reply.container?.spec).unwrap_or_default();
    let keeps_restart = omits_moves && stored.moves() == v1::Moves::Restart;
    let mut spec = match fitting {
        Some((_, complete)) => complete(spec, stored),
        None => spec,
    };
    if keeps_restart {
        spec.set_moves(v1::Moves::Restart);
    }
    Ok(spec)
}

/// Returns `spec` with the DNS servers that `stored` has.
fn of_fourth(mut spec: v1::ContainerSpec, mut stored: v1::ContainerSpec) -> v1::ContainerSpec {
    for attachment in &mut spec.networks {
        let place = stored.networks.iter().position(|known| known.network == attachment.network);
        attachment.name_servers = place.map(|place| stored.networks.remove(place).name_servers).unwrap_or_default();
    }
    spec
}

/// Returns `spec` with the excluded paths, the pause of backups and the options of interfaces that `stored` has.
fn of_third(spec: v1::ContainerSpec, mut stored: v1::ContainerSpec) -> v1::ContainerSpec {
    let backup = |v1::BackupSpec { off, before, after, .. }| v1::BackupSpec {
        off,
        before,
        after,
        ..stored.backup.unwrap_or_default()
    };
    let attachment = |v1::NetworkAttachment { network, address, mac, .. }| {
        let place = stored.networks.iter().position(|known| known.network == network);
        v1::NetworkAttachment {
            network,
            address,
            mac,
            ..place.map(|place| stored.networks.remove(place)).unwrap_or_default()
        }
    };
    v1::ContainerSpec {
        backup: spec.backup.map(backup),
        networks: spec.networks.into_iter().map(attachment).collect(),
        ..spec
    }
}

/// Returns the fields of `spec` that the second release had, and all others of `stored`.
fn of_second(spec: v1::ContainerSpec, stored: v1::ContainerSpec) -> v1::ContainerSpec {
    let v1::ContainerSpec {
        privileges,
        fuse,
        ssh_keys,
        moves,
        pause_max_ms,
        group,
        after,
        is_optional,
        services,
        disks,
        ..
    } = spec.clone();
    v1::ContainerSpec {
        privileges,
        fuse,
        ssh_keys,
        moves,
        pause_max_ms,
        group,
        after,
        is_optional,
        services,
        disks,
        ..of_first(spec, stored)
    }
}

/// Returns the fields of `spec` that the first release had, and all others of `stored`.
fn of_first(mut spec: v1::ContainerSpec, mut stored: v1::ContainerSpec) -> v1::ContainerSpec {
    // They print `ping` and `boot`, which have no fields, as a probe without a kind.
    let known = stored.health.iter().flat_map(|health| &health.probes);
    for (probe, known) in spec.health.iter_mut().flat_map(|health| &mut health.probes).zip(known) {
        if let (None, Some(v1::probe::What::Ping(_) | v1::probe::What::Boot(_))) = (&probe.what, &known.what) {
            probe.what.clone_from(&known.what);
        }
    }
    let attachment = |v1::NetworkAttachment { network, address, .. }| {
        let place = stored.networks.iter().position(|known| known.network == network);
        v1::NetworkAttachment {
            network,
            address,
            ..place.map(|place| stored.networks.remove(place)).unwrap_or_default()
        }
    };
    v1::ContainerSpec {
        name: spec.name,
        template: spec.template,
        command: spec.command,
        environment: spec.environment,
        annotations: spec.annotations,
        resources: spec.resources,
        class: spec.class,
        priority: spec.priority,
        possible_owners: spec.possible_owners,
        preferred_owners: spec.preferred_owners,
        restart: spec.restart,
        on_quorum_loss: spec.on_quorum_loss,
        storage: spec.storage,
        stop_grace_ms: spec.stop_grace_ms,
        application_templates: spec.application_templates,
        networks: spec.networks.into_iter().map(attachment).collect(),
        failover: spec.failover,
        health: spec.health,
        ports: spec.ports,
        io_weight: spec.io_weight,
        user_namespace: spec.user_namespace,
        disk_bytes: spec.disk_bytes,
        pids_max: spec.pids_max,
        apart: spec.apart,
        ..stored
    }
}

/// Makes a call in the name of the same client, which passes the same checks and limits.
fn call<T>(head: &Parts, message: T) -> tonic::Request<T> {
    let token = head.headers.get(header::AUTHORIZATION).map(|token| (header::AUTHORIZATION, token.clone()));
    tonic::Request::from_parts(
        tonic::metadata::MetadataMap::from_headers(token.into_iter().collect()),
        head.extensions.clone(),
        message,
    )
}

/// Returns `None` for an object that does not exist, or whose name is not valid.
fn found<T>(answer: Result<tonic::Response<T>, Status>) -> Result<Option<T>, Status> {
    match answer {
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        answer => answer.map(|reply| Some(reply.into_inner())),
    }
}

fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Do not add to this list: a client protects itself with a field mask.
    #[test]
    fn no_further_release_is_recognized_by_its_user_agent() {
        let versions = (0..3).flat_map(|major| (0..40).map(move |minor| format!("{major}.{minor}.0")));
        let agents = versions.flat_map(|it| [format!("quoratectl/{it} tonic/0.14.9"), format!("tonic/{it}")]);
        let is_recognized = |agent: &String| {
            [APPLY, PLAN, LIST].into_iter().any(|path| {
                let request = Request::post(path).header(header::USER_AGENT, agent).body(Body::empty());
                may_have_sent(&request.expect("a request"))
            })
        };
        let recognized: Vec<String> = agents.chain(["tonic/0.14.9".into()]).filter(is_recognized).collect();
        assert_eq!(recognized, ["quoratectl/0.4.0 tonic/0.14.9", "quoratectl/0.5.0 tonic/0.14.9", "tonic/0.14.9"]);
    }
}
