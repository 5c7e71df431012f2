//! Follows changes of the members' addresses. A member reports its new address in its hellos, and the leader registers
//! it after it has found the member there. A copy of a member's machine reports nothing.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::{Command, Member, MemberId, Revision, SiteCommand, State, addresses};
use futures_util::future::join_all;
use proto::{Problem, chain, v1};
use tls::Fingerprint;
use tonic::Code;
use tracing::{error, info, warn};

use super::address;
use crate::config::Config;
use crate::encryption::hosts_of;
use crate::member::{ActiveMember, lacks_all};
use crate::private_file;
use crate::rpc::error::no_state;
use crate::runtime::{NewAddress, identify};

/// Interval of looks at the addresses of this machine, and at those that other members report.
const LOOK: Duration = Duration::from_secs(3);
/// Maximum number of addresses in one request.
const ADDRESSES_MAX: usize = 64;

pub(super) struct Readdressing {
    active: Arc<ActiveMember>,
    data_dir: PathBuf,
    advertise_peer: Option<String>,
    advertise_api: Option<String>,
}

impl Readdressing {
    pub fn new(active: Arc<ActiveMember>, config: &Config) -> Readdressing {
        let (advertise_peer, advertise_api) = (config.advertise_peer.clone(), config.advertise_api.clone());
        Readdressing { active, data_dir: config.data_dir.clone(), advertise_peer, advertise_api }
    }

    pub async fn run(self) {
        let (mut reported, mut saved) = (None, None);
        let (mut was_copy, credentials) = (false, &self.active.credentials);
        loop {
            let fingerprint = Fingerprint::read(&self.data_dir);
            // A running member stays what it is, so that a change of its cards cannot cost the cluster a vote.
            let is_copy = credentials.is_copy.load(Ordering::Relaxed)
                && fingerprint.as_ref().is_some_and(Fingerprint::shows_copy);
            credentials.is_copy.store(is_copy, Ordering::Relaxed);
            if is_copy && !std::mem::replace(&mut was_copy, true) {
                error!("{}", Fingerprint::text_of_a_copy());
            }
            let view = self.active.handle.view();
            let state = view.state.as_ref().filter(|_| view.has_replayed && !is_copy);
            if let Some((state, own)) = state.and_then(|state| Some((state, state.member(credentials.member)?))) {
                let present = self.present_address(own, state.revision(), fingerprint.as_ref());
                // An address from `reconnect` stays until this machine's own view changes.
                let change = present.clone().map(|new| (Arc::clone(&own.peer_address), new));
                if change != reported {
                    credentials.new_addresses.set(own, present);
                    reported = change;
                }
                if view.leader.is_some() && credentials.new_addresses.of(own).is_none() {
                    self.save_fingerprint(own, state.revision(), &mut saved).await;
                }
                if view.leads {
                    join_all(state.members().map(|member| self.register(member))).await;
                }
            }
            drop(view);
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Returns the address that this machine has in place of the registered one, if that is beyond doubt.
    fn present_address(&self, own: &Member, revision: Revision, before: Option<&Fingerprint>) -> Option<NewAddress> {
        if let Some(peer) = &self.advertise_peer {
            return (**peer != *own.peer_address).then(|| self.moved_to(own, peer.clone()));
        }
        let before = before.filter(|it| !it.has_address())?;
        // After a restart the state may lack its newest entries, and the last change of address with them.
        let was_registered = is_registered_at(own, before.address) || before.registered_at > revision.0;
        // An address that this machine never had is forwarded to it. Several addresses are an operator's choice.
        if !was_registered {
            return None;
        }
        let host = address::successor(&before.interface, before.address)?;
        Some(self.moved_to(own, address::at(&host.to_string(), own.peer_address.to_string())))
    }

    /// The API moves with the port for members, if both had the same host.
    fn moved_to(&self, own: &Member, peer: String) -> NewAddress {
        let shares_host = hosts_of(&own.api_address).any(|api| hosts_of(&own.peer_address).any(|peer| peer == api));
        let host = hosts_of(&peer).next().filter(|_| shares_host).unwrap_or_default();
        let api = self.advertise_api.clone().unwrap_or_else(|| address::at(&host, own.api_address.to_string()));
        NewAddress { peer: peer.into(), api: Some(api.into()) }
    }

    /// Saves the fingerprint once for each address and interface. `saved` is the last one.
    async fn save_fingerprint(&self, own: &Member, revision: Revision, saved: &mut Option<(IpAddr, String, bool)>) {
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let registered = hosts_of(&own.peer_address).find_map(|host| host.parse::<IpAddr>().ok());
        let local = |address: IpAddr| interfaces.iter().find(|it| it.ip() == address);
        let interface = match registered.and_then(local) {
            Some(interface) => interface,
            // The address is gone for now, and the fingerprint is the only proof that it was here.
            None if Fingerprint::read(&self.data_dir).is_some_and(|it| Some(it.address) == registered) => return,
            None if let Some(interface) = address::own_address().and_then(local) => interface,
            None => return,
        };
        let is_registered = is_registered_at(own, interface.ip());
        let present = Some((interface.ip(), interface.name.clone(), is_registered));
        if *saved == present {
            return;
        }
        *saved = present;
        let (folder, mut new) = (self.data_dir.clone(), Fingerprint::of_this_machine(interface.ip(), &interface.name));
        new.registered_at = if is_registered { revision.0 } else { 0 };
        let write = move || match Fingerprint::read(&folder) {
            Some(old) if old == new => Ok(()),
            _ => private_file::replace(&folder.join(Fingerprint::FILE), new.to_string().as_bytes()),
        };
        if let Err(failed) = super::blocking(write).await {
            warn!(error = %failed.source, "could not {} {}", failed.operation, failed.path);
        }
    }

    /// Registers the address that `member` reports, if it answers there and not at every registered one. Another process
    /// at a registered address is the original, of which the one that reports is a copy.
    async fn register(&self, member: &Member) {
        let Some(NewAddress { peer, api: Some(api) }) = self.active.credentials.new_addresses.of(member) else {
            return;
        };
        let (old, new) = tokio::join!(self.runs_at(member.id, &member.peer_address), self.runs_at(member.id, &peer));
        let Some(run) = new.into_iter().flatten().next() else { return };
        if old.iter().flatten().any(|other| *other != run) || old.iter().all(Option::is_some) {
            return;
        }
        let command = SiteCommand::SetMemberAddress { member: member.id, peer_address: peer, api_address: api };
        // After a failure the next look tries again.
        let _ = self.active.handle.propose(None, Command::Site(command)).await;
    }

    /// Returns for each of the addresses the run of the process that answers there as `member`.
    async fn runs_at(&self, member: MemberId, all: &str) -> Vec<Option<u64>> {
        let run = async |address| {
            let hello = identify(&self.active.credentials, &self.active.handle, address).await.ok()?;
            (hello.member == member.0).then_some(hello.run)
        };
        join_all(addresses(all).map(run)).await
    }

    /// Reports the present address of this machine, and looks for the other members at the given ones.
    pub async fn reconnect(&self, asked: v1::ReconnectRequest) -> Result<v1::ReconnectReply, Problem> {
        let (credentials, view) = (&self.active.credentials, self.active.handle.view());
        let state = view.state.as_ref().ok_or_else(no_state)?;
        let own = state.member(credentials.member).ok_or_else(no_state)?;
        if asked.addresses.len() > ADDRESSES_MAX {
            return Err(Problem::invalid("addresses", format!("are more than {ADDRESSES_MAX}")));
        }
        if credentials.is_copy.load(Ordering::Relaxed) && !asked.new_hardware {
            return Err(Problem::new(Code::FailedPrecondition, "cloned-machine", Fingerprint::text_of_a_copy()));
        }
        self.refuse_beside_original(own, &asked.addresses).await?;
        let new = self.chosen_address(own, &asked).await?;
        if asked.new_hardware {
            let _ = std::fs::remove_file(self.data_dir.join(Fingerprint::FILE));
            credentials.is_copy.store(false, Ordering::Relaxed);
        }
        let peer_address = new.as_ref().map_or(&own.peer_address, |new| &new.peer).to_string();
        if new.is_some() {
            info!(peer_address, "this member reports a new address");
            credentials.new_addresses.set(own, new);
        }
        let answers = join_all(asked.addresses.iter().map(|address| self.look_at(state, address))).await;
        Ok(v1::ReconnectReply { member: own.name.to_string(), peer_address, answers })
    }

    async fn refuse_beside_original(&self, own: &Member, given: &[String]) -> Result<(), Problem> {
        let all: Vec<&str> = addresses(&own.peer_address).chain(given.iter().map(String::as_str)).collect();
        let runs = self.runs_at(own.id, &all.join(",")).await;
        let is_other = |run: &Option<u64>| run.is_some_and(|run| run != self.active.credentials.run);
        let Some((address, _)) = all.iter().zip(&runs).find(|(_, run)| is_other(run)) else { return Ok(()) };
        let text = format!("member {} runs on another machine, at {address}, so this one is a clone", own.name);
        let hint = "to add this machine, empty /var/lib/quorate, restart the services, and join it under another name";
        Err(Problem::new(Code::FailedPrecondition, "cloned-machine", text).hint(hint))
    }

    /// Returns `None` if the registered address may still be right.
    async fn chosen_address(&self, own: &Member, asked: &v1::ReconnectRequest) -> Result<Option<NewAddress>, Problem> {
        let first = addresses(&own.peer_address).next().unwrap_or_default().to_owned();
        if !asked.host.is_empty() {
            if !tls::is_certifiable(asked.host.trim_matches(['[', ']'])) {
                return Err(Problem::invalid("host", "is neither an address nor a host name"));
            }
            return Ok(Some(self.moved_to(own, address::at(&asked.host, first))));
        }
        if let Some(peer) = &self.advertise_peer {
            return Ok(Some(self.moved_to(own, peer.clone())));
        }
        let present: Vec<IpAddr> = if_addrs::get_if_addrs().unwrap_or_default().iter().map(|it| it.ip()).collect();
        if !lacks_all(&own.peer_address, &present) {
            return Ok(None);
        }
        let others = asked.addresses.clone();
        let host = super::blocking(move || {
            let others = others.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
            let on_route = others.filter_map(tls::source_address).find(|own| !own.is_loopback());
            on_route.or_else(address::own_address).ok_or(())
        });
        let host = host.await.map_err(|()| {
            Problem::new(Code::FailedPrecondition, "no-address", "this machine has no route to the others")
                .hint("name the address at which they reach it with --address")
        })?;
        Ok(Some(self.moved_to(own, address::at(&host.to_string(), first))))
    }

    async fn look_at(&self, state: &State, address: &str) -> v1::AddressAnswer {
        let answer = v1::AddressAnswer { address: address.to_owned(), ..v1::AddressAnswer::default() };
        match identify(&self.active.credentials, &self.active.handle, address).await {
            Ok(hello) => {
                self.active.credentials.note_address(&hello, Some(state), Some(address));
                let member = state.member(MemberId(hello.member)).map(|member| member.name.to_string());
                v1::AddressAnswer { member: member.unwrap_or_default(), ..answer }
            }
            Err(error) => v1::AddressAnswer { fault: chain(&error), ..answer },
        }
    }
}

/// Whether `address` is the only host under which `member` is registered.
fn is_registered_at(member: &Member, address: IpAddr) -> bool {
    hosts_of(&member.peer_address).eq([address.to_string()])
}
