//! `completion`: the script for a shell, and the names of objects that this script asks for.

use std::time::Duration;

use anyhow::Result;
use clap::{Arg, ArgAction, Args, Command};
use clap_complete::Shell;
use proto::v1;
use serde_json::json;

use crate::session::Session;
use crate::{help, output};

/// Time for which the Tab key may block a shell.
const WITHIN: Duration = Duration::from_secs(2);
const FUNCTION: &str = "\n_quoratectl() {\n";
const BASH: &str = r#"    local names=
    [[ $2 == -* ]] || names=$("$1" completion bash --names -- "${COMP_WORDS[@]:1:COMP_CWORD-1}" 2>/dev/null)
    [[ -n $names ]] && { mapfile -t COMPREPLY < <(compgen -W "$names" -- "$2"); return 0; }
"#;
const ZSH: &str = r#"    local -a names
    [[ $PREFIX == -* ]] || names=(${(f)"$(quoratectl completion zsh --names -- ${words[2,CURRENT-1]} 2>/dev/null)"})
    (( $#names )) && { compadd -a names; return }
"#;
const FISH: &str =
    "complete -c quoratectl -a '(quoratectl completion fish --names -- (commandline -opc)[2..-1] 2>/dev/null)'\n";
/// The first argument of these commands is a name that does not exist yet.
const CREATING: [&str; 7] = ["add", "create", "run", "register", "import", "join", "undelete"];

#[derive(Args)]
pub struct Completion {
    /// Shell to print it for
    #[arg(value_enum)]
    shell: Shell,
    /// Print the names that may follow the words instead
    #[arg(long, hide = true)]
    names: bool,
    /// Words of a command line
    #[arg(last = true, hide = true, requires = "names")]
    words: Vec<String>,
}

pub async fn run(session: &Session, asked: Completion, mut root: Command) -> Result<()> {
    if asked.names {
        root.build();
        let kind = next_kind(&root, &asked.words).unwrap_or_default();
        let mut names = tokio::time::timeout(WITHIN, names(session, &kind)).await??;
        // The shell expands these words.
        names.retain(|name| name.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it)));
        output::emit(&names.join("\n"));
        return Ok(());
    }
    let mut script = b"\n".to_vec();
    clap_complete::generate(asked.shell, &mut help::for_completion(&root), "quoratectl", &mut script);
    let script = String::from_utf8(script)?;
    let script = match asked.shell {
        Shell::Bash => script.replacen(FUNCTION, &format!("{FUNCTION}{BASH}"), 1),
        Shell::Zsh => script.replacen(FUNCTION, &format!("{FUNCTION}{ZSH}"), 1),
        Shell::Fish => script + FISH,
        _ => script,
    };
    let script = &script[1..];
    output::answer(
        session.format,
        || json!({ "shell": asked.shell.to_string(), "script": script }),
        || script.to_owned(),
    );
    Ok(())
}

/// Returns the kind of object that the word after `words` names.
fn next_kind(root: &Command, words: &[String]) -> Option<String> {
    let (mut noun, mut command, mut place, mut option) = (root, root, 0, None::<&Arg>);
    for word in words {
        if option.take().is_some() {
            continue;
        } else if word == "--" {
            return None;
        } else if let Some(name) = word.strip_prefix('-') {
            let is_named = |it: &&Arg| match name.strip_prefix('-') {
                Some(long) => it.get_long() == Some(long),
                None => it.get_short().is_some_and(|short| name.chars().eq([short])),
            };
            option = command.get_arguments().find(is_named).filter(|it| it.get_action().takes_values());
        } else if let Some(below) = command.find_subcommand(word) {
            (noun, command) = (command, below);
        } else {
            place += 1;
        }
    }
    let repeated = || command.get_positionals().last().filter(|it| matches!(it.get_action(), ArgAction::Append));
    let argument = option.or(command.get_positionals().nth(place)).or_else(repeated)?;
    let is_first = option.is_none() && place == 0;
    let kind = match argument.get_long().unwrap_or(argument.get_id().as_str()) {
        _ if is_first && CREATING.contains(&command.get_name()) && noun.get_name() != "snapshot" => return None,
        "name" if is_first => noun.get_name(),
        _ if argument.get_value_names().is_some_and(|it| it[0].starts_with("NODE")) => "node",
        _ if argument.get_value_names().is_some_and(|it| it[0] == "SIZE") => return None,
        kind => kind,
    };
    Some(kind.to_owned())
}

async fn names(session: &Session, kind: &str) -> Result<Vec<String>> {
    macro_rules! all {
        ($request:ident, $items:ident) => {
            session.client.ask_all(v1::$request::default()).await?.$items.into_iter()
        };
    }
    Ok(match kind {
        "container" => all!(ListContainersRequest, containers).filter_map(|it| Some(it.spec?.name)).collect(),
        "group" => all!(ListGroupsRequest, groups).filter_map(|it| Some(it.spec?.name)).collect(),
        "node" => all!(ListNodesRequest, nodes).map(|it| it.name).collect(),
        "storage" => all!(ListStoragesRequest, storages).map(|it| it.name).collect(),
        "template" => all!(ListTemplatesRequest, templates).map(|it| it.name).collect(),
        "network" => all!(ListNetworksRequest, networks).map(|it| it.name).collect(),
        "service" => all!(ListServicesRequest, services).map(|it| it.name).collect(),
        "disk" => all!(ListDisksRequest, disks).map(|it| it.name).collect(),
        "operation" => session
            .client
            .ask(v1::ListOperationsRequest::default())
            .await?
            .operations
            .into_iter()
            .map(|it| it.id)
            .collect(),
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_next_word_has_the_kind_of_its_argument() {
        let mut root = crate::Cli::command();
        root.build();
        for (line, kind) in [
            ("container rm", Some("container")),
            ("-o json container stop --wait", Some("container")),
            ("container move web --to", Some("node")),
            ("container run web --network", Some("network")),
            ("storage leftovers", Some("storage")),
            ("container run web --disk", None),
            ("container run", None),
            ("container stop web", Some("container")),
            ("container show web", None),
            ("snapshot create", Some("container")),
            ("container exec web --", None),
            ("container", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(next_kind(&root, &words).as_deref(), kind, "{line}");
        }
    }
}
