//! Changes the networks of a container so that its interfaces keep their names. Its firewall rules refer to those.

use cluster::interface_names;
use proto::v1::NetworkAttachment;

/// Fills in the options that `given` omits, for each network that stays in its place.
pub(super) fn keep_options(given: &mut [NetworkAttachment], before: &[NetworkAttachment]) {
    for (new, old) in given.iter_mut().zip(before).filter(|(new, old)| new.network == old.network) {
        let NetworkAttachment { network: _, address: _, mac, interface, gateway, client_id, name_servers } = new;
        if name_servers.is_empty() {
            name_servers.clone_from(&old.name_servers);
        }
        let options =
            [(mac, &old.mac), (interface, &old.interface), (gateway, &old.gateway), (client_id, &old.client_id)];
        for (option, former) in options.into_iter().filter(|(option, _)| option.is_empty()) {
            option.clone_from(former);
        }
    }
}

/// A network that is both removed and added keeps its place, and so the default route.
pub(super) fn changed(
    before: Vec<NetworkAttachment>,
    removed: &[String],
    mut added: Vec<NetworkAttachment>,
) -> Vec<NetworkAttachment> {
    let names = |list: &[NetworkAttachment]| interface_names(list.iter().map(|it| &*it.interface));
    let mut after = Vec::new();
    for (name, mut attachment) in names(&before).into_iter().zip(before) {
        if removed.contains(&attachment.network) {
            let Some(place) = added.iter().position(|it| it.network == attachment.network) else { continue };
            attachment = added.remove(place);
        }
        let place = after.len();
        after.push(attachment);
        if after[place].interface.is_empty() && names(&after)[place] != name {
            after[place].interface = name;
        }
    }
    after.extend(added);
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<NetworkAttachment> {
        text.split_whitespace().map(|it| crate::args::attachment(it).expect("a network")).collect()
    }

    #[test]
    fn interfaces_that_stay_keep_their_names() {
        for (before, added, after) in [
            ("lan wan", "", "wan,interface=eth1"),
            ("wan lan", "dmz", "wan dmz"),
            ("lan wan", "lan=10.0.0.3", "lan=10.0.0.3 wan"),
            ("lan wan six,interface=eth0", "", "wan,interface=eth1 six,interface=eth0"),
        ] {
            assert_eq!(changed(list(before), &["lan".to_owned()], list(added)), list(after));
        }
    }

    #[test]
    fn new_address_keeps_the_other_options() {
        let mut given = list("lan=10.0.0.3,gateway=none dmz");
        keep_options(&mut given, &list("lan,mac=fe:00:00:00:00:01,gateway=10.0.0.9 wan,interface=out"));
        assert_eq!(given, list("lan=10.0.0.3,mac=fe:00:00:00:00:01,gateway=none dmz"));
    }
}
