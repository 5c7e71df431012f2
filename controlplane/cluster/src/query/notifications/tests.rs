//! Tests of incidents and their messages.

use super::*;
use crate::command::{Command, Rejected};
use crate::model::notification::{Channel, MESSAGES_KEPT};
use crate::model::time::WallTime;
use crate::test_cluster::{TestCluster, name};

fn set_target(called: &str, channel: Channel, severity: Severity) -> Command {
    let (name, channel) = (name(called), Arc::new(channel));
    Command::Notification(NotificationCommand::SetTarget { name, channel, severity, ping_every: Span::ZERO })
}

fn at(address: &str) -> Channel {
    Channel { address: address.into(), ..Channel::default() }
}

struct Leader {
    story: TestCluster,
    watch: AlarmWatch,
    now: WallTime,
}

impl Leader {
    fn new() -> Leader {
        let mut story = TestCluster::with_nodes(1);
        story.done(set_target("chat", at("https://chat.example/secret"), Severity::Warning));
        Leader { story, watch: AlarmWatch::default(), now: WallTime(1) }
    }

    /// Lets the alarms last, and returns the texts of the messages that are written meanwhile.
    fn sees(&mut self, alarms: &[&Alarm], seconds: u64) -> Vec<String> {
        let (alarms, before): (Vec<Alarm>, _) =
            (alarms.iter().copied().cloned().collect(), self.story.state.notifications().newest());
        for _ in 0..seconds {
            self.now = self.now + Span::seconds(1);
            self.story.pass(Span::seconds(1));
            for command in self.watch.step(&self.story.state, &alarms, self.now) {
                self.story.done(Command::Notification(command));
            }
        }
        self.story.state.notifications().messages.range(before + 1..).map(|(_, it)| it.text.to_string()).collect()
    }

    fn waiting(&self, target: &str) -> Vec<u64> {
        let (state, now) = (&self.story.state, self.story.now);
        undelivered(state, &state.notifications().targets[&name(target)], now).map(|it| it.number).collect()
    }
}

const NOTHING: [&str; 0] = [];

fn down(node: &str) -> Alarm {
    AlarmKind::NODE_DOWN.about(node, crate::AlarmText::new(format!("{node} is down")).because("details"))
}

#[test]
fn alarms_that_begin_together_get_one_message_and_one_at_their_end() {
    let (mut leader, n2, room) =
        (Leader::new(), down("n2"), AlarmKind::NO_RESERVE.in_general(crate::AlarmText::new("no room")));
    assert_eq!(leader.sees(&[&n2], 4), NOTHING);
    assert_eq!(leader.sees(&[&room, &n2], 600), ["n2 is down: details\nno room"]);
    assert_eq!(leader.sees(&[], 600), ["resolved after 10 minutes: n2 is down"]);
    assert!(leader.story.state.notifications().incidents.is_empty());
}

#[test]
fn lasting_warning_holds_back_the_end_of_no_other_alarm() {
    let firsts = [down("n2"), AlarmKind::BACKUP_OVERDUE.about("web", crate::AlarmText::new("web is overdue"))];
    for (first, kind) in firsts.iter().flat_map(|it| [(it, AlarmKind::MISPLACED), (it, AlarmKind::NOTIFICATION_FAILED)])
    {
        let (mut leader, warning) = (Leader::new(), kind.in_general(crate::AlarmText::new("it lasts")));
        assert_eq!(leader.sees(&[first, &warning], 60).len(), 1);
        let told = leader.sees(&[&warning], 20);
        assert!(matches!(&told[..], [end] if end.starts_with("resolved")), "{told:?}");
        assert_eq!(leader.story.state.notifications().messages[&2].alarms[..], [first.id.as_str().into()]);
        assert_eq!(leader.sees(&[&warning], 3_700), ["it lasts"]);
    }
}

#[test]
fn short_alarm_is_not_told_and_one_that_flaps_is_told_once() {
    let (mut leader, n2) = (Leader::new(), down("n2"));
    assert_eq!([leader.sees(&[&n2], 9), leader.sees(&[], 60)].concat(), NOTHING);
    let told: Vec<_> = (0..5).flat_map(|_| [leader.sees(&[&n2], 20), leader.sees(&[], 10)].concat()).collect();
    assert_eq!(told.len(), 1);
}

#[test]
fn alarm_that_returns_is_told_again_while_another_keeps_its_incident_open() {
    let (mut leader, n2, n3) = (Leader::new(), down("n2"), down("n3"));
    leader.sees(&[&n2, &n3], 60);
    assert_eq!(leader.sees(&[&n3], 60), NOTHING);
    assert_eq!(leader.sees(&[&n2, &n3], 60), ["n2 is down: details"]);
}

#[test]
fn new_leader_repeats_nothing_and_ends_what_the_old_one_began() {
    let (mut leader, n2) = (Leader::new(), down("n2"));
    leader.sees(&[&n2], 20);
    leader.watch = AlarmWatch::default();
    assert_eq!([leader.sees(&[], 2), leader.sees(&[&n2], 60)].concat(), NOTHING);
    assert_eq!(leader.sees(&[], 60).len(), 1);
}

#[test]
fn alarms_that_change_places_in_a_long_list_are_no_news() {
    let overdue = |name: &str| AlarmKind::BACKUP_OVERDUE.about(name, crate::AlarmText::new(name));
    let (mut leader, more) = (Leader::new(), AlarmKind::BACKUP_OVERDUE.in_general(crate::AlarmText::new("1 more")));
    assert_eq!(leader.sees(&[&overdue("a"), &more], 60).len(), 1);
    assert_eq!(leader.sees(&[&overdue("b"), &more], 600), NOTHING);
    assert_eq!(leader.sees(&[&overdue("a")], 600), NOTHING);
    assert_eq!(leader.sees(&[&overdue("a"), &overdue("c")], 60), ["c"]);
}

#[test]
fn mirror_that_loses_its_last_copy_is_not_resolved() {
    let mut leader = Leader::new();
    leader.sees(&[&AlarmKind::MIRROR_DEGRADED.about("web", crate::AlarmText::new("one copy"))], 600);
    assert_eq!(
        leader.sees(&[&AlarmKind::MIRROR_UNUSABLE.about("web", crate::AlarmText::new("no copy"))], 600),
        ["no copy"]
    );
}

#[test]
fn container_that_crashes_again_and_again_is_told_once() {
    let (mut leader, web) = (Leader::new(), AlarmKind::CONTAINER_DOWN.about("web", crate::AlarmText::new("web")));
    let mut crashes = |down, up| [leader.sees(&[&web], down), leader.sees(&[], up)].concat();
    assert_eq!([crashes(20, 5), crashes(20, 5), crashes(60, 120), crashes(60, 120)].concat(), ["web"]);
}

#[test]
fn passing_alarm_does_not_make_a_warning_critical() {
    let (mut leader, full) = (Leader::new(), AlarmKind::MIRROR_DISK_FULL.about("n1", crate::AlarmText::new("full")));
    leader.sees(&[&full], 8);
    assert_eq!(
        leader.sees(&[&full, &AlarmKind::CONTAINER_DOWN.about("web", crate::AlarmText::new("web"))], 5),
        ["full"]
    );
}

#[test]
fn repeated_commands_write_no_second_message() {
    let mut leader = Leader::new();
    let announce = Command::Notification(NotificationCommand::Announce(Arc::new(announcement(vec![&down("n2")]))));
    let resolve =
        Command::Notification(NotificationCommand::Resolve { incident: 1, alarms: [down("n2").id.into()].into() });
    for command in [&announce, &announce, &resolve, &resolve] {
        leader.story.done(command.clone());
    }
    assert_eq!(leader.waiting("chat"), [1, 2]);
}

#[test]
fn target_gets_its_severity_from_its_creation_on_and_for_a_day() {
    let (mut leader, full) = (Leader::new(), AlarmKind::MIRROR_DISK_FULL.about("n1", crate::AlarmText::new("full")));
    leader.sees(&[&down("n1")], 20);
    leader.story.done(set_target("pager", at("program:page"), Severity::Critical));
    leader.sees(&[&down("n1"), &full], 20);
    leader.sees(&[&down("n1"), &full, &down("n2")], 20);
    assert_eq!((leader.waiting("chat"), leader.waiting("pager")), (vec![1, 2, 3], vec![3]));
    for (number, fault) in [(2, ""), (1, "refused")] {
        let note = NotificationCommand::NoteDelivery { target: name("chat"), number, fault: fault.into() };
        leader.story.done(Command::Notification(note));
    }
    assert_eq!(alarms(&leader.story.state).map(|it| it.id).collect::<Vec<_>>(), ["notification-failed/chat"]);
    leader.story.done(set_target("chat", at("https://chat.example/mended"), Severity::Warning));
    assert_eq!((leader.waiting("chat"), alarms(&leader.story.state).count()), (vec![3], 0));
    leader.story.pass(DELIVERY_ENDS);
    assert_eq!(leader.waiting("chat"), [0; 0]);
}

#[test]
fn messages_are_short_and_the_oldest_go() {
    let long: Vec<Alarm> =
        (0..50).map(|it| AlarmKind::NODE_DOWN.about(it, crate::AlarmText::new("ü\r\n".repeat(500)))).collect();
    let message = announcement(long.iter().collect());
    assert!(message.text.chars().count() < 3_000 && message.text.lines().count() == 9, "{}", message.text);
    assert!(message.title.ends_with('…') && !message.title.contains('\n'));
    let mut leader = Leader::new();
    for node in 0..=MESSAGES_KEPT {
        let message = Arc::new(announcement(vec![&down(&node.to_string())]));
        leader.story.done(Command::Notification(NotificationCommand::Announce(message)));
    }
    assert_eq!((leader.waiting("chat")[0], leader.waiting("chat").len()), (2, MESSAGES_KEPT));
}

#[test]
fn bad_channels_are_refused_without_their_secrets() {
    let mail = |to: &str| Channel { from: "q@example.org".into(), to: [to.into()].into(), ..at("smtp://mail") };
    let header = |line: &str| Channel { headers: [line.into()].into(), ..at("https://chat.example") };
    let mut story = TestCluster::with_nodes(1);
    for (channel, wrong) in [
        (at("ftp://chat.example/secret"), "address"),
        (at("https:///secret"), "address"),
        (at("https://chat.example/secret word"), "address"),
        (at("https://user:secret@chat.example"), "address"),
        (at("program:../secret"), "address"),
        (at("smtp://mail"), "to"),
        (mail("root"), "to"),
        (mail("a@example.org\r\nBcc: secret@example.org"), "to"),
        (Channel { address: "https://chat.example".into(), ..mail("a@example.org") }, "to"),
        (Channel { login: "secret".into(), ..mail("a@example.org") }, "login"),
        (header("secret"), "headers"),
        (header("Token: secret\nOther: 1"), "headers"),
    ] {
        let refused = story.refused(set_target("bad", channel, Severity::Warning));
        assert!(
            matches!(&refused, Rejected::Invalid { field, problem } if *field == wrong && !problem.contains("secret")),
            "{refused:?}"
        );
    }
    assert_eq!(format!("{:?}", header("Token: secret")), "Channel { destination: \"https://chat.example\", .. }");
}
