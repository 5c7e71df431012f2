//! `group`: manages resource groups, whose containers run on one node, start in order and move as one.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use proto::v1;

use super::plan::Planning;
use crate::args;
use crate::masks;
use crate::output::{dash, facts, table, time, word};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

#[derive(Subcommand)]
pub enum Group {
    /// Adds a group; containers join it with `container run --group`
    #[command(alias = "create")]
    #[command(
        after_help = "Example: quoratectl group add shop --prefer node-1,node-2/node-3 --failback window=Sat,02:00-05:00 --failback-by-restart"
    )]
    Add(Spec),
    /// Changes a group, effective immediately; omitted options keep their values
    Set(Spec),
    /// Lists the groups
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Shows a group and its members, why it runs where it does, and what it waits for
    #[command(alias = "why")]
    Show {
        /// Name of the group
        group: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Starts all members, each when those that it needs are ready
    #[command(mut_args(crate::session::returns_at_once))]
    Start(Target),
    /// Stops all members, each after those that need it
    #[command(mut_args(crate::session::returns_at_once))]
    Stop(Target),
    /// Moves all members to another node, which becomes the group's home, and waits until they run there
    Move {
        #[command(flatten)]
        target: Target,
        /// Node to move it to [default: the best other node]
        #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
        to: String,
    },
    /// Removes a group without members
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the group
        group: String,
    },
}

#[derive(Args)]
pub struct Spec {
    /// Name of the group
    group: String,
    /// The only nodes that may run it; an empty text allows all [default: all]
    #[arg(long, value_name = "NODE,…")]
    owners: Option<String>,
    /// Nodes that it prefers, best first: a,b/c is a or b, then c, then any other; an empty text prefers none
    #[arg(long, value_name = "NODE,…/…")]
    prefer: Option<String>,
    /// Limit of moves to another node after a member has spent its restarts [default: that of the member]
    #[arg(long, value_name = "MAX/PERIOD", value_parser = args::failovers)]
    failovers: Option<v1::FailoverPolicy>,
    /// When it returns to its home: prevent, immediate, idle, or in a window such as window=Sat,02:00-05:00 or
    /// window=Mon-Fri,22:00-02:00,UTC+1 [default: prevent]
    #[arg(long, value_name = "WHEN")]
    failback: Option<String>,
    /// Let a failback restart the members; a group of several needs this for any failback
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    failback_by_restart: Option<bool>,
    /// Time for which its home must have been healthy before a failback [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    failback_after: Option<u64>,
}

#[derive(Args)]
pub struct Target {
    /// Name of the group
    group: String,
    #[command(flatten)]
    planning: Planning,
    #[command(flatten)]
    wait: Wait,
}

impl Spec {
    /// Returns `before` with the options that were given.
    fn message(self) -> v1::GroupSpec {
        let words = |text: &str, between: char| -> Vec<String> {
            text.split(between).map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
        };
        let tiers =
            |text: String| words(&text, '/').iter().map(|tier| v1::OwnerTier { nodes: words(tier, ',') }).collect();
        v1::GroupSpec {
            name: self.group,
            possible_owners: words(&self.owners.unwrap_or_default(), ','),
            preferred_owners: self.prefer.map(tiers).unwrap_or_default(),
            failover: self.failovers,
            failback: self.failback.unwrap_or_default(),
            failback_by_restart: self.failback_by_restart.unwrap_or_default(),
            failback_after_ms: self.failback_after,
        }
    }
}

pub async fn run(session: &Session, command: Group) -> Result<()> {
    let request_id = String::new();
    match command {
        Group::Add(spec) => {
            let group = spec.group.clone();
            let request = v1::AddGroupRequest { request_id, spec: Some(spec.message()) };
            session.change(request, &format!("add group {group}"), &format!("group {group} is added")).await
        }
        Group::Set(spec) => {
            let group = spec.group.clone();
            let update_mask = masks::given([
                ("possible_owners", spec.owners.is_some()),
                ("preferred_owners", spec.prefer.is_some()),
                ("failover", spec.failovers.is_some()),
                ("failback", spec.failback.is_some()),
                ("failback_by_restart", spec.failback_by_restart.is_some()),
                ("failback_after_ms", spec.failback_after.is_some()),
            ])?;
            let request = v1::ApplyGroupRequest { request_id, spec: Some(spec.message()), update_mask };
            session.change(request, &format!("change group {group}"), &format!("group {group} is changed")).await
        }
        Group::List { stale } => {
            let request = v1::ListGroupsRequest { stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the groups")?;
            session.print("ListGroupsReply", &reply, || listed(&reply.groups));
            Ok(())
        }
        Group::Show { group, stale } => {
            let request = v1::GetGroupRequest { group: group.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show group {group}"))?;
            session.print("GetGroupReply", &reply, || shown(&reply.group.clone().unwrap_or_default()));
            Ok(())
        }
        Group::Start(Target { group, planning, wait }) => {
            let request = v1::StartGroupRequest { request_id, group: group.clone() };
            let change = planning.order(session, request, &format!("start group {group}")).await?;
            crate::commands::warnings::note_delayed_start(session).await;
            follow(session, &group, change, "starting", wait.or(false)).await.map(drop)
        }
        Group::Stop(Target { group, planning, wait }) => {
            let request = v1::StopGroupRequest { request_id, group: group.clone() };
            let change = planning.order(session, request, &format!("stop group {group}")).await?;
            follow(session, &group, change, "stopping", wait.or(false)).await.map(drop)
        }
        Group::Move { target: Target { group, planning, wait }, to } => {
            let request = v1::MoveGroupRequest { request_id, group: group.clone(), node: to };
            let change = planning.order(session, request, &format!("move group {group}")).await?;
            let begun = change.as_ref().map(|change| change.revision);
            let moved = follow(session, &group, change, "moving", wait.or(true)).await;
            let losses = match begun.filter(|_| wait.or(true)) {
                Some(revision) => crate::commands::warnings::ensure_no_losses(session, revision).await,
                None => Ok(()),
            };
            match moved? {
                Some(now) if now.node != now.home => {
                    bail!("group {group} runs on {} instead; `quoratectl group show {group}` shows why", now.node)
                }
                _ => losses,
            }
        }
        Group::Remove { group } => {
            let (doing, done) = (format!("remove group {group}"), format!("group {group} is removed"));
            session.change(v1::RemoveGroupRequest { request_id, group }, &doing, &done).await
        }
    }
}

async fn get(session: &Session, group: &str) -> Result<v1::Group> {
    let request = v1::GetGroupRequest { group: group.to_owned(), ..Default::default() };
    Ok(session.client.ask(request).await.with_context(|| format!("read group {group}"))?.group.unwrap_or_default())
}

/// Prints that `change` was made, or waits until the group has come to rest and returns it. Without a change there was
/// only a plan.
async fn follow(
    session: &Session,
    group: &str,
    change: Option<v1::Change>,
    doing: &str,
    waits: bool,
) -> Result<Option<v1::Group>> {
    let Some(change) = change else { return Ok(None) };
    if !waits {
        session.print_change(&change, &format!("group {group} is {doing}"));
        return Ok(None);
    }
    let kinds = ["group-placed", "group-member-ready", "container-stop-ordered"].map(str::to_owned).into();
    let awaited = Awaited {
        what: format!("{doing} group {group}"),
        next: format!("`quoratectl group show {group}` shows what it waits for"),
        patience: PATIENCE,
        from: change.revision,
        about: v1::EventFilter { kinds, ..v1::EventFilter::default() },
    };
    let settled = session.until(awaited, async || {
        use v1::GroupState::{Empty, Held, PartlyRunning, Running, Stopped};
        let now = get(session, group).await?;
        match now.state() {
            Held => bail!("group {group} is held; `quoratectl group show {group}` shows why"),
            Empty | PartlyRunning | Running | Stopped => Ok(WaitStatus::Reached(now)),
            _ => Ok(WaitStatus::NotYet(format!("{}, {} ready", state(&now), ready(&now)))),
        }
    });
    let now = settled.await?;
    let on = if now.members.iter().any(|member| member.ready) { format!(" on {}", now.node) } else { String::new() };
    session.print("Group", &now, || format!("group {group} is {}{on}", state(&now)));
    let is_down = |it: &&v1::GroupMember| !it.is_optional && !it.ready && it.state() != v1::ContainerState::Stopped;
    if let Some(member) = now.members.iter().find(is_down).filter(|_| now.state() == v1::GroupState::PartlyRunning) {
        bail!("{} does not run: {}", member.container, member.text);
    }
    Ok(Some(now))
}

fn state(group: &v1::Group) -> String {
    word(group.state().as_str_name(), "GROUP_STATE_").replace('-', " ")
}

fn ready(group: &v1::Group) -> String {
    format!("{}/{}", group.members.iter().filter(|member| member.ready).count(), group.members.len())
}

fn listed(groups: &[v1::Group]) -> String {
    let rows = groups.iter().map(|group| {
        let spec = group.spec.clone().unwrap_or_default();
        vec![spec.name, state(group), ready(group), dash(&group.node), dash(&group.home), spec.failback]
    });
    table(&["name", "state", "ready", "node", "home", "failback"], rows)
}

fn shown(group: &v1::Group) -> String {
    let spec = group.spec.clone().unwrap_or_default();
    let failover = spec.failover.unwrap_or_default();
    let period = failover.period_ms.map_or_else(String::new, |period| format!(" in {}", time(period)));
    let by_restart = if spec.failback_by_restart { ", also by restart" } else { "" };
    let after = spec
        .failback_after_ms
        .map_or_else(String::new, |after| format!(", once its home was healthy for {}", time(after)));
    let text = facts(&[
        ("name", spec.name),
        ("state", state(group)),
        ("node", group.node.clone()),
        ("home", group.home.clone()),
        ("possible owners", spec.possible_owners.join(", ")),
        (
            "preferred owners",
            spec.preferred_owners.iter().map(|tier| tier.nodes.join(", ")).collect::<Vec<_>>().join("\n"),
        ),
        ("failovers", failover.max.map_or_else(String::new, |max| format!("at most {max}{period}"))),
        ("failback", format!("{}{by_restart}{after}", spec.failback)),
        ("why", group.why.join("\n")),
    ]);
    let rows = group.members.iter().map(|member| {
        let name =
            if member.is_optional { format!("{} (optional)", member.container) } else { member.container.clone() };
        let state =
            if member.ready { "ready".to_owned() } else { word(member.state().as_str_name(), "CONTAINER_STATE_") };
        vec![name, state, dash(&member.after), member.text.clone()]
    });
    if group.members.is_empty() {
        text
    } else {
        format!("{text}\n{}", table(&["member", "state", "after", "note"], rows))
    }
}
