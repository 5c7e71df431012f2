//! Gives one order to several containers, one after the other. A failure is reported, and the next container follows.

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::Target;
use crate::commands::plan::Planning;
use crate::errors::{self, CliError, Exited};
use crate::output::{Format, emit};
use crate::session::{Session, Wait};

#[derive(Args)]
pub struct Targets {
    /// Names of the containers, or @IDs; they take their turns in this order, also after a failure
    #[arg(id = "container", value_name = "CONTAINER", required = true)]
    containers: Vec<String>,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    planning: Planning,
}

impl Targets {
    /// Errs unless each of several names is a container. A word too many, as in `container delete web monday`, must not
    /// cost the container before it.
    pub(super) async fn ensure_known(&self, session: &Session) -> Result<()> {
        for container in self.containers.iter().filter(|_| self.containers.len() > 1) {
            super::get(session, container).await.context("nothing was deleted")?;
        }
        Ok(())
    }

    /// Calls `order` for each container. Errs with the exit code of the first failure.
    pub(super) async fn each(self, session: &Session, order: impl AsyncFn(Target) -> Result<()>) -> Result<()> {
        let Targets { containers, wait, planning } = self;
        let order = |container: &String| {
            Box::pin(order(Target { container: container.clone(), wait, planning: planning.clone() }))
        };
        if let [only] = &containers[..] {
            return order(only).await;
        }
        // A request id and a plan each stand for one change.
        ensure!(
            !session.repeats() && !planning.is_asked_for(),
            CliError::usage("--plan, --as-planned and --request-id are for one container; name only one")
        );
        let mut first_code = None;
        for container in &containers {
            let is_yaml = session.format == Format::Yaml;
            if is_yaml {
                emit("---");
            }
            if let Err(error) = order(container).await {
                if is_yaml {
                    eprintln!("---");
                }
                first_code.get_or_insert(errors::report(&error, session.format));
            }
        }
        first_code.map_or(Ok(()), |code| Err(Exited(code.into()).into()))
    }
}
