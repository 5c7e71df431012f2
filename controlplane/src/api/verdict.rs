//! Judges the cluster in one sentence, and lists what is wrong, worst first. `quoratectl status` and the page only show this.

use std::sync::Arc;

use cluster::query::evidence::Missing;
use cluster::query::placement::NoStandby;
use cluster::{Alarm, AlarmKind, AlarmText, Severity};
use proto::convert::view::briefs::Alarmed;
use proto::v1::{self, ContainerState, NodeHealth, NodeIntent};

/// Maximum number of lines about containers, and about faults of nodes.
const LINES: usize = 6;

/// Worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tone {
    Bad,
    Warn,
    Busy,
    Idle,
    Good,
}

struct Finding {
    tone: Tone,
    title: String,
    text: String,
    kind: &'static str,
    name: String,
    alarm: Option<Alarm>,
}

impl Finding {
    fn about(self, kind: &'static str, names: &[impl AsRef<str>]) -> Finding {
        Finding { kind, name: if let [only] = names { only.as_ref().to_owned() } else { String::new() }, ..self }
    }
}

/// The facts that an overview has only in words, and the missing evidence that keeps a cluster from being well.
#[derive(Default)]
pub struct Evidence {
    /// The names of the containers that are not known to work.
    pub missing: Vec<(String, Missing)>,
    pub without_standby: Arc<[NoStandby]>,
    /// The name of each node that has faults, with the first.
    pub node_faults: Vec<(String, AlarmText)>,
    /// A shutdown has stopped all containers.
    pub is_shut_down: bool,
}

/// `alarms` are those of the overview's status.
pub fn judge(overview: &v1::OverviewReply, alarms: &[Alarm], evidence: &Evidence) -> v1::Verdict {
    let mut findings = findings(overview, alarms, evidence);
    let (mut tone, mut headline, short_headline) = match headline(overview, alarms, evidence, findings.first()) {
        Headline::Plain(tone, text) => (tone, text, String::new()),
        Headline::AllRunBut(title) => (Tone::Warn, format!("All containers run, but {title}"), title),
    };
    if overview.no_majority.is_none() && alarms.iter().all(|alarm| alarm.kind != AlarmKind::SHUT_DOWN) {
        if tone == Tone::Good {
            (tone, headline) = headline_without_faults(evidence);
        }
        findings.extend(of_evidence(overview, evidence));
        findings.sort_by_key(|it| it.tone);
    }
    let containers = overview.status.as_ref().and_then(|it| it.containers).unwrap_or_default();
    let up = overview.nodes.iter().filter(|node| node.health() == NodeHealth::Up).count();
    let detail = format!(
        "{}{} of {} running · {up} of {} up",
        if overview.no_majority.is_some() { "Last known: " } else { "" },
        containers.running,
        count(containers.wanted, "container"),
        count(overview.nodes.len() as u32, "node")
    );
    let word = |tone: Tone| format!("{tone:?}").to_lowercase();
    let shown = |Finding { tone, title, text, kind, name, alarm }| v1::VerdictFinding {
        tone: word(tone),
        title,
        text,
        kind: kind.to_owned(),
        name,
        container: alarm.as_ref().and_then(container_of).unwrap_or_default().to_owned(),
        cause: alarm.as_ref().map(|it| it.text.cause()).unwrap_or_default(),
        alarm: alarm.map(|it| it.id).unwrap_or_default(),
    };
    v1::Verdict {
        tone: word(tone),
        headline,
        short_headline,
        detail,
        findings: findings.into_iter().map(shown).collect(),
    }
}

enum Headline {
    Plain(Tone, String),
    /// Has the title of the worst finding.
    AllRunBut(String),
}

fn headline(overview: &v1::OverviewReply, alarms: &[Alarm], evidence: &Evidence, worst: Option<&Finding>) -> Headline {
    let status = overview.status.clone().unwrap_or_default();
    let containers = status.containers.unwrap_or_default();
    let is_lost = |node: &&v1::NodeBrief| {
        matches!(node.health(), NodeHealth::Suspect | NodeHealth::Fencing) && node.container_count > 0
    };
    let lost: Vec<_> = overview.nodes.iter().filter(is_lost).collect();
    let names = some(lost.iter().map(|node| &node.name));
    let has_shutdown = alarms.iter().any(|alarm| alarm.kind == AlarmKind::SHUT_DOWN);
    let (tone, text) = match (&overview.troubled[..], worst.filter(|it| it.tone <= Tone::Warn)) {
        _ if overview.no_majority.is_some() => (Tone::Bad, "The members have no majority".into()),
        _ if has_shutdown && !evidence.is_shut_down => (Tone::Busy, "The cluster is shutting down".into()),
        _ if has_shutdown => (Tone::Idle, "The cluster is shut down".into()),
        _ if alarms.iter().any(|alarm| alarm.kind.severity == Severity::Critical) => {
            (Tone::Bad, "The cluster needs you".into())
        }
        _ if lost.iter().any(|node| node.health() == NodeHealth::Fencing) => {
            (Tone::Warn, format!("Failing over from {names}"))
        }
        _ if !lost.is_empty() => (Tone::Warn, format!("No heartbeats from {names}")),
        ([only], _) => (Tone::Bad, format!("{} is in trouble", only.name)),
        ([_, ..], _) => (Tone::Bad, format!("{} containers are in trouble", overview.troubled_count)),
        (_, None) if containers.starting == 1 => (Tone::Busy, "1 container is starting".into()),
        (_, None) if containers.starting > 1 => {
            (Tone::Busy, format!("{} containers are starting", containers.starting))
        }
        (_, Some(worst)) if containers.wanted > 0 && containers.running >= containers.wanted => {
            return Headline::AllRunBut(worst.title.clone());
        }
        (_, Some(worst)) => (Tone::Warn, worst.title.clone()),
        (_, None) => (Tone::Good, String::new()),
    };
    Headline::Plain(tone, text)
}

fn headline_without_faults(evidence: &Evidence) -> (Tone, String) {
    match (&evidence.missing[..], &evidence.without_standby[..]) {
        ([(only, _)], _) => (Tone::Busy, format!("{only} is not known to work yet")),
        (all @ [_, ..], _) => (Tone::Busy, format!("{} containers are not known to work yet", all.len())),
        (_, [only]) => (Tone::Idle, format!("All containers work, but {} cannot fail over", only.container)),
        (_, all @ [_, ..]) => (Tone::Idle, format!("All containers work, but {} cannot fail over", all.len())),
        ([], []) => (Tone::Good, "Everything is well".into()),
    }
}

/// Gives containers that lack the same thing one line, unless another line tells of their trouble.
fn of_evidence(overview: &v1::OverviewReply, evidence: &Evidence) -> Vec<Finding> {
    let is_told = |name: &String, missing: &Missing| {
        overview.troubled.iter().any(|it| it.name == *name) || *missing == Missing::Start && overview.troubled_count > 0
    };
    let missing = evidence.missing.iter().filter(|(name, missing)| !is_told(name, missing));
    let unknown = grouped(missing.map(|(name, missing)| (missing, name))).into_iter().map(|(missing, names)| {
        let title = format!("{}: not known to work", some(names.iter().copied()));
        finding(Tone::Busy, title, &missing.to_string()).about("containers", &names)
    });
    let by_choice = evidence.without_standby.iter().filter(|it| !it.is_fault);
    let by_choice: Vec<(&String, String)> = by_choice.map(|it| (&it.reason, it.container.to_string())).collect();
    let alone = grouped(by_choice.iter().map(|(reason, name)| (*reason, name))).into_iter().map(|(reason, names)| {
        let title = format!("{} cannot fail over", some(names.iter().copied()));
        finding(Tone::Idle, title, reason).about("containers", &names)
    });
    unknown.take(LINES).chain(alone.take(LINES)).collect()
}

fn findings(overview: &v1::OverviewReply, alarms: &[Alarm], evidence: &Evidence) -> Vec<Finding> {
    let (status, quorum) = (overview.status.clone().unwrap_or_default(), overview.quorum.clone().unwrap_or_default());
    let away = || status.members.iter().filter(|member| !member.reachable).map(|member| &member.name);
    let mut all = Vec::new();
    if overview.no_majority.is_some() {
        let others = Some(some(away())).filter(|it| !it.is_empty()).unwrap_or_else(|| "the other members".into());
        let text = format!(
            "Nothing can be changed or failed over, and containers stop unless they are set to keep running. Bring back {others}."
        );
        all.push(
            finding(Tone::Bad, format!("{} of {} members are needed to decide", quorum.needed, quorum.voters), &text)
                .about("members", &[""]),
        );
    }
    all.extend(alarms.iter().map(of_alarm));
    // Machines are expected to be off then.
    if alarms.iter().any(|alarm| alarm.kind == AlarmKind::SHUT_DOWN) {
        all.sort_by_key(|it| it.tone);
        return all;
    }
    all.extend(of_nodes(&overview.nodes, &evidence.node_faults));
    all.extend(of_containers(overview));
    if overview.no_majority.is_none() {
        let text = if quorum.survives > 0 {
            "The others have a majority."
        } else {
            "The others still have a majority, but none of them may fail."
        };
        all.extend(
            away().map(|name| finding(Tone::Warn, format!("{name} is unreachable"), text).about("members", &[name])),
        );
    }
    if !overview.on_hold.is_empty() {
        let text = "Nothing on hold is started again after a failure, until it is released.";
        all.push(
            finding(Tone::Idle, format!("{}: on hold", some(overview.on_hold.iter())), text)
                .about("containers", &overview.on_hold),
        );
    }
    all.sort_by_key(|it| it.tone);
    all
}

fn of_alarm(alarm: &Alarm) -> Finding {
    let Alarm { kind, text, .. } = alarm;
    let tone = match kind.severity {
        _ if *kind == AlarmKind::SHUT_DOWN => Tone::Idle,
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Warn,
    };
    let (objects, name) = object_of(alarm);
    let line = finding(tone, text.title().to_owned(), &text.detail()).about(objects, &[name]);
    Finding { alarm: Some(alarm.clone()), ..line }
}

pub fn alarmed(alarms: &[Alarm]) -> Alarmed<'_> {
    let mut worst = Alarmed::new();
    for (container, alarm) in alarms.iter().filter_map(|alarm| Some((container_of(alarm)?, alarm))) {
        let severity = worst.entry(container).or_default();
        *severity = alarm.kind.severity.max(*severity);
    }
    worst
}

fn container_of(alarm: &Alarm) -> Option<&str> {
    match (object_of(alarm), &alarm.id.split('/').collect::<Vec<_>>()[..]) {
        (("containers", container), _) => Some(container),
        (("backups", _), [_kind, _target, container]) => Some(container),
        _ => None,
    }
}

/// Returns the kind and the name of the object whose view tells more about an alarm. Both may be empty.
fn object_of(Alarm { kind, id, .. }: &Alarm) -> (&'static str, &str) {
    const OF_CONTAINERS: [AlarmKind; 4] =
        [AlarmKind::NO_STANDBY, AlarmKind::ADDRESS_MISSING, AlarmKind::NETWORK_OUTDATED, AlarmKind::INTERFACE_DOWN];
    let subject: Vec<&str> = id.split('/').skip(1).collect();
    match (kind.name.split('-').next().unwrap_or_default(), &subject[..]) {
        (_, [.., container]) if [AlarmKind::MIGRATION_LOSS, AlarmKind::VOLUME_STALLED].contains(kind) => {
            ("containers", *container)
        }
        (_, [container]) if OF_CONTAINERS.contains(kind) => ("containers", *container),
        ("backup", subject) => ("backups", subject.first().copied().unwrap_or_default()),
        ("template", [template]) => ("templates", *template),
        ("notification", _) => ("notifications", ""),
        (_, [storage, ..]) if kind.name.starts_with("storage") || *kind == AlarmKind::MIRROR_DISK_FULL => {
            ("storages", *storage)
        }
        ("mirror" | "volume", ["disk", disk]) => ("disks", *disk),
        ("mirror" | "volume" | "out" | "dhcp" | "move" | "stop", [container]) => ("containers", *container),
        ("failover" | "fencing", [node, ..]) => ("nodes", *node),
        _ => ("", ""),
    }
}

/// Returns the state of a node that deserves a line, with its tone and meaning.
fn state_of(node: &v1::NodeBrief) -> Option<(&'static str, Tone, &'static str)> {
    Some(match (node.intent(), node.health()) {
        (NodeIntent::Maintenance, _) => ("in maintenance", Tone::Idle, "It takes no containers until it is returned."),
        (_, NodeHealth::Suspect) => {
            ("silent", Tone::Warn, "No heartbeats arrive. If that lasts, its containers start elsewhere.")
        }
        (_, NodeHealth::Fencing) => (
            "cut off",
            Tone::Bad,
            "Its containers start elsewhere as soon as it is proven that they have stopped there.",
        ),
        (_, NodeHealth::Fenced) => ("down", Tone::Warn, "Nothing runs there. Switch it on, or repair its network."),
        (_, NodeHealth::Joined) => ("never seen", Tone::Warn, "It has joined, but its agent has not connected yet."),
        (NodeIntent::Draining, _) => {
            ("draining", Tone::Busy, "Its containers move away, and it takes no new ones until it is returned.")
        }
        (NodeIntent::Cordoned, _) => ("cordoned", Tone::Idle, "It takes no new containers."),
        _ => return None,
    })
}

fn of_nodes(nodes: &[v1::NodeBrief], faults: &[(String, AlarmText)]) -> Vec<Finding> {
    let by_state = grouped(nodes.iter().filter_map(|node| Some((state_of(node)?, &node.name)))).into_iter().map(
        |((state, tone, text), names)| {
            let is = if names.len() > 1 { "are" } else { "is" };
            finding(tone, format!("{} {is} {state}", some(names.iter().copied())), text).about("nodes", &names)
        },
    );
    let by_fault =
        grouped(faults.iter().map(|(node, fault)| (fault, node))).into_iter().take(LINES).map(|(fault, names)| {
            let title = format!("{} {}", some(names.iter().copied()), fault.title());
            finding(Tone::Warn, title, &fault.detail()).about("nodes", &names)
        });
    by_state.chain(by_fault).collect()
}

/// Gives containers with the same trouble one line.
fn of_containers(overview: &v1::OverviewReply) -> Vec<Finding> {
    let (mut all, mut more) = (Vec::new(), overview.troubled_count);
    for ((state, text), names) in
        grouped(overview.troubled.iter().map(|it| ((it.state(), &it.text), &it.name))).into_iter().take(LINES)
    {
        let plain = state.as_str_name().trim_start_matches("CONTAINER_STATE_").to_lowercase();
        let (state, tone) = match state {
            ContainerState::Running => ("health checks fail", Tone::Warn),
            ContainerState::Unplaced => ("not running", Tone::Bad),
            ContainerState::Recovering => ("failing over", Tone::Warn),
            ContainerState::Unmonitored => ("node silent", Tone::Warn),
            ContainerState::Assigned => ("starting", Tone::Busy),
            ContainerState::Held => ("held", Tone::Bad),
            ContainerState::Blocked => ("move stuck", Tone::Bad),
            ContainerState::Stopped => ("stopped", Tone::Idle),
            _ => (plain.as_str(), Tone::Busy),
        };
        more = more.saturating_sub(names.len() as u32);
        all.push(finding(tone, format!("{}: {state}", some(names.iter().copied())), text).about("containers", &names));
    }
    all.extend((more > 0).then(|| {
        finding(Tone::Warn, format!("{} in trouble", count(more, "more container")), "").about("containers", &[""])
    }));
    all
}

fn finding(tone: Tone, title: String, text: &str) -> Finding {
    Finding { tone, title, text: text.to_owned(), kind: "", name: String::new(), alarm: None }
}

/// Returns the names for each key, in the order in which the keys occur.
fn grouped<'n, K: PartialEq>(items: impl Iterator<Item = (K, &'n String)>) -> Vec<(K, Vec<&'n String>)> {
    let mut groups: Vec<(K, Vec<&String>)> = Vec::new();
    for (key, name) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, names)) => names.push(name),
            None => groups.push((key, vec![name])),
        }
    }
    groups
}

/// Returns the first three names, and the number of the others.
fn some<'n>(mut names: impl Iterator<Item = &'n String>) -> String {
    let first = names.by_ref().take(3).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn count(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns tone, headline and titles for a cluster of one node and one container, after `change`.
    fn check(alarms: &[Alarm], change: impl FnOnce(&mut v1::OverviewReply)) -> String {
        check_with(alarms, &Evidence::default(), change)
    }

    fn check_with(alarms: &[Alarm], evidence: &Evidence, change: impl FnOnce(&mut v1::OverviewReply)) -> String {
        let node = v1::NodeBrief {
            name: "n1".into(),
            health: NodeHealth::Up.into(),
            container_count: 1,
            ..Default::default()
        };
        let containers = Some(v1::ContainerCounts { wanted: 1, running: 1, ..Default::default() });
        let status = Some(v1::StatusReply { containers, ..Default::default() });
        let mut overview = v1::OverviewReply { nodes: vec![node], status, ..Default::default() };
        change(&mut overview);
        let v1::Verdict { tone, headline, findings, .. } = judge(&overview, alarms, evidence);
        [tone, headline].into_iter().chain(findings.into_iter().map(|it| it.title)).collect::<Vec<_>>().join(" | ")
    }

    #[test]
    fn what_an_operator_chose_is_mentioned_and_is_no_trouble() {
        let maintained = check(&[], |it| {
            it.nodes[0].set_health(NodeHealth::Fenced);
            it.nodes[0].set_intent(NodeIntent::Maintenance);
        });
        assert_eq!(maintained, "good | Everything is well | n1 is in maintenance");
        assert_eq!(check(&[], |it| it.on_hold.push("db".into())), "good | Everything is well | db: on hold");
    }

    #[test]
    fn a_cluster_without_faults_is_not_well_while_evidence_is_missing() {
        let unchecked = Evidence { missing: vec![("db".into(), Missing::NodeReport)], ..Evidence::default() };
        assert_eq!(check_with(&[], &unchecked, |_| {}), "busy | db is not known to work yet | db: not known to work");
        let container = cluster::Name::new("db").expect("a name");
        let alone = NoStandby { container, is_fault: false, reason: "the cluster has no other node".into() };
        let alone = Evidence { without_standby: [alone].into(), ..Evidence::default() };
        assert_eq!(
            check_with(&[], &alone, |_| {}),
            "idle | All containers work, but db cannot fail over | db cannot fail over"
        );
    }

    #[test]
    fn fencing_that_waits_for_a_person_is_not_shown_as_a_failover() {
        let alarm = AlarmKind::AWAITS_OPERATOR
            .about("n1", AlarmText::new("n1 cannot be fenced without you").because("class F0"));
        let verdict = check(&[alarm], |it| it.nodes[0].set_health(NodeHealth::Fencing));
        assert_eq!(verdict, "bad | The cluster needs you | n1 cannot be fenced without you | n1 is cut off");
    }

    #[test]
    fn containers_with_the_same_trouble_share_a_line() {
        let brief = |name: &str| v1::ContainerBrief {
            name: name.into(),
            state: ContainerState::Unplaced.into(),
            ..Default::default()
        };
        let verdict = check(&[], |it| (it.troubled, it.troubled_count) = (["a", "b", "c", "d"].map(brief).into(), 4));
        assert_eq!(verdict, "bad | 4 containers are in trouble | a, b, c and 1 more: not running");
    }

    #[test]
    fn lost_storage_is_a_warning_while_the_containers_run() {
        let node_faults = vec![("n1".into(), AlarmText::new("cannot use the storage nfs").because("it hangs"))];
        let verdict = check_with(&[], &Evidence { node_faults, ..Evidence::default() }, |_| {});
        assert!(verdict.starts_with("warn | All containers run, but n1 cannot use the storage nfs |"), "{verdict}");
    }

    #[test]
    fn an_alarm_counts_for_its_container_and_not_for_a_namesake() {
        let alarm = |kind: AlarmKind, subject| kind.about(subject, AlarmText::new("it is wrong"));
        let alarms = [
            alarm(AlarmKind::VOLUME_FULL, "db"),
            alarm(AlarmKind::OUT_OF_MEMORY, "db"),
            alarm(AlarmKind::BACKUP_OVERDUE, "vault/web"),
            alarm(AlarmKind::INTERFACE_DOWN, "mail"),
            alarm(AlarmKind::VOLUME_FULL, "disk/web"),
            alarm(AlarmKind::BACKUP_OVERDUE, "vault/disk/data"),
            alarm(AlarmKind::BACKUP_OVERDUE, "vault/cluster/manifest"),
            alarm(AlarmKind::BACKUP_MAINTENANCE_FAILED, "vault"),
            alarm(AlarmKind::STORAGE_FULL, "local/n1"),
        ];
        let expected = [("db", Severity::Critical), ("mail", Severity::Warning), ("web", Severity::Warning)];
        assert_eq!(alarmed(&alarms), expected.into());
    }

    #[test]
    fn every_alarm_has_the_tone_of_its_severity_even_while_a_container_starts() {
        for kind in AlarmKind::ALL.iter().filter(|kind| **kind != AlarmKind::SHUT_DOWN) {
            let containers = Some(v1::ContainerCounts { wanted: 1, starting: 1, ..Default::default() });
            let alarm = kind.about("db", AlarmText::new("db has only one current copy, on n1").aside("on n2: stale"));
            let verdict = check(&[alarm], |it| it.status = Some(v1::StatusReply { containers, ..Default::default() }));
            let tone = if kind.severity == Severity::Critical { "bad" } else { "warn" };
            assert!(
                verdict.starts_with(tone) && verdict.ends_with("| db has only one current copy, on n1"),
                "{verdict}"
            );
        }
    }
}
