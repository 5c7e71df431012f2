//! Archives go in; the spec and the listed differences come out.

mod archives;
mod networks;
mod settings;

use super::original::Original;
use super::*;

const PCT: &str = "etc/vzdump/pct.conf";
const VPS: &str = "etc/vzdump/vps.conf";
const INDEX: &str = "backup/index.yaml";
const INTERFACES: &str = "etc/network/interfaces";

struct Outcome {
    spec: v1::ContainerSpec,
    differences: Vec<String>,
}

impl Outcome {
    fn of(original: &Original, networks: &[&str], target: &Target) -> Outcome {
        let networks = networks.iter().map(|it| crate::args::attachment(it).expect("a network")).collect();
        let options = v1::ContainerSpec { name: "web".into(), networks, ..Default::default() };
        let plan = ImportPlan::new(original, &options, target);
        Outcome { differences: compare::differences(original, &plan, target).lines, spec: plan.spec }
    }

    /// Returns the fields of each attachment that are set.
    fn networks(&self) -> Vec<String> {
        let text = |v1::NetworkAttachment { network, address, mac, interface, gateway, client_id, name_servers: _ }| {
            [network, address, mac, interface, gateway, client_id]
                .into_iter()
                .filter(|it| !it.is_empty())
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.spec.networks.iter().cloned().map(text).collect()
    }

    /// Returns CPU in thousandths, and memory and disk in MiB.
    fn limits(&self) -> [u64; 3] {
        let resources = self.spec.resources.expect("it has limits");
        [resources.cpu_millis, resources.memory_bytes >> 20, self.spec.disk_bytes >> 20]
    }

    #[track_caller]
    fn lists(&self, text: &str) -> &Outcome {
        assert!(self.differences.iter().any(|line| line.contains(text)), "no {text:?} in {:#?}", self.differences);
        self
    }

    #[track_caller]
    fn omits(&self, text: &str) -> &Outcome {
        assert!(self.differences.iter().all(|line| !line.contains(text)), "{text:?} in {:#?}", self.differences);
        self
    }
}

fn network(name: &str, subnet: &str, gateway: &str) -> v1::Network {
    let [name, subnet, gateway, bridge] = [name, subnet, gateway, "br0"].map(str::to_owned);
    v1::Network { name, subnet, gateway, bridge, ..Default::default() }
}

fn target() -> Target {
    let machine = Some(v1::Machine { kernel: "6.12.9 x86_64".into(), ..Default::default() });
    let node = |name: &str, memory_bytes| v1::Node {
        name: name.into(),
        capacity: Some(v1::Resources { cpu_millis: 2_000, memory_bytes }),
        report: Some(v1::NodeReport { machine: machine.clone(), ..Default::default() }),
        ..Default::default()
    };
    Target {
        networks: vec![
            v1::Network { dhcp: true, ..network("lan", "10.0.0.0/24", "10.0.0.1") },
            v1::Network { dhcp: true, vlan: 20, ..network("dmz", "10.0.20.0/24", "10.0.20.1") },
            network("six", "fd00::/64", ""),
        ],
        nodes: vec![node("small", 1 << 30), node("large", 4 << 30)],
        storage: Some(v1::storage::Kind::Mirror(v1::MirrorStorage { size_bytes: 10 << 30, ..Default::default() })),
        settings: v1::Settings {
            container_cpu_millis: 1_000,
            container_memory_bytes: 512 << 20,
            cpu_overcommit: 4,
            ..Default::default()
        },
    }
}

/// Packs a small root with these files. `owner` gives the owner for each path.
fn archive(files: &[(&str, &str)], owner: fn(&str) -> u64) -> Vec<u8> {
    let root = if files.iter().any(|(path, _)| *path == INDEX) { "backup/container/rootfs/" } else { "" };
    let mut archive = tar::Builder::new(Vec::new());
    let programs: Vec<String> = (0..20).map(|number| format!("bin/{number}")).collect();
    let usual = programs.iter().map(|path| (path.as_str(), "")).chain([("etc/passwd", "")]);
    for (path, text) in usual.chain(files.iter().copied()) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_uid(owner(path));
        header.set_gid(0);
        let path = if path.starts_with("backup/") { path.to_owned() } else { format!("{root}{path}") };
        archive.append_data(&mut header, path, text.as_bytes()).expect("memory takes it");
    }
    archive.into_inner().expect("memory takes it")
}

fn describe(archive: &[u8]) -> Result<Original> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, archive)?;
    Source::open(file.path())?.describe()
}

fn original(files: &[(&str, &str)]) -> Original {
    describe(&archive(files, |_| 0)).expect("it is sound")
}

/// Also checks that the files read the same with a byte order mark and CRLF.
fn check(files: &[(&str, &str)]) -> Outcome {
    let texts: Vec<String> = files.iter().map(|(_, text)| format!("\u{feff}{}", text.replace('\n', "\r\n"))).collect();
    let of_windows: Vec<_> = files.iter().zip(&texts).map(|((path, _), text)| (*path, text.as_str())).collect();
    let [outcome, other] = [files, &of_windows].map(|files| Outcome::of(&original(files), &[], &target()));
    assert_eq!((&outcome.spec, &outcome.differences), (&other.spec, &other.differences));
    outcome
}

fn index(config: &str, devices: &str) -> String {
    format!("config:\n  container:\n    expanded_config: {{{config}}}\n    expanded_devices: {{{devices}}}\n")
}
