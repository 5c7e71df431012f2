//! Options that describe a new container.

pub mod backups;
pub mod disks;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, ValueEnum};
use proto::v1;

use super::health::Probes;
use crate::args;
use crate::errors::CliError;
use crate::output::{cores, memory};
use crate::text;

#[derive(Args, Debug)]
pub struct Spec {
    /// Name of the container, unique in the cluster
    name: String,
    #[command(flatten)]
    options: Options,
    /// Attach it to no network, not even the default one
    #[arg(long, conflicts_with = "networks")]
    pub no_network: bool,
}

#[derive(Args, Debug)]
pub struct Options {
    /// Template to create it from, or its name in the catalogue, for example debian/13 [default: the only OS template]
    #[arg(long, value_name = "NAME")]
    template: Option<String>,
    /// Application template to lay over the template; may be repeated, later ones cover earlier ones
    #[arg(long = "app", value_name = "NAME")]
    apps: Vec<String>,
    /// Storage for its data [default: the only shared one]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Network to attach it to, optionally with a fixed address and with mac=, interface=, gateway=, name-server= or client-id=, for
    /// example lan, lan=10.0.0.5 or six,interface=eth0; may be repeated [default: the default network, if there is one]
    #[arg(long = "network", value_name = "NAME[=ADDRESS]", value_parser = args::attachment)]
    networks: Vec<v1::NetworkAttachment>,
    /// Open a port on the node that runs the container, for example 8080:80 (node 8080 to container 80) or 53:53/udp;
    /// may be repeated
    #[arg(long = "publish", value_name = "PORT:PORT[/udp]", value_parser = args::forward)]
    ports: Vec<v1::PortForward>,
    /// Balanced service to be a backend of, for example web or web,weight=80,rank=1; may be repeated. It needs
    /// --network for each network of the service
    #[arg(long = "service", value_name = "NAME[,OPTION…]", value_parser = super::service::part)]
    services: Vec<v1::MemberOf>,
    #[command(flatten)]
    disks: disks::Uses,
    /// Registered folder of the nodes to mount, for example media=/srv/media or media=/srv/media,ro; may be repeated
    #[arg(long = "folder", value_name = "NAME=PATH[,ro]", value_parser = super::folder::mount)]
    folders: Vec<v1::FolderUse>,
    #[command(flatten)]
    backup: backups::Wishes,
    /// Memory reserved for it and its limit, for example 512MiB or 2G [default: 512MiB, unless the cluster's
    /// settings say otherwise]
    #[arg(long, value_name = "SIZE", value_parser = args::bytes)]
    memory: Option<u64>,
    /// CPU cores reserved for it, for example 500m, 2 or 1.5 [default: 1, unless the cluster's settings say otherwise]
    #[arg(long, value_name = "CORES", value_parser = args::cpu_millis)]
    cpu: Option<u64>,
    /// Share of a busy disk relative to other containers, from 1 to 10000 [default: 100]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    io_weight: Option<u32>,
    /// Maximum number of processes and threads, from 64 to 4194304 [default: 4096]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(64..=4_194_304))]
    pids_max: Option<u32>,
    /// Run it as an unprivileged container, in a user namespace, so that its root is not root on the node
    #[arg(long)]
    user_namespace: bool,
    /// Rights of its root [default: system if it runs the init of its template, else program]
    #[arg(long, value_enum)]
    privileges: Option<Privileges>,
    /// Allow file systems in user space, such as sshfs; needs the privileges of a system
    #[arg(long)]
    fuse: bool,
    /// Size of its data on a storage of kind loop, mirror, rbd or san, or of a system on NFS, for example 20GiB; it can grow
    /// later, not shrink [default: from the storage; 10GiB on NFS]
    #[arg(long, value_name = "SIZE", value_parser = args::bytes)]
    disk: Option<u64>,
    /// Environment variable; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = args::pair)]
    env: Vec<(String, String)>,
    /// Annotation, a free note that programs and people can read; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = args::pair)]
    annotation: Vec<(String, String)>,
    /// Protection when nodes are lost and capacity is short [default: guaranteed]
    #[arg(long, value_enum)]
    class: Option<Class>,
    /// Order of recovery within its class, from 0 to 1000, highest first; 0 is never started automatically [default:
    /// 500]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(0..=1000))]
    priority: Option<u32>,
    /// Nodes that may run it; may be repeated [default: all]
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    possible_owner: Vec<String>,
    /// Nodes that it prefers, all equally; may be repeated for the next best nodes
    #[arg(long, value_name = "NODE,…", value_parser = args::tier)]
    preferred_owner: Vec<v1::OwnerTier>,
    /// Anti-affinity group: avoid the nodes and failure domains of its other containers, if possible; may be repeated
    #[arg(long, value_name = "GROUP")]
    apart: Vec<String>,
    /// Like --apart, but wait for a free node rather than share one; may be repeated
    #[arg(long, value_name = "GROUP")]
    strictly_apart: Vec<String>,
    /// Resource group to join; its members run on one node and move together
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Members of its group that must be ready before it starts, for example db or 'db & (cache-1 | cache-2)'
    #[arg(long, value_name = "MEMBERS", requires = "group")]
    after: Option<String>,
    /// Leave its group where it is when this container fails or finds no capacity there
    #[arg(long, requires = "group")]
    optional: bool,
    /// When to restart it on its node after it ended: always, on-failure or never, optionally with a limit such as
    /// on-failure:5/10m [default: always, with the limit of its class or the cluster; 3/20m in a new cluster]
    #[arg(long, value_name = "POLICY", value_parser = args::restart)]
    restart: Option<v1::RestartPolicy>,
    /// Limit of moves to another node because its node cannot keep it running: MAX or MAX/PERIOD [default: once
    /// per other node, at most 3 in 6h, unless its class or the cluster has another limit]
    #[arg(long, value_name = "MAX/PERIOD", value_parser = args::failovers)]
    failovers: Option<v1::FailoverPolicy>,
    #[command(flatten)]
    probes: Probes,
    /// Action when its node loses contact to the majority of members [default: pause where its storage refuses late
    /// writes, else stop; keep with fewer than three voters]
    #[arg(long, value_enum)]
    on_quorum_loss: Option<OnQuorumLoss>,
    /// Planned moves that it allows, such as those of a drain [default: any]
    #[arg(long, value_enum)]
    moves: Option<Moves>,
    /// Longest pause of a live migration [default: that of `cluster settings --pause-max`]
    #[arg(long, value_name = "TIME", value_parser = args::positive_millis)]
    pause_max: Option<u64>,
    /// Time between the stop signal and the kill [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    stop_grace: Option<u64>,
    /// Signal that asks its program to stop, for example SIGINT [default: that of its image, else SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// User of its program, optionally with a group, by the names or numbers in the container [default: that of its image,
    /// else root]
    #[arg(long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Refuse to delete it or to restore over its files, until --protected=false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    protected: Option<bool>,
    /// File with public SSH keys that may log in as root, for example ~/.ssh/id_ed25519.pub; may be repeated. New keys
    /// are added when a system, or any container with an init, starts
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<PathBuf>,
    /// Program to run, with its arguments [default: from the template]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Options that were left out and get a default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeftOut {
    pub template: bool,
    pub storage: bool,
    pub network: bool,
    pub memory: bool,
    pub cpu: bool,
}

impl LeftOut {
    /// Names the defaults that `spec` got for them, in a line of its own; empty if nothing was left out.
    pub fn chosen(self, spec: &v1::ContainerSpec) -> String {
        let asks = spec.resources.unwrap_or_default();
        let network = spec.networks.first().map_or("", |it| &it.network);
        let chosen = [
            (self.template, format!("template {}", spec.template)),
            (self.storage, format!("storage {}", spec.storage)),
            (self.network && !network.is_empty(), format!("network {network}")),
            (self.memory, format!("{} memory", memory(asks.memory_bytes))),
            (self.cpu, format!("{} cpu", cores(asks.cpu_millis))),
        ];
        let chosen: Vec<String> = chosen.into_iter().filter(|(left_out, _)| *left_out).map(|(_, what)| what).collect();
        if chosen.is_empty() { String::new() } else { format!("\nchosen by default: {}", chosen.join(", ")) }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Class {
    /// Is started on another node when its node is lost; failover capacity can be reserved for that (`cluster settings
    /// --tolerate`)
    Guaranteed,
    /// Is started on another node if the guaranteed containers leave capacity
    BestEffort,
    /// Is never started on another node
    None,
}

impl Class {
    pub fn message(self) -> v1::ContainerClass {
        match self {
            Class::Guaranteed => v1::ContainerClass::Guaranteed,
            Class::BestEffort => v1::ContainerClass::BestEffort,
            Class::None => v1::ContainerClass::None,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Moves {
    /// Live if possible, else by restart
    Any,
    /// Only with its memory and connections
    LiveOnly,
    /// Only by an orderly stop and a start
    Restart,
    /// None; only `container move` and the loss of its node move it
    Never,
}

impl Moves {
    fn message(self) -> v1::Moves {
        match self {
            Moves::Any => v1::Moves::Any,
            Moves::LiveOnly => v1::Moves::LiveOnly,
            Moves::Restart => v1::Moves::Restart,
            Moves::Never => v1::Moves::Never,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Privileges {
    /// May mount, filter packets, change its network and run Docker; its root is nobody on the node
    System,
    /// May do only what ordinary services need
    Program,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum OnQuorumLoss {
    /// Stop it when the node's lease ends, so that it can start on another node automatically
    Stop,
    /// Keep it running. If its node is then lost, it starts elsewhere only after a fencing device, or a person with
    /// `node confirm-down`, has confirmed that the node is off
    Keep,
    /// Freeze it when the node's lease ends. It starts on another node as with `stop`, but runs on with its memory if its
    /// node is back first, as after an outage of the whole network
    Pause,
}

impl OnQuorumLoss {
    pub fn message(self) -> v1::OnQuorumLoss {
        match self {
            OnQuorumLoss::Stop => v1::OnQuorumLoss::Stop,
            OnQuorumLoss::Keep => v1::OnQuorumLoss::Keep,
            OnQuorumLoss::Pause => v1::OnQuorumLoss::Pause,
        }
    }

    pub fn does(self) -> &'static str {
        match self {
            OnQuorumLoss::Stop => "ends with its lease",
            OnQuorumLoss::Keep => "keeps running without a lease",
            OnQuorumLoss::Pause => "is paused without a lease",
        }
    }
}

impl Spec {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns which options get a default, so that the answer can name the values.
    pub fn left_out(&self) -> LeftOut {
        LeftOut {
            template: self.options.template.is_none(),
            storage: self.options.storage.is_none(),
            network: self.options.networks.is_empty(),
            memory: self.options.memory.is_none(),
            cpu: self.options.cpu.is_none(),
        }
    }

    /// Returns the spec. Options that were left out are empty or 0; the cluster fills them in.
    pub fn message(self) -> Result<v1::ContainerSpec> {
        Ok(v1::ContainerSpec { name: self.name, ..self.options.message()? })
    }
}

impl Options {
    /// Returns a spec that has only what was given.
    pub fn message(self) -> Result<v1::ContainerSpec> {
        let class = self.class.map_or(v1::ContainerClass::Unspecified, Class::message);
        let group = |strictly| move |group| v1::Apart { group, strictly };
        let apart = self.apart.into_iter().map(group(false)).chain(self.strictly_apart.into_iter().map(group(true)));
        let on_quorum_loss = self.on_quorum_loss.map_or(v1::OnQuorumLoss::Unspecified, OnQuorumLoss::message);
        let privileges = match self.privileges {
            None => v1::Privileges::Unspecified,
            Some(Privileges::System) => v1::Privileges::System,
            Some(Privileges::Program) => v1::Privileges::Program,
        };
        Ok(v1::ContainerSpec {
            name: String::new(),
            folders: self.folders,
            template: self.template.unwrap_or_default(),
            command: self.command,
            environment: args::pairs("--env", self.env)?,
            annotations: args::pairs("--annotation", self.annotation)?,
            resources: Some(v1::Resources {
                cpu_millis: self.cpu.unwrap_or_default(),
                memory_bytes: self.memory.unwrap_or_default(),
            }),
            class: class as i32,
            priority: self.priority,
            possible_owners: self.possible_owner,
            preferred_owners: self.preferred_owner,
            restart: self.restart,
            on_quorum_loss: on_quorum_loss as i32,
            storage: self.storage.unwrap_or_default(),
            stop_grace_ms: self.stop_grace,
            application_templates: self.apps,
            networks: self.networks,
            failover: self.failovers,
            health: self.probes.policy(),
            ports: self.ports,
            io_weight: self.io_weight.unwrap_or_default(),
            user_namespace: self.user_namespace,
            privileges: privileges as i32,
            fuse: self.fuse,
            disk_bytes: self.disk.unwrap_or_default(),
            pids_max: self.pids_max.unwrap_or_default(),
            apart: apart.collect(),
            group: self.group.unwrap_or_default(),
            after: self.after.unwrap_or_default(),
            is_optional: self.optional,
            services: self.services,
            disks: self.disks.message()?,
            backup: self.backup.message(),
            ssh_keys: self.ssh_key.iter().map(|file| keys(file)).collect::<Result<Vec<_>>>()?.concat(),
            moves: self.moves.map_or(v1::Moves::Unspecified, Moves::message) as i32,
            pause_max_ms: self.pause_max.unwrap_or(0),
            protected: self.protected,
            user: self.user,
            stop_signal: self.stop_signal,
        })
    }
}

/// Reads the keys in a file such as `id_ed25519.pub` or `authorized_keys`.
fn keys(file: &Path) -> Result<Vec<String>> {
    let text = text::read(file)?;
    let wrong = |what: &str| -> Result<_> { Err(CliError::usage(format!("{} {what}", file.display())).into()) };
    if let Some(problem) = proto::ssh_keys::other_format(&text) {
        return wrong(problem);
    }
    let mut keys = Vec::new();
    for (number, line) in
        (1..).zip(text.lines().map(str::trim)).filter(|(_, it)| !it.is_empty() && !it.starts_with('#'))
    {
        let at_line = |problem| CliError::usage(format!("line {number} of {} {problem}", file.display()));
        keys.push(proto::ssh_keys::checked(line).map_err(at_line)?);
    }
    if keys.is_empty() { wrong("holds no key; `ssh-keygen` creates one") } else { Ok(keys) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        spec: Spec,
    }

    fn parse(flags: &str) -> Result<Spec, clap::Error> {
        let least = "x web --template t --storage s --memory 512MiB --cpu 500m";
        Line::try_parse_from(least.split(' ').chain(flags.split_whitespace())).map(|line| line.spec)
    }

    #[test]
    fn every_flag_reaches_its_field() {
        let flags = "-e A=1 --env B=x=y --annotation team=db --class best-effort --priority 700 --possible-owner n1,n2 \
                     --possible-owner n3 --preferred-owner n1,n2 --preferred-owner n3 --restart on-failure:5/10m \
                     --on-quorum-loss keep --stop-grace 10s --failovers 2 --probe tcp:80 --probe ping --probe-every 2s \
                     --app web --app shop --network lan --network wan=10.0.0.5 --publish 8080:80 --publish 53:53/udp \
                     --disk 20GiB --io-weight 250 --pids-max 100 --user-namespace --privileges system --fuse --apart db --strictly-apart rack -- serve --port 80";
        let spec = parse(flags).expect("parsed").message().expect("a spec");
        assert_eq!((spec.name.as_str(), spec.template.as_str(), spec.storage.as_str()), ("web", "t", "s"));
        assert_eq!(spec.resources, Some(v1::Resources { cpu_millis: 500, memory_bytes: 512 << 20 }));
        assert_eq!(spec.environment["B"], "x=y");
        assert_eq!(spec.annotations["team"], "db");
        assert_eq!((spec.privileges(), spec.fuse), (v1::Privileges::System, true));
        assert_eq!((spec.class(), spec.priority), (v1::ContainerClass::BestEffort, Some(700)));
        assert_eq!(spec.possible_owners, ["n1", "n2", "n3"]);
        let tiers: Vec<Vec<String>> = spec.preferred_owners.iter().map(|tier| tier.nodes.clone()).collect();
        assert_eq!(tiers, [vec!["n1", "n2"], vec!["n3"]]);
        assert_eq!(spec.restart.as_ref().and_then(|it| it.max), Some(5));
        assert_eq!((spec.on_quorum_loss(), spec.stop_grace_ms), (v1::OnQuorumLoss::Keep, Some(10_000)));
        assert_eq!(spec.failover.and_then(|it| it.max), Some(2));
        let health = spec.health.expect("there are probes");
        assert_eq!((health.probes.len(), health.probes[1].every_ms), (2, Some(2_000)));
        assert_eq!(spec.disk_bytes, 20 << 30);
        assert_eq!(spec.command, ["serve", "--port", "80"]);
        assert_eq!((spec.application_templates.join(" "), spec.io_weight), ("web shop".to_owned(), 250));
        assert_eq!((spec.user_namespace, spec.pids_max), (true, 100));
        let apart: Vec<_> = spec.apart.iter().map(|it| (it.group.as_str(), it.strictly)).collect();
        assert_eq!(apart, [("db", false), ("rack", true)]);
        let networks: Vec<_> = spec.networks.iter().map(|it| (it.network.as_str(), it.address.as_str())).collect();
        assert_eq!(networks, [("lan", ""), ("wan", "10.0.0.5")]);
        assert_eq!(spec.ports.iter().map(|it| it.node_port).collect::<Vec<_>>(), [8_080, 53]);
    }

    #[test]
    fn ssh_keys_are_read_from_files() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).expect("written");
            format!("--ssh-key {}", path.display())
        };
        let [a, b, c] = [(); 3].map(|()| tls::SshHostKey::generate().public.trim().to_owned());
        let tabbed = c.replace(' ', "\t");
        let (mine, team) =
            (file("mine", &format!("{a}\n")), file("team", &format!("\u{feff}# ours\r\n{b}\r\n\r\n{tabbed}")));
        let spec = parse(&format!("{mine} {team}")).expect("parsed").message().expect("a spec");
        assert_eq!(spec.ssh_keys, [&*a, &*b, &*c]);
        for (wrong, says) in [
            (file("key", "-----BEGIN OPENSSH PRIVATE KEY-----\n"), "private key"),
            (file("cut", &format!("{a}\n{}", &b[..40])), "line 2 of"),
            (file("empty", "\n"), "no key"),
            ("--ssh-key /nowhere".to_owned(), "/nowhere"),
        ] {
            let error = parse(&wrong).expect("parsed").message().expect_err("refused").to_string();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_name_is_enough_and_the_answer_names_what_was_chosen() {
        let spec = Line::try_parse_from(["x", "web", "--memory", "1GiB"]).expect("parsed").spec;
        let left_out = spec.left_out();
        assert_eq!(left_out, LeftOut { template: true, storage: true, network: true, memory: false, cpu: true });
        let spec = spec.message().expect("a spec");
        assert_eq!((&*spec.template, &*spec.storage), ("", ""));
        let resources = Some(v1::Resources { cpu_millis: 1_000, memory_bytes: 1 << 30 });
        let filled_in = v1::ContainerSpec { template: "debian".into(), storage: "nfs".into(), resources, ..spec };
        assert_eq!(left_out.chosen(&filled_in), "\nchosen by default: template debian, storage nfs, 1 cpu");
        assert_eq!(LeftOut::default().chosen(&filled_in), "");
        let networks = vec![v1::NetworkAttachment { network: "lan".into(), ..Default::default() }];
        assert!(left_out.chosen(&v1::ContainerSpec { networks, ..filled_in }).contains("storage nfs, network lan, "));
    }

    #[test]
    fn what_is_not_said_is_left_to_the_cluster() {
        let spec = parse("").expect("parsed").message().expect("a spec");
        assert_eq!((spec.priority, spec.restart, spec.stop_grace_ms), (None, None, None));
        assert_eq!(spec.on_quorum_loss, v1::OnQuorumLoss::Unspecified as i32);
    }

    #[test]
    fn what_is_obviously_wrong_is_refused_here() {
        for flags in [
            "-e A",
            "-e =1",
            "--priority 1001",
            "--priority -1",
            "--io-weight 0",
            "--class best",
            "--restart often",
            "stray",
        ] {
            assert_eq!(parse(flags).expect_err(flags).exit_code(), 2, "{flags}");
        }
        let twice = parse("-e A=1 -e A=2").expect("parsed").message().expect_err("contradicts itself");
        assert!(twice.downcast_ref::<crate::errors::CliError>().is_some());
    }
}
