//! The part of `storage add` and `storage set` that concerns the encryption of mirrors.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::methods::Ask;
use proto::v1;

use super::copies::{name_of, storage};
use crate::errors::CliError;
use crate::output::escaped;
use crate::session::{Awaited, Session, WaitStatus};

/// Time for which the switch of all volumes is waited for, unless `--timeout` is given.
const SWITCHED_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The settings for encryption that a command gives.
#[derive(Default)]
pub struct Encryption {
    encrypt: Option<bool>,
    has_networks: Option<bool>,
}

/// Parses a list of subnets, or `none`.
pub fn networks(text: &str) -> Result<v1::MirrorNetworks, String> {
    if ["none", "off"].contains(&text.trim().to_lowercase().as_str()) {
        return Ok(v1::MirrorNetworks::default());
    }
    let mut subnets = Vec::new();
    for word in text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|word| !word.is_empty()) {
        let subnet: cluster::Subnet = word.parse().map_err(|error| format!("{word:?} {error}"))?;
        subnets.push(subnet.to_string());
    }
    if subnets.is_empty() {
        return Err("give a subnet such as 10.1.0.0/24, or `none`".to_owned());
    }
    Ok(v1::MirrorNetworks { subnets })
}

impl Encryption {
    pub fn of(settings: &v1::StorageSettings) -> Encryption {
        Encryption {
            encrypt: settings.encrypt,
            has_networks: settings.networks.as_ref().map(|it| !it.subnets.is_empty()),
        }
    }

    /// Sends a request that has these settings for the storage `name`.
    pub async fn order<A>(&self, session: &Session, name: &str, request: A, doing: &str) -> Result<v1::Change>
    where
        A: Ask<Reply = v1::Change>,
    {
        if self.encrypt.is_none() && self.has_networks.is_none() {
            return session.order(request, doing).await;
        }
        // The nodes try the tunnel meanwhile.
        let change = session.client.ask_slowly(request).await.with_context(|| doing.to_owned())?;

        // Older members pass over settings that they do not know.
        let now = storage(session, name).await?.settings.unwrap_or_default();
        let is_missing = self.encrypt == Some(true) && now.encrypt.is_none()
            || self.has_networks == Some(true) && now.networks.is_none();
        if is_missing {
            let text = format!("storage {name} is not encrypted, because the members run an older version");
            bail!(CliError::refused(text, "upgrade all members and agents, and repeat the command"));
        }
        Ok(change)
    }

    /// Waits until every volume has switched, and those that have begun to are whole again.
    pub async fn await_volumes(&self, session: &Session, name: &str, from: u64) -> Result<()> {
        let Some(encrypt) = self.encrypt else { return Ok(()) };
        let awaited = Awaited {
            what: "switching the volumes".to_owned(),
            next: format!("it goes on; `quoratectl storage show {name}` shows how far it is"),
            patience: SWITCHED_WITHIN,
            from,
            about: v1::EventFilter { kinds: vec!["mirror-switched".to_owned()], ..Default::default() },
        };
        let switched = session.until(awaited, async || {
            let v1::Storage { settings, mirrors, .. } = storage(session, name).await?;
            let is_wanted = settings.unwrap_or_default().encrypt() == encrypt;
            ensure!(is_wanted, "somebody has changed the setting of storage {name} back");

            let done = mirrors.iter().filter(|mirror| mirror.encrypted == encrypt).count();
            let behind = mirrors.iter().find(|mirror| mirror.copies.len() == 2 && !mirror.alarm.is_empty());
            let progress = format!("{done}/{}", mirrors.len());
            Ok(match behind {
                Some(mirror) => WaitStatus::NotYet(format!("{progress}; {}", mirror.alarm)),
                None => match mirrors.iter().find(|mirror| mirror.encrypted != encrypt) {
                    Some(next) => WaitStatus::NotYet(format!("{progress}; {} waits for its turn", name_of(next))),
                    None => WaitStatus::Reached(()),
                },
            })
        });
        switched.await
    }
}

/// Encrypts a new mirror if its nodes pass the trial, and otherwise says why not. Returns the storage as it is then.
pub async fn turn_on_if_possible(session: &Session, added: v1::Storage) -> v1::Storage {
    let name = &added.name;
    let turn_on = async {
        // Nodes that join later may be behind a firewall, which one node alone cannot show.
        ensure!(added.nodes_usable >= 2, "fewer than two nodes can use it, so its tunnel cannot be tried");
        let settings = v1::StorageSettings { encrypt: Some(true), ..Default::default() };
        let wanted = Encryption::of(&settings);
        let request =
            v1::UpdateStorageRequest { request_id: String::new(), storage: name.clone(), settings: Some(settings) };
        wanted.order(session, name, request, "encrypt it").await?;
        storage(session, name).await
    };
    match turn_on.await {
        Ok(encrypted) => encrypted,
        Err(error) => {
            eprintln!(
                "note: the traffic of storage {name} is NOT encrypted: {}; `quoratectl storage set {name} --encrypt on` \
                 tries again",
                escaped(&error.root_cause().to_string())
            );
            added
        }
    }
}

#[cfg(test)]
mod tests {
    use super::networks;

    #[test]
    fn subnets_are_read_as_people_type_them() {
        let read = |text| networks(text).map(|it| it.subnets.join(" "));
        assert_eq!(read(" 10.1.0.0/24, FD01::/64,\r\n"), Ok("10.1.0.0/24 fd01::/64".to_owned()));
        assert_eq!(read("None"), Ok(String::new()));
        assert!(read("10.1.0.7/24").is_err_and(|error| error.contains("10.1.0.0/24 is the subnet")));
        assert!(read("").is_err() && read("eth1").is_err());
    }
}
