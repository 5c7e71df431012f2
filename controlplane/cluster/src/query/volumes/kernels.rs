//! Warns of nodes that would boot a kernel which mirrors cannot use.

use crate::model::alarm::AlarmText;
use crate::model::ids::NodeId;
use crate::model::names::Names as _;
use crate::state::State;

/// Returns a warning if the newest kernel that is installed on `node` lacks DRBD 8.4, and the node has a mirror.
pub fn warning(state: &State, node: NodeId) -> Option<AlarmText> {
    let findings = state.node_report(node)?.report.storages.values();
    let release = findings.map(|finding| &finding.kernel_without_drbd).find(|release| !release.is_empty())?;
    let fault = format!(
        "Linux {release}, the newest kernel on {}, has no DRBD 8.4, so its mirrors fail once it boots that",
        state.node_name(node)
    );
    Some(AlarmText::new(fault).then("install the modules of that kernel, or remove it, before the next reboot"))
}
