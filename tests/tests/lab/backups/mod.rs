//! Backups with the real restic, and snapshots of running containers.

mod clusters;
mod failures;
mod histories;
mod moments;
mod odd_files;
mod only_copy;
mod records;
mod restores;
mod schedules;
mod storage_moves;
mod targets;
mod ways_back;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use tests::processes::until;

use super::*;

/// The folder of the target `vault`, on [`namespaces::DISK`].
const VAULT: &str = "/mnt/backups";
const PASSWORD: &str = "correct horse";
const USUAL: &str = "--template shell --memory 128MiB --cpu 500m --stop-grace 0s";
/// Programs of this machine that the template has beside busybox.
const PLANTED: [&str; 4] = ["/usr/bin/setfacl", "/usr/bin/getfacl", "/usr/sbin/setcap", "/usr/sbin/getcap"];

/// Whether the programs for backups are installed. Otherwise reports that `test` was not run.
pub fn has_tools(test: &str, more: &[&str]) -> bool {
    let needed = ["restic", "rsync", "busybox", "setfacl", "setcap"].iter().chain(more);
    let missing: Vec<&str> = needed.copied().filter(|name| !namespaces::tool(name)).collect();
    if !missing.is_empty() {
        not_run(test, &format!("not installed: {}", missing.join(", ")));
    }
    missing.is_empty()
}

/// Runs `story` on a lab with the template `shell` and the target `vault`, which has room for `mib`.
pub fn with_vault(test: &str, mib: u64, story: impl FnOnce(&Lab)) {
    if has_tools(test, &[]) {
        namespaces::tell_with_disk(test, mib << 20, |lab| {
            import_shell(lab);
            add_vault(lab);
            story(lab);
        });
    }
}

/// Imports busybox with [`PLANTED`] and a few files in /etc.
pub fn import_shell(lab: &Lab) {
    let tree = lab.dir.join("shell");
    loads::plant(&tree, &[&["/bin/busybox"][..], &PLANTED].concat());
    let applets = Command::new("busybox").arg("--list").output().expect("busybox runs").stdout;
    for applet in String::from_utf8_lossy(&applets).lines().filter(|name| *name != "busybox") {
        symlink("busybox", tree.join("bin").join(applet)).expect("a link");
    }
    for file in ["etc/kept", "etc/changed", "etc/deleted", "etc/folder/old"] {
        fs::create_dir_all(tree.join(file).parent().expect("a folder")).expect("a folder");
        fs::write(tree.join(file), "of the template\n").expect("written");
    }
    lab.line(&format!("template import shell --storage shared --from {}", tree.display()));
}

fn password_file(lab: &Lab) -> String {
    let file = lab.dir.join("password.txt");
    // As an editor on Windows saves it.
    fs::write(&file, format!("\u{feff}{PASSWORD}\r\n")).expect("written");
    file.display().to_string()
}

fn add_vault(lab: &Lab) {
    lab.line(&format!("backup target add vault {VAULT} --password-file {}", password_file(lab)));
}

/// Adds the storages `images` and `local` in the folder of the lab.
pub fn add_storages(lab: &Lab) {
    for (name, kind) in [("images", "--size 256MiB --loop"), ("local", "--local")] {
        fs::create_dir(lab.dir.join(name)).expect("a folder");
        lab.line(&format!("storage add {name} {kind} {}", lab.dir.join(name).display()));
    }
}

#[track_caller]
pub fn run(lab: &Lab, name: &str, more: &str) {
    lab.line(&format!("container run {name} {USUAL} {more} -- sleep 99999"));
}

#[track_caller]
pub fn script(lab: &Lab, container: &str, script: &str) -> String {
    let script = format!("PATH=/usr/sbin:/usr/bin:/bin; {script}");
    lab.inside(container, &["/bin/sh", "-ec", &script]).unwrap_or_else(|error| panic!("{error}"))
}

/// Puts a program into a container.
fn install(lab: &Lab, container: &str, path: &str, text: &str) {
    script(lab, container, &format!("cat >{path} <<'END'\n#!/bin/sh\n{text}\nEND\nchmod +x {path}"));
}

#[track_caller]
fn said(lab: &Lab, line: &str) -> String {
    lab.say(&line.split_whitespace().collect::<Vec<_>>()).unwrap_or_else(|error| panic!("{error}"))
}

#[track_caller]
pub fn refused(lab: &Lab, line: &str, words: &str) {
    let text = lab.say(&line.split_whitespace().collect::<Vec<_>>()).expect_err(line);
    assert!(text.contains(words), "{line}: {words:?} is not in {text}");
}

/// Makes a backup of a container, and returns its run.
#[track_caller]
fn back_up(lab: &Lab, container: &str) -> Value {
    lab.line(&format!("backup now {container}"))["runs"][0].take()
}

/// Makes a backup whose pause is too short, and returns it.
#[track_caller]
fn back_up_torn(lab: &Lab, container: &str) -> Value {
    refused(lab, &format!("backup create {container}"), "not crash-consistent");
    backups_of(lab, container).remove(0)
}

/// Returns a number that JSON has as text.
fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("a number"))
}

fn backups_of(lab: &Lab, name: &str) -> Vec<Value> {
    lab.line(&format!("backup list {name}"))["backups"].as_array().cloned().unwrap_or_default()
}

/// Runs restic by hand on the target `vault`, and returns its output.
#[track_caller]
fn restic(words: &[&str]) -> String {
    let mut command = Command::new("restic");
    let out = command.args(["--no-cache", "-r", VAULT]).args(words).env("RESTIC_PASSWORD", PASSWORD).output();
    let out = out.expect("restic runs");
    assert!(out.status.success(), "restic {words:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}

/// Writes a snapshot without files that has the tags and the path of a backup of `container` by `cluster`.
fn save_by_hand(lab: &Lab, container: &str, cluster: &str) {
    let path = format!("/run/quorate-backup/c{}", lab.containers(&[container.into()])[0].id);
    let script = format!(
        "mount -t tmpfs run /run; mkdir -p {path}; cd {path}; touch file; \
         restic --no-cache -q -r {VAULT} backup . --host {container} --tag quorate,container,cluster={cluster}"
    );
    let mut saving = Command::new("unshare");
    saving.args(["--mount", "sh", "-ec", &script]).env("RESTIC_PASSWORD", PASSWORD).env("TZ", "UTC");
    assert!(saving.status().expect("unshare runs").success());
}

/// Waits until no run has been open for two looks of the schedules.
fn settle(lab: &Lab) {
    let mut busy = std::time::Instant::now();
    until_so("all runs have ended", || {
        if lab.line("backup runs")["runs"] != json!([]) {
            busy = std::time::Instant::now();
        }
        busy.elapsed().as_millis() > 2_500
    });
}

/// Returns the files of the repository.
fn vault_files() -> String {
    let listed = Command::new("find").args([VAULT, "-type", "f"]).output().expect("find runs");
    String::from_utf8_lossy(&listed.stdout).into_owned()
}

fn alarms(lab: &Lab) -> String {
    lab.line("cluster status")["alarms"].to_string()
}

fn write_program(path: &Path, text: &str) {
    fs::write(path, format!("#!/bin/sh\n{text}\n")).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a program");
}
