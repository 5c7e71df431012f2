//! Finds out which container runtimes work here by using them: each runs a throw-away container in the namespace for
//! proofs.
//! In: the run directory of a living guard. Out: the runtimes that work, best first, and for the others the exact
//! reason. Versions are not compared.
//! Also knows which containers a runtime cannot run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use cluster::agent::WantedSpec;
use guard::starter::{Action, Client, Label, StarterError};
use serde::Deserialize;

use super::Runtime;
use super::oci::OciRuntime;
use super::process::ProcessRuntime;
use crate::host::error::DriverError;
use crate::host::programs;
use crate::host::starters::Starters;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuntimeChoice {
    /// The first that works of crun, runc and process.
    #[default]
    Auto,
    Crun,
    Runc,
    /// Plain processes in namespaces of their own; needs no root.
    Process,
}

/// Reason why a runtime does not work here.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeFault {
    #[error(
        "there is no program {name} in {path:?} or in the system directories: install it (on Debian `apt-get install \
         {name}`), or start the agent with another --runtime"
    )]
    Missing { name: &'static str, path: String },
    /// The runtime's own message.
    #[error("{0}")]
    Refused(String),
    #[error("ended with code {0} and printed nothing")]
    Silent(i32),
    #[error("a test process ended with code {0}")]
    Process(i32),
    #[error(transparent)]
    Starter(#[from] StarterError),
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// Reason why a runtime cannot run a container.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsuited {
    #[error("it has no command, and its template has no init that runtime {0} could start")]
    NoProgram(&'static str),
    #[error("{0}, which runtime process does not support; this node needs crun or runc")]
    NeedsOci(&'static str),
    #[error("it has shared disks, which need crun or runc, and an agent that runs as root")]
    Disks,
}

/// Runtimes of this node, in order of preference.
#[derive(Default)]
pub struct Probed {
    pub runtimes: Vec<Arc<dyn Runtime>>,
    /// Those that do not work, by name.
    pub refused: Vec<(&'static str, RuntimeFault)>,
}

/// Tries the runtimes that `choice` allows. Programs are looked for in `path`, which has the form of the variable `PATH`.
pub fn probe(starters: &Arc<Starters>, choice: RuntimeChoice, path: &str) -> Probed {
    let oci = |name| -> Result<Arc<dyn Runtime>, RuntimeFault> {
        let program =
            programs::find_in(name, path).ok_or_else(|| RuntimeFault::Missing { name, path: path.to_owned() })?;
        let runtime = OciRuntime::new(name, program, Arc::clone(starters));
        runtime.prove()?;
        Ok(Arc::new(runtime))
    };
    let mut probed = Probed::default();
    let all = [(RuntimeChoice::Crun, "crun"), (RuntimeChoice::Runc, "runc"), (RuntimeChoice::Process, "process")];
    for (kind, name) in all.into_iter().filter(|(kind, _)| [*kind, RuntimeChoice::Auto].contains(&choice)) {
        let tried = match kind {
            RuntimeChoice::Process => {
                prove_process(starters.run_dir()).map(|()| Arc::new(ProcessRuntime::new(Arc::clone(starters))) as _)
            }
            _ => oci(name),
        };
        match tried {
            Ok(runtime) => probed.runtimes.push(runtime),
            Err(fault) => probed.refused.push((name, fault)),
        }
    }
    probed
}

/// Whether this node can run containers with the privileges of a system. Logs the reason if not.
pub fn runs_systems(choice: RuntimeChoice) -> bool {
    if choice == RuntimeChoice::Process || ["crun", "runc"].iter().all(|name| programs::find(name).is_none()) {
        return false;
    }
    if programs::find("lxcfs").is_none() {
        tracing::warn!("lxcfs is not installed, so systems on this node see its memory and load instead of their own");
    }
    let possible = super::oci::privileges::possible();
    possible
        .inspect_err(|reason| tracing::warn!(%reason, "this node runs no containers with privileges system"))
        .is_ok()
}

/// Runs a throw-away process in the namespace for proofs.
fn prove_process(run_dir: &Path) -> Result<(), RuntimeFault> {
    let mut client = Client::connect(run_dir, guard::Policy::Stop, 0)?;
    let action = Action::Exec {
        argv: vec!["/bin/true".into()],
        env: Vec::new(),
        cwd: "/".into(),
        log: None,
        isolate: Some("proof".into()),
    };
    match client.run(Label::default(), action, Duration::from_secs(10))? {
        0 => Ok(()),
        code => Err(RuntimeFault::Process(code)),
    }
}

/// Checks that the runtime can do what the container needs. The runtime `process` has no root file system of its own:
/// so no init, no layers, no network, no users.
pub fn suits(runtime: &dyn Runtime, spec: &WantedSpec) -> Result<(), Unsuited> {
    let is_process = runtime.name() == "process";
    let needs_oci = |is_so: bool, what| if is_so && is_process { Err(Unsuited::NeedsOci(what)) } else { Ok(()) };
    if spec.command().is_none() && !spec.is_rescue() && (is_process || spec.template.path.is_empty()) {
        return Err(Unsuited::NoProgram(runtime.name()));
    }
    needs_oci(!spec.interfaces.is_empty(), "it has networks")?;
    needs_oci(!spec.spec.user.is_empty() && !spec.is_rescue(), "it has a user")?;
    needs_oci(spec.spec.has_own_users(), "it needs a user namespace")?;
    needs_oci(spec.storage.kind.has_sizes() && !spec.storage.kind.has_devices(), "its storage is of kind loop")?;
    if !spec.disks.is_empty() && (is_process || !rustix::process::geteuid().is_root()) {
        return Err(Unsuited::Disks);
    }
    needs_oci(!spec.applications.is_empty(), "it has application templates")
}
