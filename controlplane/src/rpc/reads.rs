//! Reads of the replicated state. A read is as new as everything acknowledged to anybody before it. While this member
//! counts the majority as lost, it answers with the last state that it knows and marks the answer as old, because
//! whoever repairs a cluster needs to see what ran where.

use cluster::State;
use prost::Message;
use proto::{Problem, v1};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::error::{self, NO_QUORUM, status};
use super::forwarding::CallContext;
use super::gateway::{Gateway, Repeat};
use crate::clock;
use crate::member::ActiveMember;
use crate::runtime::Handle;

/// Header of answers from the applied state of this member: its maximum age in milliseconds.
const STATE_AGE: &str = "quorate-state-age-ms";
/// Header of such an answer to a call that did not ask for it.
const NO_MAJORITY: &str = "quorate-no-majority";

/// A request that reads the replicated state.
pub trait Read: Message + Default + Clone + 'static {
    type Reply: Message + Default + Send + 'static;

    /// The caller accepts any state, at once.
    fn stale(&self) -> bool;

    /// The caller wants a refusal instead of an old state.
    fn consistent(&self) -> bool;

    fn mark(reply: &mut Self::Reply, no_majority: v1::NoMajority);
}

macro_rules! reads {
    ($($request:ident -> $reply:ident,)*) => {
        $(impl Read for v1::$request {
            type Reply = v1::$reply;

            fn stale(&self) -> bool {
                self.stale
            }

            fn consistent(&self) -> bool {
                self.consistent
            }

            fn mark(reply: &mut v1::$reply, no_majority: v1::NoMajority) {
                reply.no_majority = Some(no_majority);
            }
        })*
    };
}

reads! {
    GetSettingsRequest -> GetSettingsReply,
    GetShutdownRequest -> GetShutdownReply,
    GetRebalanceRequest -> GetRebalanceReply,
    GetUpdateRequest -> GetUpdateReply,
    ListNodesRequest -> ListNodesReply,
    GetNodeRequest -> GetNodeReply,
    ListTemplatesRequest -> ListTemplatesReply,
    ListStoragesRequest -> ListStoragesReply,
    GetStorageRequest -> GetStorageReply,
    ListNetworksRequest -> ListNetworksReply,
    GetNetworkRequest -> GetNetworkReply,
    ListFoldersRequest -> ListFoldersReply,
    GetServiceRequest -> GetServiceReply,
    ListServicesRequest -> ListServicesReply,
    GetDiskRequest -> GetDiskReply,
    ListDisksRequest -> ListDisksReply,
    ListBackupTargetsRequest -> ListBackupTargetsReply,
    ListNotificationsRequest -> ListNotificationsReply,
    BackupStatusRequest -> BackupStatusReply,
    ListContainersRequest -> ListContainersReply,
    GetContainerRequest -> GetContainerReply,
    WhyRequest -> WhyReply,
    ListGroupsRequest -> ListGroupsReply,
    GetGroupRequest -> GetGroupReply,
    ListEventsRequest -> ListEventsReply,
    OverviewRequest -> OverviewReply,
    SearchRequest -> SearchReply,
    ListAccountsRequest -> ListAccountsReply,
    GetOidcRequest -> GetOidcReply,
    ListJoinTokensRequest -> ListJoinTokensReply,
}

impl Gateway {
    /// Answers `call` with `show`, from a state that is new enough for it.
    pub async fn look<Q: Read>(
        &self,
        call: Request<Q>,
        path: &'static str,
        show: fn(&ActiveMember, &State, &Q) -> Result<Q::Reply, Problem>,
    ) -> Result<Response<Q::Reply>, Status> {
        let context = CallContext::of(&call);
        let asked = call.into_inner();
        if asked.stale() && asked.consistent() {
            return Err(status(Problem::invalid("consistent", "contradicts stale: give one of the two")));
        }
        if asked.stale() {
            return self.last_known(&asked, show).map(|(response, _)| response).map_err(status);
        }
        let linearizable =
            self.ask_leader(context.clone(), path, Repeat::Reads, asked.clone(), async |active, asked: Q| {
                let state = active.handle.read().await?;
                Ok(show(&active, &state, &asked)?)
            });
        match linearizable.await {
            Err(problem) if &*problem.reason == NO_QUORUM && !context.passed_on && !asked.consistent() => {
                // An object that is missing here may have been created meanwhile by a majority elsewhere.
                let Ok((mut response, age_ms)) = self.last_known(&asked, show) else { return Err(status(problem)) };
                Q::mark(response.get_mut(), v1::NoMajority { age_ms });
                response.metadata_mut().insert(NO_MAJORITY, MetadataValue::from_static("true"));
                Ok(response)
            }
            other => other.map_err(status),
        }
    }

    /// Answers from the applied state. Returns its age in milliseconds too, if that is known.
    fn last_known<Q: Read>(
        &self,
        asked: &Q,
        show: fn(&ActiveMember, &State, &Q) -> Result<Q::Reply, Problem>,
    ) -> Result<(Response<Q::Reply>, Option<u64>), Problem> {
        let active = self.active()?;
        // Read the age first: the state may only be newer.
        let age = age_ms(&active.handle);
        let view = active.handle.view();
        let mut response = Response::new(show(&active, view.state.as_ref().ok_or_else(error::no_state)?, asked)?);
        let shown = age.map_or(MetadataValue::from_static("unknown"), MetadataValue::from);
        response.metadata_mut().insert(STATE_AGE, shown);
        Ok((response, age))
    }
}

/// Returns the maximum age of the applied state in milliseconds: everything acknowledged earlier is in it. `None` if
/// the member has heard of no leader since it started.
fn age_ms(handle: &Handle) -> Option<u64> {
    let known = handle.status().knows_until?;
    Some(clock::lease_clock().since(known).0.div_ceil(1_000_000))
}
