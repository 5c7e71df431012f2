//! Turns requests for drains and reboots into commands.

use cluster::command::{Command, WorkCommand};
use cluster::{AtDeadline, DrainOptions, Span, State};

use super::{millis, node, unset_or};
use crate::convert::Result;
use crate::v1;

/// Default time for a reboot: enough for most servers to test their memory.
const BACK_WITHIN: Span = Span::seconds(10 * 60);

pub(super) fn drain(request: &v1::DrainRequest, state: &State) -> Result<Command> {
    let options = DrainOptions {
        live_only: request.live_only,
        within: request.within_ms.map(|given| millis("within_ms", given)).transpose()?,
        at_deadline: unset_or::<v1::AtDeadline, _>("at_deadline", request.at_deadline, AtDeadline::Pause)?,
    };
    Ok(Command::Work(WorkCommand::Drain { node: node(state, "node", &request.node)?.id, options }))
}

pub(super) fn expect_reboot(request: &v1::ExpectRebootRequest, state: &State) -> Result<Command> {
    let within = request.back_within_ms.map_or(Ok(BACK_WITHIN), |given| millis("back_within_ms", given))?;
    Ok(Command::Work(WorkCommand::ExpectReboot { node: node(state, "node", &request.node)?.id, within }))
}
