//! `vm` starts the virtual machines of the tests by hand: a whole lab, booted machines, or one throw-away machine.

use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use tests::processes::{Folder, Programs, not_run};
use tests::vm_lab::booted::{Booted, Installed, Third};
use tests::vm_lab::vm::{Clock, Media, Vm};
use tests::vm_lab::{self, Network, Options, Storages, VmLab, network, nfs, roots, shell};

const ORDERS: &str = "\
Orders, one on each line of the standard input. MACHINE is server, node-1 or node-2.
  on MACHINE SCRIPT              runs a bash script there
  here SCRIPT                    runs one beside the members, with quoratectl set up
  power-off MACHINE, boot NODE, restart-server, stall MACHINE, resume MACHINE, restart-agent NODE
  pause MACHINE, unpause MACHINE   unlike a stall, a pause stops its clocks
  fail-disk NODE                 without NFS: its own disk fails until its next boot
  cut MACHINE NETWORK, heal MACHINE NETWORK      NETWORK is heartbeats, storage or both
  judge CONTAINER [VERSION]      stops a writer of records, on that version of NFS, and checks them";

const BOOTED_ORDERS: &str = "\
Orders, one on each line of the standard input. MACHINE is m1, m2 and so on.
  on MACHINE SCRIPT              runs a bash script there; so does the program `on` beside the logs
  power-off MACHINE              cuts its power
  boot MACHINE, reboot MACHINE, reinstall MACHINE
  unplug MACHINE, plug MACHINE   its card loses or gets its carrier
  cut MACHINE, heal MACHINE      its packets are dropped, or pass again
  writer NAME [OPTION...]        starts a container that writes records
  judge NAME                     counts its records and its complete shutdowns";

#[derive(Parser)]
#[command(about = "Starts virtual machines with Debian's kernel (needs root)", version)]
enum Cli {
    /// Starts an NFS server and two nodes, and carries out orders until the standard input ends
    #[command(after_help = ORDERS)]
    Up {
        /// Also provide the template `postgres`
        #[arg(long)]
        postgres: bool,
        /// Kind of the storage. Without NFS its name is `own`, and the server's machine is node-3
        #[arg(long, default_value = "nfs", value_parser = ["nfs", "mirror", "rbd", "san"])]
        storage: String,
        /// Lease profile
        #[arg(long)]
        profile: Option<String>,
    },
    /// Starts Debian servers with systemd and the package, as a cluster with a mirror, and carries out orders until the
    /// standard input ends
    #[command(after_help = BOOTED_ORDERS)]
    Booted {
        /// Number of machines
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
        machines: u8,
        /// Make no bridge and no cluster, and only put the package into /root
        #[arg(long)]
        bare: bool,
        /// Let m3 only vote
        #[arg(long, conflicts_with = "bare")]
        witness: bool,
    },
    /// Runs a bash script in one throw-away machine, which has tests/systems in /opt/tests and its own NFS share in
    /// /mnt/nfs
    Run {
        /// Boot the kernel of Debian 12 instead of that of Debian 13
        #[arg(long)]
        debian_12_kernel: bool,
        /// Folder that the machine gets in /srv, under the same name
        tree: PathBuf,
        script: String,
    },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Some(reason) = vm_lab::lacks() {
        not_run("virtual machines", &reason);
        return ExitCode::from(3);
    }
    match cli {
        Cli::Run { debian_12_kernel, tree, script } => {
            let root = if debian_12_kernel { roots::machine_with_debian_12_kernel() } else { roots::machine() };
            return run_alone(root, &tree, &script);
        }
        Cli::Up { postgres, storage, profile } => {
            let storages = match storage.as_str() {
                "mirror" => Storages::Mirror,
                "rbd" => Storages::Rbd,
                "san" => Storages::San,
                _ => Storages::Nfs,
            };
            let has_third = matches!(storages, Storages::Mirror | Storages::Rbd);
            let lab = VmLab::up(&Options { postgres, storages, has_third, profile, ..Options::default() });
            take_orders(ORDERS, lab.folder(), |line| carry_out(&lab, line));
        }
        Cli::Booted { machines, bare, witness } => {
            let lab = Booted::up(machines, if bare { Installed::Debian } else { Installed::Today });
            if !bare {
                lab.form_cluster(if witness { Third::Witness } else { Third::Node });
            }
            take_orders(BOOTED_ORDERS, lab.folder(), |line| carry_out_on_booted(&lab, line));
        }
    }
    ExitCode::SUCCESS
}

fn take_orders(help: &str, folder: &Path, carry_out: impl Fn(&str)) {
    println!("{help}\nready; logs are in {}", folder.display());
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        // An order that fails has said why, and the lab goes on.
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| carry_out(&line)));
        println!("{}: {line}", if done.is_ok() { "done" } else { "failed" });
    }
}

fn carry_out_on_booted(lab: &Booted, line: &str) {
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let (name, more) = rest.split_once(' ').unwrap_or((rest, ""));
    match verb {
        "on" => print!("{}", lab.machine(name).run(more)),
        "power-off" => lab.machine(name).vm.power_off(),
        "boot" if lab.machine(name).vm.is_on() => panic!("{name} is on"),
        "boot" => lab.power_on(&[lab.machine(name)]),
        "reboot" => lab.machine(name).reboot(),
        "reinstall" => lab.reinstall(lab.machine(name)),
        "unplug" => lab.machine(name).vm.unplug(Network::Heartbeats),
        "plug" => lab.machine(name).vm.plug(Network::Heartbeats),
        "cut" => lab.machine(name).vm.cut(&[Network::Heartbeats]),
        "heal" => lab.machine(name).vm.heal(&[Network::Heartbeats]),
        "writer" => lab.run_writer(name, more),
        "judge" => {
            let (acks, ends) = (lab.records.acks(name), lab.records.acks(&format!("{name}-end")));
            let (epoch, fault) = (acks.last().map(|ack| ack.epoch), lab.records.disorder(name));
            println!(
                "{} records, {} shutdowns; last start in epoch {epoch:?}; fault: {fault:?}",
                acks.len(),
                ends.len()
            );
        }
        _ => panic!("{BOOTED_ORDERS}"),
    }
}

fn carry_out(lab: &VmLab, line: &str) {
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let (name, more) = rest.split_once(' ').unwrap_or((rest, ""));
    let machine = || if name == "server" { &lab.server } else { lab.node(name) };
    let networks = || match more {
        "heartbeats" => &[Network::Heartbeats][..],
        "storage" => &[Network::Storage],
        "both" => &[Network::Heartbeats, Network::Storage],
        _ => panic!("{ORDERS}"),
    };
    match verb {
        "on" => print!("{}", machine().run(more)),
        "here" => {
            let mut bash = Command::new("bash");
            bash.args(["-c", &format!("PATH=${{0%/*}}:$PATH; {rest}")]).arg(lab.programs.path("quoratectl"));
            bash.envs(lab.environment()).stdin(Stdio::null()).status().expect("bash starts");
        }
        "power-off" => machine().power_off(),
        "boot" => lab.boot(name),
        "restart-server" => lab.restart_server(),
        "restart-agent" => lab.restart_agent(name),
        "fail-disk" => lab.fail_disk(name),
        "pause" => machine().pause(),
        "unpause" => machine().unpause(),
        "stall" => machine().stall(),
        "resume" => machine().resume(),
        "cut" => machine().cut(networks()),
        "heal" => machine().heal(networks()),
        "judge" if more.is_empty() => println!("faults: {:?}", lab.faults_of_volume(name)),
        "judge" => println!("faults: {:?}", lab.faults(name, more)),
        _ => panic!("{ORDERS}"),
    }
}

fn run_alone(root: PathBuf, tree: &Path, script: &str) -> ExitCode {
    let (programs, folder) = (Programs::optimized(), Folder::new("vm"));
    let tree = tree.canonicalize().expect("the tree exists");
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("systems");
    let copy = r#"mkdir srv opt; cp -a --reflink=auto "$1" srv/; cp -r "$2" opt/tests"#;
    shell(folder.path(), copy, &[tree.as_os_str(), tests.as_os_str()]);
    network::enter();
    let media = Media::new(root, folder.path(), &programs);
    let machine = Vm::new(&media, nfs::SERVER, 4096, Clock::Instructions, Some(&folder.path().join("srv")));
    machine.power_on();
    machine.await_boot();
    nfs::serve(&machine);
    machine.run(&nfs::mount_command(&format!("{}/4.2", nfs::EXPORT), "4.2", "/mnt/nfs"));
    let show = |line: &str| match line.strip_prefix("NOT RUN: ").and_then(|line| line.split_once(": ")) {
        Some((what, why)) => not_run(&format!("in a virtual machine, {what}"), why),
        None => println!("{line}"),
    };
    match machine.follow(&format!("set +e; export PATIENCE=120; {script}"), None, show) {
        Ok(0) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
