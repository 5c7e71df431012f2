//! Keeps a member running during the shutdown of its machine, for as long as the cluster needs it to stop containers.
//! A member that is stopped by itself ends at once.

use std::process::Stdio;
use std::time::Duration;

use cluster::PowerAction;
use replica::Input;
use tokio::process::Command;
use tokio::sync::watch;

use crate::member::MemberRole;
use crate::runtime::Handle;

/// Time for systemd to answer. It is busy during a shutdown.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// Tells the cluster if this machine is going off. Returns the member then.
pub async fn announce(role: &watch::Receiver<MemberRole>) -> Option<Handle> {
    let MemberRole::Member(active) = role.borrow().clone() else { return None };
    let action = ask_systemd().await?;
    tracing::info!(
        ?action,
        "this machine is powering off; the member keeps running while containers need it to shut down"
    );
    active.handle.tell(Input::Leave { action });
    Some(active.handle.clone())
}

/// Returns when the member may end.
pub async fn stay_while_needed(role: &watch::Receiver<MemberRole>) {
    if let Some(handle) = announce(role).await {
        // An error means that it has ended.
        let _ = handle.statuses().wait_for(|status| status.may_end).await;
    }
}

async fn ask_systemd() -> Option<PowerAction> {
    // systemd sets this for its services.
    std::env::var_os("INVOCATION_ID")?;
    let mut command = Command::new("systemctl");
    command.args(["list-jobs", "--no-legend", "--full"]).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(ANSWERS_WITHIN, command.output()).await {
        Ok(Ok(output)) if output.status.success() => action_in(&String::from_utf8_lossy(&output.stdout)),
        error => {
            tracing::warn!(
                ?error,
                "`systemctl list-jobs` has failed, so it is unknown whether this machine is powering off"
            );
            None
        }
    }
}

/// Reads lines of the form `JOB UNIT TYPE STATE`.
fn action_in(jobs: &str) -> Option<PowerAction> {
    jobs.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "poweroff.target" | "halt.target" | "exit.target", "start", ..] => Some(PowerAction::PowerOff),
        [_, "reboot.target" | "kexec.target" | "soft-reboot.target", "start", ..] => Some(PowerAction::Reboot),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_job_of_a_shutdown_target_counts() {
        let with = |unit: &str| action_in(&format!("412 quorated.service stop  running\n 97 {unit}  start waiting\n"));
        assert_eq!(["poweroff.target", "halt.target"].map(with), [Some(PowerAction::PowerOff); 2]);
        assert_eq!(["reboot.target", "kexec.target"].map(with), [Some(PowerAction::Reboot); 2]);
        assert_eq!([with("my-reboot.target"), action_in("")], [None; 2]);
    }
}
