//! Runs programs inside a container with the runtime's `exec`. They get the same rights and limits as the container's
//! first program. The runtime ends and leaves the program behind, with the starter as its parent.
//! In: a running workload and a program. Out: the program's streams. Absent: how the program is watched and ended.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use guard::console::received;
use guard::starter::{Action, StarterError, by_short_path};
use oci_spec::runtime::{BoxBuilder, Process, Spec, UserBuilder};
use tokio::sync::oneshot::error::TryRecvError;

use super::{BundleDir, OciRuntime, users, version};
use crate::host::error::DriverError;
use crate::host::exec::{Inside, Program, ScratchDir, Size, Streams, User};
use crate::host::starters::{GUEST, PATH, exec, label_of, leaf_of};
use crate::host::workload::Workload;
use crate::migration::checkpoint::post_restore;

const OPERATION: &str = "run a program inside";
/// Time to look up a user, which means reading two files.
const LOOK_UP: Duration = Duration::from_secs(10);
/// Name of the socket for the terminal, relative to the runtime's working directory, because addresses of sockets are
/// short.
const CONSOLE: &str = "console";

/// First version of crun that begins a session inside the container for a program without a terminal.
const CRUN_BEGINS_SESSIONS: [u32; 3] = [1, 20, 0];
/// Time for the trial of `setsid`, and the interval of looks at it.
const TRIAL: Duration = Duration::from_secs(2);
const TRIAL_LOOK: Duration = Duration::from_millis(1);
/// Ends with [`FOUND`] if `$1` is a program. That is not 0, which a `setsid` that has forked returns at once.
const FIND: &str = r#"
case $1 in */*) [ -f "$1" ] && [ -x "$1" ] && exit 42; exit 1 ;; esac
IFS=:; for folder in $PATH; do [ -f "$folder/$1" ] && [ -x "$folder/$1" ] && exit 42; done; exit 1
"#;
const FOUND: i32 = 42;

pub(super) fn run(runtime: &OciRuntime, workload: &Workload, program: &Program) -> Result<Inside, DriverError> {
    let needs_setsid = program.is_session && program.terminal.is_none() && begins_session_outside(runtime);
    if needs_setsid && can_use_setsid(runtime, workload, program) {
        return start(runtime, workload, &Program { command: with_setsid(&program.command), ..program.clone() });
    }
    start(runtime, workload, program)
}

/// CRIU cannot save a process whose session began outside its container, so one that a program leaves in the
/// background would prevent live migrations. Only a process inside can begin a session there.
fn begins_session_outside(runtime: &OciRuntime) -> bool {
    let said = || Command::new(&runtime.program).arg("--version").stdin(Stdio::null()).output();
    runtime.name == "crun"
        && said().is_ok_and(|said| version(&String::from_utf8_lossy(&said.stdout)) < CRUN_BEGINS_SESSIONS)
}

fn with_setsid(command: &[String]) -> Vec<String> {
    [&["setsid", "--"].map(str::to_owned)[..], command].concat()
}

/// Whether the container has a `setsid` that works, and the program too. Otherwise the runtime starts the program
/// directly, and reports why it cannot.
fn can_use_setsid(runtime: &OciRuntime, workload: &Workload, program: &Program) -> bool {
    let command = with_setsid(&["/bin/sh", "-c", FIND, "sh", &program.command[0]].map(str::to_owned));
    let trial = Program { command, is_session: false, ..program.clone() };
    let Ok(Inside { mut guest, streams: _streams }) = start(runtime, workload, &trial) else { return false };
    let until = Instant::now() + TRIAL;
    while Instant::now() < until {
        match guest.code.try_recv() {
            Err(TryRecvError::Empty) => std::thread::sleep(TRIAL_LOOK),
            code => return code == Ok(FOUND),
        }
    }
    (guest.end)();
    false
}

fn start(runtime: &OciRuntime, workload: &Workload, program: &Program) -> Result<Inside, DriverError> {
    let starters = &runtime.starters;
    let refused = |reason: String| DriverError::Runtime { operation: OPERATION, workload: *workload, reason };
    let failed = |source| DriverError::starter(OPERATION, *workload)(source);
    let Some(task) = starters.task_of(workload).map_err(failed)? else {
        return Err(refused("it does not run".to_owned()));
    };
    let greeting = starters.client(workload).and_then(|mut client| client.greeting()).map_err(failed)?;
    let scratch = ScratchDir::for_program(starters.run_dir(), program)?;
    // A log of its own, apart from the container's.
    let log = scratch.path.join("runtime.log");
    let place = BundleDir { runtime_log: log.clone(), log, ..runtime.place(workload) };
    let description = scratch.path.join("process.json");
    let user = match &program.user {
        None => None,
        Some(User::Number(uid, gid)) => Some(users::User { uid: *uid, gid: *gid, groups: Vec::new() }),
        Some(User::Name(name)) => Some(look_up(runtime, workload, &scratch, task.pid, name)?),
    };
    write_process(&place.config(), &description, program, user)?;
    let mut argv = runtime.argv(&greeting, &place);
    argv.extend(["exec", "--detach", "--process"].map(Into::into));
    argv.extend([description.into(), "--pid-file".into(), scratch.pid_file().into()]);
    let console = match program.terminal {
        None => None,
        Some(size) => {
            argv.extend(["--console-socket", CONSOLE].map(Into::into));
            let path = scratch.path.join(CONSOLE);
            let listener = by_short_path(&path, |path| UnixListener::bind(path));
            Some((listener.map_err(DriverError::io("listen on", &path))?, size))
        }
    };
    argv.push(place.id.clone().into());
    let pipes = if console.is_none() { Some(scratch.pipes()?) } else { None };
    let nowhere = || [(); 3].map(|()| PathBuf::from("/dev/null"));
    let action = Action::Join {
        argv: post_restore::with_its_clocks(&runtime.agent, &place.bundle, task.pid, argv),
        env: vec![("PATH".into(), PATH.into())],
        cwd: scratch.path.clone(),
        streams: pipes.as_ref().map_or_else(nowhere, |pipes| pipes.paths.clone()),
        task: None,
    };
    // As for the container itself: a runtime that does not see cgroup2 leaves the program in its own group.
    let leaf = greeting.unified_hidden.then(|| leaf_of(workload));
    let guest = starters.join(workload, &scratch, action, leaf).map_err(|error| match (error, place.words()) {
        (StarterError::Refused { no_lease: false, .. }, Some(reason)) => refused(reason),
        (error, _) => failed(error),
    })?;
    let streams = match (pipes, console) {
        (Some(pipes), _) => pipes.streams,
        (None, Some((listener, size))) => match terminal(&listener, size) {
            Ok(master) => Streams::Terminal(master),
            Err(error) => {
                (guest.end)();
                return Err(DriverError::io("receive the terminal at", scratch.path.join(CONSOLE))(error));
            }
        },
        (None, None) => unreachable!("there are pipes where there is no terminal"),
    };
    Ok(Inside { streams, guest })
}

/// Looks up a user by name in the container whose first process is `pid` in the starter.
fn look_up(
    runtime: &OciRuntime,
    workload: &Workload,
    scratch: &ScratchDir,
    pid: i32,
    name: &str,
) -> Result<users::User, DriverError> {
    let answer = scratch.path.join("user");
    let argv = [runtime.agent.clone().into(), "look-up-user".into(), pid.to_string().into(), "--".into(), name.into()];
    let label = label_of(workload, GUEST, &scratch.name);
    let asked = runtime.starters.client(workload).and_then(|mut client| {
        // Errors go to the same file as the answer.
        client.run(label, exec(argv.into(), &answer), LOOK_UP)
    });
    let refused = |reason: String| DriverError::Runtime { operation: OPERATION, workload: *workload, reason };
    let code = asked.map_err(DriverError::starter(OPERATION, *workload))?;
    let said = fs::read_to_string(&answer).unwrap_or_default();
    match serde_json::from_str(&said) {
        Ok(user) if code == 0 => Ok(user),
        _ => Err(refused(said.trim().trim_start_matches("quorate-agent: ").to_owned())),
    }
}

/// Writes the description of the program: the container's first program as in its bundle, with another command and
/// perhaps another user.
fn write_process(
    config: &Path,
    description: &Path,
    program: &Program,
    user: Option<users::User>,
) -> Result<(), DriverError> {
    let read = || -> io::Result<Process> {
        let spec: Spec = serde_json::from_slice(&fs::read(config)?)?;
        spec.process().clone().ok_or_else(|| io::Error::other("it describes no program"))
    };
    let mut process = read().map_err(DriverError::io("read bundle", config))?;
    let mut env = process.env().clone().unwrap_or_default();
    for (name, value) in &program.env {
        env.retain(|entry| entry.split_once('=').is_none_or(|(known, _)| known != name));
        env.push(format!("{name}={value}"));
    }
    process.set_env(Some(env)).set_args(Some(program.command.clone())).set_terminal(Some(program.terminal.is_some()));
    if let Some(folder) = &program.working_dir {
        process.set_cwd(folder.into());
    }
    let built = |error: oci_spec::OciSpecError| DriverError::io("describe", description)(io::Error::other(error));
    if let Some(users::User { uid, gid, groups }) = user {
        process.set_user(UserBuilder::default().uid(uid).gid(gid).additional_gids(groups).build().map_err(built)?);
    }
    if let Some(Size { rows, columns }) = program.terminal {
        let size = BoxBuilder::default().height(u64::from(rows)).width(u64::from(columns)).build().map_err(built)?;
        process.set_console_size(Some(size));
    }
    let text = serde_json::to_vec(&process).map_err(|error| built(error.into()))?;
    fs::write(description, text).map_err(DriverError::io("write", description))
}

/// The terminal that the runtime made in the container and sent here before it ended.
fn terminal(listener: &UnixListener, size: Size) -> io::Result<OwnedFd> {
    // The runtime has ended, so what is not here now will not come any more.
    listener.set_nonblocking(true)?;
    let (stream, _) = listener.accept()?;
    stream.set_nonblocking(true)?;
    let master = received(&stream)?;
    size.apply(&master)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok(master)
}
