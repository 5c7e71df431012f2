//! Runs restic and reads what it prints. Source: restic's doc/075_scripting.rst.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use cluster::{ClusterId, Repository};
use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::link::Watcher;
use super::stage::Stage;
use super::{BackupError, Result, cache};
use crate::host::error::Step as _;
use crate::host::programs;
use crate::host::starters::PATH;

/// The first version with texts in its errors of JSON, and an exit code for a wrong password.
const OLDEST: [u32; 3] = [0, 17, 1];
/// The last version known to have the feature that leaves device numbers out. Loop devices get another number with each
/// mount, which would make every folder look changed. A version without the feature would refuse to start.
const LAST_WITH_FEATURE: [u32; 3] = [0, 19, u32::MAX];
/// Time for which restic may repeat a request, before and after it has got anything done. It would try for 15 minutes.
const REACH_WITHIN: Duration = Duration::from_secs(8);
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time for restic to remove its lock after SIGINT.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
pub(super) const LOOK: Duration = Duration::from_millis(5);
/// restic repeats a request over HTTP that makes no progress for this time. It would wait for 5 minutes.
const STUCK: &str = "--stuck-request-timeout=2m";
/// Time for which restic waits for the locks of others.
pub(super) const RETRY_LOCK: &str = "--retry-lock=30s";
const SSH: &str = "-oBatchMode=yes -oConnectTimeout=15 -oServerAliveInterval=15";
/// restic repeats a request that gets this answer from S3, but `restic init` creates the bucket.
const NO_BUCKET: &str = "bucket does not exist";
/// The kernel's words, in restic's spelling, for a path of more than 4,095 bytes.
pub(super) const TOO_LONG: &str = "file name too long";
/// Number of characters that are kept of such a path. They tell where it lies.
const TOO_LONG_KEPT: usize = 1_000;
/// Exit codes.
const FATAL: i32 = 1;
const INCOMPLETE: i32 = 3;
const NO_REPOSITORY: i32 = 10;
const LOCKED: i32 = 11;
const WRONG_PASSWORD: i32 = 12;

/// The restic of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tools {
    program: PathBuf,
    /// Folder on the node for restic's cache, and for files on their way into a container.
    pub(super) folder: PathBuf,
    pub(super) cluster: String,
}

impl Tools {
    pub fn find(state_dir: &Path, cluster: ClusterId) -> Result<Tools> {
        let program = programs::find_in("restic", &format!("{}:/usr/local/bin", programs::search_path()));
        Ok(Tools {
            program: program.ok_or(BackupError::NoRestic)?,
            folder: Tools::folder(state_dir),
            cluster: cluster.to_string(),
        })
    }

    pub fn folder(state_dir: &Path) -> PathBuf {
        state_dir.join("backup")
    }
}

pub struct Restic {
    pub tools: Tools,
    pub version: String,
    pub address: String,
    options: Vec<String>,
    environment: BTreeMap<String, String>,
}

/// The last words of errors about single files that do not make the work fail. The words before them may be a path.
pub type Tolerated = &'static [&'static str];

impl Restic {
    pub fn new(stage: &Stage, tools: Tools, repository: Repository) -> Result<Restic> {
        let Repository { address, password, environment, ssh_key, ssh_known_hosts, ca_certificate, .. } = repository;
        let said = Command::new(&tools.program).arg("version").stdin(Stdio::null()).output().step("run restic")?;
        let version =
            String::from_utf8_lossy(&said.stdout).split(' ').nth(1).unwrap_or("of unknown version").to_owned();
        if numbers(&version) < OLDEST {
            return Err(BackupError::OldRestic { program: tools.program, version });
        }
        // Locks name their host. With a name of its own for each cluster and target, `unlock` tells them from all others.
        let host = format!("quorate-{}-{:08x}", tools.cluster, guard::cgroup::fold(address.as_bytes()));
        rustix::system::sethostname(host.as_bytes())?;
        let folder = stage.folder()?;
        let file = |name: &str, text: &str| -> Result<String> {
            guard::nfs::open(&folder.join(name), OFlags::WRONLY | OFlags::CREATE, 0o600)?.write_all(text.as_bytes())?;
            Ok(folder.join(name).display().to_string())
        };
        let (mut ssh, mut options) = (SSH.to_owned(), vec![STUCK.to_owned()]);
        if !ssh_key.is_empty() {
            ssh += &format!(" -oIdentitiesOnly=yes -i {}", file("key", &ssh_key)?);
        }
        if !ssh_known_hosts.is_empty() {
            ssh += &format!(" -oStrictHostKeyChecking=yes -oUserKnownHostsFile={}", file("hosts", &ssh_known_hosts)?);
        }
        options.extend(address.starts_with("sftp:").then(|| format!("--option=sftp.args={ssh}")));
        if !ca_certificate.is_empty() {
            options.push(format!("--cacert={}", file("ca", &ca_certificate)?));
        }
        let cache = cache::folder(&tools.folder, &address).display().to_string();
        let ours = [
            ("PATH", PATH),
            ("HOME", "/root"),
            ("TZ", "UTC"),
            ("RESTIC_REPOSITORY", &address),
            ("RESTIC_PASSWORD", &password),
            ("RESTIC_CACHE_DIR", &cache),
            ("RESTIC_PROGRESS_FPS", "2"),
            ("RESTIC_FEATURES", if numbers(&version) <= LAST_WITH_FEATURE { "device-id-for-hardlinks" } else { "" }),
        ];
        let mut environment = (*environment).clone();
        environment.extend(ours.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(Restic { tools, version, address: address.to_string(), options, environment })
    }

    /// Has restic reach its repository through the socket of a relay.
    pub fn through(mut self, relay: Option<&Path>) -> Restic {
        let address = relay.map(|socket| format!("rest:http+unix://{}:/", socket.display()));
        self.environment.extend(address.map(|address| ("RESTIC_REPOSITORY".to_owned(), address)));
        self
    }

    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.tools.program);
        command.env_clear().envs(&self.environment).args(&self.options).args(words);
        command
    }

    /// Returns the command that restores `what`, which is `ID` or `ID:/FOLDER`. It takes no lock, so it leaves none.
    pub fn restore(&self, what: &OsStr, target: &Path) -> Command {
        let mut command = self.command(&["restore", "--json", "--no-lock", "--sparse"]);
        command.arg(what).arg("--target").arg(target);
        command
    }

    /// Reads all files in `folder` of a backup, which checks their hashes, and keeps nothing.
    pub fn read_through(&self, backup: &str, folder: &str, watcher: &mut dyn Watcher) -> Result<()> {
        let mut read = |format| {
            self.run(self.command(&["dump", "--no-lock", "--target=/dev/null", format, backup, folder]), watcher)
                .map(drop)
        };
        // tar cannot hold every name of an extended attribute. zip leaves them out, but is slower.
        match read("--archive=tar") {
            Err(BackupError::Restic(said)) if said.contains("archive/tar:") => read("--archive=zip"),
            read => read,
        }
    }

    /// Runs `command` to its end, and returns its output.
    pub fn run(&self, command: Command, watcher: &mut dyn Watcher) -> Result<Running> {
        let mut running = self.start(command, &[])?;
        running.wait(watcher)?;
        Ok(running)
    }

    pub fn start(&self, mut command: Command, tolerated: Tolerated) -> Result<Running> {
        let is_json = command.get_args().any(|word| word == "backup" || word == "restore");
        let process = Process::start(command.stdin(Stdio::null()).stdout(Stdio::piped())).step("run restic")?;
        let (progress, summary, fault, complaint, errors) = Default::default();
        let address = self.address.clone();
        Ok(Running {
            process,
            address,
            is_json,
            tolerated,
            output: Vec::new(),
            progress,
            summary,
            fault,
            complaint,
            errors,
            too_long: BTreeSet::new(),
            unreadable: BTreeSet::new(),
        })
    }
}

fn numbers(version: &str) -> [u32; 3] {
    let mut numbers = version.split(|it: char| !it.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

/// A program that ends with this one, and with this value.
pub struct Process {
    child: Child,
    /// What it has written to its standard error, and nobody has taken yet.
    errors: Vec<u8>,
    /// When it is killed; `None` before it was interrupted.
    ends_by: Option<Instant>,
}

impl Process {
    pub fn start(command: &mut Command) -> std::io::Result<Process> {
        // SAFETY: one call to the kernel, which allocates nothing.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        let child = command.stderr(Stdio::piped()).spawn()?;
        let pipes = [child.stdout.as_ref().map(AsFd::as_fd), child.stderr.as_ref().map(AsFd::as_fd)];
        pipes.into_iter().flatten().try_for_each(|pipe| rustix::io::ioctl_fionbio(pipe, true))?;
        Ok(Process { child, errors: Vec::new(), ends_by: None })
    }

    /// Reads what it has written, and returns its end if it has one.
    fn poll(&mut self, output: &mut Vec<u8>) -> std::io::Result<Option<ExitStatus>> {
        let ended = self.child.try_wait()?;
        // Both calls keep what they have read, and end with `WouldBlock`.
        let _ = self.child.stdout.as_mut().map(|pipe| pipe.read_to_end(output));
        let _ = self.child.stderr.as_mut().map(|pipe| pipe.read_to_end(&mut self.errors));
        Ok(ended)
    }

    /// Waits for the end of a program other than restic. Errs unless its exit code is 0 or one of `fine`.
    pub fn wait(&mut self, program: &'static str, fine: &[i32], watcher: &mut dyn Watcher) -> Result<()> {
        /// Only its first complaints are kept.
        const ERRORS_MAX: usize = 2_000;
        loop {
            let ended = self.poll(&mut Vec::new())?;
            self.errors.truncate(ERRORS_MAX);
            match ended {
                Some(status) if status.success() || status.code().is_some_and(|code| fine.contains(&code)) => {
                    return Ok(());
                }
                Some(status) => {
                    let said =
                        String::from_utf8_lossy(&self.errors).lines().next().map_or(status.to_string(), str::to_owned);
                    return Err(BackupError::Tool { program, said });
                }
                None => watcher.goes_on(0, 0)?,
            }
            std::thread::sleep(LOOK);
        }
    }

    pub fn interrupt(&mut self) {
        if self.ends_by.is_none() && matches!(self.child.try_wait(), Ok(None)) {
            self.ends_by = Some(Instant::now() + ENDS_WITHIN);
            let _ = kill_process(Pid::from_child(&self.child), Signal::INT);
        }
    }

    fn end(&mut self, output: &mut Vec<u8>) {
        self.interrupt();
        while matches!(self.poll(output), Ok(None)) && self.ends_by.is_some_and(|until| Instant::now() < until) {
            std::thread::sleep(LOOK);
        }
        // It is not waited for: it may hang with its target.
        let _ = self.child.kill();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end(&mut Vec::new());
    }
}

/// A run of restic.
pub struct Running {
    pub process: Process,
    address: String,
    /// Its output is lines of JSON, which are read as they come.
    is_json: bool,
    tolerated: Tolerated,
    pub output: Vec<u8>,
    /// Bytes that are done, and bytes in all.
    pub progress: (u64, u64),
    pub summary: Value,
    /// Its first error about a file.
    fault: Option<String>,
    /// Since when it has been repeating requests, and why.
    complaint: Option<(Instant, String)>,
    /// The last lines of its standard error.
    errors: Vec<String>,
    /// The beginnings of the paths that were too long, if that is tolerated.
    pub too_long: BTreeSet<String>,
    /// The ids of the snapshots that it has skipped. Its exit code does not tell of them.
    pub unreadable: BTreeSet<String>,
}

impl Running {
    pub fn wait(&mut self, watcher: &mut dyn Watcher) -> Result<()> {
        while !self.poll()? {
            watcher.goes_on(self.progress.0, self.progress.1)?;
            std::thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Waits for its end, and returns its output.
    pub fn text(mut self, watcher: &mut dyn Watcher) -> Result<String> {
        self.wait(watcher).map(|()| String::from_utf8_lossy(&self.output).into_owned())
    }

    /// Interrupts it, and reads its last output.
    pub fn end(&mut self) {
        self.process.end(&mut self.output);
        let _ = self.poll();
    }

    /// Returns whether it has ended well. Errs at its first error about a file, so that it can be ended before it writes an
    /// incomplete snapshot.
    pub fn poll(&mut self) -> Result<bool> {
        let ended = self.process.poll(&mut self.output)?;
        let lines = |bytes: &mut Vec<u8>| {
            let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            String::from_utf8_lossy(&bytes.drain(..end).collect::<Vec<u8>>()).into_owned()
        };
        if self.is_json {
            lines(&mut self.output).lines().for_each(|line| self.take_output(line));
        }
        lines(&mut self.process.errors).lines().for_each(|line| self.take_error(line));
        if let Some(fault) = &self.fault {
            return Err(BackupError::Restic(fault.clone()));
        }
        let patience = if self.progress.0 == 0 && self.complaint.as_ref().is_some_and(|it| it.1.contains("config")) {
            REACH_WITHIN
        } else {
            STALL_MAX
        };
        match (ended.map(|status| status.code()), &self.complaint) {
            (None, Some((_, why))) if why.contains(NO_BUCKET) => Err(BackupError::NoRepository(self.address.clone())),
            (None, Some((since, why))) if since.elapsed() > patience => Err(BackupError::Unreachable(why.clone())),
            (None, _) => Ok(false),
            (Some(Some(0)), _) => Ok(true),
            (Some(Some(INCOMPLETE)), _) if self.is_json && !self.tolerated.is_empty() => Ok(true),
            // So ends a restore that has gone on after errors.
            (Some(Some(FATAL)), _)
                if !self.too_long.is_empty() && self.errors.last().is_some_and(|it| it.starts_with("There were ")) =>
            {
                Ok(true)
            }
            (Some(Some(LOCKED)), _) => {
                let holder = self.errors.iter().find(|line| line.contains("locked"));
                Err(BackupError::Locked(holder.cloned().unwrap_or_else(|| self.errors.join("; "))))
            }
            (Some(Some(NO_REPOSITORY)), _) => Err(BackupError::NoRepository(self.address.clone())),
            (Some(Some(WRONG_PASSWORD)), _) => Err(BackupError::WrongPassword),
            (Some(None), _) => Err(BackupError::Restic("it was killed, perhaps for lack of memory".to_owned())),
            // restic may end before it has passed on the words of ssh.
            (Some(_), _)
                if self.errors.last().is_some_and(|line| line.contains("unable to start the sftp session")) =>
            {
                let said = self.errors.iter().filter_map(|line| line.strip_prefix("subprocess ssh: "));
                Err(BackupError::NoLogin(
                    said.filter(|line| !line.starts_with('@')).map(|line| format!(" {line}")).collect(),
                ))
            }
            (Some(_), _) => Err(BackupError::Restic(self.errors.join("; "))),
        }
    }

    fn take_output(&mut self, line: &str) {
        let Ok(message) = serde_json::from_str::<Value>(line) else { return };
        match message["message_type"].as_str() {
            Some("status") => {
                let done = message["bytes_done"].as_u64().or(message["bytes_restored"].as_u64()).unwrap_or(0);
                if done > self.progress.0 {
                    self.complaint = None;
                }
                self.progress = (done, message["total_bytes"].as_u64().unwrap_or(0));
            }
            Some("summary") => self.summary = message,
            _ => {}
        }
    }

    fn take_error(&mut self, line: &str) {
        /// Number of lines that are kept.
        const KEPT: usize = 4;
        let message = serde_json::from_str::<Value>(line).unwrap_or_default();
        if message["message_type"] == "error" {
            let text = message["error"]["message"].as_str().unwrap_or("it cannot be read");
            let item = message["item"].as_str().unwrap_or_default();
            match self.tolerated.iter().find(|words| text.ends_with(*words)) {
                // The count of the files before a first backup uses longer paths than the backup.
                Some(&TOO_LONG) if message["during"] != "scan" => {
                    self.too_long.insert(item.chars().take(TOO_LONG_KEPT).collect());
                }
                Some(_) => {}
                None => drop(self.fault.get_or_insert(format!("{}: {}", shortened(item, 200), shortened(text, 400)))),
            }
        } else if let Some((request, rest)) = line.split_once(" returned error, retrying after ") {
            let why = format!("{request}: {}", rest.split_once(": ").map_or(rest, |(_, why)| why));
            self.complaint = Some((self.complaint.take().map_or_else(Instant::now, |(since, _)| since), why));
        } else if let Some((id, _)) = line.strip_prefix("Ignoring \"").and_then(|rest| rest.split_once('"')) {
            self.unreadable.insert(id.to_owned());
        } else if line.starts_with("unable to remove") || line.starts_with("could not load snapshots") {
            // Its exit code may be 0 all the same.
            self.fault.get_or_insert(line.to_owned());
        } else if line.contains("operation successful after") {
            self.complaint = None;
        } else {
            let text = message["message"].as_str().unwrap_or(line);
            // Errors that restic did not expect come with a trace of its stack.
            let is_trace = |line: &&str| line.starts_with(['\t', ' ']) || !line.contains(' ');
            self.errors.extend(
                text.lines().filter(|line| !is_trace(line)).map(|line| line.trim_start_matches("Fatal: ").to_owned()),
            );
            self.errors.drain(..self.errors.len().saturating_sub(KEPT));
        }
    }
}

/// Returns `text` without its middle, if it has more than `chars_max` characters. The cause of an error stands at its
/// end.
pub fn shortened(text: &str, chars_max: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    match chars.len() > chars_max {
        true => chars[..chars_max / 2].iter().chain(&['…']).chain(&chars[chars.len() - chars_max / 2..]).collect(),
        false => text.to_owned(),
    }
}

/// Returns the command of a program that a package of the same name brings.
pub fn tool(name: &'static str) -> Result<Command> {
    let mut command = Command::new(programs::find(name).ok_or(BackupError::ToolMissing(name))?);
    command.env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::null());
    Ok(command)
}

/// Removes a file or folder with `rm`, because a container's folders may be nested deeper than any stack allows.
pub fn remove(path: &Path) -> Result<()> {
    if fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
        return Ok(());
    }
    let mut command = Command::new("rm");
    command.args(["--recursive", "--force", "--one-file-system", "--"]).arg(path);
    Process::start(&mut command)?.wait("rm", &[], &mut |_, _| Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(script: &str, tolerated: Tolerated) -> String {
        let tools = Tools { program: "sh".into(), folder: PathBuf::new(), cluster: String::new() };
        let (version, options, environment) = Default::default();
        let restic = Restic { tools, version, address: "/mnt/b".into(), options, environment };
        let mut running = restic.start(restic.command(&["-c", script, "backup"]), tolerated).expect("it starts");
        running.wait(&mut |_, _| Ok(())).map_or_else(|error| error.to_string(), |()| running.summary.to_string())
    }

    #[test]
    fn unreadable_file_ends_the_run_before_its_snapshot() {
        let error = r#"echo '{"message_type":"error","error":{"message":"input/output error"},"item":"/a"}' >&2"#;
        let began = Instant::now();
        assert_eq!(ended(&format!("{error}; exec sleep 60"), &["input"]), "restic: /a: input/output error");
        assert!(began.elapsed() < Duration::from_secs(30), "too slow");
        let summary = r#"{"message_type":"summary"}"#;
        assert_eq!(ended(&format!("{error}; echo '{summary}'; exit 3"), &["input/output error"]), summary);
    }

    #[test]
    fn cause_outlasts_a_long_path() {
        let path = "/a".repeat(2_000);
        let error =
            format!(r#"{{"message_type":"error","error":{{"message":"open {path}: denied"}},"item":"{path}"}}"#);
        let said = ended(&format!("echo '{error}' >&2; exit 3"), &[]);
        assert!(said.ends_with("/a: denied") && said.len() < 1_000, "{said}");
    }

    #[test]
    fn failed_list_is_no_empty_list() {
        let said = "could not load snapshots: permission denied";
        assert_eq!(ended(&format!("echo '{said}' >&2; echo []"), &[]), format!("restic: {said}"));
    }

    #[test]
    fn exit_codes_become_causes() {
        assert!(ended("exit 10", &[]).starts_with("there is no repository at /mnt/b"));
        assert!(ended("exit 11", &[]).starts_with("another program has locked the repository"));
        assert!(ended("exit 12", &[]).starts_with("the password does not open"));
        assert_eq!(ended("echo 'Fatal: no space left' >&2; echo main.main >&2; exit 1", &[]), "restic: no space left");
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(numbers("0.14.0") < OLDEST && numbers("0.9.6") < OLDEST && numbers("of unknown version") < OLDEST);
        assert!(numbers("0.17.0") < OLDEST && numbers("0.17.1-dev") >= OLDEST && numbers("1.0.0") > LAST_WITH_FEATURE);
    }
}
