//! `cluster`: manages the members of the control plane, the settings, and what losses they survive.

mod capacity;
mod entry;
mod rebalance;
pub(super) mod shutdown;
mod settings;
mod update;

use anyhow::{Context, Result};
use clap::Subcommand;
use proto::v1;

use self::settings::{Settings, settings};
use crate::args::{self, Profile};
use crate::commands::join::Machine;
use crate::commands::joining::Joining;
use crate::commands::plan::{WhatIf, what_if};
use crate::output::{Format, emit, facts, json, table, word};
use crate::session::Session;

#[derive(Subcommand)]
pub enum Cluster {
    /// Creates a cluster; its first member is the empty one on this machine, or the one that --server names
    #[command(
        after_help = "In a cluster with encryption, this machine also becomes a node, and the line for the other machines is printed."
    )]
    Init {
        /// Name of the cluster
        #[arg(long, default_value = "quorate")]
        name: String,
        /// Lease profile: how soon the loss of a node is acted upon
        #[arg(long, value_enum, default_value_t)]
        profile: Profile,
        /// Be only a member, and run no containers
        #[arg(long, value_name = "PART", value_parser = ["member"])]
        only: Option<String>,
        #[command(flatten)]
        machine: Box<Machine>,
    },
    /// Prints a token with which machines join
    JoinToken(entry::JoinToken),
    /// Lists the tokens with which machines can still join
    JoinTokens,
    /// Revokes a token with which machines join, effective immediately
    RemoveJoinToken {
        /// Token, as `cluster join-tokens` shows it
        token: String,
    },
    /// Prints the CA certificates of the cluster, for curl and Prometheus
    Ca,
    /// Turns on encryption, or starts a CA rotation, while the cluster runs
    #[command(
        after_help = "Run it, wait until nobody is left to move, then run it with --finish. From then on only encrypted connections \
                            are accepted, and older versions cannot take part any more."
    )]
    Secure(entry::Secure),
    /// Shows members, leader and counts of nodes and containers; works without a majority
    Status,
    /// Shows the settings of the cluster, or changes them; omitted options keep their values
    Settings(Box<Settings>),
    /// Adds a member to the control plane
    #[command(
        after_help = "Without --enrol, the admission is printed as JSON, whatever -o says. It contains a secret: keep it private, and give \
                            it to the new member with `quoratectl --server HOST:PORT member enrol FILE`."
    )]
    AddMember {
        /// Name of the member, unique in the cluster
        name: String,
        /// Address of its public API
        #[arg(long, value_name = "HOST:PORT", value_parser = args::address)]
        api: String,
        /// Address for other members and agents; several, in networks that do not fail together, may be given and are
        /// all used
        #[arg(long, value_name = "HOST:PORT,…", value_parser = args::addresses)]
        peer: String,
        /// Let it follow the log without a vote
        #[arg(long)]
        learner: bool,
        /// Enrol the member, which must run and be empty, and wait until it takes part
        #[arg(long)]
        enrol: bool,
    },
    /// Removes a member from the control plane; its id is never used again
    #[command(alias = "delete-member")]
    RemoveMember {
        /// Name of the member, or @ID
        member: String,
    },
    /// Makes another member the leader
    TransferLeader {
        /// Name of the member, or @ID [default: the one with the most complete log]
        #[arg(default_value = "", hide_default_value = true)]
        member: String,
    },
    /// Shows which losses of members and nodes the cluster survives, with advice
    Quorum,
    /// Shows the failover capacity: which losses of nodes the other nodes can absorb
    Capacity,
    /// Shows what would happen if nodes were lost or containers were added; changes nothing
    Whatif(WhatIf),
    /// Repairs placement and evens out lasting load, one move at a time
    Rebalance(rebalance::Rebalance),
    /// Updates the nodes one after another: runs each one's update program, and reboots it if that is due
    #[command(after_help = "Each agent needs `--update-program`. The update goes on when this command is interrupted.")]
    Update(update::Update),
    /// Stops all containers in order, so that the machines can be switched off. They start again at power-on
    Shutdown(shutdown::Shutdown),
    /// Ends a shutdown without a reboot, and starts the containers that it has stopped
    Resume,
    /// Resumes automatic fencing after the brake stopped it because many nodes fell silent at once
    ReleaseBrake,
}

pub async fn run(session: &Session, command: Cluster) -> Result<()> {
    match command {
        Cluster::Init { name, profile, only, mut machine } => {
            if only.is_none() && session.is_local() {
                machine.ask_about_pauses()?;
            }
            entry::init(session, name, profile, only.is_some(), &machine).await
        }
        Cluster::JoinToken(asked) => entry::join_token(session, asked).await,
        Cluster::JoinTokens => entry::join_tokens(session).await,
        Cluster::RemoveJoinToken { token } => {
            let (doing, done) = (format!("remove join token {token}"), format!("join token {token} is revoked"));
            let request = v1::RemoveJoinTokenRequest { request_id: String::new(), token_id: token };
            session.change(request, &doing, &done).await
        }
        Cluster::Ca => entry::ca(session).await,
        Cluster::Secure(asked) => entry::secure(session, asked).await,
        Cluster::Status => {
            let reply = session.client.ask(v1::StatusRequest {}).await.context("ask for the status")?;
            session.print("StatusReply", &reply, || status(&reply));
            Ok(())
        }
        Cluster::Settings(wanted) => settings(session, *wanted).await,
        Cluster::AddMember { name, api, peer, learner, enrol } => {
            let address = v1::MemberAddress { api, peer };
            add_member(session, &name, address, learner, enrol).await
        }
        Cluster::RemoveMember { member } => {
            let request = v1::RemoveMemberRequest { request_id: String::new(), member: member.clone() };
            session.change(request, &format!("remove member {member}"), &format!("member {member} is removed")).await
        }
        Cluster::TransferLeader { member } => {
            let request = v1::TransferLeaderRequest { request_id: String::new(), member };
            let reply = session.client.ask(request).await.context("transfer leadership")?;
            // The change is made; if the name cannot be read, the id must do.
            let known = session.client.ask(v1::StatusRequest {}).await.unwrap_or_default();
            let name = known.members.iter().find(|member| member.id == reply.leader).map(|member| &*member.name);
            let leader =
                name.map_or_else(|| format!("@m{}", reply.leader), |name| format!("{name} (@m{})", reply.leader));
            session.print("TransferLeaderReply", &reply, || format!("{leader} leads, in term {}", reply.term));
            Ok(())
        }
        Cluster::Quorum => {
            let reply = session.client.ask(v1::QuorumRequest {}).await.context("ask for the quorum")?;
            session.print("QuorumReply", &reply, || quorum(&reply));
            Ok(())
        }
        Cluster::Capacity => {
            let reply = session.client.ask(v1::CapacityRequest {}).await.context("ask for the capacity")?;
            session.print("CapacityReply", &reply, || capacity::shown(&reply));
            Ok(())
        }
        Cluster::Whatif(asked) => what_if(session, asked).await,
        Cluster::Shutdown(asked) => shutdown::run(session, asked).await,
        Cluster::Resume => shutdown::resume(session).await,
        Cluster::Rebalance(asked) => rebalance::run(session, asked).await,
        Cluster::Update(asked) => update::run(session, asked).await,
        Cluster::ReleaseBrake => {
            let request = v1::ReleaseBrakeRequest { request_id: String::new() };
            session.change(request, "release the brake", "the brake is released").await
        }
    }
}

async fn add_member(
    session: &Session,
    name: &str,
    address: v1::MemberAddress,
    learner: bool,
    enrol: bool,
) -> Result<()> {
    let api = address.api.clone();
    let request =
        v1::AddMemberRequest { request_id: String::new(), name: name.to_owned(), address: Some(address), learner };
    let reply = session.client.ask(request).await.with_context(|| format!("admit member {name}"))?;
    let admission = reply.admission.unwrap_or_default();
    if !enrol {
        // JSON in every format, since `member enrol` reads it. The secret is given once.
        emit(&Format::Json.of(&json("Admission", &admission)));
        return Ok(());
    }
    let id = admission.member;
    let newcomer = session.only(&api);
    let request = v1::EnrolRequest { request_id: newcomer.request_id(), admission: Some(admission) };
    newcomer.ask(request).await.with_context(|| {
        format!("enrol {name} at {api} (it is admitted as @m{id}; `cluster remove-member @m{id}` removes it again)")
    })?;
    let joining = Joining { name, id, learner, admitted: reply.revision };
    let member = joining.wait(session, &newcomer).await?;
    session.print("Member", &member, || format!("{name} is member @m{id} and {}", joining.goal()));
    Ok(())
}

fn status(status: &v1::StatusReply) -> String {
    let name = |id: u64| match status.members.iter().find(|member| member.id == id) {
        Some(member) => format!("{} (@m{id})", member.name),
        None if id == 0 => "none".to_owned(),
        None => format!("@m{id}"),
    };
    use v1::MemberStanding::{Empty, Quarantined, Removed, Unspecified};
    let cluster = match status.standing() {
        Removed => "none: this member was removed; start it with a new data directory to use it again",
        Quarantined => {
            "unknown: this member lost data and is quarantined; `quoratectl member rejoin` brings it back under a new id"
        }
        Empty | Unspecified => {
            "none: `quoratectl cluster init` creates one with this member, `cluster add-member` adds it to an existing one"
        }
        _ => {
            let drawn = if status.generation_id.is_empty() { "" } else { "-" };
            let generation = format!("{}{drawn}{}", status.generation, status.generation_id);
            &format!("{} ({}), generation {generation}", status.cluster_name, status.cluster_id)
        }
    };
    let answered = match status.member {
        0 => format!("a member that is {standing}", standing = standing(status)),
        id => format!("{}, {}", name(id), standing(status)),
    };
    let nodes = status.nodes.unwrap_or_default();
    let containers = status.containers.unwrap_or_default();
    let brake = status.brake.map(|brake| {
        format!(
            "holds fencing back since revision {}, because {} of {} nodes fell silent together; `quoratectl cluster release-brake` \
             resumes it",
            brake.since_revision, brake.silent, brake.of
        )
    });
    let takes_part = !matches!(status.standing(), Removed | Quarantined | Empty | Unspecified);
    let counted = |text: String| if takes_part { text } else { String::new() };
    let mut text = facts(&[
        ("cluster", cluster.to_owned()),
        ("answered by", format!("{answered}, version {}", status.version)),
        ("trouble", status.trouble.clone()),
        ("leader", counted(format!("{}, term {}", name(status.leader), status.term))),
        ("revision", counted(format!("{} of {} committed", status.revision, status.committed_index))),
        ("feature level", counted(status.feature_level.to_string())),
        (
            "nodes",
            counted(counts(&[
                (nodes.up, "up"),
                (nodes.suspect, "suspect"),
                (nodes.fencing, "being fenced"),
                (nodes.fenced, "fenced"),
                (nodes.joined, "never seen"),
            ])),
        ),
        (
            "containers",
            counted(counts(&[
                (containers.wanted, "wanted"),
                (containers.running, "running"),
                (containers.starting, "starting"),
                (containers.unplaced, "without a place"),
                (containers.stopped, "stopped"),
                (containers.failed, "failed"),
            ])),
        ),
        ("brake", brake.unwrap_or_default()),
        ("alarms", status.alarms.join("\n")),
    ]);
    if !status.members.is_empty() {
        let set = if status.joint { "\nmembers (the set is being changed)\n" } else { "\n" };
        text.push_str(set);
        text.push_str(&members(status));
    }
    text
}

fn standing(status: &v1::StatusReply) -> String {
    word(status.standing().as_str_name(), "MEMBER_STANDING_")
}

fn counts(counts: &[(u32, &str)]) -> String {
    let said: Vec<String> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
    if said.is_empty() { "none".to_owned() } else { said.join(", ") }
}

fn members(status: &v1::StatusReply) -> String {
    let rows = status.members.iter().map(|member| {
        let address = member.address.clone().unwrap_or_default();
        let role = match member.role() {
            v1::MemberRole::Unspecified => "admitted".to_owned(),
            role => word(role.as_str_name(), "MEMBER_ROLE_"),
        };
        vec![
            member.name.clone(),
            format!("m{}", member.id),
            if member.id == status.leader { format!("{role}, leads") } else { role },
            if member.reachable { "heard" } else { "silent" }.to_owned(),
            if member.matched_index == 0 { "-".to_owned() } else { member.matched_index.to_string() },
            address.api,
            address.peer,
        ]
    });
    table(&["member", "id", "role", "reachable", "holds up to|", "api", "peer"], rows)
}

fn quorum(quorum: &v1::QuorumReply) -> String {
    let mut text = format!(
        "{} of {} voters are reachable, {} are needed: {}\n",
        quorum.reachable,
        quorum.voters,
        quorum.needed,
        match quorum.survives {
            0 if quorum.reachable < quorum.needed => "the cluster cannot decide anything".to_owned(),
            0 => "it does not survive the loss of another one".to_owned(),
            1 => "it survives the loss of one more".to_owned(),
            more => format!("it survives the loss of {more} more"),
        }
    );
    if !quorum.losses.is_empty() {
        let rows = quorum.losses.iter().map(|loss| {
            let survived = if loss.survived { "yes" } else { "NO" }.to_owned();
            vec![loss.name.clone(), format!("m{}", loss.member), survived, loss.text.clone()]
        });
        text.push('\n');
        text.push_str(&table(&["member", "id", "loss survived", "what it means"], rows));
        text.push('\n');
    }
    if !quorum.nodes.is_empty() {
        let rows = quorum.nodes.iter().map(|loss| {
            let survived = if loss.covered { "yes" } else { "NO" }.to_owned();
            vec![loss.name.clone(), loss.node.clone(), survived, loss.text.clone()]
        });
        text.push('\n');
        text.push_str(&table(&["node", "id", "loss survived", "what it means"], rows));
        text.push('\n');
    }
    for advice in &quorum.advice {
        text.push_str(&format!("\nadvice: {advice}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::WaitStatus;

    fn member(id: u64, role: v1::MemberRole) -> v1::Member {
        let address = Some(v1::MemberAddress { api: format!("h{id}:7440"), peer: format!("h{id}:7441") });
        v1::Member {
            id,
            name: format!("member-{id}"),
            address,
            role: role as i32,
            reachable: id != 3,
            matched_index: 9,
            reference: format!("@m{id}"),
        }
    }

    fn three() -> v1::StatusReply {
        v1::StatusReply {
            cluster_id: "00ff".into(),
            cluster_name: "demo".into(),
            generation: 1,
            member: 1,
            standing: v1::MemberStanding::Follower as i32,
            leader: 2,
            term: 5,
            revision: 8,
            committed_index: 9,
            members: [1, 2, 3].map(|id| member(id, v1::MemberRole::Voter)).into(),
            nodes: Some(v1::NodeCounts { up: 2, ..v1::NodeCounts::default() }),
            containers: Some(v1::ContainerCounts { wanted: 6, running: 6, ..v1::ContainerCounts::default() }),
            version: "0.1.0".into(),
            feature_level: 1,
            ..v1::StatusReply::default()
        }
    }

    #[test]
    fn the_status_is_read_at_a_glance() {
        let shown = status(&three());
        let lines: Vec<&str> = shown.lines().map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "cluster        demo (00ff), generation 1",
                "answered by    member-1 (@m1), follower, version 0.1.0",
                "leader         member-2 (@m2), term 5",
                "revision       8 of 9 committed",
                "feature level  1",
                "nodes          2 up",
                "containers     6 wanted, 6 running",
                "",
                "MEMBER    ID  ROLE          REACHABLE  HOLDS UP TO  API      PEER",
                "member-1  m1  voter         heard      9            h1:7440  h1:7441",
                "member-2  m2  voter, leads  heard      9            h2:7440  h2:7441",
                "member-3  m3  voter         silent     9            h3:7440  h3:7441",
            ]
        );
        let empty = v1::StatusReply { standing: v1::MemberStanding::Empty as i32, ..v1::StatusReply::default() };
        assert!(status(&empty).contains("cluster init") && !status(&empty).contains("leader"));
    }

    #[test]
    fn a_new_member_counts_when_it_votes_and_the_set_has_settled() {
        let joining = |id, learner| Joining { name: "m", id, learner, admitted: 5 };
        let mut status = three();
        status.members.push(member(4, v1::MemberRole::Learner));
        assert!(matches!(joining(4, false).progress(&status), WaitStatus::NotYet(is) if is.contains("does not vote")));
        assert!(matches!(joining(4, true).progress(&status), WaitStatus::Reached(_)));
        let behind = v1::StatusReply { revision: 3, ..status.clone() };
        assert!(
            matches!(joining(4, true).progress(&behind), WaitStatus::NotYet(is) if is == "it has 3 of 5 log entries")
        );
        status.members[3].role = v1::MemberRole::Voter as i32;
        status.joint = true;
        assert!(matches!(joining(4, false).progress(&status), WaitStatus::NotYet(_)));
        status.joint = false;
        assert!(matches!(joining(4, false).progress(&status), WaitStatus::Reached(it) if it.id == 4));
        assert!(matches!(joining(7, false).progress(&status), WaitStatus::NotYet(_)));
        let leaderless = v1::StatusReply { leader: 0, ..status };
        assert!(matches!(joining(4, false).progress(&leaderless), WaitStatus::NotYet(_)));
    }

    #[test]
    fn the_quorum_says_what_may_be_lost() {
        let loss = v1::MemberLoss { member: 1, name: "member-1".into(), survived: false, text: "no majority".into() };
        let node =
            v1::NodeLoss { name: "node-1".into(), covered: true, text: "there is room".into(), ..Default::default() };
        let reply = v1::QuorumReply {
            needed: 2,
            voters: 2,
            reachable: 2,
            survives: 0,
            losses: vec![loss],
            advice: vec![],
            advice_topics: vec![],
            nodes: vec![node],
        };
        let text = quorum(&reply);
        assert!(
            text.starts_with("2 of 2 voters are reachable, 2 are needed: it does not survive the loss of another one"),
            "{text}"
        );
        assert!(text.contains("NO") && text.contains("there is room"), "{text}");
    }
}
