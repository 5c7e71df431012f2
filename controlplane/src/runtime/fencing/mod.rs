//! Runs the configured fence methods for a node whose `Fencing` entry is committed. A confirmation counts for exactly
//! that incarnation and boot. A method that fails is tried again while the fencing is open. Nothing here decides to
//! fence a node or powers a machine on.

mod command;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster::{BootId, Health, Incarnation, Node, NodeId};
use replica::Input;
use serde::Deserialize;
use tracing::{info, warn};

use super::handle::Handle;

/// First and longest wait between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A fence method of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Method {
    /// Name shown in fencing proofs.
    pub name: String,
    /// Names of the nodes that it can fence; empty for all.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// Program and arguments. No shell interprets them.
    pub command: Vec<String>,
    /// Time limit of one attempt.
    #[serde(default = "timeout_ms", alias = "timeout-ms")]
    pub timeout_ms: u64,
}

impl Method {
    fn fits(&self, node: &Node) -> bool {
        self.nodes.is_empty() || self.nodes.iter().any(|known| known == node.name.as_str())
    }
}

fn timeout_ms() -> u64 {
    20_000
}

/// The machine that a method has to power off.
#[derive(Clone, Debug)]
pub struct Target {
    pub node: NodeId,
    pub name: String,
    pub incarnation: Incarnation,
    pub boot: BootId,
}

/// The configured methods, and the incarnations that they are fencing.
#[derive(Clone)]
pub struct Fences {
    methods: Arc<[Method]>,
    at_work: Arc<Mutex<BTreeSet<(NodeId, Incarnation)>>>,
    tasks: tokio::runtime::Handle,
}

impl Fences {
    /// Warns if the programs will be denied something: that would show only at the first real outage.
    pub fn new(methods: Vec<Method>, tasks: tokio::runtime::Handle) -> Fences {
        let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let denied = command::denied(&text("/proc/self/status"), &text("/proc/self/mountinfo"));
        if !methods.is_empty() && !denied.is_empty() {
            let denied = denied.join("; ");
            warn!(
                denied,
                "fence programs run with the restrictions of this service and may fail; take them out of its unit"
            );
        }
        Fences { methods: methods.into(), at_work: Arc::default(), tasks }
    }

    pub fn has_method_for(&self, node: &Node) -> bool {
        self.methods.iter().any(|method| method.fits(node))
    }

    /// Starts the methods for `node`, unless they are running for this incarnation.
    pub fn begin(&self, node: Arc<Node>, incarnation: Incarnation, handle: Handle) {
        let name = node.name.as_str();
        let methods: Vec<Method> = self.methods.iter().filter(|method| method.fits(&node)).cloned().collect();
        let Some(boot) = node.health.boot().filter(|_| !methods.is_empty()) else { return };
        if !self.at_work().insert((node.id, incarnation)) {
            return;
        }
        let target = Target { node: node.id, name: name.to_owned(), incarnation, boot };
        let fences = self.clone();
        self.tasks.spawn(async move {
            fences.fence(&target, &methods, &handle).await;
            fences.at_work().remove(&(target.node, target.incarnation));
        });
    }

    /// Tries the methods in order until one confirms or this member no longer has to finish the fencing.
    async fn fence(&self, target: &Target, methods: &[Method], handle: &Handle) {
        let mut pause = PAUSE;
        while is_open(target, handle) {
            for method in methods {
                match command::run(method, target).await {
                    Ok(evidence) => {
                        info!(node = %target.node, incarnation = %target.incarnation, method = method.name, "fence confirmed");
                        handle.tell(Input::FenceConfirmed {
                            node: target.node,
                            incarnation: target.incarnation,
                            method: method.name.as_str().into(),
                            evidence: evidence.into(),
                        });
                        return;
                    }
                    Err(error) => {
                        warn!(node = target.name, method = method.name, %error, "fence method failed, trying again");
                    }
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn at_work(&self) -> std::sync::MutexGuard<'_, BTreeSet<(NodeId, Incarnation)>> {
        self.at_work.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this member leads, and the fencing of this incarnation is still open or containers wait for a stronger
/// proof.
fn is_open(target: &Target, handle: &Handle) -> bool {
    let view = handle.view();
    let Some((state, node)) = view.state.as_ref().and_then(|state| Some((state, state.node(target.node)?))) else {
        return false;
    };
    let is_awaited = match node.health {
        Health::Fencing { .. } => true,
        Health::Fenced { .. } => state.awaited(node.id).any(|awaited| awaited == target.incarnation),
        Health::Joined | Health::Up { .. } => false,
    };
    view.leads
        && is_awaited
        && (node.health.incarnation(), node.health.boot()) == (target.incarnation, Some(target.boot))
}
