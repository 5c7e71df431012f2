//! Notifications in snapshots, and the bodies of webhooks.

use std::sync::Arc;

use cluster::*;
use proto::convert::notification::fill;
use proto::snapshot;
use serde_json::{Value, json};

use crate::samples::notifications::{channel, message};
use crate::samples::{self, name};

#[test]
fn snapshot_holds_targets_incidents_and_messages() {
    let mut persistent = samples::state().persistent().clone();
    let Notification { severity, title, alarms, .. } = Notification::clone(&message());
    let (all, ping_every, fault) = (&mut persistent.notifications, Span::seconds(9), "refused".into());
    let target =
        NotificationTarget { name: name("chat"), channel: channel(), severity, ping_every, delivered: 1, fault };
    all.targets.insert(name("chat"), Arc::new(target));
    all.incidents.insert(1, Arc::new(Incident { number: 1, begun: WallTime(3), severity, title, alarms }));
    all.messages.insert(2, message());
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::NOTIFICATIONS);
}

#[test]
fn values_stay_text_in_a_body() {
    let value = "\",\"admin\":true,\"\\\n{{cluster}}";
    let filled = fill(r#"{"blocks": [{"text": "<{{ text }}>"}], "priority": 4}"#, |_| value.to_owned()).expect("JSON");
    let expected = json!({"blocks": [{"text": format!("<{value}>")}], "priority": 4});
    assert_eq!(serde_json::from_str::<Value>(&filled).expect("JSON"), expected);
}

#[test]
fn bodies_that_could_never_be_sent_are_refused() {
    for (body, problem) in [(r#"{"text": {{text}}}"#, "is not JSON"), (r#""{{txet}}""#, "use one of title, text")] {
        assert!(fill(body, |_| String::new()).expect_err("refused").to_string().contains(problem));
    }
}
