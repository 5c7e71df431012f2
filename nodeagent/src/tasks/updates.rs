//! Runs the update program of this node, and reboots after it. The program may restart this agent, so a run keeps all its
//! state in files, and the leader asks about it again and again.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::{BootId, NodeUpdate};
use proto::wire::agent_task::What;
use proto::wire::task_report::Report;
use proto::wire::{self, UpdateRun};

use super::failed;
use crate::host::files::make_folder;

/// The exit code that asks for a reboot, as that of zypper does, and the file that does on Ubuntu.
const REBOOT_DUE: i32 = 102;
const REBOOT_REQUIRED: &str = "/run/reboot-required";
/// Time after which a reboot that has not come is asked for again.
const REBOOT_AGAIN: Duration = Duration::from_secs(60);
/// Runs `$0` in the folder of the run. Its input is the lock, which ends with this shell. The program must not
/// inherit the agent's protection from the OOM killer, or containers would be killed in its place.
const RUNNER: &str = r#"echo 0 >/proc/self/oom_score_adj
(cd / && exec "$0") >output 2>&1 </dev/null; echo $? >exit.new && mv exit.new exit"#;

#[derive(Clone)]
pub struct Updater {
    program: PathBuf,
    /// Has the lock, and a folder for the last run.
    folder: PathBuf,
    boot: BootId,
    /// When the reboot was asked for. Held during each answer.
    rebooted: Arc<Mutex<Option<Instant>>>,
}

/// Answers a task of an update.
pub(super) fn answer(updater: Option<&Updater>, what: What) -> Report {
    let Some(updater) = updater else {
        return failed("no-update-program", "its agent runs without --update-program".to_owned());
    };
    let mut rebooted = updater.rebooted.lock().unwrap_or_else(PoisonError::into_inner);
    match what {
        What::RunUpdate(run) => match updater.run(&run) {
            Ok(found) => Report::UpdateRun(found),
            Err(error) => failed("update-failed", format!("its update program cannot be run: {error}")),
        },
        What::RebootForUpdate(boot)
            if *boot == updater.boot.0.to_be_bytes() && rebooted.is_none_or(|at| at.elapsed() > REBOOT_AGAIN) =>
        {
            let report = crate::host::shutdown::reboot(Some("systemctl"));
            *rebooted = matches!(report, Report::Rebooting(_)).then(Instant::now);
            report
        }
        _ => Report::Rebooting(wire::Nothing {}),
    }
}

impl Updater {
    pub fn new(program: PathBuf, state_dir: &Path, boot: BootId) -> Updater {
        Updater { program, folder: state_dir.join("updates"), boot, rebooted: Arc::default() }
    }

    /// Starts the run unless it has begun before, or an earlier one goes on. Returns how far it is.
    fn run(&self, run: &str) -> io::Result<UpdateRun> {
        let folder = self.folder.join(format!("run-{}", run.replace(|letter: char| !letter.is_ascii_digit(), "-")));
        make_folder(&self.folder, 0o700)?;
        let lock = File::options().create(true).append(true).open(self.folder.join("lock"))?;
        if lock.try_lock().is_err() {
            return Ok(UpdateRun::default());
        }
        if folder.exists() {
            return Ok(self.outcome(&folder));
        }
        for earlier in fs::read_dir(&self.folder)?.flatten().filter(|entry| entry.path().is_dir()) {
            fs::remove_dir_all(earlier.path())?;
        }
        // A run that a crash of the machine has cut off must not begin again unseen.
        fs::create_dir(&folder).and_then(|()| File::open(&self.folder)?.sync_all())?;
        let mut command = shell();
        command.args(["-c", RUNNER]).arg(&self.program).current_dir(&folder).process_group(0);
        let errors = File::create(folder.join("output"))?;
        let mut runner = command.stdin(lock).stdout(Stdio::null()).stderr(errors).spawn()?;
        tracing::info!(program = %self.program.display(), run, "the update program has begun");
        std::thread::spawn(move || runner.wait());
        Ok(UpdateRun::default())
    }

    fn outcome(&self, folder: &Path) -> UpdateRun {
        let code = fs::read_to_string(folder.join("exit")).ok().and_then(|code| code.trim().parse().ok());
        let program = self.program.display();
        let fault = match code {
            Some(0 | REBOOT_DUE) => String::new(),
            Some(code) => format!("{program} has ended with code {code}"),
            None => format!("{program} was cut off; it must leave the reboot to the cluster"),
        };
        let is_reboot_due = code == Some(REBOOT_DUE) || Path::new(REBOOT_REQUIRED).exists();
        UpdateRun { is_over: true, fault, output: tail(&folder.join("output")).unwrap_or_default(), is_reboot_due }
    }
}

/// Returns a shell outside the agent's systemd service, where a restart of the agent would find it left over.
fn shell() -> Command {
    let is_service = std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    if !is_service || !rustix::process::geteuid().is_root() {
        return Command::new("/bin/sh");
    }
    let mut command = Command::new("systemd-run");
    command.args(["--scope", "--quiet", "--collect", "--description=Update program of Quorate", "/bin/sh"]);
    command
}

/// Returns the end of a file as text that moves no cursor.
fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes, most) = (File::open(path)?, Vec::new(), NodeUpdate::OUTPUT_MAX as u64);
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(most)))?;
    file.take(most).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.replace(|letter: char| letter.is_control() && !"\n\t".contains(letter), " "))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn outcome_of(script: &str) -> UpdateRun {
        let folder = tempfile::tempdir().expect("temporary folder");
        let program = folder.path().join("update");
        fs::write(&program, script).expect("written");
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("executable");
        let updater = Updater::new(program, folder.path(), BootId(1));
        std::iter::repeat_with(|| updater.run("1").expect("asked")).find(|found| found.is_over).expect("it ends")
    }

    #[test]
    fn the_program_does_not_inherit_the_oom_score_of_the_agent() {
        // Only root could set a negative one.
        let score = "/proc/self/oom_score_adj";
        if fs::write(score, "0").is_err() {
            return crate::not_run::not_run("", "the OOM score of this process cannot be lowered to 0");
        }
        fs::write(score, "7").expect("anybody may raise it");
        assert_eq!(outcome_of(&format!("#!/bin/sh\ncat {score}")).output, "0\n");
    }

    #[test]
    fn the_program_of_the_manual_asks_for_a_reboot_after_a_new_kernel() {
        let manual = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/maintenance.md"))
            .expect("the manual");
        let example =
            manual.split("```").find_map(|block| block.strip_prefix("sh\n#!/bin/sh -e\n")).expect("an example");
        let example = example.replace("apt-get", "true").replace("systemctl", "true").replace("/boot", ".");
        for (file, booted, code) in [
            ("vmlinuz-6.12.9", "yesterday", REBOOT_DUE),
            ("vmlinuz-6.12.9", "tomorrow", 0),
            ("initrd.img", "yesterday", 0),
        ] {
            let boot = tempfile::tempdir().expect("temporary folder");
            fs::write(boot.path().join(file), "").expect("written");
            let script = format!("uptime() {{ echo {booted}; }}\n{example}");
            let ended = Command::new("sh").args(["-ec", &script]).current_dir(&boot).status().expect("it runs");
            assert_eq!(ended.code(), Some(code), "{file}, booted {booted}");
        }
    }

    #[test]
    fn each_run_happens_once_and_outlives_its_agent() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (program, count) = (folder.path().join("up date"), folder.path().join("count"));
        let script =
            format!("#!/bin/sh\necho x >>{0}\nprintf 'a\\r\\n\\033b'\nexit $((101 + $(wc -l <{0})))", count.display());
        fs::write(&program, script)
            .and_then(|()| fs::set_permissions(&program, fs::Permissions::from_mode(0o755)))
            .expect("written");
        let over = |run| {
            let ask = || Updater::new(program.clone(), folder.path(), BootId(1)).run(run).expect("asked");
            std::iter::repeat_with(ask).find(|found| found.is_over).expect("it ends")
        };
        let first = over("1-7");
        assert_eq!((&*first.fault, &*first.output, first.is_reboot_due), ("", "a\n b", true));
        assert_eq!(over("1-7"), first);
        assert!(over("1-9").fault.ends_with("has ended with code 103"));
        fs::remove_file(folder.path().join("updates/run-1-9/exit")).expect("removed");
        assert!(over("1-9").fault.contains("was cut off"));
    }
}
