//! Judges the cluster as a whole: voters, versions, platforms, templates, and room for the loss of a node.

use std::collections::BTreeMap;

use super::{Check, Verdict};
use crate::model::inventory::TemplateSight;
use crate::model::machine::Machine;
use crate::model::member::Membership;
use crate::state::State;

/// Maximum number of names in one line; further ones are counted.
const NAMED: usize = 5;

pub(super) fn named(names: &[&str]) -> String {
    let first = names[..names.len().min(NAMED)].join(", ");
    match names.len().saturating_sub(NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Judges the number of voters.
pub fn voters(membership: &Membership) -> Check {
    let check = Check::new("voters", "cluster", "an odd number, at least 3");
    let count = membership.voters.len();
    let remedy = match count {
        1 => "the loss of this member stops the cluster: add two members",
        2 => {
            "the loss of either member stops the cluster: add a third, which may be a small machine without containers"
        }
        _ if count.is_multiple_of(2) => "add or remove one: an even number survives no more losses than one less",
        _ => return check.good(format!("{count}; {} may be lost", (count - 1) / 2)),
    };
    check.bad(Verdict::Warn, count.to_string(), remedy)
}

/// Judges whether all programs have one version. `found` has the version of each member and node by name.
pub fn versions<'a>(found: impl IntoIterator<Item = (&'a str, &'a str)>) -> Check {
    same_everywhere("versions", found, "upgrade the older ones; until then some features are refused")
}

fn same_everywhere<'a>(id: &'static str, found: impl IntoIterator<Item = (&'a str, &'a str)>, remedy: &str) -> Check {
    let check = Check::new(id, "cluster", "one");
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in found {
        by_version.entry(version).or_default().push(name);
    }
    if by_version.len() < 2 {
        return check.good(by_version.keys().copied().collect::<String>());
    }
    let said: Vec<String> = by_version.iter().map(|(version, names)| format!("{version}: {}", named(names))).collect();
    check.bad(Verdict::Warn, said.join("; "), remedy)
}

/// Judges whether the nodes that are up have the same OS, kernel, runtime and CRIU. An agent that does not say is left out.
pub fn platforms(state: &State) -> Vec<Check> {
    const OLDER: &str = "use one series on all nodes; until then a move to an older one restarts the container";
    let kernel = |machine: &Machine| machine.kernel_series().map(|series| series.to_string());
    let criu = |machine: &Machine| {
        let none = || (!machine.checkpoint_fault.is_empty()).then(|| "none".to_owned());
        machine.criu_series().map(|series| series.to_string()).or_else(none)
    };
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let unlike = "use one version on all nodes; until then try each container with `container failover --drill`";
    let compare = |id, remedy, version_of: &dyn Fn(&Machine) -> Option<String>| {
        let up = state.nodes().filter(|node| node.up().is_some());
        let found = up.filter_map(|node| Some((&node.name, version_of(&state.node_report(node.id)?.report.machine)?)));
        let found: Vec<_> = found.collect();
        let found = found.iter().map(|(name, version)| (name.as_str(), version.as_str()));
        Some(same_everywhere(id, found, remedy)).filter(|check| !check.measured.is_empty())
    };
    let checks = [
        compare("same-os", unlike, &|machine| text(&machine.os)),
        compare("same-kernel", OLDER, &kernel),
        compare("same-runtime", unlike, &|machine| text(&machine.runtime)),
        compare("same-criu", OLDER, &criu),
    ];
    checks.into_iter().flatten().collect()
}

/// Judges each template: every node that may get containers should have it.
pub fn templates(state: &State) -> Vec<Check> {
    let judge = |template: &std::sync::Arc<crate::Template>| {
        let check = Check::new("template", template.name.as_str(), "on all nodes");
        let (mut absent, mut damaged, mut count) = (Vec::new(), Vec::new(), 0);
        for node in state.nodes().filter(|node| node.accepts_new_work()) {
            count += 1;
            match state.sight(node, template) {
                TemplateSight::Absent => absent.push(node.name.as_str()),
                TemplateSight::Damaged => damaged.push(node.name.as_str()),
                TemplateSight::Present | TemplateSight::Unknown => {}
            }
        }
        let name = &template.name;
        match (&damaged[..], &absent[..]) {
            ([], []) => check.good(format!("on {count}")),
            ([], absent) => check.bad(
                Verdict::Warn,
                format!("missing on {}", named(absent)),
                format!("its containers cannot start there: `quoratectl template sync {name} --storage …` copies it"),
            ),
            (damaged, _) => check.bad(
                Verdict::Warn,
                format!("damaged on {}", named(damaged)),
                format!("`quoratectl template verify {name}` names the changed files, and how to repair it"),
            ),
        }
    };
    state.templates().filter(|template| !template.path.is_empty()).map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::MemberId;

    #[test]
    fn two_voters_are_worse_than_they_look() {
        let judged = |count: u64| {
            let membership = Membership { voters: (1..=count).map(MemberId).collect(), ..Membership::default() };
            voters(&membership).verdict
        };
        use Verdict::{Ok, Warn};
        assert_eq!([1, 2, 3, 4, 5].map(judged), [Warn, Warn, Ok, Warn, Ok]);
    }

    #[test]
    fn versions_that_differ_are_named_with_their_machines() {
        assert_eq!(versions([("m1", "0.2.0"), ("n1", "0.2.0")]).measured, "0.2.0");
        let check = versions([("m1", "0.2.0"), ("n1", "0.1.0"), ("n2", "0.1.0")]);
        assert_eq!((check.verdict, &*check.measured), (Verdict::Warn, "0.1.0: n1, n2; 0.2.0: m1"));
        let many = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"].map(|name| (name, "0.1.0"));
        let check = versions(many.into_iter().chain([("m1", "0.2.0")]));
        assert_eq!(check.measured, "0.1.0: n1, n2, n3, n4, n5 and 2 more; 0.2.0: m1");
    }
}
