//! Host name and name resolution of a container: the files hosts, hostname and resolv.conf in its volume. Its
//! own changes to the first two stay, except that a copy gets its own name. A system has these two
//! in its own file system, see `identity`.
//! In: its name, the DNS servers of its networks, or else those of this node. Out: mounts for the bundle.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use cluster::NAME_SERVERS_MAX;
use cluster::agent::Interface;
use oci_spec::OciSpecError;
use oci_spec::runtime::{Mount, MountBuilder};

use crate::host::error::DriverError;
use crate::host::files::{make_folder, write_readable};
use crate::storage::volume::{Volume, last_start};

/// Files with this node's DNS servers. If the node asks itself, the first one has the servers behind that, because
/// containers cannot reach the node's loopback.
const SERVERS: [&str; 2] = ["/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"];
/// The address of the container's own name in /etc/hosts, as in Debian.
const OWN_ADDRESS: &str = "127.0.1.1";

/// Writes missing files, and resolv.conf at every start. Mounts them from our own folder, as the runtime sees it. Without
/// a `hostname` that is resolv.conf alone. Without `interfaces` that file is left out, which needs no room.
pub(super) fn mounts(
    volume: &Volume,
    found_at: &Path,
    hostname: Option<&str>,
    interfaces: Option<&[Interface]>,
) -> Result<Vec<Mount>, DriverError> {
    let folder = last_start::folder(volume);
    make_folder(&folder, 0o755).map_err(DriverError::io("create directory", &folder))?;
    let named = hostname.map(|hostname| {
        let former = last_start::read(volume).map(|started| started.name).filter(|former| former != hostname);
        let keeps = if former.is_some() { Keeps::NothingOnce } else { Keeps::WhatIsThere };
        let kept = former.and_then(|former| Some(renamed(&fs::read(folder.join("hosts")).ok()?, &former, hostname)));
        let hosts = kept.unwrap_or_else(|| hosts(hostname).into_bytes());
        [("hosts", hosts, keeps), ("hostname", format!("{hostname}\n").into_bytes(), keeps)]
    });
    let mut mounts = Vec::new();
    for (name, text, keeps) in
        named.into_iter().flatten().chain(interfaces.map(|it| ("resolv.conf", resolver(it), Keeps::Nothing)))
    {
        // On NFS, replacing a file would wait for a lost node that has read it. So each content has a file of its own.
        let file = match keeps {
            Keeps::Nothing if guard::nfs::is_nfs(&folder) => format!("{name}.{:08x}", guard::cgroup::fold(&text)),
            _ => name.to_owned(),
        };
        let path = folder.join(&file);
        let is_due = match keeps {
            Keeps::WhatIsThere => !path.exists(),
            // An unchanged file is not written, so that a full storage does not prevent a start.
            Keeps::Nothing | Keeps::NothingOnce => fs::read(&path).ok().as_ref() != Some(&text),
        };
        if is_due {
            write_readable(&path, &text).map_err(DriverError::io("write", &path))?;
        }
        let failed = |error: OciSpecError| DriverError::io("describe", &path)(io::Error::other(error));
        mounts.push(bind(&found_at.join("etc").join(file), name).map_err(failed)?);
    }
    Ok(mounts)
}

/// Content of /etc/hosts.
pub(super) fn hosts(hostname: &str) -> String {
    format!("127.0.0.1\tlocalhost\n{OWN_ADDRESS}\t{hostname}\n::1\tlocalhost ip6-localhost ip6-loopback\n")
}

/// Returns /etc/hosts for a copy: `name` takes the place of `former` at the container's own address. All else stays.
pub(super) fn renamed(hosts: &[u8], former: &str, name: &str) -> Vec<u8> {
    let rename = |word: &str| match word.strip_prefix(former) {
        Some(rest) if rest.trim().is_empty() || rest.starts_with('.') => format!("{name}{rest}"),
        _ => word.to_owned(),
    };
    let line = |line: &[u8]| match own_line(line) {
        Some(line) => line.split_inclusive(char::is_whitespace).map(rename).collect::<String>().into_bytes(),
        None => line.to_vec(),
    };
    let mut hosts: Vec<u8> = hosts.split_inclusive(|byte| *byte == b'\n').flat_map(line).collect();
    if !own_names(&hosts).any(|known| known == name) {
        hosts.extend(hosts.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        hosts.extend(format!("{OWN_ADDRESS}\t{name}\n").into_bytes());
    }
    hosts
}

/// Returns the names that /etc/hosts gives the container itself.
pub(super) fn own_names(hosts: &[u8]) -> impl Iterator<Item = &str> {
    hosts.split(|byte| *byte == b'\n').filter_map(own_line).flat_map(|line| line.split_whitespace().skip(1))
}

fn own_line(line: &[u8]) -> Option<&str> {
    std::str::from_utf8(line).ok().filter(|line| line.split_whitespace().next() == Some(OWN_ADDRESS))
}

/// The DNS servers of its networks, in their order, or those of this node if no network has any.
pub(super) fn resolver(interfaces: &[Interface]) -> Vec<u8> {
    let mut servers: Vec<String> = Vec::new();
    for server in interfaces.iter().flat_map(|it| it.names.servers.iter()).map(|it| format!("nameserver {it}\n")) {
        if servers.len() < NAME_SERVERS_MAX && !servers.contains(&server) {
            servers.push(server);
        }
    }
    let mut text = match servers.is_empty() {
        true => of_node(SERVERS.iter().filter_map(|path| fs::read(path).ok())).into_bytes(),
        false => servers.concat().into_bytes(),
    };
    let domains: Vec<&str> = interfaces.iter().map(|it| &*it.names.search).filter(|it| !it.is_empty()).collect();
    if !domains.is_empty() {
        // The last line of this kind counts.
        text.extend(format!("\nsearch {}\n", domains.join(" ")).into_bytes());
    }
    text
}

/// The first of these files with a DNS server that containers can reach, without the other servers.
fn of_node(files: impl Iterator<Item = Vec<u8>>) -> String {
    let mut lines = String::new();
    for file in files {
        let text = String::from_utf8_lossy(&file).into_owned();
        // As in the C library, text after the address does not count.
        let server = |line: &str| {
            let rest = line.trim_start().strip_prefix("nameserver")?;
            Some(rest.split_whitespace().next().unwrap_or_default().to_owned())
        };
        let kept: Vec<&str> = text.lines().filter(|line| server(line).is_none_or(|it| is_in_reach(&it))).collect();
        lines = kept.iter().map(|line| format!("{line}\n")).collect();
        if kept.iter().any(|line| server(line).is_some()) {
            return lines;
        }
    }
    // Programs inside will ask 127.0.0.1, where nothing answers. This line tells why.
    format!("# The node asks only itself for names. Give the container's network DNS servers of its own.\n{lines}")
}

/// False for the node's loopback, and for an address that needs an interface of the node.
fn is_in_reach(server: &str) -> bool {
    server.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback() && !address.is_unspecified())
}

#[derive(Clone, Copy)]
enum Keeps {
    WhatIsThere,
    /// At the first start of a copy.
    NothingOnce,
    Nothing,
}

fn bind(source: &Path, name: &str) -> Result<Mount, OciSpecError> {
    let options = ["bind", "rw", "nosuid", "nodev", "noexec"].map(str::to_owned).to_vec();
    let target = Path::new("/etc").join(name);
    MountBuilder::default().destination(target).typ("bind").source(source).options(options).build()
}

#[cfg(test)]
mod tests {
    use cluster::{Address, HardwareAddress, Name, NameService};

    use super::*;
    use crate::storage::OWN;

    #[test]
    fn what_a_container_changed_stays() {
        let area = tempfile::tempdir().expect("temporary folder");
        let made =
            mounts(&Volume::of_folder(area.path()), &area.path().join(OWN), Some("web"), Some(&[])).expect("files");
        let targets: Vec<_> = made.iter().map(|mount| mount.destination().display().to_string()).collect();
        assert_eq!(targets, ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"]);
        let hosts = area.path().join(OWN).join("etc/hosts");
        assert!(fs::read_to_string(&hosts).expect("a file").contains("127.0.1.1\tweb\n"));
        fs::write(&hosts, "10.0.0.1 db\n").expect("write");
        mounts(&Volume::of_folder(area.path()), &area.path().join(OWN), Some("web"), Some(&[])).expect("files");
        assert_eq!(fs::read_to_string(&hosts).expect("a file"), "10.0.0.1 db\n");
        let note = r#"{"name": "web", "machine_id": 1, "ssh_keys": []}"#;
        fs::write(hosts.with_file_name(last_start::NOTE), note).expect("write");
        mounts(&Volume::of_folder(area.path()), &area.path().join(OWN), Some("copy"), Some(&[])).expect("files");
        assert_eq!(fs::read_to_string(&hosts).expect("a file"), "10.0.0.1 db\n127.0.1.1\tcopy\n");
        assert_eq!(fs::read_to_string(hosts.with_file_name("hostname")).expect("a file"), "copy\n");
    }

    #[test]
    fn a_copy_changes_only_its_own_name_in_hosts() {
        let hosts = b"# \xff\n127.0.1.1 web.example\tweb webmail\n10.0.0.1 web";
        assert_eq!(renamed(hosts, "web", "shop"), b"# \xff\n127.0.1.1 shop.example\tshop webmail\n10.0.0.1 web");
    }

    #[test]
    fn whom_to_ask_is_what_its_networks_say_or_what_its_node_does() {
        let interface = |servers: &[&str], search: &str| Interface {
            network: Name::new("lan").expect("a name"),
            bridge: "br0".into(),
            address: Address([10, 0, 0, 9].into()),
            prefix: 24,
            gateway: None,
            hardware: HardwareAddress([2, 0, 0, 0, 0, 9]),
            strict: false,
            names: NameService {
                servers: servers.iter().map(|text| Address(text.parse().expect("an address"))).collect(),
                search: search.into(),
            },
            vlan: 0,
            options: Default::default(),
            routing: Default::default(),
        };
        let said = |interfaces: &[Interface]| String::from_utf8(resolver(interfaces)).expect("text");
        let two =
            [interface(&["10.0.0.2", "fd00::2"], "a.example"), interface(&["10.0.0.2", "10.0.0.3", "10.0.0.4"], "")];
        assert_eq!(said(&two), "nameserver 10.0.0.2\nnameserver fd00::2\nnameserver 10.0.0.3\n\nsearch a.example\n");
        let first_of = |files: &[&str]| of_node(files.iter().map(|file| file.as_bytes().to_vec()));
        let own = "search home\nnameserver 127.0.0.53\noptions edns0\n";
        let upstream = "nameserver fe80::1%eth0\r\nnameserver ::1\nnameserver 192.0.2.1\r\nsearch home\n";
        assert_eq!(first_of(&[own, upstream]), "nameserver 192.0.2.1\nsearch home\n");
        let remark = "nameserver 192.0.2.1 # office\n";
        assert_eq!(first_of(&[remark]), remark);
        let none = first_of(&[own]);
        assert!(none.starts_with("# The node asks only itself") && none.ends_with("\nsearch home\noptions edns0\n"));
        let own = said(&[]);
        assert_eq!(said(&[interface(&[], "")]), own);
        assert_eq!(said(&[interface(&[], "a.example")]), own + "\nsearch a.example\n");
    }
}
