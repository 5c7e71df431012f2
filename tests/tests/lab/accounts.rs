//! Every call that changes, destroys or opens something leaves an event with its account.

use std::collections::BTreeSet;
use std::fs;

use tests::processes::number;

use super::backups::{has_tools, import_shell, run};
use super::*;

/// Returns the methods and the command of each line.
fn table() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("accounts.txt").lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

#[test]
fn every_method_of_the_api_is_in_the_table() {
    let pool = proto::rest::message("quorate.v1.Event").parent_pool().clone();
    let needs = pool.get_extension_by_name("quorate.v1.needs").expect("the option for roles");
    let mut methods = BTreeSet::new();
    for service in pool.services() {
        let viewer = Some(proto::v1::AccountRole::Viewer as i32);
        let own = service.methods().filter(|it| it.options().get_extension(&needs).as_enum_number() != viewer);
        methods.extend(own.map(|it| format!("{}.{}", service.name().trim_end_matches("Service"), it.name())));
    }
    let listed =
        table().flat_map(|(methods, _)| methods.split(',')).filter(|it| *it != "-").map(str::to_owned).collect();
    assert_eq!(methods.symmetric_difference(&listed).collect::<Vec<_>>(), [""; 0]);
}

#[test]
#[ignore = "tests/group lab-features"]
fn every_call_that_changes_or_opens_something_names_its_account() {
    let test = "accounts::every_call_that_changes_or_opens_something_names_its_account";
    if !has_tools(test, &[]) {
        return;
    }
    namespaces::tell_of(test, End::Told, &[], |dir, runtime| {
        let lab = Lab::up_encrypted(dir, runtime);
        prepare(&lab);
        let bob = lab.line("account create bob --role admin")["token"].as_str().expect("a token").to_owned();
        let (mut printed, mut faults) = (Value::Null, Vec::new());
        for (methods, line) in table().filter(|(_, line)| line.contains(' ')) {
            let from = number(&lab.line("events --last 1")["revision"]) + 1;
            // `{POINTER}` is a part of the last answer, and `!` marks a call that has its effect although it fails.
            let word = |word: &str| match word.strip_prefix('{').and_then(|it| printed.pointer(it.strip_suffix('}')?)) {
                Some(value) => value.to_string().replace('"', ""),
                None => word.replace('+', " ").replace("DIR", &dir.display().to_string()).replace("TOKEN", &bob),
            };
            let mut command = lab.client(&["-o", "json", "--timeout", "60s"]);
            command.args(line.trim_start_matches("! ").split(' ').map(word)).current_dir(dir).env("HOME", dir);
            let ended = command.env("QUORATE_TOKEN", &bob).output().expect("it runs");
            printed = serde_json::from_slice(&ended.stdout).unwrap_or_default();
            let is_named = || lab.line(&format!("events --from {from}")).to_string().contains(r#""actor":"bob""#);
            if ended.status.success() == line.starts_with('!') {
                faults.push(format!("{line}: {}", String::from_utf8_lossy(&ended.stderr)));
            } else if methods != "-" && !is_named() {
                faults.push(format!("{methods}: no event names bob"));
            }
        }

        assert!(faults.is_empty(), "{}", faults.join("\n"));

        lab.line("template verify shell");
        let operations = lab.line("operation list --all")["operations"].take();
        let own = operations
            .as_array()
            .expect("a list")
            .iter()
            .filter(|it| it["actor"] != "" && it["state"] == "OPERATION_STATE_DONE");
        let kinds: BTreeSet<&str> = own.filter_map(|it| it["kind"].as_str()).collect();
        assert_eq!(kinds, ["disk-job", "drain", "job", "move", "rebalance", "run", "shutdown", "task"].into());
    });
}

fn prepare(lab: &Lab) {
    import_shell(lab);
    run(lab, "web", "");
    let batch = |file: &str, item: Value| fs::write(lab.dir.join(file), json!({ "items": [item] }).to_string());
    batch("annotations.json", json!({ "container": "web", "set": { "c": "d" } })).expect("written");
    batch("specs.json", json!({ "spec": { "name": "idle", "template": "shell" }, "desired": "DESIRED_STATE_STOPPED" }))
        .expect("written");
    let made =
        Command::new("sh").args(["-ec", "mkdir other; tar -cf tree.tar -C shell etc"]).current_dir(&lab.dir).status();
    assert!(made.is_ok_and(|it| it.success()));
}
