//! The data of real members: damaged data is reported and not used, a full disk stops one member and loses nothing, and
//! a member that lost its data returns by the documented command while the cluster serves.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::{Value, json};
use tests::processes::{Cluster, Member, http, not_run, number, request_id, run, until, until_so};

/// Returns the members by name, with their ids, as `member` lists them.
fn names(member: &Member) -> BTreeMap<String, u64> {
    let status = member.status().expect("it answers");
    let members = status["members"].as_array().expect("members").iter();
    members.map(|it| (it["name"].as_str().expect("a name").to_owned(), number(&it["id"]))).collect()
}

/// Returns the annotations of `container` that the member itself has applied, without asking others.
fn annotations(member: &Member, container: &str) -> Value {
    let reply = http::get(&member.api, &format!("/v1/containers/{container}?stale=true")).ok();
    let reply = reply.filter(|reply| reply.status == 200);
    reply.map_or(Value::Null, |reply| reply.json()["container"]["spec"]["annotations"].clone())
}

/// Returns whether the member itself has the annotation `value` of the ledger.
fn has(member: &Member, value: u64) -> bool {
    annotations(member, "ledger")["value"].as_str() == Some(&value.to_string())
}

fn annotate(cluster: &Cluster, through: usize, value: u64, padding: usize) {
    let set = json!({ "set": { "value": value.to_string(), "padding": "x".repeat(padding) } });
    cluster.members[through].order("POST", "/v1/containers/ledger:annotate", set);
}

type Damage = fn(&Path);

fn standing(member: &Member) -> String {
    member.status().map_or(String::new(), |status| status["standing"].as_str().unwrap_or_default().to_owned())
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("copied");
        }
    }
}

/// Returns the largest file of a folder.
fn largest(folder: &Path) -> PathBuf {
    let files = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    files.max_by_key(|path| fs::metadata(path).map_or(0, |meta| meta.len())).expect("a file")
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("a file");
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("written");
}

#[test]
fn damage_is_named_by_the_member_and_its_data_is_not_used() {
    let cases: [(&str, Damage); 9] = [
        ("identity file", |data| flip(&data.join("member/identity"), 30)),
        ("write-ahead ring", |data| fs::write(data.join("member/guard"), b"").expect("written")),
        ("group ", |data| flip(&largest(&data.join("member/log")), 200)),
        ("snapshot", |data| flip(&largest(&data.join("member/snapshots")), 150)),
        ("member directory", |data| fs::remove_dir_all(data.join("member")).expect("removed")),
        // A new disk, on which only the identity file was restored.
        ("the store is missing", |data| {
            fs::remove_dir_all(data.join("member")).expect("removed");
            fs::remove_file(data.join("owner")).expect("removed");
        }),
        ("member.toml", |data| flip(&data.join("member.toml"), 60)),
        ("member.toml", |data| fs::remove_file(data.join("member.toml")).expect("removed")),
        ("write-ahead ring", |data| fs::remove_file(data.join("member/guard")).expect("removed")),
    ];
    let mut cluster = Cluster::start_with("named", 1, "relaxed", &["--store", "file"]);
    cluster.furnish();
    cluster.create("ledger", json!({}));
    (1..4).for_each(|value| annotate(&cluster, 0, value, 10));
    let member = &mut cluster.members[0];
    // The member is started once more, so that the log has everything and the write-ahead ring need not restore
    // anything.
    member.kill();
    member.start(&[]);
    until_so("it has everything", || has(member, 3));
    member.kill();
    let whole = member.data_dir.clone();
    for (number, (says, damage)) in cases.into_iter().enumerate() {
        member.data_dir = whole.with_file_name(format!("damaged-{number}"));
        copy(&whole, &member.data_dir);
        damage(&member.data_dir);
        // It is started twice, because the damage must not be forgotten.
        for _ in 0..2 {
            member.start(&[]);
            until_so("it says that it is quarantined", || standing(member) == "MEMBER_STANDING_QUARANTINED");
            let trouble = member.status().expect("it answers")["trouble"].as_str().unwrap_or_default().to_owned();
            assert!(trouble.contains(says) && trouble.contains("member rejoin"), "{says}: {trouble}");
            let ready = member.get("/readyz");
            assert!(ready.status == 503 && ready.body.contains("quarantined"), "{says}: {ready:?}");
            assert_ne!(member.get("/v1/containers/ledger").status, 200, "{says}");
            assert_ne!(member.get("/v1/containers/ledger?stale=true").status, 200, "{says}");
            member.kill();
        }
    }
    // Data that an operator moves away together with the identity file leaves an empty member, not the former one
    // without data.
    let data = member.data_dir.display().to_string();
    let retired = run("quorated", &["retire", "--data-dir", &data], &[]);
    assert_eq!(retired.code, Some(0), "{retired:?}");
    assert!(Path::new(retired.out.trim()).join("quarantined").is_file(), "{retired:?}");
    member.start(&[]);
    until_so("it is empty", || standing(member) == "MEMBER_STANDING_EMPTY");
    member.kill();
    // The undamaged copy works as before.
    member.data_dir = whole;
    member.start(&[]);
    until_so("it has everything", || has(member, 3));
}

// ---- A full disk ----

const DISK_BYTES: u64 = 48 << 20;
const ROOM_BYTES: u64 = 300 << 10;

/// A file system of `DISK_BYTES`, which only this thread and its children see and which ends with them.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

fn small_disk(place: &Path) -> SmallDisk {
    // SAFETY: mount namespaces only; no file descriptors are unshared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("root has mount namespaces");
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("root may");
    fs::create_dir_all(place).expect("a folder");
    let size = std::ffi::CString::new(format!("size={DISK_BYTES}")).expect("no zero in it");
    mount("tmpfs", place, "tmpfs", MountFlags::empty(), size.as_c_str()).expect("root may");
    SmallDisk(place.to_owned())
}

fn a_full_disk_stops_one_member(name: &str, store: &str) {
    if !rustix::process::geteuid().is_root() {
        return not_run(name, "it needs root, for a small file system");
    }
    let mut cluster = Cluster::start_with(name, 3, "relaxed", &["--store", store]);
    cluster.furnish();
    cluster.create("ledger", json!({}));
    let victim = cluster.leader();
    let (other, third) = ((victim + 1) % 3, (victim + 2) % 3);

    // The member moves to a small disk, which then fills up.
    assert_eq!(cluster.members[victim].stop(), Some(0));
    let small = cluster.path().join("small");
    let _disk = small_disk(&small);
    copy(&cluster.members[victim].data_dir, &small);
    cluster.members[victim].data_dir = small.clone();
    cluster.members[victim].start(&[]);
    let mut value = 1;
    annotate(&cluster, other, value, 10);
    until_so("it follows", || has(&cluster.members[victim], value));
    let ballast = small.join("ballast");
    let mut file = File::create(&ballast).expect("room for a name");
    let block = vec![0x5a; 64 << 10];
    let full = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err).expect("it fills up");
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    let len = file.metadata().expect("a file").len();
    file.set_len(len - ROOM_BYTES).expect("it can be cut");
    drop(file);

    // The others acknowledge every write, and one member says why it stops.
    let code = loop {
        value += 1;
        annotate(&cluster, other, value, 3_000);
        if let Some(code) = cluster.members[victim].ended() {
            break code;
        }
        assert!(value < 4_000, "a full disk bothers nobody");
    };
    let log = cluster.members[victim].log();
    let last = log.lines().last().unwrap_or_default();
    assert_eq!(code, Some(1), "{last}");
    assert!(last.contains("disk") && last.contains("No space left on device"), "{last}");
    assert!(!log.contains("panicked"), "{log}");
    for _ in 0..20 {
        value += 1;
        annotate(&cluster, third, value, 3_000);
    }

    // With room again it is the same member and catches up.
    fs::remove_file(&ballast).expect("a file");
    cluster.members[victim].start(&[]);
    until_so("it caught up", || has(&cluster.members[victim], value));
    assert!(!cluster.members[victim].data_dir.join("quarantined").exists());
    // It takes part in decisions: with another member gone, nothing is acknowledged without it.
    cluster.members[third].kill();
    value += 1;
    annotate(&cluster, other, value, 10);
    until_so("it has that too", || has(&cluster.members[victim], value));
}

#[test]
fn full_disk_under_sled_stops_one_member_and_loses_nothing() {
    a_full_disk_stops_one_member("full-sled", "sled");
}

#[test]
fn full_disk_under_files_stops_one_member_and_loses_nothing() {
    a_full_disk_stops_one_member("full-file", "file");
}

// ---- Coming back ----

const WRITERS: usize = 4;
/// Number of annotations that each writer uses in turn, so that its last writes can all be checked.
const KEYS: u64 = 40;

/// Clients that write all the time, each to a container of its own, and what was acknowledged to them.
#[derive(Default)]
struct Load {
    over: AtomicBool,
    written: [AtomicU64; WRITERS],
    acknowledged: Mutex<BTreeMap<(usize, String), u64>>,
}

impl Load {
    fn write(&self, writer: usize, contacts: &[String]) {
        for value in 1.. {
            if self.over.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("k{}", value % KEYS);
            let mut set = serde_json::Map::new();
            set.insert(key.clone(), value.to_string().into());
            // The same request goes through whichever member answers, and counts once.
            let body = json!({ "set": set, "requestId": request_id() });
            let path = format!("/v1/containers/ledger-{writer}:annotate");
            let mut contact = contacts.iter().cycle().skip(writer);
            until("a write is answered", || {
                let answer = http::call(contact.next().expect("endless"), "POST", &path, Some(&body)).ok()?;
                (answer.status < 500).then_some(answer)
            })
            .good();
            self.acknowledged.lock().expect("nobody panics with it").insert((writer, key), value);
            self.written[writer].store(value, Ordering::Relaxed);
        }
    }

    /// Waits until every writer has `more` further acknowledgements.
    fn goes_on(&self, more: u64) {
        let before = self.written.each_ref().map(|written| written.load(Ordering::Relaxed));
        until_so("every client writes on", || {
            self.written.iter().zip(before).all(|(now, before)| now.load(Ordering::Relaxed) >= before + more)
        });
    }

    /// Returns whether `member` holds the last acknowledged value of every key.
    fn is_with(&self, member: &Member) -> bool {
        let held: Vec<Value> = (0..WRITERS).map(|writer| annotations(member, &format!("ledger-{writer}"))).collect();
        let acknowledged = self.acknowledged.lock().expect("nobody panics with it");
        acknowledged.iter().all(|((writer, key), value)| held[*writer][key].as_str() == Some(&value.to_string()))
    }
}

/// Ends the writers when the test ends, because the test waits for their threads.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.over.store(true, Ordering::Relaxed);
    }
}

#[test]
fn member_that_lost_data_rejoins_by_command_while_the_cluster_serves() {
    let mut cluster = Cluster::start("rejoins", 3, "relaxed");
    cluster.furnish();
    (0..WRITERS).for_each(|writer| drop(cluster.create(&format!("ledger-{writer}"), json!({}))));
    let (load, contacts): (_, Vec<String>) =
        (Load::default(), cluster.members.iter().map(|member| member.api.clone()).collect());
    std::thread::scope(|scope| {
        let ending = Ending(&load);
        for writer in 0..WRITERS {
            let (load, contacts) = (&load, &contacts);
            scope.spawn(move || load.write(writer, contacts));
        }
        // First a follower loses all its files. Then the leader does, which no longer knows who it is and whose command
        // line names another member.
        let leader = cluster.leader();
        let damages: [(usize, Damage, bool); 2] = [
            ((leader + 1) % 3, |data| fs::remove_dir_all(data.join("member")).expect("removed"), false),
            (leader, |data| fs::remove_file(data.join("member.toml")).expect("removed"), true),
        ];
        for (victim, damage, nameless) in damages {
            let absent = (victim + 1) % 3;
            load.goes_on(10);
            let before = names(&cluster.members[absent]);
            cluster.members[victim].kill();
            damage(&cluster.members[victim].data_dir);
            if nameless {
                cluster.members[victim].name = cluster.members[absent].name.clone();
            }
            cluster.members[victim].start(&[]);
            let burnt = until("it is quarantined", || {
                let status = cluster.members[victim].status()?;
                (status["standing"] == "MEMBER_STANDING_QUARANTINED").then_some(status)
            });
            load.goes_on(10);
            let api = cluster.members[victim].api.clone();
            let via = cluster.members[absent].api.clone();
            let words = ["member", "rejoin", "--member", &api, "--via", &via];
            let words = if nameless { &words[..] } else { &words[..4] };
            let rejoined = run("quoratectl", words, &[("QUORATE_SERVERS", &api)]);
            assert_eq!(rejoined.code, Some(0), "{rejoined:?}");
            assert!(rejoined.out.contains("is never used again"), "{rejoined:?}");
            load.goes_on(10);
            let status = cluster.members[victim].status().expect("it answers");
            assert_ne!(status["member"], burnt["member"], "{status}");
            // Its old id is gone, and no other one.
            let after = names(&cluster.members[absent]);
            assert_eq!(after.keys().collect::<Vec<_>>(), before.keys().collect::<Vec<_>>());
            let same = after.iter().filter(|(name, id)| before.get(*name) == Some(*id)).count();
            assert_eq!(same, 2, "{before:?}, {after:?}");
            // It takes part in decisions: with another member gone, nothing is acknowledged without it.
            cluster.members[absent].kill();
            load.goes_on(20);
            cluster.members[absent].start(&[]);
        }
        load.goes_on(10);
        drop(ending);
    });
    let writes: u64 = load.written.iter().map(|written| written.load(Ordering::Relaxed)).sum();
    assert!(writes > 200, "{writes} writes are no load");
    println!("rejoined twice under load: {writes} writes acknowledged, 0 missing");
    for member in &cluster.members {
        until_so(&format!("{} has every acknowledged write", member.name), || load.is_with(member));
    }
}
