//! `member`: commands for one member of the control plane, addressed with `--server`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Subcommand;
use proto::v1;

use crate::commands::joining::Joining;
use crate::errors::CliError;
use crate::session::{Session, Wait};
use crate::{args, text};

#[derive(Subcommand)]
pub enum Member {
    /// Brings back a member that was quarantined because it lost data, under a new id
    Rejoin {
        /// Public API of the quarantined member [default: the one that --server names]. In an encrypted cluster, run the
        /// command as root on its machine instead
        #[arg(long, value_name = "HOST:PORT", value_parser = args::address)]
        member: Option<String>,
        /// Public API of a healthy member [default: the members that it remembers]
        #[arg(long, value_name = "HOST:PORT", value_parser = args::address)]
        via: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Enrols a new, empty member with the admission that `cluster add-member` printed; --server names the new member
    Enrol {
        /// File with the admission; - reads standard input
        admission: PathBuf,
    },
}

pub async fn run(session: &Session, command: Member) -> Result<()> {
    match command {
        Member::Rejoin { member, via, wait } => {
            let request = v1::RejoinRequest { request_id: session.client.request_id(), via: via.unwrap_or_default() };
            let its_own;
            let itself = match member {
                Some(member) => {
                    its_own = session.only(&member);
                    &its_own
                }
                None => {
                    session.ensure_one_server("the quarantined member")?;
                    &session.client
                }
            };
            let reply = itself.ask(request).await.context("rejoin")?;
            let v1::RejoinReply { old_member, member: id, learner, revision: admitted } = reply;
            let done = format!("the member has the new id @m{id}; @m{old_member} is never used again");
            let name = format!("@m{id}");
            let joining = Joining { name: &name, id, learner, admitted };
            let does = if wait.or(true) {
                joining.wait(session, itself).await.context(done.clone())?;
                format!("; it {}", joining.goal())
            } else {
                "; it is catching up".to_owned()
            };
            session.print("RejoinReply", &reply, || format!("{done}{does}"));
        }
        Member::Enrol { admission } => {
            session.ensure_one_server("the new member")?;
            let admission = Some(read("Admission", &admission)?);
            let request = v1::EnrolRequest { request_id: String::new(), admission };
            let reply = session.client.ask(request).await.context("enrol the member")?;
            session.print("EnrolReply", &reply, || format!("it is member @m{} and is catching up", reply.member));
        }
    }
    Ok(())
}

/// Reads a file with the JSON of a message in `quorate.v1`.
pub fn read<M: prost::Message + Default>(name: &str, path: &Path) -> Result<M> {
    let read = proto::rest::from_json(&format!("quorate.v1.{name}"), &text::read(path)?);
    read.map_err(CliError::usage).with_context(|| format!("read {}", path.display()))
}
