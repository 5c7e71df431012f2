//! `vm` starts the virtual machines of the tests by hand: a whole lab, or one throw-away machine.

use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use tests::processes::{Folder, Programs, not_run};
use tests::vm_lab::vm::{Clock, Media, Vm};
use tests::vm_lab::{self, Network, Options, Storages, VmLab, network, nfs, roots, shell};

const ORDERS: &str = "\
Orders, one on each line of the standard input. MACHINE is server, node-1 or node-2.
  on MACHINE SCRIPT              runs a bash script there
  here SCRIPT                    runs one beside the members, with quoratectl set up
  power-off MACHINE, boot NODE, restart-server, stall MACHINE, resume MACHINE, restart-agent NODE
  fail-disk NODE                 without NFS: its own disk fails until its next boot
  cut MACHINE NETWORK, heal MACHINE NETWORK      NETWORK is heartbeats, storage or both
  judge CONTAINER [VERSION]      stops a writer of records, on that version of NFS, and checks them";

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
        #[arg(long, default_value = "nfs", value_parser = ["nfs", "mirror", "rbd"])]
        storage: String,
        /// Lease profile
        #[arg(long)]
        profile: Option<String>,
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
                _ => Storages::Nfs,
            };
            let has_third = storages != Storages::Nfs;
            let lab = VmLab::up(&Options { postgres, storages, has_third, profile, ..Options::default() });
            println!("{ORDERS}\nready; logs are in {}", lab.folder().display());
            for line in std::io::stdin().lock().lines().map_while(Result::ok) {
                // An order that fails has said why, and the lab goes on.
                let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| carry_out(&lab, &line)));
                println!("{}: {line}", if done.is_ok() { "done" } else { "failed" });
            }
        }
    }
    ExitCode::SUCCESS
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
            bash.env("QUORATE_SERVERS", vm_lab::servers()).stdin(Stdio::null()).status().expect("bash starts");
        }
        "power-off" => machine().power_off(),
        "boot" => lab.boot(name),
        "restart-server" => lab.restart_server(),
        "restart-agent" => lab.restart_agent(name),
        "fail-disk" => lab.fail_disk(name),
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
