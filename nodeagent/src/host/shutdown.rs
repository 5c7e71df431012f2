//! Shutdown and reboot of this machine: tells the leader before the node leaves, and reboots when the leader asks.

use std::process::{Command, Stdio};

use proto::wire;
use proto::wire::task_report::Report;

/// Treatment of the containers when the operating system shuts the machine down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OnOsShutdown {
    /// Move them to other nodes first, and stop what is left
    Drain,
    /// Stop them, and start them here again if the node is back in time
    Stay,
    /// Stop them at once; other nodes start them
    Leave,
}

/// Asks the service manager for a reboot, by `program reboot`. Without a program the operator has not allowed that.
pub(crate) fn reboot(program: Option<&str>) -> Report {
    let failed = |reason: &str, text: String| {
        Report::Failed(wire::TaskFailed { reason: reason.to_owned(), text, field: String::new() })
    };
    let Some(program) = program else {
        return failed("reboot-not-allowed", "its agent runs without --allow-reboot".to_owned());
    };
    match Command::new(program).arg("reboot").stdin(Stdio::null()).output() {
        Ok(ended) if ended.status.success() => Report::Rebooting(wire::Nothing {}),
        Ok(ended) => failed(
            "reboot-failed",
            format!("`{program} reboot` failed: {}", String::from_utf8_lossy(&ended.stderr).trim()),
        ),
        Err(error) => failed("reboot-failed", format!("`{program} reboot` cannot be run: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_is_rebooted_only_if_allowed_and_a_failure_is_told() {
        let reason = |program| match reboot(program) {
            Report::Failed(failed) => failed.reason,
            _ => "rebooting".to_owned(),
        };
        let reasons = [None, Some("true"), Some("false"), Some("/nowhere")].map(reason);
        assert_eq!(reasons, ["reboot-not-allowed", "rebooting", "reboot-failed", "reboot-failed"]);
    }
}
