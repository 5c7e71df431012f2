//! One booted machine: a Debian 13 server with the card [`CARD`], a root disk, and the empty disk /dev/vdb.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::clock::{PATIENCE, until};
use crate::vm_lab::disk::FaultyDisk;
use crate::vm_lab::shell;
use crate::vm_lab::vm::{Media, Vm};

/// The name that udev gives the machine's card.
pub const CARD: &str = "ens18";
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
/// Time limit of a short command. A machine that reboots leaves its connections without an answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(45);

pub struct Machine {
    /// Its host name, and so that of its member and its node.
    pub name: String,
    pub vm: Vm,
    disk: PathBuf,
}

impl Machine {
    pub(super) fn new(media: &Media, number: u8, faulty_disks: &[&'static str]) -> Machine {
        let disks = ["", "-spare"].map(|kind| media.folder.join(format!("vm{number}{kind}.disk")));
        let vm = Vm::server(media, number, &disks).with_faulty_disks(faulty_disks);
        Machine { name: format!("m{number}"), vm, disk: disks[0].clone() }
    }

    /// Returns /dev/vdc, in a lab with faulty disks.
    pub fn faulty_disk(&self) -> &FaultyDisk {
        &self.vm.faulty_disks[0].1
    }

    /// Replaces its root disk by that of a new installation.
    pub(super) fn install(&self, media: &Media, package: Option<&Path>) {
        let (script, number) = (include_str!("install.sh"), self.vm.number.to_string());
        let mut words = vec![script.as_ref(), "install".as_ref(), media.root.as_os_str(), number.as_ref()];
        words.extend(package.map(Path::as_os_str));
        shell(&media.folder, r#"unshare --mount bash -c "$@""#, &words);
    }

    /// Runs a bash script as root and returns its output. Panics at its first command that fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(output) => output,
            Err(output) => panic!("{}: {script}\n{output}", self.name),
        }
    }

    pub fn try_run(&self, script: &str) -> Result<String, String> {
        self.run_within(PATIENCE, script)
    }

    /// Like [`Machine::try_run`], for a short command on a machine that may be rebooting.
    pub fn ask(&self, script: &str) -> Result<String, String> {
        self.run_within(ANSWERS_WITHIN, script)
    }

    fn run_within(&self, silence_max: Duration, script: &str) -> Result<String, String> {
        let mut output = String::new();
        match self.vm.follow(script, Some(silence_max), |line| output.extend([line, "\n"])) {
            Ok(0) => Ok(output),
            end => Err(format!("{output}ended with {end:?}")),
        }
    }

    /// Runs a short script until it succeeds, and returns its output.
    #[track_caller]
    pub fn await_success(&self, script: &str) -> String {
        until(&format!("{}: {script}", self.name), || self.ask(script).ok())
    }

    #[track_caller]
    pub fn await_boot(&self) {
        // systemd permits logins at the end of the boot. Asking it earlier would slow the boot.
        self.await_success(
            "until [ -L /run/systemd/units/invocation:systemd-user-sessions.service ]; do echo; sleep 0.3; ((SECONDS < 60)); done
            systemctl is-active multi-user.target",
        );
    }

    pub fn boot_id(&self) -> String {
        self.run(BOOT_ID)
    }

    /// Runs `reboot`, and waits for the end of the next boot.
    #[track_caller]
    pub fn reboot(&self) {
        let before = self.boot_id();
        self.run("reboot &>/dev/console &");
        until(&format!("{} reboots", self.name), || self.ask(BOOT_ID).ok().filter(|id| *id != before));
        self.await_boot();
    }

    /// Runs `poweroff`, and returns at once.
    pub fn begin_poweroff(&self) {
        self.run("poweroff &>/dev/console &");
    }

    /// Returns whether a machine that is off has left its root file system with nothing to recover.
    pub fn has_clean_root(&self) -> bool {
        let output = Command::new("dumpe2fs").arg("-h").arg(&self.disk).output().expect("dumpe2fs starts");
        output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("needs_recovery")
    }
}
