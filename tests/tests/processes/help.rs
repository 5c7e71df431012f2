//! The help of `quoratectl`, which depends on the variables of its process.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;
use tests::processes::program;

/// Returns the exit code, and what was printed on either stream.
fn ctl(line: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let mut command = Command::new(program("quoratectl"));
    let ended = command.args(line.split_whitespace()).envs(variables.iter().copied()).output().expect("it runs");
    (ended.status.code(), String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned())
}

#[test]
fn short_help_of_every_command_fits_forty_lines_of_eighty_columns() {
    let verbs: Value = serde_json::from_str(&ctl("verbs -o json", &[]).1).expect("JSON");
    let verbs = verbs["verbs"].as_array().expect("a list").iter().filter_map(Value::as_str);
    let with_those_above = |verb: &'_ str| {
        let words: Vec<&str> = verb.split(' ').collect();
        Vec::from_iter((0..=words.len()).map(|length| words[..length].join(" ")))
    };
    let paths: BTreeSet<String> = verbs.flat_map(with_those_above).collect();
    assert!(paths.len() > 150, "{paths:?}");
    let mut too_long = Vec::new();
    for path in paths {
        let (code, help) = ctl(&format!("{path} -h"), &[("COLUMNS", "80")]);
        assert_eq!(code, Some(0), "{path}: {help}");
        let lines: usize = help.lines().map(|line| line.chars().count().div_ceil(80).max(1)).sum();
        too_long.extend((lines > 40).then(|| format!("`{path} -h` has {lines} lines")));
    }
    assert!(too_long.is_empty(), "{too_long:#?}");
}

#[test]
fn long_help_has_the_rest_and_only_the_top_has_the_global_options() {
    let has = |line: &str, words: &str| ctl(line, &[]).1.contains(words);
    assert!(has("container run --help", "--probe-every") && !has("container run -h", "--probe-every"));
    assert!(has("--help", "--request-id <") && has("--help", "QUORATE_SERVERS") && has("--help", "Exit codes:"));
    assert!(!has("container run --help", "--request-id") && !has("backup --help", "runs "));
}

#[test]
fn variables_change_neither_usage_lines_nor_the_help_for_a_missing_command() {
    let variables = [("QUORATE_SERVERS", "127.0.0.1:1"), ("QUORATE_TOKEN", "secret")];
    for line in ["", "container", "container show", "container show a --nothing", "container move a --live --restart"] {
        let ended = ctl(line, &variables);
        assert_eq!((ended.0, &ended), (Some(2), &ctl(line, &[])));
    }
}
