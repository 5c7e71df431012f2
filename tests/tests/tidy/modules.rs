//! Checks the modules inside `cluster` and the programs: they use each other in one direction, only `storage` knows the
//! kinds of storage, and drivers fail with types.

use super::*;

/// The modules in a folder. Each uses only those before it.
const ORDER: [(&str, &str); 4] = [
    (
        "controlplane/cluster/src/",
        "level model event command agent state query apply planner leader invariants test_cluster",
    ),
    (
        "ctl/src/commands/",
        "pauses plan runs joining waiting warnings storage_facts copies encryption upload health folder network service spec template \
         apply member container disk backup storage validate join cluster group node account oidc api_calls completion dev \
         events notify operation reconnect status report",
    ),
    (
        "nodeagent/src/",
        "not_run host network storage migration runtime identity config guarding journal link workers work containers host_checks \
         tasks control session agent cli",
    ),
    (
        "controlplane/src/",
        "clock secret stderr acting private_file identity_file events long_tasks agent_sessions usage_history hindrances run_progress store encryption runtime event_log member \
         ca_sync rpc agents alarms notify leader loops api http config telemetry server recovery cli",
    ),
];

/// Returns the names behind each `prefix` in `code`: one for `prefix::a::b`, and several for `prefix::{a::b, c}`.
fn names_behind<'t>(code: &'t str, prefix: &str) -> Vec<&'t str> {
    let word =
        |text: &'t str| text.trim_start().split(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap_or("");
    let mut names = Vec::new();
    for rest in code
        .match_indices(prefix)
        .filter(|(at, _)| !code[..*at].ends_with("::"))
        .map(|(at, _)| &code[at + prefix.len()..])
    {
        let mut depth = 0;
        for (at, letter) in rest.char_indices().take_while(|_| rest.starts_with('{')) {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match (depth, letter) {
                (0, _) => break,
                (1, '{' | ',') => names.push(word(&rest[at + 1..])),
                _ => {}
            }
        }
        names.push(word(rest));
    }
    names
}

/// Returns the module of each item that `lib.rs` exports by name. An import of such an item is one of its module.
fn exported(lib: &str) -> BTreeMap<&str, &str> {
    let mut modules = BTreeMap::new();
    for export in lib.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let mut words = export.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty());
        let module = words.next().unwrap_or_default();
        let is_item = |word: &&str| !export.contains(&format!("{word}::"));
        modules.extend(words.filter(is_item).map(|item| (item, module)));
    }
    modules
}

fn directions(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (folder, order) in ORDER {
        let place = |module: &str| order.split_whitespace().position(|it| it == module);
        let lib = tree.rust().find(|(file, _)| file.strip_prefix(folder) == Some("lib.rs"));
        let exported = exported(lib.map_or("", |(_, text)| text));
        let root = format!("crate::{}", folder.split_once("src/").map_or("", |(_, path)| path).replace('/', "::"));
        for (file, text) in tree.rust().filter(|(file, _)| !is_test(file)) {
            let Some(path) = file.strip_prefix(folder).filter(|path| !["lib.rs", "main.rs", "mod.rs"].contains(path))
            else {
                continue;
            };
            let parts: Vec<&str> = path.trim_end_matches(".rs").split('/').filter(|part| *part != "mod").collect();
            let Some(own) = place(parts[0]) else {
                found.push(format!("{file}: its module has no place in the order"));
                continue;
            };
            let code: String = shipped(text).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
            let used = [names_behind(&code, &root), names_behind(&code, &"super::".repeat(parts.len()))].concat();
            let used = used.into_iter().map(|name| exported.get(name).copied().unwrap_or(name));
            let above = used.filter(|module| place(module).is_some_and(|theirs| theirs > own));
            found.extend(above.map(|module| format!("{file} uses {module}, which stands above it")));
        }
    }
    found
}

#[test]
fn modules_use_each_other_in_one_direction() {
    nothing(directions(Tree::read()));
    let tree = Tree::forged([
        (
            "controlplane/src/rpc/auth.rs",
            "use super::error;\nuse crate::{\n    clock::{self, http},\n    api::login,\n};",
        ),
        ("nodeagent/src/host/mod.rs", "use super::network;\n// crate::agent"),
        ("nodeagent/src/loose.rs", ""),
        ("controlplane/cluster/src/lib.rs", "pub use model::ids::*;\npub use state::{Brake, State};"),
        ("controlplane/cluster/src/model/job.rs", "use crate::NodeId;\nfn a(_: &crate::State) {}"),
        ("ctl/src/commands/disk.rs", "use crate::commands::storage::copies;\nuse crate::output::status;"),
        ("nodeagent/src/storage/block/image.rs", "use super::super::runtime;\nfn a() { crate::runtime::oci::b() }"),
    ]);
    let what = [
        "job.rs uses state",
        "disk.rs uses storage",
        "host/mod.rs uses network",
        "loose.rs: its module has no place",
        "image.rs uses runtime",
        "auth.rs uses api",
    ];
    bites(directions(&tree), &what);
}

/// In the agent, only the table of drivers looks at the kind of a storage or asks for its folder.
fn kinds_of_storage(tree: &Tree) -> Vec<String> {
    let is_agent = |file: &str| {
        file.starts_with("nodeagent/src/")
            && !file.ends_with("storage/driver.rs")
            && !file.ends_with("storage/contract.rs")
    };
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| is_agent(file)) {
        let lines = shipped(text).filter(|(_, line)| names(line, "StorageKind") || line.contains("kind.folder("));
        found.extend(lines.map(|(line, _)| format!("{file}:{line}: ask the storage's driver instead")));
    }
    found
}

#[test]
fn the_kind_of_a_storage_is_chosen_once() {
    nothing(kinds_of_storage(Tree::read()));
    let tree = Tree::forged([
        ("nodeagent/src/containers/start.rs", "let path = spec.storage.kind.folder();"),
        ("nodeagent/src/storage/driver.rs", "StorageKind::Loop { .. } => {}"),
        ("nodeagent/src/storage/folder/check.rs", "matches!(kind, StorageKind::Loop { .. })"),
    ]);
    bites(kinds_of_storage(&tree), &["start.rs:1", "check.rs:1"]);
}

fn errors_as_text(tree: &Tree) -> Vec<String> {
    let drivers = ["host", "network", "storage", "migration", "runtime"].map(|name| format!("nodeagent/src/{name}/"));
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| drivers.iter().any(|folder| file.starts_with(folder))) {
        let lines = shipped(text)
            .filter(|(_, line)| line.split_once("Result<").is_some_and(|(_, types)| types.contains(", String>")));
        found.extend(lines.map(|(line, _)| format!("{file}:{line}: give this error a type")));
    }
    found
}

#[test]
fn errors_of_drivers_are_types() {
    nothing(errors_as_text(Tree::read()));
    let tree = Tree::forged([(
        "nodeagent/src/network/a.rs",
        "fn a() -> Result<String, PortError> {}\nfn b() -> Result<(), String> {}",
    )]);
    bites(errors_as_text(&tree), &["a.rs:2"]);
}
