//! The output of a program that ran in a container, as a reason quotes it. It may hold secrets, so viewers, logs and
//! reports do not get it. This is the only place that writes such a quote, and the only one that finds it.
//!
//! The form is that of released agents, and released members look for it. So it must never change.

/// The word that stands in place of a secret.
pub const HIDDEN: &str = "(hidden)";

const EXIT_CODE: &str = "exit code ";
const NO_END: &str = "no end within ";
const BEFORE_OUTPUT: &str = ": ";

/// The way in which a program has failed.
#[derive(Clone, Copy, Debug)]
pub enum Failure {
    ExitCode(i32),
    NoEndWithin(std::time::Duration),
}

impl Failure {
    /// Returns the failure in words, with the program's `output` last.
    pub fn quoting(self, output: &str) -> String {
        let failure = match self {
            Failure::ExitCode(code) => format!("{EXIT_CODE}{code}"),
            Failure::NoEndWithin(limit) => format!("{NO_END}{} ms", limit.as_millis()),
        };
        if output.is_empty() { failure } else { format!("{failure}{BEFORE_OUTPUT}{output}") }
    }
}

/// Returns `text` without the output that it quotes, and without all that follows; `None` if it quotes none.
pub fn hidden(text: &str) -> Option<String> {
    let failures = [EXIT_CODE, NO_END].into_iter().flat_map(|words| text.match_indices(words));
    let start_of_output = |(at, words): (usize, &str)| {
        let is_of_number = |letter: char| letter.is_ascii_digit() || "-. dhmins".contains(letter);
        let output = text[at + words.len()..].trim_start_matches(is_of_number).strip_prefix(BEFORE_OUTPUT)?;
        Some(text.len() - output.len())
    };
    let start = failures.filter_map(start_of_output).min()?;
    Some(format!("{}{HIDDEN}", &text[..start]))
}

/// Returns `line` up to the program of the first command that it quotes; `None` if no argument can follow.
/// Events quote the commands of probes, and the journal of an older agent has those of `exec`.
pub fn before_arguments(line: &str) -> Option<&str> {
    // Runtimes begin their own errors with `exec: `, which is no probe.
    let probes = line.match_indices("exec:").filter(|(at, _)| !line[*at..].starts_with("exec: "));
    let command = probes.chain(line.match_indices("command=[")).map(|(at, _)| at).min()?;
    let length = line[command..].find(' ')?;
    Some(&line[..command + length])
}

/// Returns `text` as one line for a log, without output and without the arguments of probes.
pub fn loggable(text: &str) -> String {
    let line = hidden(text).as_deref().unwrap_or(text).replace(char::is_control, " ");
    match before_arguments(&line) {
        Some(start) => format!("{start} {HIDDEN}"),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn log_has_no_arguments_of_a_probe() {
        assert_eq!(loggable("unhealthy: exec:mysql -pSECRET failed"), "unhealthy: exec:mysql (hidden)");
        let not_found = "exec: \"x\": executable file not found";
        assert_eq!(loggable(not_found), not_found);
    }

    #[test]
    fn output_is_hidden_after_every_failure() {
        let limit = Failure::NoEndWithin(Duration::from_secs(90));
        for failure in [Failure::ExitCode(1), Failure::ExitCode(-9), limit] {
            let text = format!("web is unhealthy: {}; restarts are spent", failure.quoting("login a:secret"));
            assert_eq!(hidden(&text), Some(format!("web is unhealthy: {}", failure.quoting(HIDDEN))));
            assert_eq!(hidden(&failure.quoting("")), None);
        }
    }

    #[test]
    fn output_is_found_after_a_time_in_any_unit() {
        for limit in [250, 3_200, 90_000, 3_600_000].map(cluster::Span::millis) {
            assert_eq!(
                hidden(&format!("no end within {limit}: secret")),
                Some(format!("no end within {limit}: (hidden)"))
            );
        }
    }

    #[test]
    fn text_of_a_user_cannot_begin_a_line_of_the_log() {
        assert_eq!(loggable("a\nINFO b\u{1b}[2J"), "a INFO b [2J");
    }
}
