//! `node`: manages the machines that run containers.

mod bridge;
mod drain;
mod report;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use proto::v1;

use super::plan::Planning;
use crate::args::{self, Role};
use crate::errors::CliError;
use crate::identity;
use crate::output::{cores, count, dash, facts, memory, table, time, word};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};
use drain::left;

/// Path at which an agent looks for its identity by default.
const IDENTITY: &str = "/var/lib/quorate/agent/identity.json";

#[derive(Subcommand)]
pub enum Node {
    /// Registers a node, and writes the identity file that its agent needs
    Join(Join),
    /// Prints the configuration that puts this machine's network interface into a bridge for containers, or applies it
    Bridge(bridge::Bridge),
    /// Lists the nodes
    #[command(alias = "ls")]
    List(List),
    /// Shows everything about a node
    Show {
        /// Name of the node, or @ID
        node: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Makes a node active or standby; containers that run there stay
    SetRole {
        /// Name of the node, or @ID
        node: String,
        /// New role of the node
        #[arg(value_enum)]
        role: Role,
    },
    /// Stops new containers from being placed on a node; running ones stay
    Cordon {
        /// Name of the node, or @ID
        node: String,
    },
    /// Allows new containers on a node again
    Uncordon {
        /// Name of the node, or @ID
        node: String,
    },
    /// Moves all containers off a node, and waits until it is empty; `node cordon` pauses this, `node return` ends it
    #[command(after_help = "Example: quoratectl node drain node-1 --plan")]
    Drain(drain::Drain),
    /// Reboots a node without moving its containers: they stop, and start there again if it is back in time
    Reboot(drain::Reboot),
    /// Marks a drained node as under maintenance, so that switching it off raises no alarm
    Maintain {
        /// Name of the node, or @ID
        node: String,
    },
    /// Ends a drain or maintenance; containers that were moved stay where they are
    Return {
        /// Name of the node, or @ID
        node: String,
        #[command(flatten)]
        planning: Planning,
    },
    /// Has a node stop its containers and leave the cluster; they start elsewhere at once
    #[command(mut_args(crate::session::returns_at_once))]
    Leave {
        /// Name of the node, or @ID
        node: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Confirms that a machine is off, so that its containers can start elsewhere
    ConfirmDown(ConfirmDown),
    /// Confirms that no hypervisor ever pauses these machines, so that their containers fail over without a power
    /// switch
    #[command(
        after_help = "The containers of a paused or suspended machine start on other nodes, and run twice when it continues. Many \
                      hypervisors pause a machine for a snapshot with memory, for some backups, and when its disk is full."
    )]
    ConfirmNeverPaused {
        /// Names of the nodes, or @ID
        #[arg(required_unless_present = "all")]
        nodes: Vec<String>,
        /// All nodes that have joined so far
        #[arg(long, conflicts_with = "nodes")]
        all: bool,
        /// Take the confirmation back
        #[arg(long)]
        revoke: bool,
    },
    /// Removes a node that has left or is fenced; its id is never used again
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the node, or @ID
        node: String,
        /// Remove it although it has the only copy of a container's files
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        planning: Planning,
    },
}

#[derive(Args)]
#[command(after_help = "Example: quoratectl node join node-3 --identity node-3.json")]
pub struct Join {
    /// Name of the node, unique in the cluster
    name: String,
    /// Role of the node
    #[arg(long, value_enum, default_value = "active")]
    role: Role,
    /// Label to select the node by; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = args::pair)]
    label: Vec<(String, String)>,
    /// Name shared by machines that fail together, for example a rack or a site [default: a domain of its own]
    #[arg(long, default_value = "", hide_default_value = true)]
    failure_domain: String,
    /// Confirm that no hypervisor ever pauses or suspends its machine; see `node confirm-never-paused`
    #[arg(long)]
    never_paused: bool,
    /// File to write the identity to; it contains a secret, and only the agent on that machine may have it
    #[arg(long, value_name = "FILE", default_value = IDENTITY)]
    identity: PathBuf,
    /// Replace an existing identity file; the node that it belonged to can no longer use it
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct List {
    /// Only nodes with this role
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Only nodes in this condition
    #[arg(long, value_enum)]
    health: Option<Health>,
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long)]
    stale: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Health {
    /// Its agent has not connected yet
    Joined,
    /// Its agent renews its lease
    Up,
    /// It is silent; nothing has been decided
    Suspect,
    /// It is being fenced; its containers may still run there
    Fencing,
    /// It is proven that none of its containers runs there
    Fenced,
}

#[derive(Args)]
#[command(
    after_help = "If the machine is not off, its containers may run twice and damage their data. Check the machine itself, not \
                        the network: switch it off, or unplug it."
)]
pub struct ConfirmDown {
    /// Name of the node, or @ID
    node: String,
    /// Name of the person who checked the machine, and how; stored as evidence
    #[arg(long)]
    reason: String,
    /// Incarnation of the node, as shown by `node show` [default: the present one; if the node is up again, the earlier
    /// one that containers wait for]
    #[arg(long, value_name = "NUMBER")]
    incarnation: Option<u64>,
    /// Confirms that you have seen that the machine is off
    #[arg(long, required = true)]
    i_verified: bool,
}

pub async fn run(session: &Session, command: Node) -> Result<()> {
    let request_id = String::new();
    match command {
        Node::Join(asked) => join(session, asked).await,
        Node::Bridge(asked) => bridge::run(session.format, &asked),
        Node::List(asked) => list(session, asked).await,
        Node::Show { node, stale } => {
            let request = v1::GetNodeRequest { node: node.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show node {node}"))?;
            session.print("GetNodeReply", &reply, || shown(&reply.node.clone().unwrap_or_default()));
            Ok(())
        }
        Node::SetRole { node, role } => {
            let word = word(role.message().as_str_name(), "NODE_ROLE_");
            let doing = format!("make {node} {word}");
            let request = v1::SetNodeRoleRequest { request_id, node: node.clone(), role: role.message() as i32 };
            session.change(request, &doing, &format!("{node} is {word}")).await
        }
        Node::ConfirmNeverPaused { nodes, all, revoke } => {
            let named = if all { "every node".to_owned() } else { nodes.join(", ") };
            let done = format!("{named}: {}", if revoke { "may be paused" } else { "never paused" });
            let request = v1::ConfirmNeverPausedRequest { request_id, nodes, all, revoke };
            session.change(request, &format!("change {named}"), &done).await
        }
        Node::Cordon { node } => {
            let done = format!("{node} takes no new containers");
            session.change(v1::CordonRequest { request_id, node: node.clone() }, &format!("cordon {node}"), &done).await
        }
        Node::Uncordon { node } => {
            let done = format!("{node} takes containers again");
            session
                .change(v1::UncordonRequest { request_id, node: node.clone() }, &format!("uncordon {node}"), &done)
                .await
        }
        Node::Drain(asked) => drain::drain(session, asked).await,
        Node::Reboot(asked) => drain::reboot(session, asked).await,
        Node::Maintain { node } => {
            let doing = format!("put {node} into maintenance");
            let done = format!("{node} may be switched off; `quoratectl node return {node}` ends the maintenance");
            session.change(v1::MaintainRequest { request_id, node }, &doing, &done).await
        }
        Node::Return { node, planning } => {
            let done = format!("{node} takes containers again");
            planning
                .change(session, v1::ReturnRequest { request_id, node: node.clone() }, &format!("return {node}"), &done)
                .await
        }
        Node::Leave { node, wait } => leave(session, &node, wait).await,
        Node::ConfirmDown(asked) => confirm_down(session, asked).await,
        Node::Remove { node, force, planning } => {
            let (doing, done) = (format!("remove {node}"), format!("{node} is removed"));
            planning.change(session, v1::RemoveNodeRequest { request_id, node, force }, &doing, &done).await
        }
    }
}

async fn join(session: &Session, asked: Join) -> Result<()> {
    let Join { name, role, label, failure_domain, never_paused, identity: path, force } = asked;
    if path.exists() && !force {
        let problem =
            format!("{} exists already; name another file with --identity, or replace it with --force", path.display());
        bail!(CliError::usage(problem));
    }
    let labels = args::pairs("--label", label)?;
    // Before the join, since its secret is given once and must be stored.
    let place = identity::IdentityFile::prepare(&path)?;
    let role = role.message() as i32;
    let request =
        v1::JoinRequest { request_id: String::new(), name: name.clone(), role, labels, failure_domain, never_paused };
    let reply = match session.client.ask(request).await {
        Ok(reply) => reply,
        Err(failure) => {
            place.give_up();
            return Err(failure).with_context(|| format!("join {name}"));
        }
    };
    place.write(&name, &reply)?;
    // The secret is in the file only.
    let told = v1::JoinReply { secret: String::new(), ..reply };
    session.print("JoinReply", &told, || {
        format!("{name} is node @{}; its identity is in {}\nnext: start quorate-agent there", told.node, path.display())
    });
    Ok(())
}

async fn list(session: &Session, asked: List) -> Result<()> {
    let health = match asked.health {
        None => v1::NodeHealth::Unspecified,
        Some(Health::Joined) => v1::NodeHealth::Joined,
        Some(Health::Up) => v1::NodeHealth::Up,
        Some(Health::Suspect) => v1::NodeHealth::Suspect,
        Some(Health::Fencing) => v1::NodeHealth::Fencing,
        Some(Health::Fenced) => v1::NodeHealth::Fenced,
    } as i32;
    let role = asked.role.map_or(v1::NodeRole::Unspecified, Role::message) as i32;
    let request = v1::ListNodesRequest { page: None, role, health, stale: asked.stale, ..Default::default() };
    let reply = session.client.ask_all(request).await.context("list the nodes")?;
    session.print("ListNodesReply", &reply, || listed(&reply.nodes, session.is_wide()));
    Ok(())
}

async fn get(session: &Session, node: &str) -> Result<v1::Node> {
    let request = v1::GetNodeRequest { node: node.to_owned(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("read {node}"))?;
    Ok(reply.node.unwrap_or_default())
}

fn about(node: &str) -> v1::EventFilter {
    v1::EventFilter { node: node.to_owned(), ..v1::EventFilter::default() }
}

async fn leave(session: &Session, node: &str, wait: Wait) -> Result<()> {
    let before = get(session, node).await?;
    let request = v1::LeaveNodeRequest { request_id: String::new(), node: node.to_owned() };
    let change = session.order(request, &format!("ask {node} to leave")).await?;
    if !wait.or(false) {
        session.print("Change", &change, || format!("{node} is stopping its containers, and leaves the cluster then"));
        return Ok(());
    }
    let awaited = Awaited {
        what: format!("waiting until {node} has left"),
        next: format!(
            "check the log of its agent; if the machine is off, confirm that with `quoratectl node confirm-down {node} --i-verified --reason \"…\"`"
        ),
        patience: PATIENCE,
        from: change.revision,
        about: about(node),
    };
    let gone = session.until(awaited, async || {
        let now = get(session, node).await?;
        if now.incarnation > before.incarnation {
            bail!("{node} has registered again instead of leaving; check whether something restarted its agent");
        }
        let has_left = now.health() == v1::NodeHealth::Fenced;
        Ok(if has_left { WaitStatus::Reached(now) } else { WaitStatus::NotYet(left(&now)) })
    });
    let gone = gone.await?;
    session.print("Node", &gone, || {
        let receipt = gone.receipt.clone().unwrap_or_default();
        format!("{node} has left ({})", word(receipt.kind().as_str_name(), "RECEIPT_KIND_"))
    });
    Ok(())
}

async fn confirm_down(session: &Session, asked: ConfirmDown) -> Result<()> {
    let ConfirmDown { node, reason, incarnation, i_verified: _ } = asked;
    let incarnation = match incarnation {
        Some(given) => given,
        None => {
            let found = get(session, &node).await?;
            let is_up = matches!(found.health(), v1::NodeHealth::Up | v1::NodeHealth::Suspect);
            if is_up && found.awaited_incarnation > 0 { found.awaited_incarnation } else { found.incarnation }
        }
    };
    let request = v1::ConfirmDownRequest { request_id: String::new(), node: node.clone(), incarnation, reason };
    let which = if session.is_wide() { format!(", incarnation {incarnation},") } else { String::new() };
    let done = format!("{node}{which} is confirmed down; its containers start elsewhere");
    // For a node that counts as up, the answer takes a lease.
    let change = session.client.ask_slowly(request).await.with_context(|| format!("confirm that {node} is down"))?;
    session.print_change(&change, &done);
    Ok(())
}

fn health(node: &v1::Node) -> String {
    word(node.health().as_str_name(), "NODE_HEALTH_")
}

fn intent(node: &v1::Node) -> String {
    word(node.intent().as_str_name(), "NODE_INTENT_")
}

fn class(node: &v1::Node) -> String {
    word(node.fencing_class().as_str_name(), "FENCING_CLASS_").to_ascii_uppercase()
}

fn listed(nodes: &[v1::Node], wide: bool) -> String {
    let rows = nodes.iter().map(|node| {
        let (has, used) = (node.capacity.unwrap_or_default(), node.assigned.unwrap_or_default());
        let mut row = vec![
            node.name.clone(),
            word(node.role().as_str_name(), "NODE_ROLE_"),
            health(node),
            intent(node) + &drain::in_short(node),
            class(node),
            node.containers.to_string(),
            format!("{} / {}", cores(used.cpu_millis), cores(has.cpu_millis)),
            format!("{} / {}", memory(used.memory_bytes), memory(has.memory_bytes)),
        ];
        if wide {
            row.extend([
                node.id.clone(),
                node.incarnation.to_string(),
                dash(&node.failure_domain),
                dash(&labels(node).join(",")),
                dash(&node.runtimes.join(",")),
                dash(&node.agent_version),
            ]);
        }
        row
    });
    let mut headings = vec!["name", "role", "health", "intent", "class", "containers", "cpu", "memory"];
    if wide {
        headings.extend(["id", "incarnation", "failure domain", "labels", "runtimes", "agent"]);
    }
    table(&headings, rows)
}

fn labels(node: &v1::Node) -> Vec<String> {
    node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

fn shown(node: &v1::Node) -> String {
    let (has, used) = (node.capacity.unwrap_or_default(), node.assigned.unwrap_or_default());
    let amounts = |of: v1::Resources| format!("{} cpu, {} memory", cores(of.cpu_millis), memory(of.memory_bytes));
    let silent = if node.silent_ms == 0 { String::new() } else { format!(", unheard for {}", time(node.silent_ms)) };
    let cause = if node.fencing_cause.is_empty() { String::new() } else { format!(": {}", node.fencing_cause) };
    let reason = match node.fencing_class_reason.as_str() {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    let receipt = node.receipt.as_ref().map(|receipt| {
        let scope = if receipt.whole_node { "the whole node" } else { "only containers that stop on quorum loss" };
        format!(
            "{} for incarnation {}, revision {}, covers {scope}\n{}",
            word(receipt.kind().as_str_name(), "RECEIPT_KIND_"),
            receipt.incarnation,
            receipt.revision,
            receipt.text
        )
    });
    facts(&[
        ("name", format!("{} (@{})", node.name, node.id)),
        ("role", word(node.role().as_str_name(), "NODE_ROLE_")),
        ("health", format!("{}{silent}{cause}", health(node))),
        ("not fenced yet", node.fencing_held_back.clone()),
        ("needs your action", node.awaits_operator.clone()),
        (
            "flapping",
            match node.flapping {
                true => {
                    "it fell silent three times within an hour; other nodes of its role are preferred for two hours"
                        .to_owned()
                }
                false => String::new(),
            },
        ),
        ("intent", intent(node)),
        ("drain", drain::shown(node)),
        ("reboot", drain::reboot_shown(node)),
        ("receipt", receipt.unwrap_or_default()),
        ("fencing class", format!("{}{reason}", class(node))),
        ("containers", node.containers.to_string()),
        ("has", amounts(has)),
        ("assigned", amounts(used)),
        ("failure domain", node.failure_domain.clone()),
        ("labels", labels(node).join("\n")),
        ("runtimes", node.runtimes.join(", ")),
        ("runtimes refused", node.runtimes_refused.join("\n")),
        ("lease", if node.lease_ms == 0 { String::new() } else { time(node.lease_ms) }),
        ("incarnation", node.incarnation.to_string()),
        ("boot", node.boot_id.clone()),
        ("agent", agent(node)),
        ("machine", report::machine(node).join("\n")),
        ("storages", report::storages(node).join("\n")),
        (
            "templates missing",
            node.report.iter().flat_map(|it| &it.templates_missing).cloned().collect::<Vec<_>>().join(", "),
        ),
        ("published ports fail", report::faults(node)),
        ("cut off from", report::paths_cut(node)),
        ("bound here", bound(node)),
    ])
}

/// Describes the containers that will not fail over if the node is lost.
fn bound(node: &v1::Node) -> String {
    match node.containers_bound {
        0 => String::new(),
        some => format!("{} on local storages; these never fail over", count(some, "container")),
    }
}

fn agent(node: &v1::Node) -> String {
    match node.version_skew.as_str() {
        "" => node.agent_version.clone(),
        skew => format!("{}: {skew}", node.agent_version),
    }
}

/// A node for tests.
#[cfg(test)]
fn example() -> v1::Node {
    v1::Node {
        id: "n3".into(),
        name: "node-3".into(),
        role: v1::NodeRole::Standby as i32,
        intent: v1::NodeIntent::Draining as i32,
        health: v1::NodeHealth::Up as i32,
        fencing_class: v1::FencingClass::F1 as i32,
        fencing_class_reason: "no power switch".into(),
        capacity: Some(v1::Resources { cpu_millis: 4_000, memory_bytes: 4 << 30 }),
        assigned: Some(v1::Resources { cpu_millis: 1_250, memory_bytes: 3 << 29 }),
        incarnation: 2,
        containers: 2,
        drain: Some(v1::DrainProgress {
            left: 2,
            blockers: vec![v1::DrainBlocker {
                container: "db".into(),
                text: "no node has capacity".into(),
                remedy: String::new(),
            }],
            ..v1::DrainProgress::default()
        }),
        ..v1::Node::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_listed_with_what_they_have_left() {
        let text = listed(&[example()], false);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "NAME    ROLE     HEALTH  INTENT    CLASS  CONTAINERS  CPU       MEMORY",
                "node-3  standby  up      draining  F1     2           1.25 / 4  1.5 GiB / 4 GiB",
            ]
        );
        assert!(listed(&[example()], true).contains("INCARNATION"));
    }

    #[test]
    fn a_node_is_shown_with_receipt_class_and_what_blocks_its_drain() {
        let receipt = v1::Receipt {
            kind: v1::ReceiptKind::LeaseOver as i32,
            incarnation: 2,
            whole_node: false,
            text: "2 of 3 members".into(),
            revision: 77,
        };
        let fenced = v1::Node { health: v1::NodeHealth::Fenced as i32, receipt: Some(receipt), ..example() };
        let text = shown(&fenced);
        for line in [
            "health         fenced",
            "drain          2 containers left",
            "               db: no node has capacity",
            "receipt        lease-over for incarnation 2, revision 77, covers only containers that stop on quorum loss",
            "               2 of 3 members",
            "fencing class  F1: no power switch",
            "assigned       1.25 cpu, 1.5 GiB memory",
        ] {
            let found = text.lines().map(|it| it.replacen("   ", " ", 1)).any(|it| squeezed(&it) == squeezed(line));
            assert!(found, "{line:?} is not in\n{text}");
        }
        let finding = |fault: &str| v1::StorageFinding {
            storage: "shared".into(),
            usable: fault.is_empty(),
            fault: fault.into(),
            bytes_total: 8 << 30,
            bytes_free: 3 << 30,
            latency_ms: 10,
            areas: v1::AreaMethod::Copy.into(),
            ..v1::StorageFinding::default()
        };
        for (fault, says) in [
            ("", "storages shared: usable, 3 GiB free of 8 GiB, a write takes 10 ms, volumes by copy"),
            ("it hangs", "storages shared: lost: it hangs"),
        ] {
            let report = v1::NodeReport { storages: vec![finding(fault)], ..v1::NodeReport::default() };
            let text = shown(&v1::Node { report: Some(report), ..example() });
            assert!(squeezed(&text).contains(says), "{text}");
        }
        let bound = shown(&v1::Node { containers_bound: 2, ..example() });
        assert!(
            squeezed(&bound).contains("bound here 2 containers on local storages; these never fail over"),
            "{bound}"
        );
        assert!(!text.contains("labels") && !text.contains("needs your action"), "{text}");
        let fencing = v1::NodeHealth::Fencing as i32;
        let awaited = v1::Node { health: fencing, awaits_operator: "class F0: look at it".into(), ..example() };
        assert!(squeezed(&shown(&awaited)).contains("needs your action class F0: look at it"), "{}", shown(&awaited));
    }

    fn squeezed(text: &str) -> String {
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn what_keeps_a_drain_is_said_in_a_line() {
        assert_eq!(left(&example()), "2 containers left; db: no node has capacity");
        let silent = v1::Node { health: v1::NodeHealth::Suspect as i32, ..example() };
        assert!(left(&silent).contains("it is suspect"));
    }
}
