//! The cluster: members, settings, quorum, the brake on fencing, and orders to this process.

use std::sync::Arc;
use std::time::Duration;

use cluster::command::Done;
use cluster::{Member, MemberId, Membership, Name, Names as _, Profile, RequestId, State};
use proto::convert::capacity::capacity;
use proto::convert::request::{self, Mutation, add_member, said_as};
use proto::convert::{rebalancing_and_updates, view};
use proto::v1::cluster_service_server::ClusterService;
use proto::{Problem, methods, v1};
use replica::{Change, ProposeError};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::change;
use super::quorum::quorum;
use crate::agents::joining::generation_text;
use crate::identity_file::{Admission, authorities_of};
use crate::member::{ActiveMember, MemberRole, Order, PendingChange};
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat, leader, secret_already_issued, sight, wrong_answer};

/// Interval between attempts to change the membership. Each change waits for the previous one and for two heartbeats.
const RETRY: Duration = Duration::from_millis(150);

/// Time after which a silent voter is no longer waited for.
const HOPE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct ClusterApi(pub Gateway);

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        let address = Some(self.0.address().clone());
        Ok(Response::new(v1::StatusReply { address, ..shown(&self.0.role()) }))
    }

    async fn get_settings(
        &self,
        call: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::GetSettingsReply>, Status> {
        self.0
            .look(call, methods::cluster::GET_SETTINGS, |_, state, _| {
                let settings = Some(view::settings(state));
                Ok(v1::GetSettingsReply { settings, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn update_settings(
        &self,
        call: Request<v1::UpdateSettingsRequest>,
    ) -> Result<Response<v1::UpdateSettingsReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let updated = self.0.on_leader(
            context,
            methods::cluster::UPDATE_SETTINGS,
            Repeat::Harmless,
            asked,
            move |active, asked| async move {
                let applied = crate::rpc::gateway::change(&active.handle, id, asked).await?;
                let view = active.handle.view();
                let paths = v1::UpdateSettingsRequest::path_of;
                applied.outcome.map_err(|refusal| error::refused(&refusal, paths, &view))?;
                let state = view.state.as_ref().ok_or(Failure::Moved)?;
                let settings = Some(view::settings(state));
                Ok(v1::UpdateSettingsReply { settings, revision: applied.revision.0 })
            },
        );
        identity.said(updated.await)
    }

    async fn init(&self, call: Request<v1::InitRequest>) -> Result<Response<v1::InitReply>, Status> {
        let asked = call.into_inner();
        let profile = request::profile("lease_profile", asked.lease_profile).map_err(|error| status(error.into()))?;
        cluster_name(&asked.name).map_err(status)?;
        let member = match &*asked.member {
            "" => None,
            member => Some(Name::new(member).map_err(|error| status(Problem::invalid("member", error.to_string())))?),
        };
        let (name, profile, host) = (asked.name, profile.unwrap_or(Profile::Default), asked.host);
        self.0
            .order(|reply| Order::Init { name, profile, host, member, reply })
            .await
            .map(Response::new)
            .map_err(status)
    }

    /// Adds the member to the member list. The leader then adds it as a learner and promotes it to voter.
    async fn add_member(&self, call: Request<v1::AddMemberRequest>) -> Result<Response<v1::AddMemberReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let admitted = |active: Arc<ActiveMember>, asked| async move { admit(&active, id, asked).await };
        identity.said(self.0.on_leader(context, methods::cluster::ADD_MEMBER, Repeat::Harmless, asked, admitted).await)
    }

    async fn enrol(&self, call: Request<v1::EnrolRequest>) -> Result<Response<v1::EnrolReply>, Status> {
        let admission =
            call.into_inner().admission.ok_or_else(|| status(Problem::invalid("admission", "is required")))?;
        let authorities = authorities_of(&admission);
        let admission = Box::new(Admission::from_message(admission).map_err(status)?);
        let member = self.0.order(|reply| Order::Enrol { admission, authorities, reply }).await.map_err(status)?;
        Ok(Response::new(v1::EnrolReply { member: member.0 }))
    }

    /// Removes the member from the Raft configuration first, then from the member list.
    async fn remove_member(&self, call: Request<v1::RemoveMemberRequest>) -> Result<Response<v1::Change>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let removed = move |active: Arc<ActiveMember>, asked: v1::RemoveMemberRequest| async move {
            let state = active.handle.read().await?;
            let _leaving = match request::member(&state, "member", &asked.member) {
                Ok(member) => Some(take_out(&active, &state, member, context.deadline).await?),
                Err(_) => None,
            };
            let applied = crate::rpc::gateway::change(&active.handle, id, asked).await?;
            let paths = v1::RemoveMemberRequest::path_of;
            let refused = |refusal| error::refused(&refusal, paths, &active.handle.view());
            let done = applied.outcome.clone().map_err(refused)?;
            Ok(change(&active.handle.view(), done, &applied))
        };
        identity
            .said(self.0.on_leader(context, methods::cluster::REMOVE_MEMBER, Repeat::Harmless, asked, removed).await)
    }

    async fn transfer_leader(
        &self,
        call: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let context = CallContext::of(&call);
        self.0
            .on_leader(
                context,
                methods::cluster::TRANSFER_LEADER,
                Repeat::Harmful,
                call.into_inner(),
                |active, asked| async move { transfer(&active, asked).await },
            )
            .await
    }

    /// The leader answers, because only it has streams to all members. Without a leader this member answers from what
    /// it sees.
    async fn quorum(&self, call: Request<v1::QuorumRequest>) -> Result<Response<v1::QuorumReply>, Status> {
        let active = self.0.active().map_err(status)?;
        let view = active.handle.view();
        let state = view.state.as_ref().ok_or_else(|| status(error::no_state()))?;
        if !view.leads && leader(&view).is_some() {
            let context = CallContext::of(&call);
            let asked = call.into_inner();
            let counted = async |active: Arc<ActiveMember>, _| {
                let view = active.handle.view();
                let state = view.state.as_ref().ok_or(Failure::Moved)?;
                quorum(&active, state).await
            };
            match self.0.ask_leader(context, methods::cluster::QUORUM, Repeat::Reads, asked, counted).await {
                // The leader was lost and no other was elected.
                Err(problem) if &*problem.reason == error::NO_QUORUM => {}
                other => return other.map_err(status),
            }
        }
        quorum(&active, state).await.map(Response::new).map_err(|_| status(error::failed(&ProposeError::Lost, None)))
    }

    /// Simulates placements on a separate thread, which takes a moment with many nodes.
    async fn capacity(&self, call: Request<v1::CapacityRequest>) -> Result<Response<v1::CapacityReply>, Status> {
        let context = CallContext::of(&call);
        let rehearsed = |active: Arc<ActiveMember>, _| async move {
            let state = active.handle.read().await?;
            let rehearsed = tokio::task::spawn_blocking(move || capacity(&state)).await;
            rehearsed.map_err(|_| Failure::Unknown)
        };
        self.0.on_leader(context, methods::cluster::CAPACITY, Repeat::Reads, call.into_inner(), rehearsed).await
    }

    async fn release_brake(&self, call: Request<v1::ReleaseBrakeRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::RELEASE_BRAKE, change).await
    }

    async fn rebalance(&self, call: Request<v1::RebalanceRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::REBALANCE, change).await
    }

    async fn abort_rebalance(&self, call: Request<v1::AbortRebalanceRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::ABORT_REBALANCE, change).await
    }

    async fn shut_down(&self, call: Request<v1::ShutDownRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::SHUT_DOWN, change).await
    }

    async fn resume(&self, call: Request<v1::ResumeClusterRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::RESUME, change).await
    }

    async fn get_shutdown(
        &self,
        call: Request<v1::GetShutdownRequest>,
    ) -> Result<Response<v1::GetShutdownReply>, Status> {
        let progress = self.0.look(call, methods::cluster::GET_SHUTDOWN, |_, state, _| {
            Ok(proto::convert::shutdown::progress(state, crate::clock::cluster_time(state)))
        });
        progress.await
    }

    async fn get_rebalance(
        &self,
        call: Request<v1::GetRebalanceRequest>,
    ) -> Result<Response<v1::GetRebalanceReply>, Status> {
        self.0
            .look(call, methods::cluster::GET_REBALANCE, |_, state, _| Ok(rebalancing_and_updates::rebalancing(state)))
            .await
    }

    async fn begin_update(&self, call: Request<v1::BeginUpdateRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::BEGIN_UPDATE, change).await
    }

    async fn control_update(&self, call: Request<v1::ControlUpdateRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::cluster::CONTROL_UPDATE, change).await
    }

    async fn get_update(&self, call: Request<v1::GetUpdateRequest>) -> Result<Response<v1::GetUpdateReply>, Status> {
        self.0
            .look(call, methods::cluster::GET_UPDATE, |active, state, _| {
                let next = ::cluster::leader::next_of_update(state, active, crate::clock::cluster_time(state))
                    .filter(|_| active.handle.view().leads);
                Ok(rebalancing_and_updates::update(state, next.map(|next| next.awaited(state)).unwrap_or_default()))
            })
            .await
    }

    async fn reconnect(&self, call: Request<v1::ReconnectRequest>) -> Result<Response<v1::ReconnectReply>, Status> {
        let asked = call.into_inner();
        self.0.order(|reply| Order::Reconnect { asked, reply }).await.map(Response::new).map_err(status)
    }

    async fn rejoin(&self, call: Request<v1::RejoinRequest>) -> Result<Response<v1::RejoinReply>, Status> {
        let via = call.into_inner().via;
        self.0.order(|reply| Order::Rejoin { via, reply }).await.map(Response::new).map_err(status)
    }
}

/// Checks a cluster name: no control characters, at most 63 bytes.
fn cluster_name(name: &str) -> Result<(), Problem> {
    match name {
        "" => Err(Problem::invalid("name", "is required")),
        name if name.len() > 63 => {
            Err(Problem::invalid("name", format!("has {} bytes; at most 63 are allowed", name.len())))
        }
        name if name.chars().any(char::is_control) => Err(Problem::invalid("name", "has control characters")),
        _ => Ok(()),
    }
}

fn shown(role: &MemberRole) -> v1::StatusReply {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let bare = |role: v1::MemberStanding| v1::StatusReply {
        standing: role.into(),
        version: version.clone(),
        ..v1::StatusReply::default()
    };
    match role {
        MemberRole::Starting | MemberRole::Empty => bare(v1::MemberStanding::Empty),
        MemberRole::Removed => bare(v1::MemberStanding::Removed),
        MemberRole::Quarantined(quarantined) => v1::StatusReply {
            cluster_id: quarantined.cluster.map_or_else(String::new, |cluster| cluster.to_string()),
            member: quarantined.member.map_or(0, |member| member.0),
            trouble: format!("{}; {}", quarantined.why, quarantined.remedy),
            ..bare(v1::MemberStanding::Quarantined)
        },
        MemberRole::Member(active) => v1::StatusReply { version: version.clone(), ..member_status(active) },
    }
}

pub(super) fn member_status(active: &ActiveMember) -> v1::StatusReply {
    let (view, status) = (active.handle.view(), active.handle.status());
    let role = match view.leader {
        _ if view.leads => v1::MemberStanding::Leader,
        Some(leader) if leader != active.handle.id => v1::MemberStanding::Follower,
        // A new leader decides nothing before it has applied an entry of its own term.
        Some(_) | None => v1::MemberStanding::Leaderless,
    };
    let mut reply = v1::StatusReply {
        cluster_id: active.credentials.cluster.to_string(),
        cluster_name: active.admission.cluster_name.clone(),
        generation: active.credentials.generation.number,
        generation_id: generation_text(active.credentials.generation),
        member: active.handle.id.0,
        standing: role.into(),
        leader: view.leader.map_or(0, |leader| leader.0),
        term: status.term,
        committed_index: status.commit,
        feature_level: proto::FEATURE_LEVEL,
        ..v1::StatusReply::default()
    };
    let Some(state) = &view.state else { return reply };
    reply.feature_level = active.handle.read_by_all(state);
    let sight = sight(&active.handle);
    let member = |member: &Arc<Member>| v1::Member {
        reachable: active.handle.reaches(member.id),
        matched_index: status.matched.get(&member.id).copied().unwrap_or(0),
        ..view::member(state.membership(), member)
    };
    reply.revision = state.revision().0;
    reply.state_hash = format!("{:032x}", state.hash().0);
    // Everything applied is committed, but the status may be older than the state.
    reply.committed_index = status.commit.max(reply.revision);
    reply.members = state.members().map(member).collect();
    reply.joint = state.membership().is_joint();
    reply.nodes = Some(view::node_counts(state, &sight));
    reply.containers = Some(view::container_counts(state, |node| sight(node).suspect));
    reply.brake = view::brake(state.brake());
    let mut alarms = crate::alarms::of_status(active, state);
    alarms.extend(active.lost_address().map(|text| cluster::AlarmKind::NO_MAJORITY.in_general(text)));
    reply.alarms = alarms.iter().map(|alarm| alarm.text.to_string()).collect();
    reply.alarm_kinds = alarms.iter().map(|alarm| alarm.kind.name.to_owned()).collect();
    reply
}

async fn admit(
    active: &ActiveMember,
    id: RequestId,
    asked: v1::AddMemberRequest,
) -> Result<v1::AddMemberReply, Failure> {
    let (secret, learner) = (active.secrets.for_request(id), asked.learner);
    let command = add_member(asked, secret.hash()).map_err(Problem::from)?;
    let applied = active.handle.propose(Some(id), command).await?;
    let member = match applied.outcome {
        Ok(Done::Member(member)) => member,
        Ok(_) => return Err(wrong_answer()),
        Err(refusal) => return Err(Failure::Final(error::refused(&refusal, said_as, &active.handle.view()))),
    };
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or(Failure::Moved)?;
    let known = state.member(member);
    let secret = match known {
        Some(known) if known.secret == secret.hash() => secret,
        known => {
            return Err(secret_already_issued(
                "member",
                known.map(|known| &known.name),
                "cluster remove-member",
                "add",
            ));
        }
    };
    let admission = v1::Admission {
        cluster_id: state.cluster().to_string(),
        generation: state.generation().number,
        generation_id: generation_text(state.generation()),
        member: member.0,
        name: known.map_or_else(String::new, |known| known.name.to_string()),
        secret: secret.hex(),
        members: state.members().map(|member| view::member(state.membership(), member)).collect(),
        cluster_name: active.admission.cluster_name.clone(),
        learner,
        authorities: state.authorities().certificates.iter().map(|it| it.to_vec()).collect(),
    };
    Ok(v1::AddMemberReply { admission: Some(admission), revision: applied.revision.0 })
}

/// Removes a member from the Raft configuration and waits for obstacles that pass. The member is not added again while
/// the returned value lives.
async fn take_out(
    active: &ActiveMember,
    state: &State,
    member: MemberId,
    deadline: Instant,
) -> Result<PendingChange, Failure> {
    let membership = state.membership();
    if *membership.voters == [member] {
        let problem = Problem::new(Code::FailedPrecondition, "last-voter", "the last voter cannot be removed");
        return Err(Failure::Final(problem.hint("add another member first")));
    }
    let leaving = active.pending_changes.leave(member);
    let hopeless = Instant::now() + HOPE;
    loop {
        // Read this first: a member whose addition has ended is either in the state read next, or not in the log at
        // all.
        let is_coming = active.pending_changes.is_coming(member);
        let state = &active.handle.read().await?;
        if !is_in(state.membership(), member) {
            if !is_coming {
                return Ok(leaving);
            }
            if Instant::now() + RETRY * 2 >= deadline {
                return Err(
                    ProposeError::NotNow("it is still being added; try again when that is done".to_owned()).into()
                );
            }
            tokio::time::sleep(RETRY).await;
            continue;
        }
        if member == active.handle.id {
            // A leader does not remove itself. It transfers leadership, and this call continues on the new leader.
            active.handle.transfer_leader(None).await?;
            return Err(Failure::Moved);
        }
        match active.handle.change_membership(Change::Remove(member)).await {
            Ok(()) => {}
            Err(ProposeError::NotNow(_)) if Instant::now() + RETRY * 2 < deadline => {
                let voters = state.membership().voters.iter().copied();
                let lost = voters.filter(|voter| *voter != member).find(|voter| !active.handle.reaches(*voter));
                if let Some(lost) = lost.filter(|_| Instant::now() >= hopeless) {
                    return Err(Failure::Final(too_few_left(state, member, lost)));
                }
                tokio::time::sleep(RETRY).await;
            }
            Err(other) => return Err(other.into()),
        }
    }
}

/// Error for a removal that could cost the quorum, because `lost` is silent. Waiting would have no end.
fn too_few_left(state: &State, member: MemberId, lost: MemberId) -> Problem {
    let (member, lost) = (state.member_name(member), state.member_name(lost));
    let text = format!("{lost} is not reachable; without {member} the cluster could lose its majority");
    Problem::new(Code::FailedPrecondition, "voter-unreachable", text)
        .hint(format!("bring {lost} back, or remove it first"))
}

fn is_in(membership: &Membership, member: MemberId) -> bool {
    membership.votes(member) || membership.learners.contains(&member) || membership.learners_next.contains(&member)
}

async fn transfer(active: &ActiveMember, asked: v1::TransferLeaderRequest) -> Result<v1::TransferLeaderReply, Failure> {
    let state = active.handle.read().await?;
    let to = match asked.member.as_str() {
        "" => None,
        name => Some(request::member(&state, "member", name).map_err(Problem::from)?),
    };
    let (me, term) = (active.handle.id, active.handle.status().term);
    if to == Some(me) {
        return Ok(v1::TransferLeaderReply { leader: me.0, term });
    }
    crate::rpc::audit::record(active, None, "transfer of the leadership").await?;
    active.handle.transfer_leader(to).await?;
    // The member has stepped down; the leader of the next term is the answer.
    let mut statuses = active.handle.statuses();
    let next = statuses.wait_for(|status| status.term > term && status.leader.is_some()).await;
    let (leader, term) = next.map(|status| (status.leader, status.term)).map_err(|_| Failure::Unknown)?;
    took_over(&state, me, to, leader.ok_or(Failure::Unknown)?, term).map_err(Failure::Final)
}

/// Returns the answer when `leader` leads `term` after `me` was to transfer leadership to `to`, or to any member.
fn took_over(
    state: &State,
    me: MemberId,
    to: Option<MemberId>,
    leader: MemberId,
    term: u64,
) -> Result<v1::TransferLeaderReply, Problem> {
    if to.map_or(leader != me, |to| leader == to) {
        return Ok(v1::TransferLeaderReply { leader: leader.0, term });
    }
    let wanted = to.map_or("another member".to_owned(), |to| state.member_name(to));
    let text = format!("{} leads, in term {term}: it was elected before {wanted} took over", state.member_name(leader));
    Err(Problem::new(Code::FailedPrecondition, "another-leads", text).hint("ask again; nothing else was changed"))
}

#[cfg(test)]
mod tests {
    use cluster::{Bootstrap, ClusterId, Settings};

    use super::*;

    #[test]
    fn leadership_that_went_elsewhere_is_no_success() {
        let state =
            State::bootstrap(Bootstrap { cluster: ClusterId(1), settings: Settings::default(), members: Vec::new() });
        let (me, asked, third) = (MemberId(1), MemberId(2), MemberId(3));
        let said = |to, leader| took_over(&state, me, to, leader, 7).map(|reply| (reply.leader, reply.term));
        assert_eq!(said(Some(asked), asked), Ok((2, 7)));
        assert_eq!(said(None, third), Ok((3, 7)));
        for (to, leader) in [(Some(asked), third), (Some(asked), me), (None, me)] {
            let problem = said(to, leader).expect_err("not what was asked for");
            assert_eq!((problem.code, &*problem.reason), (Code::FailedPrecondition, "another-leads"));
            assert!(problem.message.starts_with(&format!("@{leader} leads")), "who leads: {}", problem.message);
        }
    }

    #[test]
    fn cluster_names_are_for_people_and_for_one_line() {
        assert!(cluster_name("Zürich 1").is_ok());
        for bad in ["", "a\nb", &"x".repeat(64)] {
            assert_eq!(cluster_name(bad).map_err(|problem| problem.field), Err(Some("name".into())), "{bad:?}");
        }
    }
}
