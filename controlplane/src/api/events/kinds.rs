//! Checks the kinds in an event filter. A misspelt kind would match nothing, which looks like a quiet cluster.

use proto::Problem;

/// Every result of `cluster::Event::kind`, in alphabetical order.
const KINDS: &str = "\
    account-changed account-removed address-failed address-leased address-moved backup-done backup-failed \
    backup-missing backup-target-changed backup-target-removed backup-verified backup-verify-failed brake-released \
    brake-tripped catalogue-set cluster-resumed container-annotated container-assigned container-awaits-receipt \
    container-backs-off container-budget-reset container-changed container-checks-held container-checks-resumed \
    container-closed container-created container-deleted container-desired container-displaced container-excused \
    container-given-up container-health-changed container-held container-on-hold container-out-of-memory \
    container-policy-changed container-ready container-renamed container-running container-starting \
    container-stop-ordered container-stopping container-thawed container-undeleted container-unheld \
    container-unplaceable container-unready dates-corrected default-network-set disk-added disk-blocked disk-changed \
    disk-failed disk-given-up disk-granted disk-held disk-job-begun disk-job-done disk-job-failed disk-kept-free \
    disk-released disk-releasing disk-removed drain-begun drain-overdue encryption-changed feature-level-raised \
    fencing-awaits-operator fencing-begun file-system-repaired folder-changed folder-registered folder-removed \
    group-changed \
    group-member-ready group-placed group-removed handoff-begun handover-aborted handover-begun handover-blocked \
    handover-ready incident-begun incident-ended job-begun job-done job-failed join-token-added join-token-removed \
    leftover-discarded live-move-begun logged-in \
    member-added member-readdressed member-removed membership-changed memory-lost \
    memory-resumed mirror-copy-added mirror-copy-failed mirror-damaged mirror-degraded mirror-loss-accepted \
    mirror-repair-begun mirror-switched mirror-switching mirror-verified mirror-whole moves-by-restart \
    name-servers-set network-back network-changed \
    network-lost network-registered network-removed network-state-lost node-class-changed node-drained node-fenced \
    node-intent-changed node-joined node-registered node-removed node-role-changed node-secret-renewed \
    notification-target-changed notification-target-removed oidc-changed path-back path-lost rebalance-begun \
    rebalance-ended reboot-expected reboot-overdue rehearsal-begun rehearsal-passed requested restart-needed \
    run-begun run-done \
    run-failed run-interrupted san-key-gone san-key-revoked san-labels-read san-path-back san-path-lost \
    san-reservation-lost service-added service-changed service-member-changed service-member-in \
    service-member-out service-removed settings-changed shutdown-begun shutdown-done storage-back storage-changed \
    storage-lost storage-marked storage-registered storage-removed template-brought template-not-brought \
    template-registered template-removed token-added token-removed update-changed update-failed update-step \
    volume-back volume-stalled";

/// Returns the kinds that `asked` names. Each entry may name several, separated by commas.
pub(super) fn checked(asked: &[String]) -> Result<Vec<&'static str>, Problem> {
    let known = |kind: &str| {
        KINDS.split(' ').find(|known| *known == kind).ok_or_else(|| {
            let hint = match proto::nearest(kind, KINDS.split(' ')) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None => "docs/reference/events.md lists the kinds".to_owned(),
            };
            Problem::invalid("filter.kinds", format!("{kind:?} is not a kind of event")).hint(hint)
        })
    };
    asked.iter().flat_map(|kinds| kinds.split(',')).map(str::trim).filter(|kind| !kind.is_empty()).map(known).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn commas_separate_kinds_and_a_misspelt_one_is_refused_with_the_nearest() {
        let asked = ["node-fenced,disk-held".to_owned(), "job-done".to_owned()];
        assert_eq!(checked(&asked), Ok(vec!["node-fenced", "disk-held", "job-done"]));
        let refused = checked(&["job-done,node_fenced".to_owned()]).expect_err("misspelt");
        assert_eq!(refused.hint.as_deref(), Some("did you mean node-fenced?"));
    }

    /// Adds the strings of every function `kind` below `path`.
    fn collect(path: &Path, kinds: &mut BTreeSet<String>) {
        if let Ok(entries) = path.read_dir() {
            return entries.flatten().for_each(|entry| collect(&entry.path(), kinds));
        }
        let source = std::fs::read_to_string(path).expect("text");
        for rest in source.split("fn kind(&self) -> &'static str {").skip(1) {
            let (body, _) = rest.split_once("\n    }\n").expect("the function ends");
            kinds.extend(body.split('"').skip(1).step_by(2).map(str::to_owned));
        }
    }

    #[test]
    fn the_list_has_exactly_the_kinds_of_the_events() {
        let mut kinds = BTreeSet::new();
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/src"), &mut kinds);
        let listed: BTreeSet<String> = KINDS.split(' ').map(str::to_owned).collect();
        let differing: Vec<_> = kinds.symmetric_difference(&listed).collect();
        assert!(differing.is_empty(), "add these to KINDS, or remove them: {differing:?}");
    }
}
