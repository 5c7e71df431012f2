//! A released client changes a container that has settings which that client may not know.

use serde_json::{Value, json};
use tests::processes::{Cluster, Programs, number, until_so};

use super::clients::told;
use super::last;

#[test]
fn a_client_removes_only_what_it_knows() {
    last("upgrades::manifests::a_client_removes_only_what_it_knows", |release| {
        let cluster = Cluster::start("old-manifests", 3, "relaxed");
        cluster.furnish();
        let (member, today) = (&cluster.members[(cluster.leader() + 1) % 3], Programs::default());
        let file = cluster.path().join("manifest.json");
        let apply = |programs: &Programs, manifest: &Value| {
            std::fs::write(&file, manifest.to_string()).expect("written");
            told(programs, member, &format!("apply -f {}", file.display()))
        };
        let bare =
            json!({ "name": "web", "template": "plain", "command": ["/bin/true"], "networks": [{ "network": "lan" }] });
        let mut site = json!({
            "networks": [{ "name": "lan", "subnet": "10.78.0.0/24", "bridge": "none", "pool": "10.78.0.9-10.78.0.19", "strict": true }],
            "services": [{ "name": "www", "addresses": [{ "network": "lan" }], "rules": [{ "port": 80 }] }],
            "disks": [{ "name": "data", "storage": "shared", "sizeBytes": "64MiB" }],
            "groups": [{ "name": "shop" }],
            "containers": [bare],
        });
        let later = json!({ "group": "shop", "services": [{ "name": "www" }], "disks": [{ "name": "data", "path": "/srv" }], "moves": "never" });
        site["containers"][0].as_object_mut().expect("an object").extend(later.as_object().expect("an object").clone());
        until_so("the cluster uses every feature", || {
            number(&cluster.read("/v1/cluster")["featureLevel"]) == u64::from(proto::FEATURE_LEVEL)
        });
        apply(&today, &site);
        let spec = || cluster.container("web")["spec"].clone();
        let mut expected = spec();
        assert_eq!(expected["group"], "shop");

        let printed = told(&release.programs, member, "get networks containers");
        let mut printed: Value = serde_json::from_str(&printed).expect("JSON");
        assert!(!apply(&release.programs, &printed).contains("CHANGE_KIND_UPDATE"));
        (printed["containers"][0]["priority"], expected["priority"]) = (7.into(), 7.into());
        apply(&release.programs, &printed);
        assert_eq!(spec(), expected);

        if printed["containers"][0].as_object_mut().expect("an object").remove("group").is_some() {
            apply(&release.programs, &printed);
            assert_eq!(spec()["group"], "", "{} knows groups", release.name);
        }
        apply(&today, &json!({ "containers": [bare] }));
        assert_eq!(["group", "services", "disks"].map(|key| spec()[key].clone()), [json!(""), json!([]), json!([])]);
    });
}

const EVERY_FIELD: &str = include_str!("every_field.json");

#[test]
fn get_and_apply_of_a_released_client_keep_every_field() {
    last("upgrades::manifests::get_and_apply_of_a_released_client_keep_every_field", |release| {
        let mut cluster = Cluster::start("every-field", 1, "relaxed");
        for node in ["node-1", "node-2"] {
            cluster.join(node);
        }
        let (member, today, file) = (&cluster.members[0], Programs::default(), cluster.path().join("manifest"));
        let apply = |programs: &Programs, manifest: &str| {
            std::fs::write(&file, manifest).expect("written");
            told(programs, member, &format!("apply -f {}", file.display()))
        };
        told(&today, member, "cluster settings --tolerate 0");
        apply(&today, EVERY_FIELD);
        let before = told(&today, member, "get");
        let printed = release.programs.run("quoratectl", &["--server", &member.api, "get"], &[]).out;
        assert!(!apply(&release.programs, &printed).contains("CHANGE_KIND_UPDATE"), "{}", release.name);
        // Only a container that differs is sent for real.
        assert!(
            apply(&release.programs, &printed.replace("priority: 7", "priority: 8")).contains("CHANGE_KIND_UPDATE")
        );
        apply(&release.programs, &printed);
        assert_eq!(told(&today, member, "get"), before, "{}", release.name);
    });
}

#[test]
fn sample_has_every_field_and_every_choice_of_a_manifest() {
    use proto::manifest::{MANIFEST, is_answered_only, read::read, yaml};
    let (manifest, mut faults) = (proto::rest::message(MANIFEST), Vec::new());
    let sample = read(&manifest, &yaml::documents(EVERY_FIELD).expect("JSON")[0], "", &mut faults);
    assert!(faults.is_empty(), "{faults:?}");
    let (mut open, mut is_used) = (vec![(manifest, &sample)], std::collections::BTreeMap::<String, bool>::new());
    while let Some((message, object)) = open.pop() {
        for field in message.fields().filter(|field| !is_answered_only(field)) {
            let value = object.get(field.name()).unwrap_or(&object[field.json_name()]);
            *is_used.entry(format!("{}.{}", message.name(), field.name())).or_default() |= !value.is_null();
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                open.extend(field.kind().as_message().filter(|_| !field.is_map()).map(|inner| (inner.clone(), item)));
                for choice in field.kind().as_enum().iter().flat_map(|choices| choices.values().skip(1)) {
                    *is_used.entry(choice.name().to_owned()).or_default() |= item == choice.name();
                }
            }
        }
    }
    // A backup target needs a node with restic. Each release knows all of its fields or none, but for `read_only`
    // and `keep_within_ms`, which stay when they are left out. So only a new one matters.
    let of_target = |name: &String| {
        ["Manifest.backup_targets", "BackupTarget.", "BackupSchedule.", "BackupSecrets."]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let (targets, others): (Vec<_>, Vec<_>) =
        is_used.into_iter().filter(|(_, is_used)| !is_used).map(|(name, _)| name).partition(of_target);
    assert_eq!((targets.len(), others), (23, Vec::new()), "add the new field to every_field.json: {targets:?}");
}
