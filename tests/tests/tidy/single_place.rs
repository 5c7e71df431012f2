//! Checks what may be used in one place only: the raft crate, sled, gRPC codes. Shells must not be used anywhere.

use super::*;

/// Only replica's raft/ uses the raft crate and only store/sled.rs uses sled, so that each can be replaced by
/// rewriting one module. `deny.toml` keeps them out of other crates.
fn behind_one_module(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (name, home, file_of) in
        [("raft", "controlplane/replica", "src/raft/"), ("sled", "controlplane", "src/store/sled.rs")]
    {
        let only = format!("{home}/{file_of}");
        for (file, text) in
            tree.rust().filter(|(file, _)| file.starts_with(&format!("{home}/")) && !file.starts_with(&only))
        {
            let declared = declares(text, name);
            for (line, text) in code(text).filter(|(_, text)| crate_named(text, name, declared)) {
                found.push(format!("{file}:{line}: {} (only {only} may)", text.trim()));
            }
        }
    }
    found
}

/// Returns whether the bare name is a module here: declared in this file, or imported from this crate.
fn declares(text: &str, module: &str) -> bool {
    let ends = [format!("::{module};"), format!("::{module}::{{self"), format!(" {module},"), format!(" {module}}}")];
    code(text).map(|(_, line)| line.trim().trim_start_matches("pub ")).any(|line| {
        let own = line.starts_with("use crate::") || line.starts_with("use super::");
        line.starts_with(&format!("mod {module};")) || own && ends.iter().any(|end| line.contains(end))
    })
}

/// Returns whether the line names the crate rather than a module of that name. In the file that declares such a module,
/// the bare name is the module.
fn crate_named(line: &str, name: &str, declared: bool) -> bool {
    let path = format!("{name}::");
    let inner = ["eraftpb", "raft_proto", "RawNode"];
    let bare = line.match_indices(&path).any(|(at, _)| {
        let before = &line[..at];
        let longer = before.ends_with(|letter: char| letter.is_alphanumeric() || letter == '_');
        // `crate::raft::` and `store::sled::` name a module by its path. `::raft::` is always the crate.
        let module = before.ends_with("::") && !before.trim_end_matches("::").is_empty() && !before.ends_with(" ::");
        let imported = before.trim_start().starts_with("use ") && !module;
        !longer && !module && (!declared || before.ends_with(" ::") || (imported && before.trim() == "use ::"))
    });
    bare || (name == "raft" && inner.iter().any(|word| names(line, word)))
}

#[test]
fn raft_and_sled_stand_behind_one_module_each() {
    nothing(behind_one_module(Tree::read()));
    let tree = Tree::forged([
        ("controlplane/replica/src/raft/mod.rs", "use raft::RawNode;"),
        (
            "controlplane/replica/src/lib.rs",
            "mod raft;\nuse crate::raft::Turn;\nfn carry(turn: raft::Turn) {}\nuse ::raft::Config;",
        ),
        ("controlplane/replica/src/log.rs", "use raft::Storage;\nuse crate::raft::Turn;"),
        ("controlplane/replica/src/reads.rs", "use super::raft::{self, Role};\nfn lost() { raft::Dropped }"),
        ("controlplane/replica/src/tick.rs", "fn now(node: &RawNode) {}"),
        ("controlplane/src/store/file.rs", "let db = sled::open(path);"),
    ]);
    let what = ["lib.rs:4", "log.rs:1", "tick.rs:1", "file.rs:1"];
    bites(behind_one_module(&tree), &what);
}

/// gRPC codes belong to code that answers calls or makes them. Clippy cannot forbid the variants of an enum.
fn codes(tree: &Tree) -> Vec<String> {
    let rooms = [
        "proto/src/",
        // The API and the client both choose a backup to restore, and refuse alike.
        "nodeagent/backup-history/src/choice.rs",
        // The API, and the answers of a member that has no state yet.
        "controlplane/src/api/",
        "controlplane/src/rpc/",
        "controlplane/src/agents/",
        "controlplane/src/leader/templates/",
        "controlplane/src/leader/backups/repository.rs",
        "controlplane/src/http/",
        "controlplane/src/server/",
        "controlplane/src/member.rs",
        // These decide what a failed call means: try again, ask elsewhere, or exit with a certain code.
        "ctl/src/client/",
        "ctl/src/errors.rs",
        "ctl/src/commands/",
    ];
    let is_allowed = |file: &str| is_test(file) || rooms.iter().any(|room| file.starts_with(room));
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| !is_allowed(file)) {
        for (line, text) in shipped(text).filter(|(_, text)| names(text, "Code::")) {
            found.push(format!("{file}:{line}: {} (only {} may)", text.trim(), rooms.join(", ")));
        }
    }
    found
}

#[test]
fn status_codes_stay_where_calls_are_answered_or_made() {
    nothing(codes(Tree::read()));
    let tree = Tree::forged([
        ("controlplane/src/rpc/error.rs", "Code::NotFound"),
        ("controlplane/src/runtime/task.rs", "Err(Status::new(Code::Internal))"),
        ("nodeagent/src/session.rs", "ExitCode::SUCCESS"),
    ]);
    bites(codes(&tree), &["runtime/task.rs:1"]);
}

/// The files that may, with no word of a user in their scripts. One asks for the login shell in a container. One
/// notes the exit code of the update program, which may outlive the agent. One is the first process of a rescue. One
/// asks systemd whether it has booted. One looks for a program, whose name it gets as an argument.
const FIXED_SCRIPTS: [&str; 5] = [
    "ctl/src/commands/container/exec.rs",
    "ctl/src/commands/container/boot.rs",
    "nodeagent/src/runtime/oci/exec.rs",
    "nodeagent/src/runtime/rescue.rs",
    "nodeagent/src/tasks/updates.rs",
];

/// Programs are started with argument lists. A shell could take a name for a command.
fn shells(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| !is_test(file) && !FIXED_SCRIPTS.contains(file)) {
        let lines = shipped(text).filter(|(_, text)| text.contains("\"-c\"") || text.contains("new(\"sh\")"));
        found.extend(lines.map(|(line, text)| format!("{file}:{line}: {}: a shell", text.trim())));
    }
    found
}

#[test]
fn no_program_starts_a_shell() {
    nothing(shells(Tree::read()));
    let tree = Tree::forged([("nodeagent/src/drivers/oci.rs", "Command::new(\"sh\").args([\"-c\", line])")]);
    bites(shells(&tree), &["oci.rs:1"]);
}
