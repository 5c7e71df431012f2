//! Reads /etc/network/interfaces and the files that it includes, for ifupdown and its relatives.

use super::{DhcpClient, Profile, Texts, VENET, in_folder, is_default_route, lines};

/// Words that begin a stanza, beside those that begin with `allow-`.
const STANZAS: [&str; 6] = ["auto", "iface", "mapping", "rename", "source", "source-directory"];
const HOOKS: [&str; 6] = ["pre-up", "up", "post-up", "pre-down", "down", "post-down"];

pub fn profiles(files: &Texts) -> Vec<Profile> {
    let (mut profiles, mut waiting, mut done) = (Vec::new(), vec!["etc/network/interfaces"], Vec::new());
    while let Some(path) = waiting.pop() {
        let Some(text) = files.get(path).filter(|_| !done.contains(&path)) else { continue };
        done.push(path);
        let text = text.replace("\\\n", " ");
        let lines: Vec<Vec<&str>> = lines(&text)
            .map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')).collect())
            .collect();
        for stanza in lines.chunk_by(|_, next| !STANZAS.contains(&next[0]) && !next[0].starts_with("allow-")) {
            match &stanza[0][..] {
                ["iface", name, method @ ..] => read(method, &stanza[1..], Profile::named(&mut profiles, name, path)),
                ["source", pattern] => waiting.extend(included(files, path, pattern)),
                ["source-directory", folder] => {
                    let all = included(files, path, &format!("{}/*", folder.trim_end_matches('/')));
                    waiting.extend(all.into_iter().filter(|path| std::path::Path::new(path).extension().is_none()));
                }
                _ => {}
            }
        }
    }
    profiles
}

/// Returns the files that `pattern` names in the file `from`. Its last part may have one `*`.
fn included<'a>(files: &'a Texts, from: &str, pattern: &str) -> Vec<&'a str> {
    let parent = |path: &str| path.rsplit_once('/').unwrap_or_default().0.to_owned();
    let pattern = pattern.strip_prefix('/').map_or_else(|| format!("{}/{pattern}", parent(from)), str::to_owned);
    let fits = |path: &&str| {
        pattern.split_once('*').map_or(*path == pattern, |(start, end)| path.starts_with(start) && path.ends_with(end))
    };
    in_folder(files, &parent(&pattern), "").into_iter().map(|(path, _)| path).filter(fits).collect()
}

fn read(method: &[&str], options: &[Vec<&str>], profile: &mut Profile) {
    let values = |key: &'static str| {
        options.iter().filter(move |line| line[0] == key).flat_map(|line| line[1..].iter().copied())
    };
    if method == ["inet", "dhcp"] || values("use").any(|it| it == "dhcp") {
        profile.addressing.asks_dhcp = true;
        if values("client").next().is_none() {
            profile.client = DhcpClient::OfIfupdown;
        }
    }
    profile.addressing.has_automatic_ipv6 |= matches!(method, ["inet6", "auto" | "dhcp"]);
    if matches!(method, [] | [_] | [_, "static"]) {
        values("address")
            .for_each(|address| profile.add_address(address, values("netmask").next().unwrap_or_default()));
        values("gateway").for_each(|gateway| profile.add_gateway(gateway));
    }
    for hook in options.iter().filter(|line| ["up", "post-up"].contains(&line[0])) {
        profile.add_route(hook);
    }
    let hooks = options.iter().filter(|line| HOOKS.contains(&line[0]) && !only_connects(&line[1..]));
    profile.hooks.extend(hooks.map(|line| line.join(" ")));
    if let Some(mac) = values("hwaddress").find(|word| *word != "ether") {
        mac.clone_into(&mut profile.assigned_mac);
    }
    profile.search_domains.extend(values("dns-domain").chain(values("dns-search")).map(str::to_owned));
    profile.name_servers.extend(values("dns-nameservers").chain(values("dns-nameserver")).map(str::to_owned));
}

/// Whether a command only sets the addresses of venet0 or a default route, as those that vzctl writes do.
fn only_connects(command: &[&str]) -> bool {
    let is_single = !command.iter().any(|word| word.contains([';', '&', '|']));
    let sets_gateway = command.iter().any(|word| is_default_route(word)) && !command.contains(&"table");
    match command {
        ["ifconfig", VENET, ..] | ["ip", "addr", .., VENET] => is_single,
        ["ip" | "route", ..] => is_single && sets_gateway,
        _ => false,
    }
}
