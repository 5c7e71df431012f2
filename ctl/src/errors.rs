//! Reports errors on standard error: text and the next step for people, a problem as in the REST interface for
//! programs. Chooses the exit code.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::ValueEnum;
use proto::Problem;
use serde_json::Value;
use tonic::Code;

use crate::client::Failure;
use crate::output::{Format, paragraph};

/// Exit codes, as `quoratectl --help` documents them.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  failed, for a reason not below
  2  the command line is wrong; nothing was asked
  3  no member answered, or there is no majority; use the request id that is shown to repeat a change
  4  no such object
  5  refused: the state does not allow it, the name is taken, the input is invalid, or your account may not
  6  the cluster was reached, but the result did not come in time
  7  `apply --exit-code` has found differences
130  Ctrl-C during a restore, which goes on in the cluster
`status` and `alarms` have codes for monitors behind --exit-code.
`container exec` ends with the exit code of its program: 127 if there is no such program, 126 if it
cannot be executed. With --exit-255 every failure of `exec` itself but a wrong command line is 255.

Errors are printed on standard error; with -o json or yaml as a problem (RFC 9457) whose `reason`
never changes.";

/// Reason of a problem: a program could not be started in a container.
const NOT_STARTED: &str = "not-started";

/// An error that this program found itself. Errors of the cluster are a [`Failure`].
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct CliError {
    kind: Kind,
    text: String,
    next: String,
}

/// An exit code for a result that is printed already: that of a program in a container, or 1 for a failed check.
#[derive(Debug, thiserror::Error)]
#[error("ended with code {0}")]
pub struct Exited(pub i32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The options contradict each other.
    Usage,
    Missing,
    Refused,
    /// Something that was waited for did not happen in time.
    Late,
}

impl CliError {
    pub fn usage(text: impl Into<String>) -> CliError {
        CliError::new(Kind::Usage, text, "")
    }

    pub fn missing(text: impl Into<String>, next: impl Into<String>) -> CliError {
        CliError::new(Kind::Missing, text, next)
    }

    pub fn refused(text: impl Into<String>, next: impl Into<String>) -> CliError {
        CliError::new(Kind::Refused, text, next)
    }

    pub fn late(text: impl Into<String>, next: impl Into<String>) -> CliError {
        CliError::new(Kind::Late, text, next)
    }

    fn new(kind: Kind, text: impl Into<String>, next: impl Into<String>) -> CliError {
        CliError { kind, text: text.into(), next: next.into() }
    }

    fn problem(&self) -> Problem {
        let (code, reason) = match self.kind {
            Kind::Usage => (Code::InvalidArgument, "usage"),
            Kind::Missing => (Code::NotFound, "not-found"),
            Kind::Refused => (Code::FailedPrecondition, "refused"),
            Kind::Late => (Code::DeadlineExceeded, "not-in-time"),
        };
        Problem::new(code, reason, self.text.as_str()).hint(self.next.as_str())
    }
}

/// Prints the error and the next step, and returns the exit code.
pub fn report(error: &anyhow::Error, format: Format) -> u8 {
    if let Some(Exited(code)) = error.downcast_ref() {
        return u8::try_from(*code).unwrap_or(u8::MAX);
    }
    if format.is_for_programs() {
        eprint!("{}", format.of(&problem(error)));
    } else {
        eprintln!("quoratectl: {}", paragraph(&for_people(error)));
        let next = next(error);
        if !next.is_empty() {
            eprintln!("next: {}", paragraph(&next));
        }
    }
    exit_code(error)
}

/// Returns the error with what was being done. The cluster's words for an object that is missing or exists already name
/// its kind and its name, so these are not repeated before them.
fn for_people(error: &anyhow::Error) -> String {
    let mut parts: Vec<String> = error.chain().map(ToString::to_string).collect();
    if let Some(Failure::Problem(problem)) = error.downcast_ref()
        && matches!(problem.code, Code::NotFound | Code::AlreadyExists)
        && let Some(cause) = parts.last_mut()
    {
        // An index tells which of several objects in a file is meant.
        let field = problem.field.clone().filter(|it| it.contains('[') && !it.starts_with("spec."));
        *cause = Problem { field, ..problem.clone() }.to_string();
        if let [doing, _] = &parts[..]
            && problem.message.split([' ', ',']).any(|word| doing.rsplit(' ').next() == Some(word))
        {
            parts.remove(0);
        }
    }
    parts.join(": ")
}

/// Returns the next step, where the text of the error does not contain it already.
fn next(error: &anyhow::Error) -> String {
    if let Some(trouble) = error.downcast_ref::<CliError>() {
        return trouble.next.clone();
    }
    match error.downcast_ref::<Failure>() {
        Some(Failure::Unreachable { uncertain: Some(id), .. }) => {
            format!(
                "the change may have been made; repeat the command with --request-id {id}, which cannot make it twice"
            )
        }
        Some(Failure::Unreachable { last, .. }) if last.hint.is_none() => {
            "check that a member runs there, or name others with --server or QUORATE_SERVERS".to_owned()
        }
        _ => String::new(),
    }
}

/// Returns the problem for programs: the cluster's own where there is one, with what was being done, and with the
/// request id of a change whose outcome is unknown.
fn problem(error: &anyhow::Error) -> Value {
    let failure = error.downcast_ref::<Failure>();
    let known = failure.map(|failure| failure.problem().clone());
    let known = known.or_else(|| error.downcast_ref::<CliError>().map(CliError::problem));
    let said_itself = known.is_none();
    let mut problem = known.unwrap_or_else(|| Problem::new(Code::Unknown, "failed", format!("{error:#}")));
    let next = next(error);
    if !next.is_empty() {
        problem = problem.hint(next);
    }
    let mut json = problem.json();
    if let Some(Failure::Unreachable { .. }) = failure {
        json["detail"] = failure.map(ToString::to_string).into();
    }
    if !said_itself && error.chain().len() > 1 {
        json["doing"] = error.to_string().into();
    }
    if let Some(Failure::Unreachable { uncertain: Some(id), .. }) = failure {
        json["requestId"] = id.clone().into();
    }
    json
}

/// Returns the exit code that a shell has for a program that could not be run, from the words of the container runtime or the
/// kernel: 127 if it was not found, 126 if it cannot be executed, `None` for every other failure.
fn not_run(text: &str) -> Option<u8> {
    let says = |words: &[&str]| words.iter().any(|words| text.contains(words));
    match () {
        // The folder where it was to start.
        () if says(&["chdir"]) => None,
        () if says(&["not found", "No such file or directory", "no such file or directory"]) => Some(127),
        () if says(&["ermission denied", "peration not permitted", "xec format error", "s a directory"]) => Some(126),
        () => None,
    }
}

fn exit_code(error: &anyhow::Error) -> u8 {
    let of_code = |code| match code {
        Code::Unavailable => 3,
        Code::NotFound => 4,
        Code::DeadlineExceeded => 6,
        Code::InvalidArgument
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Aborted
        | Code::ResourceExhausted
        | Code::Unauthenticated
        | Code::PermissionDenied => 5,
        _ => 1,
    };
    match (error.downcast_ref::<Failure>(), error.downcast_ref::<CliError>()) {
        (Some(Failure::Unreachable { .. }), _) => 3,
        (Some(Failure::Problem(problem)), _) if &*problem.reason == NOT_STARTED => {
            not_run(&problem.message).unwrap_or_else(|| of_code(problem.code))
        }
        (Some(Failure::Problem(problem)), _) => of_code(problem.code),
        (None, Some(CliError { kind: Kind::Usage, .. })) => 2,
        (None, Some(trouble)) => of_code(trouble.problem().code),
        (None, None) => 1,
    }
}

/// Reports a command line that clap cannot read. Help and version, which arrive here too, are printed as usual.
pub fn unreadable(error: &clap::Error, words: impl Iterator<Item = OsString>) -> ExitCode {
    let format = wanted_format(words).filter(|format| format.is_for_programs() && error.use_stderr());
    let Some(format) = format else { error.exit() };
    let said = error.render().to_string();
    let (what, rest) = said.split_once("\n\n").unwrap_or((&said, ""));
    let what = what.trim_start_matches("error: ").split_whitespace().collect::<Vec<_>>().join(" ");
    let tip = rest.lines().find_map(|line| line.trim().strip_prefix("tip: "));
    let problem =
        Problem::new(Code::InvalidArgument, "usage", what).hint(tip.unwrap_or("--help lists commands and options"));
    eprint!("{}", format.of(&problem.json()));
    ExitCode::from(2)
}

/// Returns the format that `-o` asks for in a command line that clap cannot read.
fn wanted_format(words: impl Iterator<Item = OsString>) -> Option<Format> {
    let mut words = words.map(|word| word.to_string_lossy().into_owned()).take_while(|word| word != "--");
    let mut wanted = None;
    while let Some(word) = words.next() {
        let value = match word.as_str() {
            "-o" | "--output" => words.next(),
            word => word.strip_prefix("--output=").or(word.strip_prefix("-o")).map(str::to_owned),
        };
        wanted = value.and_then(|value| Format::from_str(value.trim_start_matches('='), false).ok()).or(wanted);
    }
    wanted
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn exit_codes_are_the_documented_ones_whatever_is_said_around() {
        let problem =
            |code| anyhow::Error::from(Failure::Problem(Problem::new(code, "reason", "text"))).context("do it");
        let codes = [
            (Code::NotFound, 4),
            (Code::FailedPrecondition, 5),
            (Code::ResourceExhausted, 5),
            (Code::Unavailable, 3),
            (Code::Internal, 1),
        ];
        for (code, expected) in codes {
            assert_eq!(exit_code(&problem(code)), expected, "{code:?}");
            assert!(EXIT_CODES.contains(&format!("\n  {expected}  ")));
        }
        let late: anyhow::Result<()> = Err(CliError::late("late", "wait longer")).context("wait");
        assert_eq!(exit_code(&late.expect_err("late")), 6);
        for (trouble, expected) in
            [(CliError::usage("twice"), 2), (CliError::missing("gone", ""), 4), (CliError::refused("no", ""), 5)]
        {
            assert_eq!(exit_code(&trouble.into()), expected);
        }
        assert_eq!(exit_code(&anyhow::anyhow!("broken")), 1);
    }

    #[test]
    fn people_read_the_name_of_a_missing_object_once() {
        let check = |code, doing: &'static str, field: &str, message: &str| {
            let problem = Problem::new(code, "reason", message).at(field);
            for_people(&anyhow::Error::from(Failure::Problem(problem)).context(doing))
        };
        assert_eq!(check(Code::NotFound, "show a", "container", "there is no container a"), "there is no container a");
        assert_eq!(check(Code::NotFound, "move a", "node", "there is no node n"), "move a: there is no node n");
        assert_eq!(check(Code::NotFound, "apply", "disks[1].storage", "none"), "apply: disks[1].storage: none");
        assert_eq!(check(Code::InvalidArgument, "create a", "spec.name", "not a"), "create a: spec.name: not a");
    }

    #[test]
    fn programs_that_cannot_be_run_end_with_the_codes_of_a_shell() {
        let code = |text: &str| {
            let problem =
                Problem::new(Code::InvalidArgument, NOT_STARTED, format!("node-1: run a program inside c1/e1: {text}"));
            exit_code(&anyhow::Error::from(Failure::Problem(problem)).context("run a program in web"))
        };
        for (text, expected) in [
            // crun, runc, and a container without a runtime.
            ("executable file `x` not found in $PATH: No such file or directory", 127),
            ("exec: \"x\": executable file not found in $PATH", 127),
            ("exec: \"/x\": stat /x: no such file or directory", 127),
            ("execute x in /: No such file or directory (os error 2)", 127),
            ("open executable: Permission denied", 126),
            ("open executable: Operation not permitted", 126),
            ("exec: \"/etc\": is a directory", 126),
            ("execute /etc in /: Permission denied (os error 13)", 126),
            ("chdir `/nowhere`: No such file or directory", 5),
            ("there is no user \"x\"", 5),
        ] {
            assert_eq!(code(text), expected, "{text}");
        }
    }

    #[test]
    fn programs_get_a_problem_whatever_went_wrong() {
        let of = |error: anyhow::Error| problem(&error);
        let refused = Problem::new(Code::NotFound, "not-found", "there is no node n").at("node").hint("look");
        let refused = of(anyhow::Error::from(Failure::Problem(refused)).context("show node n"));
        assert_eq!((&refused["reason"], &refused["field"]), (&"not-found".into(), &"node".into()));
        assert_eq!((&refused["doing"], &refused["hint"]), (&"show node n".into(), &"look".into()));
        let unreachable = Failure::Unreachable {
            servers: "a:1".into(),
            within: std::time::Duration::from_secs(1),
            last: Problem::new(Code::Unavailable, "unreachable", "nobody").into(),
            uncertain: Some("id/0".into()),
        };
        let unreachable = of(unreachable.into());
        assert_eq!((&unreachable["requestId"], &unreachable["status"]), (&"id/0".into(), &503.into()));
        assert!(unreachable["hint"].as_str().is_some_and(|hint| hint.contains("--request-id id/0")), "{unreachable}");
        let late = of(anyhow::Error::from(CliError::late("not yet", "look")).context("wait"));
        assert_eq!(
            (&late["reason"], &late["hint"], &late["detail"]),
            (&"not-in-time".into(), &"look".into(), &"not yet".into())
        );
        let other = of(anyhow::anyhow!("no such file").context("read x"));
        assert_eq!((&other["reason"], &other["detail"]), (&"failed".into(), &"read x: no such file".into()));
    }

    #[test]
    fn the_format_is_found_in_words_that_make_no_command_line() {
        let of = |line: &str| wanted_format(line.split(' ').map(OsString::from));
        for line in ["x -o json", "x -ojson", "x -o=json", "--output json x", "--output=json", "-o yaml -o json"] {
            assert_eq!(of(line), Some(Format::Json), "{line}");
        }
        for line in ["x", "x -o", "x -o nothing", "x -- -o json", "--out json"] {
            assert_eq!(of(line), None, "{line}");
        }
    }
}
