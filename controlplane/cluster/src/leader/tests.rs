//! Tests of what all loops share, and of their waits. The simulator runs them in a whole cluster.

use std::sync::Arc;

use super::templates::Templates;
use super::*;
use crate::command::NotificationCommand;
use crate::planner::MissingTemplate;
use crate::test_cluster::*;
use crate::{Channel, Command, MemberId, NodeId, Severity};

/// By default all is well.
#[derive(Default)]
pub(super) struct Seen {
    /// Panics when alarms are asked for.
    pub panics: bool,
    /// The one node that is not connected.
    pub absent: Option<NodeId>,
}

impl Observations for Seen {
    fn leader(&self) -> MemberId {
        MemberId(1)
    }
    fn lag(&self, _: MemberId) -> Option<u64> {
        Some(0)
    }
    fn wants_to_vote(&self, _: MemberId) -> bool {
        true
    }
    fn is_being_removed(&self, _: MemberId) -> bool {
        false
    }
    fn all_read(&self, _: &State, _: u32) -> bool {
        true
    }
    fn is_connected(&self, node: NodeId) -> bool {
        self.absent != Some(node)
    }
    fn is_suspect(&self, _: NodeId) -> bool {
        false
    }
    fn alarms(&self, _: &State) -> Vec<Alarm> {
        assert!(!self.panics, "a bug");
        vec![AlarmKind::NODE_DOWN.about("node-1", crate::AlarmText::new("node-1 is down"))]
    }
}

fn ping(story: &mut TestCluster, target: &str, host: &str) {
    let channel = Arc::new(Channel { address: format!("https://{host}.example").into(), ..Channel::default() });
    let (severity, ping_every) = (Severity::Warning, Span::seconds(60));
    story.done(Command::Notification(NotificationCommand::SetTarget {
        name: name(target),
        channel,
        severity,
        ping_every,
    }));
}

/// Runs the loops for five minutes, in which every proposal is refused. Returns the number of pings, and the alarms.
fn refusing(seen: &Seen) -> (usize, Vec<String>) {
    let (mut story, mut loops, mut pings) = (TestCluster::with_nodes(1), Loops::default(), 0);
    ping(&mut story, "monitor", "monitor");
    for _ in 0..300 {
        for order in loops.step(&story.state, seen, story.now) {
            let Order::Start(ticket, task) = order else { panic!("nothing is under way") };
            let result =
                if let Task::Propose(_) = task { Err(Failure::Refused("no".to_owned())) } else { Ok(Reply::Done) };
            pings += usize::from(result.is_ok());
            assert_eq!(loops.finish(ticket, &result, &story.state, story.now), None);
        }
        story.pass(Span::seconds(1));
    }
    (pings, alarms(&story.state, &loops.hindrances()).into_iter().map(|alarm| alarm.text.to_string()).collect())
}

#[test]
fn refusal_or_panic_is_shown_and_holds_up_nothing_else() {
    assert_eq!(refusing(&Seen::default()), (5, vec!["the leader cannot record a notification: no".to_owned()]));
    let bug = "the leader cannot decide about incidents: it has a bug; see its log, and report that";
    assert_eq!(refusing(&Seen { panics: true, absent: None }), (5, vec![bug.to_owned()]));
}

#[test]
fn loops_without_work_set_no_timer() {
    let (story, mut loops) = (TestCluster::with_nodes(2), Loops::default());
    assert_eq!(loops.step(&story.state, &Seen::default(), story.now), []);
    assert_eq!(loops.next_due(&story.state), None);
}

#[test]
fn task_of_a_changed_subject_is_cancelled_and_its_late_result_ignored() {
    let (mut story, mut loops) = (TestCluster::with_nodes(1), Loops::default());
    ping(&mut story, "monitor", "old");
    let Some(Order::Start(ticket, _)) = loops.step(&story.state, &Seen::default(), story.now).pop() else {
        panic!("no ping")
    };
    ping(&mut story, "monitor", "new");
    assert_eq!(
        loops.step(&story.state, &Seen::default(), story.now + Span::millis(300)),
        [Order::Cancel(ticket.clone())]
    );
    assert_eq!(loops.step(&story.state, &Seen::default(), story.now + Span::millis(600)).len(), 1);
    loops.finish(ticket, &Err(Failure::Refused("late".to_owned())), &story.state, story.now);
    assert!(loops.hindrances().is_empty());
}

#[test]
fn copy_that_fails_is_tried_ever_more_rarely_and_logged_once() {
    let (story, mut templates, template, storage) =
        (TestCluster::bare(), Templates::default(), name("os"), name("shared"));
    let subject = &Subject::Template { template: template.clone(), storage: storage.clone(), node: None };
    let minutes: Vec<u64> =
        (1..=11).map(|failures| templates.retry_after(subject, failures).as_millis() / 60_000).collect();
    assert_eq!(minutes, [0, 0, 1, 2, 4, 8, 16, 32, 64, 64, 64]);
    let mut is_logged = |node, result: &TaskResult| {
        let task = &Task::CopyTemplate { template: template.clone(), storage: storage.clone(), node: NodeId(node) };
        templates.finish(Ended { state: &story.state, now: story.now, subject, task, result, failures: 1 }).is_some()
    };
    assert_eq!((0..11).filter(|time| is_logged(time % 2, &Err(Failure::Refused("no room".to_owned())))).count(), 2);
    assert!(is_logged(1, &Err(Failure::Refused("no registry".to_owned()))), "another reason is news");
    assert!(!is_logged(1, &Ok(Reply::Copied { was_there: true })));
    assert!(is_logged(1, &Ok(Reply::Copied { was_there: false })));
}

#[test]
fn each_node_copies_one_template_at_a_time() {
    let (story, mut templates, mut entries) = (TestCluster::bare(), Templates::default(), BTreeMap::new());
    let mut copy = |missing: &[(&str, &[u64], bool)]| {
        let missing = missing.iter().map(|&(template, nodes, per_node)| MissingTemplate {
            template: name(template),
            storage: name("s"),
            nodes: nodes.iter().copied().map(NodeId).collect(),
            per_node,
        });
        let (started, waits, due) = Default::default();
        let mut turn = Turn {
            state: &story.state,
            now: story.now,
            seen: &Seen::default(),
            entries: &mut entries,
            started,
            waits,
            due,
        };
        templates.copy(&mut turn, missing.collect());
        let mut begun = Vec::new();
        for (subject, task) in turn.started {
            if let Task::CopyTemplate { template, node, .. } = &task {
                begun.push(format!("{template} {node}"));
            }
            entries.insert(subject, Entry { running: Some((1, task)), ..Entry::default() });
        }
        begun.join(", ")
    };
    let all: [(&str, &[u64], bool); 3] = [("a", &[1, 2], false), ("b", &[1], false), ("c", &[1, 2, 3], true)];
    assert_eq!(copy(&all), "a n1, c n2, c n3");
    assert_eq!(copy(&all), "");
    assert_eq!(copy(&[("d", &[2, 3], false), ("e", &[4], false)]), "e n4");
}
