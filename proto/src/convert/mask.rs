//! Field masks: combines the fields that a request names with the other fields of the stored object. Works on any
//! message. The rules are in `common.proto`.

use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value};

use super::{ConvertError, Result};
use crate::rest::message;

/// Maximum number of paths in a mask, well above the number of fields of a manifest.
const PATHS_MAX: usize = 1_024;

/// The path that names every field, also those of later versions.
pub const ALL: &str = "*";

/// Returns the paths whose condition holds.
pub fn of<const N: usize>(paths: [(&str, bool); N]) -> Vec<String> {
    paths.into_iter().filter(|(_, is_named)| *is_named).map(|(path, _)| path.to_owned()).collect()
}

/// Returns the mask that names each field of a message, such as `quorate.v1.Disk`, and no field of a later version.
pub fn known_fields(name: &str) -> Vec<String> {
    fn collect(message: &MessageDescriptor, prefix: &str, paths: &mut Vec<String>) {
        for field in message.fields() {
            match inner(&field) {
                Some(inner) => collect(&inner, &format!("{prefix}{}.", field.name()), paths),
                None => paths.push(format!("{prefix}{}", field.name())),
            }
        }
    }
    let mut paths = Vec::new();
    collect(&message(name), "", &mut paths);
    paths
}

/// Whether `mask` leaves out a field of the message `name`, so that a member must not ignore it.
pub fn is_partial(name: &str, mask: &[String]) -> bool {
    fn covers(message: &MessageDescriptor, paths: &[&str]) -> bool {
        message.fields().all(|field| match named(&field, paths) {
            Named::Not => false,
            Named::Whole => true,
            Named::Parts(paths) => inner(&field).is_some_and(|inner| covers(&inner, &paths)),
        })
    }
    !mask.is_empty() && mask != [ALL] && !covers(&message(name), &borrowed(mask))
}

/// Refuses the first path that is not a field of the message `name`.
pub fn check(name: &str, mask: &[String]) -> Result<()> {
    if mask.len() > PATHS_MAX {
        return Err(ConvertError::invalid("update_mask", format!("has more than {PATHS_MAX} paths")));
    }
    if mask == [ALL] {
        return Ok(());
    }
    let root = message(name);
    for (place, path) in mask.iter().enumerate() {
        let step = |message: Option<MessageDescriptor>, part: &str| {
            Some(inner(&message?.fields().find(|field| is_called(field, part))?))
        };
        if path.split('.').try_fold(Some(root.clone()), step).is_none() {
            let problem = format!("{:?} is not a field of {}", crate::excerpt(path.clone()), root.name());
            let hint = "write a path such as `resources.memory_bytes`; a map is named as a whole";
            return Err(ConvertError::invalid(format!("update_mask[{place}]"), problem).hint(hint));
        }
    }
    Ok(())
}

/// Returns the mask for the objects in one list of a manifest.
pub fn of_list(mask: &[String], list: &str) -> Vec<String> {
    let field = message("quorate.v1.Manifest").get_field_by_name(list).filter(|_| !mask.is_empty());
    match field.map(|field| named(&field, &borrowed(mask))) {
        None | Some(Named::Whole) => vec![ALL.to_owned()],
        Some(Named::Not) => vec!["name".to_owned()],
        // A manifest also creates objects.
        Some(Named::Parts(paths)) => paths.into_iter().chain(["name"]).map(str::to_owned).collect(),
    }
}

/// Returns `sent` with the fields of `stored` that `mask` does not name. `name` is their type.
pub(super) fn merged<M: Message + Default>(name: &str, mask: &[String], sent: &M, stored: &M) -> M {
    let [sent, stored] = [sent, stored].map(|it| {
        DynamicMessage::decode(message(name), &it.encode_to_vec()[..]).expect("a message fits its own descriptor")
    });
    merge_object(&sent, &stored, &borrowed(mask)).transcode_to().expect("a message fits its own descriptor")
}

/// As [`merge`], for an object or an item of a list. Its first field identifies it, and needs no path.
fn merge_object(sent: &DynamicMessage, stored: &DynamicMessage, paths: &[&str]) -> DynamicMessage {
    let key = sent.descriptor().get_field(1).filter(|key| matches!(named(key, paths), Named::Not));
    let paths: Vec<&str> = paths.iter().copied().chain(key.as_ref().map(FieldDescriptor::name)).collect();
    merge(sent, stored, &paths)
}

fn merge(sent: &DynamicMessage, stored: &DynamicMessage, paths: &[&str]) -> DynamicMessage {
    let mut merged = stored.clone();
    for field in sent.descriptor().fields() {
        let (is_sent, given, kept) = (sent.has_field(&field), sent.get_field(&field), stored.get_field(&field));
        let value = match (named(&field, paths), &*given, &*kept) {
            (Named::Not, ..) => continue,
            (Named::Parts(paths), Value::List(given), Value::List(kept)) => {
                Some(Value::List(merge_items(given, kept, &paths)))
            }
            // An alternative of a `oneof` goes as a whole, or it would displace the one that is sent.
            (Named::Parts(paths), Value::Message(given), Value::Message(kept))
                if is_sent || field.containing_oneof().is_none_or(|it| it.is_synthetic()) =>
            {
                Some(merge(given, kept, &paths)).filter(|it| is_sent || it.encoded_len() > 0).map(Value::Message)
            }
            (_, given, _) => is_sent.then(|| given.clone()),
        };
        match value {
            Some(value) => merged.set_field(&field, value),
            None => merged.clear_field(&field),
        }
    }
    merged
}

/// Merges each item with a stored namesake. Items that change nothing find theirs first.
fn merge_items(sent: &[Value], stored: &[Value], paths: &[&str]) -> Vec<Value> {
    let mut unused: Vec<&DynamicMessage> = stored.iter().filter_map(Value::as_message).collect();
    let mut take = |sent: &DynamicMessage, may_change: bool| {
        let namesakes = unused.iter().enumerate().filter(|(_, stored)| is_namesake(sent, stored));
        let mut merged = namesakes.map(|(place, stored)| (place, merge_object(sent, stored, paths)));
        let (place, item) =
            merged.find(|(place, it)| may_change || it.encode_to_vec() == unused[*place].encode_to_vec())?;
        unused.remove(place);
        Some(item)
    };
    let unchanged: Vec<_> = sent.iter().filter_map(Value::as_message).map(|item| (item, take(item, false))).collect();
    let items =
        unchanged.into_iter().map(|(sent, same)| same.or_else(|| take(sent, true)).unwrap_or_else(|| sent.clone()));
    items.map(Value::Message).collect()
}

/// Whether two items have the same first field, and `stored` has the protocol and the alternative that `sent` names.
fn is_namesake(sent: &DynamicMessage, stored: &DynamicMessage) -> bool {
    stored.get_field_by_number(1) == sent.get_field_by_number(1)
        && sent.fields().all(|(field, value)| match field.containing_oneof() {
            Some(oneof) if !oneof.is_synthetic() => stored.has_field(&field),
            _ => field.name() != "protocol" || *stored.get_field(&field) == *value,
        })
}

/// How much of a field a mask names.
enum Named<'p> {
    Not,
    Whole,
    /// The paths below the field.
    Parts(Vec<&'p str>),
}

fn named<'p>(field: &FieldDescriptor, paths: &[&'p str]) -> Named<'p> {
    let mut parts = Vec::new();
    for path in paths {
        match path.split_once('.') {
            None if is_called(field, path) => return Named::Whole,
            Some((first, rest)) if is_called(field, first) => parts.push(rest),
            _ => {}
        }
    }
    if parts.is_empty() { Named::Not } else { Named::Parts(parts) }
}

fn is_called(field: &FieldDescriptor, name: &str) -> bool {
    field.name() == name || field.json_name() == name
}

/// Returns the type of `field`, if a path can go on into it.
fn inner(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    match field.kind() {
        Kind::Message(inner) if !field.is_map() && inner.fields().len() > 0 => Some(inner),
        _ => None,
    }
}

fn borrowed(mask: &[String]) -> Vec<&str> {
    mask.iter().map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rest::from_value;
    use crate::v1;

    const SPEC: &str = "quorate.v1.ContainerSpec";

    fn mask(paths: &str) -> Vec<String> {
        paths.split(' ').map(str::to_owned).collect()
    }

    #[track_caller]
    fn check_merge(mask: &[String], [stored, sent, expected]: [serde_json::Value; 3]) {
        let spec = |json| from_value::<v1::ContainerSpec>(SPEC, &json).expect("a spec");
        assert_eq!(merged(SPEC, mask, &spec(sent), &spec(stored)), spec(expected));
    }

    #[test]
    fn only_named_fields_change_and_one_that_is_left_out_is_cleared() {
        let stored = json!({"fuse": true, "priority": 7, "command": ["a"], "restart": {"max": 1, "periodMs": 5}});
        let sent = json!({"pidsMax": 99, "priority": 0, "restart": {"max": 2, "periodMs": 6}});
        let expected = json!({"fuse": true, "priority": 0, "restart": {"max": 2, "periodMs": 5}});
        check_merge(&mask("priority command restart.max"), [stored.clone(), sent, expected]);
        let expected = json!({"fuse": true, "priority": 7, "command": ["a"]});
        check_merge(&mask("restart.max restart.periodMs"), [stored, json!({}), expected]);
    }

    /// The client lacks the DNS servers of an interface, the probe `boot` and the time limit of probes.
    #[test]
    fn a_client_keeps_later_fields_inside_the_items_of_a_list() {
        let mut known = known_fields(SPEC);
        let later = mask("networks.name_servers health.probes.boot health.probes.timeout_ms");
        known.retain(|path| !later.contains(path));
        let lan = json!({"network": "lan", "nameServers": ["10.0.0.1"]});
        let stored = json!({"networks": [{"network": "wan", "nameServers": ["10.9.0.1"]}, lan]});
        let sent = json!({"networks": [{"network": "lan", "address": "10.0.0.5"}, {"network": "new"}]});
        let lan = json!({"network": "lan", "address": "10.0.0.5", "nameServers": ["10.0.0.1"]});
        check_merge(&known, [stored, sent, json!({"networks": [lan, {"network": "new"}]})]);

        let probes = |probes| json!({"health": {"probes": probes}});
        let (tcp, boot) = (json!({"tcp": {"port": 1}, "timeoutMs": 5}), json!({"boot": {}, "timeoutMs": 6}));
        check_merge(&known, [probes(json!([tcp, boot])), probes(json!([{}])), probes(json!([boot]))]);
        let changed = probes(json!([{"tcp": {"port": 2}, "timeoutMs": 5}]));
        check_merge(&known, [probes(json!([tcp])), probes(json!([{"tcp": {"port": 2}}])), changed]);
    }

    #[test]
    fn an_item_is_not_taken_for_another_of_its_list() {
        let probes = |probes| json!({"health": {"probes": probes}});
        let (tcp, ping) = (json!({"tcp": {"port": 1}, "timeoutMs": 5}), json!({"ping": {}, "timeoutMs": 5}));
        let [stored, sent] = [json!([tcp, {"ping": {}}]), json!([ping])].map(probes);
        check_merge(&mask("health.probes.timeout_ms"), [stored, sent.clone(), sent]);

        let [stored, sent] = [json!([tcp]), json!([{"tcp": {"port": 2}}, {"tcp": {"port": 1}}])].map(probes);
        check_merge(&mask("health.probes.tcp"), [stored, sent, probes(json!([{"tcp": {"port": 2}}, tcp]))]);

        let port = |inner: u32, protocol: &str| json!({"nodePort": 53, "containerPort": inner, "protocol": protocol});
        let stored = json!({"ports": [port(53, "PORT_PROTOCOL_TCP"), port(53, "PORT_PROTOCOL_UDP")]});
        let sent = json!({"ports": [port(5353, "PORT_PROTOCOL_UDP")]});
        check_merge(&mask("ports.container_port"), [stored, sent.clone(), sent]);
    }

    #[test]
    fn an_endless_mask_is_refused_and_another_mask_makes_another_request() {
        use crate::convert::request::Identified as _;

        let paths = vec!["priority".to_owned(); PATHS_MAX + 1];
        assert_eq!(check(SPEC, &paths).expect_err("too long").field, "update_mask");
        let fingerprint = |update_mask| v1::ApplyGroupRequest { update_mask, ..Default::default() }.fingerprint();
        assert_ne!(fingerprint(mask("failover")), fingerprint(mask("failback")));
    }

    #[test]
    fn a_path_that_is_no_field_is_refused_by_name() {
        for path in ["colour", "resources.colour", "environment.HOME", "priority.x", "", "restart.", "*"] {
            let error = check(SPEC, &["pidsMax".into(), path.into()]).expect_err(path);
            assert!(error.field == "update_mask[1]" && error.problem.contains(&format!("{path:?}")), "{error}");
        }
    }

    #[test]
    fn the_known_fields_of_this_version_leave_nothing_out() {
        for name in [SPEC, "quorate.v1.Manifest"] {
            let known = known_fields(name);
            assert_eq!((check(name, &known), is_partial(name, &known)), (Ok(()), false));
            assert!(is_partial(name, &known[1..]) && !is_partial(name, &[]));
        }
        let of_containers = of_list(&known_fields("quorate.v1.Manifest"), "containers");
        assert_eq!(of_containers, [known_fields(SPEC), mask("name")].concat());
    }
}
