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
}

#[cfg(test)]
mod tests {
    use super::*;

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
