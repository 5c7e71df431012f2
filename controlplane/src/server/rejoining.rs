//! Brings a member back that lost data: the healthy members retire its old id and give it a new one, the damaged store
//! is moved aside, and a new member starts.

use std::sync::Arc;
use std::time::Duration;

use cluster::MemberId;
use proto::v1::access_service_client::AccessServiceClient;
use proto::v1::cluster_service_client::ClusterServiceClient;
use proto::wire::agents_client::AgentsClient;
use proto::{Problem, chain, v1, wire};
use tls::{Connector, Token};
use tonic::Code;
use tonic::transport::Endpoint;
use tracing::info;
use uuid::Uuid;

use super::{Server, ServerError, blocking, broken};
use crate::clock;
use crate::identity_file::{Admission, AdmissionError};
use crate::member::Damaged;
use crate::rpc::auth::OnBehalf;
use crate::secret::Secret;

/// Maximum time for a healthy member to answer.
const REJOIN: Duration = Duration::from_secs(20);

impl Server {
    /// Gets a new id through the member at `via`, moves the damaged store aside and starts as a new member.
    pub(super) async fn rejoin(&mut self, quarantined: &Damaged, via: &str) -> Result<v1::RejoinReply, Problem> {
        let before = match Admission::read(&self.config.data_dir) {
            // A damaged identity file is treated as missing, because its content cannot be trusted.
            Err(AdmissionError::Unreadable { .. }) => None,
            read => read.map_err(|error| broken(&error.into()))?,
        };
        let known = before.as_ref().map(|admission| (admission.name.to_string(), admission.learner));
        let seeds = before.iter().flat_map(|admission| &admission.seeds);
        let others =
            seeds.filter(|seed| Some(MemberId(seed.member)) != quarantined.member).map(|seed| seed.api.clone());
        let api: Vec<String> = if via.is_empty() { others.collect() } else { vec![via.to_owned()] };
        if api.is_empty() {
            return Err(Problem::invalid("via", "is required: this member has no addresses of other members")
                .hint("give the address of a healthy member"));
        }
        if !self.knows_its_address() {
            return Err(Problem::new(
                tonic::Code::FailedPrecondition,
                "no-address",
                super::ServerError::NoAddress.to_string(),
            ));
        }
        let address = v1::MemberAddress { api: self.advertised_api(), peer: self.advertised_peer() };
        let mut last = None;
        let encrypted = before.as_ref().filter(|_| self.encryption.is_on());
        for gateway in api {
            let connector = self.encryption.connector().clone();
            let readmitted = match encrypted {
                Some(before) => by_token(&gateway, connector, before, &address).await,
                None if self.encryption.is_on() => return Err(no_secret()),
                None => readmit(&gateway, known.clone(), quarantined.member, &address).await,
            };
            match readmitted {
                Ok((message, revision)) => {
                    let admission = Admission::from_message(message)?;
                    if quarantined.cluster.is_some_and(|cluster| cluster != admission.cluster) {
                        return Err(Problem::invalid("via", format!("{gateway} belongs to another cluster")));
                    }
                    let (member, learner) = (admission.member.0, admission.learner);
                    // Write the new identity file first: a start with an empty folder and the old file would use the
                    // retired id.
                    let (folder, data, written) =
                        (Arc::clone(&self.folder), self.config.data_dir.clone(), admission.clone());
                    let retired = blocking(move || {
                        written.write(&data)?;
                        Ok::<_, ServerError>(folder.retire()?)
                    });
                    let retired = retired.await.map_err(|error| broken(&error))?;
                    info!(retired = %retired.display(), member, "damaged store moved aside");
                    // The new id can have made promises only from now on.
                    self.started = clock::lease_clock();
                    self.join(admission).await.map_err(|error| broken(&error))?;
                    let old_member = quarantined.member.map_or(0, |member| member.0);
                    return Ok(v1::RejoinReply { old_member, member, learner, revision });
                }
                Err(problem) => last = Some(problem),
            }
        }
        Err(last.unwrap_or_else(|| Problem::invalid("via", "is not an address")))
    }
}

fn no_secret() -> Problem {
    let text = "this member has lost its identity file, and with it the secret that the others know";
    Problem::new(Code::FailedPrecondition, "no-identity", text)
        .hint("remove it from the cluster, empty its data directory, and let it join with a new token")
}

/// As [`readmit`], in a cluster with encryption. The secret of the old member ends with its removal, so it gets a join
/// token first.
async fn by_token(
    gateway: &str,
    connector: Connector,
    before: &Admission,
    address: &v1::MemberAddress,
) -> Result<(v1::Admission, u64), Problem> {
    let unreachable = |error: tonic::transport::Error| {
        Problem::new(Code::Unavailable, "unreachable", format!("cannot reach {gateway}: {}", chain(&error)))
    };
    let endpoint = |address: &str| Endpoint::from_shared(format!("http://{address}"));
    let reached = endpoint(gateway).map_err(unreachable)?.timeout(REJOIN);
    let channel = reached.connect_with_connector(connector.clone()).await.map_err(unreachable)?;
    let actor = format!("root@{}", before.name);
    let own = OnBehalf::member(before.member, &before.secret, Some(&actor));
    let problem = |refusal: tonic::Status| Problem::from(&refusal);

    let mut wanted = tonic::Request::new(v1::CreateJoinTokenRequest {
        request_id: fresh_request(),
        members: 1,
        ..v1::CreateJoinTokenRequest::default()
    });
    own.mark(&mut wanted);
    let made = AccessServiceClient::new(channel.clone()).create_join_token(wanted).await.map_err(problem)?.into_inner();
    let token: Token =
        made.token.parse().map_err(|error: tls::BadToken| Problem::invalid("token", error.to_string()))?;
    let mut removal = tonic::Request::new(v1::RemoveMemberRequest {
        request_id: fresh_request(),
        member: format!("@m{}", before.member.0),
    });
    own.mark(&mut removal);
    ClusterServiceClient::new(channel).remove_member(removal).await.map_err(problem)?;

    let secret = Secret::draw();
    let member = wire::join::Member {
        peer_address: address.peer.clone(),
        api_address: address.api.clone(),
        secret: secret.hash().0.to_be_bytes().to_vec().into(),
    };
    let join = wire::Join { name: before.name.to_string(), member: Some(member), ..wire::Join::default() };
    let asked = wire::Entering { secret: token.secret.0.to_vec().into(), join: Some(join), clock_ms: 0 };
    let mut last = Problem::invalid("token", "names no member");
    for way in &token.addresses {
        let channel =
            match endpoint(way).map_err(unreachable)?.timeout(REJOIN).connect_with_connector(connector.clone()).await {
                Ok(channel) => channel,
                Err(error) => {
                    last = unreachable(error);
                    continue;
                }
            };
        match AgentsClient::new(channel).enter(asked.clone()).await {
            Ok(entered) => {
                let entered = entered.into_inner();
                let admission = proto::convert::admission(&entered, before.name.as_str(), secret.hex(), before.learner);
                return Ok((admission, made.revision));
            }
            Err(refusal) => last = problem(refusal),
        }
    }
    Err(last)
}

/// Asks a healthy member to remove the old member and to admit it again under a new id. Returns the admission and its
/// revision. `known` is the name of the old member and whether it only learns. If that is lost, the healthy member
/// looks it up by the `quarantined` id: a guessed name could belong to another member.
async fn readmit(
    gateway: &str,
    known: Option<(String, bool)>,
    quarantined: Option<MemberId>,
    address: &v1::MemberAddress,
) -> Result<(v1::Admission, u64), Problem> {
    let unreachable = |error: tonic::transport::Error| {
        Problem::new(Code::Unavailable, "unreachable", format!("cannot reach {gateway}: {}", chain(&error)))
    };
    let endpoint = Endpoint::from_shared(format!("http://{gateway}")).map_err(unreachable)?;
    let channel =
        endpoint.connect_timeout(Duration::from_secs(2)).timeout(REJOIN).connect().await.map_err(unreachable)?;
    let mut members = ClusterServiceClient::new(channel);
    let (name, learner) = match known {
        Some(known) => known,
        None => who_was(&mut members, quarantined).await?,
    };
    let removal = v1::RemoveMemberRequest { request_id: fresh_request(), member: name.clone() };
    if let Err(refusal) = members.remove_member(removal).await
        && refusal.code() != Code::NotFound
    {
        return Err(Problem::from(&refusal));
    }
    let admission = v1::AddMemberRequest { request_id: fresh_request(), name, address: Some(address.clone()), learner };
    let reply = members.add_member(admission).await.map_err(|refusal| Problem::from(&refusal))?.into_inner();
    let none = || Problem::new(Code::Internal, "internal", "the answer has no admission");
    Ok((reply.admission.ok_or_else(none)?, reply.revision))
}

/// Returns the name of the member with the id `quarantined`, and whether it only learns.
async fn who_was(
    members: &mut ClusterServiceClient<tonic::transport::Channel>,
    quarantined: Option<MemberId>,
) -> Result<(String, bool), Problem> {
    let status = members.status(v1::StatusRequest {}).await.map_err(|refusal| Problem::from(&refusal))?.into_inner();
    let was = status.members.into_iter().find(|member| Some(MemberId(member.id)) == quarantined);
    was.map(|member| (member.name.clone(), member.role() == v1::MemberRole::Learner)).ok_or_else(|| {
        let text = "the old id of this member is unknown: its identity file is lost, and the other members do not know the id in its store";
        Problem::new(Code::FailedPrecondition, "unknown-member", text)
            .hint("move its data aside with `quorated retire`, then admit it as a new member with `quoratectl cluster add-member`")
    })
}

fn fresh_request() -> String {
    Uuid::now_v7().to_string()
}
