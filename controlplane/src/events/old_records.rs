//! Completes the events that versions before 0.6.0 have saved or send. They have some facts only in their sentence,
//! which no longer changes.

use proto::v1;

pub(super) fn complete(event: &mut v1::Event) {
    let text = event.text.as_str();
    let word = |holds: bool, yes: &str, no: &str| if holds { yes } else { no }.to_owned();
    match event.kind.as_str() {
        "node-intent-changed" if event.detail.is_empty() => {
            event.detail = text.rsplit(' ').next().unwrap_or_default().to_owned();
        }
        "rebalance-ended" if event.detail.is_empty() => {
            event.detail = word(text.ends_with("it was aborted"), "aborted", "done");
        }
        "requested" if event.detail.is_empty() => {
            let is_call = ["log ", "exec ", "console ", "copy "].iter().any(|start| text.starts_with(start));
            event.detail = word(is_call, "call", "change");
        }
        "job-begun" if event.work.is_empty() => {
            let work = text.split_once(": ").map_or(text, |(_, work)| work);
            event.work = work.trim_end_matches(" has been ordered").to_owned();
        }
        kind if kind.starts_with("disk-") && event.disk.is_empty() => {
            event.disk = text.split(' ').nth(1).unwrap_or_default().to_owned();
        }
        _ => {}
    }
    if event.objects.is_empty() {
        event.objects = objects(&event.kind, &event.text);
    }
}

/// Returns the objects that the sentence of an event names.
fn objects(kind: &str, text: &str) -> Vec<String> {
    let words: Vec<&str> = text.split([' ', ':', ';', ',']).filter(|word| !word.is_empty()).collect();
    // The object's kind, and the words of which the first one stands before the object's name.
    let (object, markers): (&str, &[&str]) = match kind.split('-').next().unwrap_or_default() {
        "membership" => {
            let names = words.iter().filter(|word| !["membership", "voters", "outgoing", "learners"].contains(word));
            return names.map(|name| format!("member/{name}")).collect();
        }
        "path" => ("member", &["reach", "reaches"]),
        "backup" => ("backup-target", &["target", "to", "on"]),
        _ if kind == "group-member-ready" => return Vec::new(),
        noun @ ("member" | "storage" | "network" | "template" | "folder" | "group" | "service" | "disk") => {
            (noun, &[noun])
        }
        _ => return Vec::new(),
    };
    let name = words.iter().skip_while(|word| !markers.contains(word)).nth(1);
    name.map(|name| format!("{object}/{name}")).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_older_versions_get_their_objects() {
        for (kind, text, expected) in [
            ("storage-lost", "n1 has lost storage fast: no storage answers", &["storage/fast"][..]),
            ("path-lost", "n1 cannot reach m2 at 10.0.0.2:7 and uses another address", &["member/m2"]),
            ("membership-changed", "membership: voters m1 m2, learners m3", &["member/m1", "member/m2", "member/m3"]),
            ("backup-failed", "backup of db to vault has failed: no space on it", &["backup-target/vault"]),
            ("group-placed", "group shop goes to n1: created", &["group/shop"]),
            ("container-created", "storage (c1) created", &[]),
        ] {
            assert_eq!(objects(kind, text), expected, "{text}");
        }
    }

    #[test]
    fn events_of_older_versions_get_the_fields_that_operations_need() {
        for (kind, text, fields) in [
            ("node-intent-changed", "node-1 is now draining", ["draining", "", ""]),
            ("rebalance-ended", "rebalancing has ended: it was aborted", ["aborted", "", ""]),
            ("requested", "exec in web", ["call", "", ""]),
            ("requested", "restart of web", ["change", "", ""]),
            ("job-begun", "web: snapshot a has been ordered", ["", "snapshot a", ""]),
            ("disk-job-begun", "disk pg is taking snapshot a on node-1", ["", "", "pg"]),
        ] {
            let mut event = v1::Event { kind: kind.into(), text: text.into(), ..Default::default() };
            complete(&mut event);
            assert_eq!([&*event.detail, &*event.work, &*event.disk], fields, "{text}");
        }
    }
}
