//! Runs a program of the operator that powers off a machine, by IPMI, a power switch or a hypervisor. The node is
//! passed as `QUORATE_NODE`, `QUORATE_INCARNATION` and `QUORATE_BOOT`. Exit status 0 confirms that the machine is off
//! and that the program has verified it, for the named boot. The first line of output is kept as evidence.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use super::{Method, Target};

/// Maximum length of the evidence.
const EVIDENCE_BYTES: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("the command is empty")]
    Empty,
    #[error("cannot run {program}: {source}")]
    Start { program: String, source: std::io::Error },
    #[error("{program} took longer than {}", cluster::Span::millis(*.limit_ms))]
    Timeout { program: String, limit_ms: u64 },
    #[error("{program} did not confirm that the machine is off ({status}): {said}")]
    Unconfirmed { program: String, status: std::process::ExitStatus, said: String },
}

/// Runs the program and returns its evidence. The program is killed when its time is up.
pub async fn run(method: &Method, target: &Target) -> Result<String, CommandError> {
    let (program, arguments) = method.command.split_first().ok_or(CommandError::Empty)?;
    let output = Command::new(program)
        .args(arguments)
        .env("QUORATE_NODE", &target.name)
        .env("QUORATE_INCARNATION", target.incarnation.0.to_string())
        .env("QUORATE_BOOT", target.boot.to_string())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_millis(method.timeout_ms), output)
        .await
        .map_err(|_| CommandError::Timeout { program: program.clone(), limit_ms: method.timeout_ms })?
        .map_err(|source| CommandError::Start { program: program.clone(), source })?;
    if !output.status.success() {
        let said = [&output.stderr, &output.stdout].into_iter().find_map(|output| last_line(output));
        let said = said.unwrap_or_else(|| "it printed no reason".to_owned());
        return Err(CommandError::Unconfirmed { program: program.clone(), status: output.status, said });
    }
    Ok(first_line(&output.stdout))
}

fn first_line(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(EVIDENCE_BYTES)]);
    text.lines().next().unwrap_or_default().trim().to_owned()
}

/// The last line with text: programs end with the reason of their failure.
fn last_line(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty())?;
    Some(line.chars().take(EVIDENCE_BYTES).collect())
}

/// What systemd denies this process, and with it every fence program, by /proc/self/status and /proc/self/mountinfo. Empty
/// if the programs can do what they can in a terminal.
pub fn denied(status: &str, mounts: &str) -> Vec<&'static str> {
    let no_new_privileges =
        status.lines().any(|line| line.strip_prefix("NoNewPrivs:").is_some_and(|value| value.trim() == "1"));
    let mount = |point: &str| {
        // Fields 4 to 6: the folder that is mounted, the mount point, the options.
        let mounts = mounts.lines().rev().map(|line| line.split(' ').skip(3).collect::<Vec<_>>());
        mounts.into_iter().find(|fields| fields.get(1) == Some(&point))
    };
    let read_only = mount("/").is_some_and(|fields| fields[2].split(',').any(|option| option == "ro"));
    let no_home = mount("/root").is_some_and(|fields| fields[0].contains("systemd/inaccessible"));
    let found = [
        (no_new_privileges, "sudo and other privileged programs (NoNewPrivileges)"),
        (read_only, "writing outside the data directory, for example to /run (ProtectSystem=strict)"),
        (no_home, "keys and settings in /root (ProtectHome)"),
    ];
    found.into_iter().filter(|(is_denied, _)| *is_denied).map(|(_, what)| what).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{BootId, Incarnation, NodeId};

    fn method(script: &str, timeout_ms: u64) -> Method {
        let command = ["sh", "-c", script].map(str::to_owned).to_vec();
        Method { name: "test".into(), nodes: Vec::new(), command, timeout_ms }
    }

    fn target() -> Target {
        Target { node: NodeId(3), name: "three".into(), incarnation: Incarnation(17), boot: BootId(0xb007) }
    }

    #[tokio::test]
    async fn only_success_confirms() {
        let named = run(&method("echo off $QUORATE_NODE $QUORATE_INCARNATION", 10_000), &target()).await;
        assert_eq!(named.expect("exit 0 confirms"), "off three 17");
        let failed = run(&method("echo still on >&2; exit 3", 10_000), &target()).await;
        assert!(matches!(failed, Err(CommandError::Unconfirmed { said, .. }) if said == "still on"));
        let traced = run(&method("echo Traceback >&2; echo no route >&2; echo >&2; exit 1", 10_000), &target()).await;
        assert!(traced.expect_err("it failed").to_string().ends_with("no route"));
        let silent = run(&method("exit 1", 10_000), &target()).await;
        assert!(silent.expect_err("it failed").to_string().ends_with("it printed no reason"));
        let late = run(&method("exec sleep 600", 50), &target()).await;
        assert!(matches!(late, Err(CommandError::Timeout { .. })));
        let absent = Method { command: vec!["/nonexistent/fence".into()], ..method("", 1_000) };
        assert!(matches!(run(&absent, &target()).await, Err(CommandError::Start { .. })));
    }
    #[test]
    fn what_systemd_denies_is_found() {
        let free = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n";
        assert_eq!(denied("Name:\tquorated\nNoNewPrivs:\t0\n", free), Vec::<&str>::new());
        let confined = "22 1 254:0 / / ro,relatime shared:1 - ext4 /dev/vda rw\n\
                        40 22 0:25 /systemd/inaccessible/dir /root ro,nosuid - tmpfs tmpfs rw,mode=755\n";
        assert_eq!(denied("NoNewPrivs:\t1\n", confined).len(), 3);
    }
}
