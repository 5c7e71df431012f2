//! Sends the heartbeats of many nodes to one member, from a process of its own: one process may not hold as many
//! connections as ten thousand nodes have to three members, and a slow member must not delay the others.
//!
//! Reads one line of JSON for each node, orders such as `measure`, then `end`. Prints one line at the end, [`Heard`].

use std::cell::RefCell;
use std::io::{BufRead, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cluster::agent::Heartbeat;
use cluster::{BootId, Generation, Incarnation, Moment, NodeId, Profile};
use proto::wire::{self, heartbeat_down, heartbeat_reply};
use serde::{Deserialize, Serialize};
use tls::Connector;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::MissedTickBehavior;

use super::Sample;
use super::heartbeat_stream::Line;

const EVERY: Duration = Duration::from_secs(1);
/// Pause before a stream is opened again that was refused because the member did not know the node yet.
const AGAIN: Duration = Duration::from_millis(50);
const UNKNOWN_MAX: usize = 20;

/// A simulated node: what opens its streams and what its heartbeats say.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Node {
    pub cluster: u128,
    pub generation: u64,
    pub node: u64,
    pub secret: Vec<u8>,
    pub incarnation: u64,
}

impl Node {
    pub fn hello(&self) -> wire::AgentHello {
        wire::AgentHello {
            cluster: self.cluster.to_be_bytes().to_vec().into(),
            generation: self.generation,
            node: self.node,
            secret: self.secret.clone().into(),
            feature_level: proto::FEATURE_LEVEL,
            generation_id: Default::default(),
        }
    }

    pub fn boot(&self) -> BootId {
        BootId(u128::from(self.node))
    }
}

/// Answers that arrived during the measurement.
#[derive(Default, Serialize, Deserialize)]
pub struct Heard {
    pub sample: Sample,
    pub refused: usize,
    /// Time until each node had an answer again, after all had reconnected at once.
    pub back: Sample,
    #[serde(skip)]
    measured: bool,
}

/// The process, as the measuring one sees it. It ends when this is dropped.
pub struct Crowd {
    child: Child,
    orders: ChildStdin,
}

impl Crowd {
    /// `authority` is the key of the cluster's authority in hexadecimal digits; empty for plain connections.
    pub fn start(member: &str, authority: &str) -> Result<Crowd> {
        let program = std::env::current_exe().context("find this program")?;
        let mut command = Command::new(program);
        let mut child = command
            .args(["crowd", member, authority])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start a process for the nodes")?;
        let orders = child.stdin.take().expect("it is piped");
        Ok(Crowd { child, orders })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn add(&mut self, node: &Node) -> Result<()> {
        let node = serde_json::to_string(node)?;
        self.say(&node)
    }

    pub fn measure(&mut self) -> Result<()> {
        self.say("measure")
    }

    /// Has all nodes connect again at the same moment.
    pub fn reconnect(&mut self) -> Result<()> {
        self.say("reconnect")
    }

    pub fn end(mut self) -> Result<Heard> {
        self.say("end")?;
        let mut said = String::new();
        self.child.stdout.take().expect("it is piped").read_to_string(&mut said)?;
        serde_json::from_str(&said).context("the process of the nodes ended early; above stands why")
    }

    fn say(&mut self, order: &str) -> Result<()> {
        writeln!(self.orders, "{order}").context("the process of the nodes is gone; above stands why")
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        // The process may be gone already. Nothing of it is left when this returns.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The body of the process: sends heartbeats for every node it is given until it is told to end.
pub async fn beat(member: &str, authority: &str) -> Result<Heard> {
    let connector = super::connector(authority)?;
    let reconnects = watch::Sender::new(None);
    let (give, mut orders) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let lines = std::io::stdin().lock().lines();
        // The receiver is gone when the process ends.
        lines.map_while(Result::ok).try_for_each(|line| give.send(line)).ok()
    });
    let heard = Rc::new(RefCell::new(Heard::default()));
    let shared = Rc::clone(&heard);
    let over = async {
        let mut nodes: JoinSet<Result<()>> = JoinSet::new();
        loop {
            tokio::select! {
                order = orders.recv() => match order.context("nobody measures any more")?.as_str() {
                    "measure" => shared.borrow_mut().measured = true,
                    "reconnect" => drop(reconnects.send_replace(Some(Instant::now()))),
                    "end" => return anyhow::Ok(()),
                    node => {
                        let node: Node = serde_json::from_str(node).context("a node as JSON")?;
                        let place = HeartbeatTarget { member: member.to_owned(), connector: connector.clone(), reconnects: reconnects.subscribe() };
                        nodes.spawn_local(one(place, node, Rc::clone(&shared)));
                    }
                },
                Some(ended) = nodes.join_next() => {
                    ended??;
                    bail!("a node fell silent");
                }
            }
        }
    };
    LocalSet::new().run_until(over).await?;
    Ok(heard.take())
}

/// Where a node sends its heartbeats.
struct HeartbeatTarget {
    member: String,
    connector: Connector,
    /// When all nodes should connect again.
    reconnects: watch::Receiver<Option<Instant>>,
}

/// Sends the heartbeats of one node for ever, one a second. Those of different nodes are spread over the second.
async fn one(place: HeartbeatTarget, node: Node, heard: Rc<RefCell<Heard>>) -> Result<()> {
    let HeartbeatTarget { member, connector, mut reconnects } = place;
    let mut line = Line::open(&connector, &member, node.hello()).await?;
    let mut lost: Option<Instant> = None;
    let mut unknown = 0;
    let offset = EVERY.mul_f64((node.node * 617 % 1_000) as f64 / 1_000.0);
    let mut tick = tokio::time::interval_at(tokio::time::Instant::now() + offset, EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for sequence in 1_u64.. {
        // The first one is sent at once, because the member already expects to hear the node.
        if sequence > 1 {
            tokio::select! {
                _ = tick.tick() => {}
                changed = reconnects.changed() => {
                    changed.context("nobody measures any more")?;
                    lost = *reconnects.borrow_and_update();
                    line = Line::open(&connector, &member, node.hello()).await?;
                }
            }
        }
        let heartbeat = Heartbeat {
            generation: Generation::numbered(node.generation),
            node: NodeId(node.node),
            incarnation: Incarnation(node.incarnation),
            boot: node.boot(),
            terms: Profile::Default.terms(),
            sequence,
            sent_at: Moment(sequence),
        };
        let sent = Instant::now();
        let answer = line.beat((&heartbeat).into()).await.with_context(|| format!("node {} at {member}", node.node))?;
        let reply = match answer {
            heartbeat_down::Message::Reply(reply) => reply,
            // The follower has not applied the node's joining yet. Agents try again too.
            heartbeat_down::Message::Refused(refused) if refused.reason == "unknown-node" && unknown < UNKNOWN_MAX => {
                unknown += 1;
                tokio::time::sleep(AGAIN).await;
                line = Line::open(&connector, &member, node.hello()).await?;
                continue;
            }
            heartbeat_down::Message::Refused(refused) => bail!("the member refused the stream: {}", refused.text),
        };
        let mut heard = heard.borrow_mut();
        if let Some(lost) = lost.take() {
            heard.back.add(lost.elapsed());
        } else if heard.measured {
            heard.sample.add(sent.elapsed());
            let acknowledged = matches!(reply.answer, Some(heartbeat_reply::Answer::Acknowledged(_)));
            heard.refused += usize::from(!acknowledged);
        }
    }
    Ok(())
}
