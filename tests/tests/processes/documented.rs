//! Runs the commands of the pages that new users follow, as they stand there, so that the pages stay true.
//!
//! Every block marked `sh` is run, in order, by one shell for each page. A comment `<!-- not-run: why -->` above a block
//! leaves it out; readers do not see it. Every block marked `text` must be a part of their output.

use std::path::Path;
use std::process::{Command, Stdio};

use tests::lab::namespaces;
use tests::processes::{Folder, not_run, profile_folder};

#[test]
fn timed_readme_runs_as_it_stands() {
    page_runs("documented::timed_readme_runs_as_it_stands", "README.md");
}

#[test]
fn timed_getting_started_runs_as_it_stands() {
    page_runs("documented::timed_getting_started_runs_as_it_stands", "docs/start/try-it.md");
}

/// Runs in namespaces of its own, so that nothing stays behind where a command fails.
#[track_caller]
fn page_runs(test: &str, page: &str) {
    let missing = ["busybox", "curl"].into_iter().find(|name| !namespaces::tool(name));
    if let Some(missing) = missing {
        return not_run(test, &format!("{page} needs {missing}, which is not installed"));
    }
    namespaces::enclose(test, || {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page));
        let text = text.expect("a page");
        let (script, left_out) = script(&text);
        left_out.iter().for_each(|(line, why)| not_run(&format!("commands of {page}, line {line}"), why));
        assert!(script.lines().any(|line| line.starts_with("quoratectl ")), "{page} has no commands");
        // Each test has the same pid in its own namespace.
        let folder = Folder::new(if page == "README.md" { "readme" } else { "documented" });
        let file = folder.path().join("page.sh");
        std::fs::write(&file, script).expect("written");
        // Readers have the programs of `cargo build`, and not those of the labs.
        let programs = profile_folder().display().to_string();
        let mut shell = Command::new("bash");
        // A failed command ends the shell, which names its line: the one that it has in the page.
        let stops =
            format!("set -eE -o pipefail; trap 'echo \"{page}, line $LINENO: $BASH_COMMAND\" >&2' ERR; . {file:?}");
        shell.args(["-c", &stops]).current_dir(folder.path()).stdin(Stdio::null());
        shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap_or_default()));
        shell.env("QUORATE_DEV_DIR", folder.path().join("playground"));
        let out = shell.output().expect("bash runs");
        let (said, errors) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
        assert!(out.status.success(), "a command of {page} failed:\n{said}\n{errors}");
        for block in text.split("```text\n").skip(1).filter_map(|rest| rest.split("```").next()) {
            assert!(said.contains(block), "{page} shows\n{block}\nbut its commands print\n{said}");
        }
    });
}

/// Gives the commands of a page, each on the line where it stands there, and the blocks that are left out: the line where
/// each begins, and why.
fn script(page: &str) -> (String, Vec<(usize, String)>) {
    let (mut script, mut left_out) = (String::new(), Vec::new());
    let (mut runs, mut why) = (false, None);
    for (at, line) in page.lines().enumerate() {
        if runs && line != "```" {
            script.push_str(line);
        } else if line == "```sh" {
            match why.take() {
                Some(why) => left_out.push((at + 2, why)),
                None => runs = true,
            }
        } else {
            runs = false;
            let marked = line.strip_circumfix("<!-- not-run: ", " -->");
            why = marked.map(str::to_owned);
        }
        script.push('\n');
    }
    (script, left_out)
}

#[test]
fn commands_keep_their_lines() {
    let page = "Text\n```sh\na\n  b\n```\n<!-- not-run: far away -->\n```sh\nc\n```\n```\nd\n```\n\n```sh\ne\n```\n";
    assert_eq!(script(page), ("\n\na\n  b\n\n\n\n\n\n\n\n\n\n\ne\n\n".to_owned(), vec![(8, "far away".to_owned())]));
}
