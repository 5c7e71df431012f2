//! Parses every `quoratectl` command of the manual and of the last release with the real argument parser. Nothing is run.

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::Cli;

const PROGRAM: &str = "quoratectl ";

#[derive(Clone, Copy, PartialEq)]
enum Context {
    /// A code block. Its commands are complete unless they have `…`.
    Block,
    /// A sentence, which may also mention a command or an option without naming an object.
    Inline,
}

/// Returns the files with this extension below a path of the repository, with their texts.
fn files(path: &str, extension: &str) -> Vec<(PathBuf, String)> {
    let (mut found, mut left) = (Vec::new(), vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)]);
    while let Some(path) = left.pop() {
        if let Ok(entries) = path.read_dir() {
            left.extend(entries.flatten().map(|entry| entry.path()));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push((path.clone(), std::fs::read_to_string(path).expect("text")));
        }
    }
    found
}

/// Returns the commands of a page, each without the name of the program.
fn commands(page: &str) -> Vec<(Context, String)> {
    let mut found = Vec::new();
    for (at, part) in page.split("```").enumerate() {
        let (place, pieces): (_, Vec<String>) = match at % 2 {
            0 => {
                (Context::Inline, part.split('`').skip(1).step_by(2).map(|span| span.replace(['[', ']'], "")).collect())
            }
            // Text without a language is a drawing or output; its commands follow a prompt.
            _ if part.starts_with('\n') => (
                Context::Block,
                part.lines().filter(|it| it.starts_with("$ ") || it.starts_with(PROGRAM)).map(str::to_owned).collect(),
            ),
            _ => (Context::Block, part.replace("\\\n", " ").lines().map(str::to_owned).collect()),
        };
        for piece in &pieces {
            let is_command = |(at, _): &(usize, &str)| *at == 0 || piece[..*at].ends_with([' ', '(']);
            let starts = piece.match_indices(PROGRAM).filter(is_command);
            found.extend(starts.map(|(at, _)| (place, piece[at + PROGRAM.len()..].to_owned())));
        }
    }
    found
}

/// Splits a command into words as a shell does, up to a pipe, a redirection or a comment.
pub fn words(command: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for letter in command.chars() {
        let word = words.last_mut().expect("there is always one");
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '"' | '\'') => quote = Some(letter),
            (None, '|' | '>' | ';' | '&' | ')' | '#') => break,
            (None, ' ' | '\n') => words.push(String::new()),
            _ => word.push(letter),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns why `command` would be refused as typed.
fn fault(parser: &mut clap::Command, place: Context, command: &str) -> Option<String> {
    let mut words = words(command);
    let is_elided = words.iter().any(|word| word == "…") && !command.contains("\"…\"");
    words.retain(|word| !is_elided || word != "…");
    let error =
        parser.try_get_matches_from_mut([PROGRAM.trim()].into_iter().chain(words.iter().map(String::as_str))).err()?;
    let names_only_a_command = words.iter().try_fold(&*parser, |command, word| command.find_subcommand(word)).is_some();
    let is_mention = match (error.kind(), error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue)) {
        (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, ..) => return None,
        (ErrorKind::MissingRequiredArgument, ..) if is_elided => return None,
        _ if names_only_a_command => true,
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing)), _) => {
            missing.iter().any(|it| it.starts_with('<') && !it.starts_with("<-"))
        }
        (ErrorKind::InvalidValue, _, Some(ContextValue::String(value))) => value.is_empty(),
        _ => false,
    };
    (place == Context::Block || !is_mention).then(|| format!("{PROGRAM}{command}\n{error}"))
}

#[track_caller]
fn all_parse(commands: Vec<(PathBuf, Context, String)>) {
    assert!(commands.len() > 50, "only {} commands were found", commands.len());
    let mut parser = Cli::command();
    let faults = commands.iter().filter_map(|(file, place, command)| {
        Some(format!("{}: {}", file.display(), fault(&mut parser, *place, command)?))
    });
    let faults: Vec<String> = faults.collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn every_command_in_the_manual_parses() {
    let pages = [files("README.md", "md"), files("docs", "md")].concat();
    let of_page =
        |(file, page): (PathBuf, String)| commands(&page).into_iter().map(move |(place, it)| (file.clone(), place, it));
    all_parse(pages.into_iter().flat_map(of_page).collect());
}

#[test]
fn the_manual_has_only_the_spellings_that_help_shows() {
    let root = Cli::command();
    for (file, page) in [files("README.md", "md"), files("docs", "md")].concat() {
        for (_, line) in commands(&page) {
            let mut command = &root;
            for word in words(&line) {
                let Some(below) = command.find_subcommand(&word) else { break };
                assert!(below.get_name() == word && !below.is_hide_set(), "{}: {line}", file.display());
                command = below;
            }
        }
    }
}

#[test]
fn every_released_command_and_option_parses() {
    let mut parser = Cli::command();
    let released = include_str!("../../tests/tests/frozen/commands.txt").lines().filter(|it| !it.starts_with('#'));
    for (command, rests) in released.filter_map(|line| line.split_once(':')) {
        let (above, verbs) = command.rsplit_once(' ').unwrap_or(("", command));
        for (verb, rest) in verbs.split('|').flat_map(|verb| rests.split(',').map(move |rest| (verb, rest))) {
            let (option, values) = rest.split_at(rest.find('=').map_or(0, |at| at + 1));
            for value in values.split('|') {
                let line = format!("{PROGRAM}{above} {verb} {option}{value}");
                let Err(error) = parser.try_get_matches_from_mut(line.split_whitespace()) else { continue };
                let is_known = match error.kind() {
                    ErrorKind::MissingRequiredArgument | ErrorKind::MissingSubcommand => true,
                    ErrorKind::ValueValidation | ErrorKind::InvalidValue => value.ends_with('1'),
                    _ => false,
                };
                assert!(is_known, "{line}\n{error}");
            }
        }
    }
}

#[test]
fn a_command_that_lacks_an_option_is_found_in_a_block_and_in_a_sentence() {
    let page = "Use `quoratectl node confirm-down`, as in `quoratectl node\nconfirm-down n1 --reason \"…\"`.\n\
                ```sh\nsudo quoratectl node show \\\n  n1 | head\nquoratectl node show # which?\n```";
    let is_refused = |(place, command): &(Context, String)| fault(&mut Cli::command(), *place, command).is_some();
    assert_eq!(commands(page).iter().map(is_refused).collect::<Vec<_>>(), [false, true, false, true]);
}
