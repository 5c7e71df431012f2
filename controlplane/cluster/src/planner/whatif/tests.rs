use super::*;
use crate::command::SettingsChange;
use crate::model::container::Class;
use crate::story::{GIB, Story, spec};

fn ask(story: &Story, question: &Question) -> Result<Forecast, Refusal> {
    foresee(&story.state, &Observed::default(), story.now, question)
}

fn about(command: Command) -> Question {
    Question { command: Some(command), ..Question::default() }
}

fn drain(node: u64) -> Command {
    Command::SetNodeIntent { node: NodeId(node), intent: IntentOrder::Drain }
}

fn lines(forecast: &Forecast) -> Vec<String> {
    let node = |node: Option<NodeId>| node.map_or("-".to_owned(), |node| node.to_string());
    let moves =
        forecast.moves.iter().map(|it| format!("{} {} {} {:?}", it.container, node(it.from), node(it.to), it.method));
    moves
        .chain(forecast.blockers.iter().map(|it| format!("{} blocked on {}", it.container, node(it.stays_on))))
        .collect()
}

fn sized(name: &str, gib: u64) -> ContainerSpec {
    ContainerSpec { resources: Resources { cpu_millis: 100, memory_bytes: gib * GIB }, ..spec(name) }
}

#[test]
fn foreseen_drain_is_the_drain_that_happens() {
    let mut story = Story::with_nodes(3);
    let first = |spec| ContainerSpec { preferred_owners: [[NodeId(1)].into()].into(), ..spec };
    let all: Vec<_> =
        [1, 2, 1, 3, 1].iter().zip(1..).map(|(gib, at)| story.run(first(sized(&format!("c{at}"), *gib)))).collect();
    let forecast = ask(&story, &about(drain(1))).expect("a drain is accepted");
    story.done(drain(1));
    while story.state.claim_count(NodeId(1)) > 0 {
        story.plan();
        for id in story.state.handovers().map(|it| it.id).collect::<Vec<_>>() {
            match story.order(id) {
                Order::Prepare { .. } => story.target_says(id, Reported::Prepared),
                _ => story.close(id, End::Stopped),
            }
        }
    }
    let foreseen: Vec<_> = forecast.moves.iter().map(|it| it.to).collect();
    assert_eq!(foreseen, all.iter().map(|id| story.on(*id)).collect::<Vec<_>>());
    assert!(forecast.moves.iter().all(|it| it.method == Method::Restart) && forecast.blockers.is_empty());
}

#[test]
fn drain_names_what_stays_and_the_remedy() {
    let mut story = Story::with_nodes(2);
    story.run(ContainerSpec { possible_owners: [NodeId(1)].into(), ..spec("db") });
    let forecast = ask(&story, &about(drain(1))).expect("a drain is accepted");
    assert_eq!(lines(&forecast), ["db blocked on n1"]);
    assert!(forecast.blockers[0].remedy.starts_with("add node-2 to its possible owners"), "{forecast:?}");
}

#[test]
fn loss_shows_failovers_and_what_stays_down() {
    let mut story = Story::with_nodes(1);
    story.run(sized("web", 5));
    story.run(ContainerSpec { class: Class::None, ..spec("scratch") });
    let like = Arc::new(sized("web", 2));
    let question = Question { lose: [NodeId(1)].into(), command: None, add: Some((2, like)) };
    let forecast = ask(&story, &question).expect("nothing is refused");
    assert_eq!(
        lines(&forecast),
        ["web n1 n2 Failover", "web-new-1 - n2 Start", "scratch blocked on -", "web-new-2 blocked on -"]
    );
    assert_eq!(forecast.left.memory_bytes, GIB);
    assert!(forecast.blockers[1].text.contains("1024 MiB memory short"), "{forecast:?}");
}

#[test]
fn stop_shows_the_container_that_takes_its_room() {
    let mut story = Story::with_nodes(0);
    let web = story.run(sized("web", 5));
    story.create(sized("batch", 5));
    story.plan();
    for desired in [Desired::Stopped, Desired::Deleted] {
        let forecast = ask(&story, &about(Command::SetDesired { container: web, desired })).expect("accepted");
        assert_eq!(lines(&forecast), ["web n1 - Stop", "batch - n1 Start"]);
    }
}

#[test]
fn what_happens_anyway_is_left_out() {
    let mut story = Story::with_nodes(2);
    let (web, db) = (story.run(spec("web")), story.run(spec("db")));
    story.done(Command::MoveContainer { container: db, target: None });
    let forecast = ask(&story, &about(Command::RestartContainer { container: web })).expect("accepted");
    assert_eq!(lines(&forecast), ["web n1 n1 Restart"]);
}

#[test]
fn digest_changes_with_a_target_and_not_with_unrelated_entries() {
    let mut story = Story::with_nodes(3);
    let web = story.run(spec("web"));
    let digest = |story: &Story| ask(story, &about(drain(1))).expect("accepted").digest(b"drain");
    let first = digest(&story);
    story.pass(Span::seconds(60));
    story.done(Command::AnnotateContainer { container: web, changes: [("a".into(), Some("b".into()))].into() });
    assert_eq!(digest(&story), first);
    story.done(Command::SetNodeIntent { node: NodeId(2), intent: IntentOrder::Cordon });
    assert_ne!(digest(&story), first);
}

#[test]
fn refused_command_is_refused_in_its_plan() {
    let mut story = Story::with_nodes(1);
    let web = story.run(sized("web", 5));
    let in_place = Command::MoveContainer { container: web, target: Some(NodeId(1)) };
    assert_eq!(ask(&story, &about(in_place.clone())).err(), Some(Refusal::Rejected(story.refused(in_place))));
    story.run(sized("db", 5));
    let settings = Box::new(SettingsChange { tolerated_losses: Some(1), ..SettingsChange::default() });
    let tolerate = Command::UpdateSettings { settings };
    assert!(ask(&story, &about(tolerate.clone())).expect("accepted").gap.is_some());
    story.done(tolerate);
    assert!(matches!(ask(&story, &about(drain(1))), Err(Refusal::Uncovered(_))));
}
