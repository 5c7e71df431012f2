//! Lays out the help. `-h` fits one screen: it describes the daily commands and options, and only names the others.
//! `--help` has everything, in groups. The texts and examples are those of the argument tree.

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// The commands below a command, in groups. `-h` describes the first group.
const COMMANDS: &[(&str, &[(&str, &str)])] = &[
    (
        "",
        &[
            ("Daily work", "status container snapshot backup node alarms events operation"),
            ("Resources", "template storage network disk folder service group"),
            ("Manifests", "apply get delete schema"),
            ("Cluster", "cluster join member reconnect notify validate report"),
            ("Access", "login logout whoami account oidc"),
            ("This machine", "dev completion"),
        ],
    ),
    (
        "container",
        &[
            ("Daily work", "list show run shell exec logs start stop restart set move why delete"),
            ("Inspection", "stats top console wait"),
            ("Data", "cp clone import export rescue undelete"),
            ("Definition", "create rename annotate set-health set-on-quorum-loss"),
            ("Failover", "failover hold unhold reset-budget"),
            ("Batches", "batch-create batch-annotate"),
        ],
    ),
    (
        "backup",
        &[
            ("Daily work", "status create list ls show restore verify"),
            ("Setup", "target schedule set"),
            ("Retention", "pin unpin forget"),
            ("Recovery", "restore-disk restore-cluster"),
        ],
    ),
    (
        "cluster",
        &[
            ("Daily work", "status settings capacity quorum whatif rebalance update"),
            ("Setup", "init join-token join-tokens remove-join-token secure ca"),
            ("Members", "add-member remove-member transfer-leader"),
            ("Outages", "shutdown resume release-brake"),
        ],
    ),
    (
        "node",
        &[
            ("Daily work", "list show drain return reboot maintain cordon uncordon"),
            ("Setup", "join bridge set-role confirm-never-paused leave remove"),
            ("Outages", "confirm-down"),
        ],
    ),
    (
        "storage",
        &[
            ("Daily work", "list show add set leftovers discard remove"),
            ("Mirrors", "verify repair promote"),
            ("Special cases", "register adopt"),
        ],
    ),
];

const SPEC: &[&str] = &["container run", "container create", "container set", "container import"];
const SETTINGS: &[&str] = &["cluster settings"];
const STORAGE: &[&str] = &["storage add", "storage register"];

/// Options that only `--help` describes: their commands, their heading, and their names.
const RARE_OPTIONS: &[(&[&str], &str, &str)] = &[
    (&["container set", "container import"], "Files", "template"),
    (&["container set"], "Files", "change-template storage"),
    (&["container import"], "Files", "node accept-differences"),
    (SPEC, "Files", "app folder shared-disk disk-up disk-down"),
    (&["container set"], "Networks", "network publish"),
    (&["container import"], "Networks", "publish"),
    (SPEC, "Networks", "no-network service"),
    (&["container import"], "Limits", "memory cpu"),
    (SPEC, "Limits", "io-weight pids-max"),
    (SPEC, "Program", "env user stop-grace stop-signal"),
    (&["container set", "container import"], "Security", "ssh-key"),
    (SPEC, "Security", "user-namespace privileges fuse protected"),
    (SPEC, "Placement", "class priority possible-owner preferred-owner apart strictly-apart group after optional"),
    (SPEC, "Failover and moves", "restart failovers on-quorum-loss moves pause-max"),
    (SPEC, "Health checks", "probe probe-every probe-timeout probe-grace probe-failures"),
    (SPEC, "Backups", "no-backup backup-before backup-after backup-exclude"),
    (SPEC, "Scripts", "annotation wait no-wait"),
    (SETTINGS, "Fencing", "brake brake-nodes-min brake-percent brake-quiet brake-longest boot-grace"),
    (SETTINGS, "Fencing", "rejoin-cordoned carrier-guard kill-paused-after"),
    (SETTINGS, "Moves", "prefer-live pause-max handovers handovers-per-node handover-budget rebalance-moves"),
    (SETTINGS, "Health checks", "probe-fast probe-thorough probe-timeout probe-grace probe-failures"),
    (SETTINGS, "Budgets", "restarts failovers class"),
    (STORAGE, "Mirrors", "first-port replace-after encrypt"),
    (STORAGE, "Ceph", "ceph-user ceph-config"),
    (STORAGE, "Image files", "multi-mount-protection"),
    (&["storage add", "storage register", "storage set"], "Risks", "array-aborts-writes accept-late-writes"),
    (&["join"], "Secrets", "new-secret"),
    (&["network add"], "Special networks", "vlan mtu strict search-domain"),
    (&["network set"], "Special networks", "vlan mtu search-domain"),
    (&["template import"], "Checks", "digest leave-out refuse"),
    (&["template import"], "Registries", "plain-http username password-file"),
    (&["backup restore"], "Copies", "storage no-network"),
    (&["backup restore"], "Scripts", "wait no-wait"),
];

const GLOBAL_OPTIONS: &str = "`quoratectl --help` has the global options, such as -o json and --server.";
/// clap cannot group commands, so their list goes where it puts a preface.
const WITH_COMMANDS: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}Options:\n{options}{after-help}";
/// Maximum length of a summary that fits one line of 80 columns beside the name of its command.
const SUMMARY_MAX: usize = 64;

/// Returns the tree for parsing. clap puts every option that has a value into the usage line of an error, as if it were
/// required, unless it is hidden. That includes those from variables.
pub fn for_parsing(root: Command) -> Command {
    root.mut_args(|arg| if arg.get_env().is_some() { arg.hide(true) } else { arg })
}

/// Returns the tree for printing help.
pub fn for_reading(root: Command) -> Command {
    // clap does not print the help for a missing command if a variable is set.
    let root = root.mut_args(|arg| {
        let variable = arg.get_env().map(|name| format!(" [env: {}]", name.display())).unwrap_or_default();
        let help = format!("{}{variable}", text(arg.get_help()));
        arg.help(help).env(None).hide_short_help(true)
    });
    // A command inherits no option that it has itself.
    let hidden: Vec<Arg> = root.get_arguments().map(|arg| arg.clone().hide(true)).collect();
    laid_out(root.mut_subcommands(|command| command.args(&hidden)), "")
}

/// Returns the tree without its hidden commands, which the scripts for completion would offer.
pub fn for_completion(command: &Command) -> Command {
    Command::new(&*command.get_name().to_owned().leak())
        .about(text(command.get_about()))
        .version(command.get_version().map(|_| env!("CARGO_PKG_VERSION")))
        .args(command.get_arguments())
        .groups(command.get_groups())
        .subcommands(shown(command).map(for_completion))
}

fn laid_out(command: Command, path: &str) -> Command {
    let mut command = command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        laid_out(below, path.trim_start())
    });
    let mut headings = Vec::new();
    for (_, heading, names) in RARE_OPTIONS.iter().filter(|(paths, ..)| paths.contains(&path)) {
        for name in names.split(' ') {
            let Some(arg) = command.get_arguments().find(|arg| arg.get_long() == Some(name)) else { continue };
            let id = arg.get_id().clone();
            command = command.mut_arg(id, |arg| arg.help_heading(heading).hide_short_help(true));
        }
        headings.push(*heading);
    }
    headings.dedup();
    let mut more = GLOBAL_OPTIONS.to_owned();
    if !headings.is_empty() {
        more = format!("--help has more options: {}.\n{more}", headings.join(", "));
        command = command.mut_args(|arg| {
            let help = text(arg.get_help());
            arg.help(before(&help, &["; ", ". ", ", optionally"]).to_owned()).long_help(help)
        });
    }
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    let long_notes = command.get_after_long_help().map_or(GLOBAL_OPTIONS.to_owned(), ToString::to_string);
    let command = command.after_help(format!("{notes}{more}")).after_long_help(format!("{notes}{long_notes}"));
    if command.has_subcommands() { with_list(command, path) } else { command }
}

/// Adds the short and the long list of the commands below `command`.
fn with_list(command: Command, path: &str) -> Command {
    let all = shown(&command).map(Command::get_name).collect::<Vec<_>>().join(" ");
    let ungrouped = [("Commands", all.as_str())];
    let groups = COMMANDS.iter().find(|(of, _)| *of == path).map_or(&ungrouped[..], |(_, groups)| groups);
    let described = |(heading, names): &(&str, &str), about: fn(&str) -> &str| {
        let commands = names.split(' ').filter_map(|name| command.find_subcommand(name));
        list(heading, commands.map(|it| it.clone().about(about(&text(it.get_about())).to_owned())))
    };
    let mut short = described(&groups[0], summary);
    if let Some((_, others @ [_, ..])) = COMMANDS.iter().find_map(|(of, it)| it.split_first().filter(|_| *of == path)) {
        let others = others.iter().map(|(heading, names)| Command::new(heading).about(names.replace(' ', ", ")));
        short += &format!("\n\n{}", list("More commands, which --help describes", others));
    }
    let long: Vec<String> = groups.iter().map(|group| described(group, |about| about)).collect();
    command.help_template(WITH_COMMANDS).before_help(short).before_long_help(long.join("\n\n"))
}

/// Has clap print `commands` in this order, as wide as the terminal allows.
fn list(heading: &str, commands: impl Iterator<Item = Command>) -> String {
    let mut list = Command::new("list")
        .subcommands(commands.enumerate().map(|(at, command)| command.display_order(at)))
        .disable_help_subcommand(true)
        .max_term_width(110)
        .help_template("{subcommands}");
    let (commands, style) = (list.render_help().ansi().to_string(), list.get_styles().get_header());
    format!("{style}{heading}:{style:#}\n{}", commands.trim_end())
}

fn shown(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

/// Returns the first clause of `about`, without its details if it is too long for one line.
fn summary(about: &str) -> &str {
    let clause = before(about, &["; ", ". ", ", and waits"]);
    if clause.len() > SUMMARY_MAX { before(clause, &[": "]) } else { clause }
}

fn before<'t>(text: &'t str, marks: &[&str]) -> &'t str {
    // A mark inside `[default: …]` ends no clause.
    let end = marks.iter().filter_map(|mark| text.find(mark)).min();
    end.map_or(text, |end| text[..end].split(" [").next().unwrap_or_default())
}

fn text(help: Option<&StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    /// Returns `command` and all below it, each with its path.
    fn all(command: &Command, path: &str) -> Vec<(String, Command)> {
        let below = command.get_subcommands().flat_map(|it| all(it, format!("{path} {}", it.get_name()).trim_start()));
        [(path.to_owned(), command.clone())].into_iter().chain(below).collect()
    }

    fn find(path: &str) -> Command {
        path.split_whitespace().fold(Cli::command(), |above, name| above.find_subcommand(name).expect(path).clone())
    }

    #[test]
    fn every_command_is_in_one_group_and_every_grouped_option_exists() {
        for (path, groups) in COMMANDS {
            let command = find(path);
            let mut names: Vec<&str> = shown(&command).map(Command::get_name).collect();
            let mut grouped: Vec<&str> = groups.iter().flat_map(|(_, names)| names.split(' ')).collect();
            names.sort_unstable();
            grouped.sort_unstable();
            assert_eq!(grouped, names, "{path}");
        }
        for (paths, _, names) in RARE_OPTIONS {
            let command = find(paths[0]);
            for name in names.split(' ') {
                assert!(command.get_arguments().any(|arg| arg.get_long() == Some(name)), "{paths:?} --{name}");
            }
        }
    }

    /// The test of the program does the same at 80 columns, which only a variable can set for the lists.
    #[test]
    fn short_help_of_every_command_fits_forty_lines_of_a_wide_terminal() {
        let mut root = for_reading(Cli::command()).term_width(110);
        root.build();
        for (path, mut command) in all(&root, "").into_iter().filter(|(path, _)| !path.contains("help")) {
            let help = command.render_help().to_string();
            assert!(help.lines().count() <= 40, "{path}:\n{help}");
        }
    }

    #[test]
    fn common_commands_have_examples_and_every_example_parses() {
        let examples = |command: &Command| {
            let notes = text(command.get_after_help());
            let examples = notes.split_once("Example").map_or("", |(_, examples)| examples);
            Vec::from_iter(examples.lines().filter_map(|it| Some(it.split_once("quoratectl ")?.1.to_owned())))
        };
        for path in ["", "container run", "container stop", "container exec", "node drain", "backup restore"] {
            assert!(!examples(&find(path)).is_empty(), "{path}");
        }
        for (path, command) in all(&Cli::command(), "") {
            for example in examples(&command) {
                let words = ["quoratectl".to_owned()].into_iter().chain(crate::documented::words(&example));
                let parsed = crate::parse(words.map(Into::into).collect());
                assert!(example.contains(&path) && parsed.is_ok(), "{path}: {example}");
            }
        }
    }

    #[test]
    fn completion_offers_one_spelling() {
        let mut root = for_completion(&Cli::command());
        root.build();
        let offered: Vec<String> = all(&root, "").into_iter().map(|(path, _)| path).collect();
        let is_offered = |path: &str| offered.iter().any(|it| it == path);
        assert_eq!(["snapshot list", "container snapshots", "backup runs"].map(is_offered), [true, false, false]);
    }
}
