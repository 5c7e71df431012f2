//! Containers with real services, such as databases, and large numbers of containers.

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use tests::lab::pids;

use super::*;

/// Counts up in a database. A number is in `acknowledged` once the database has confirmed it.
const WRITER: &str = r#"
cd "$QUORATE_PRIVATE_AREA" || exit 1
ask() { sqlite3 -cmd '.timeout 10000' numbers.db "$1"; }
ask 'create table if not exists numbers (n integer primary key, epoch integer)' || exit 1
n=$(ask 'select coalesce(max(n), 0) from numbers') || exit 1
while :; do
    n=$((n + 1))
    ask "insert into numbers values ($n, $QUORATE_EPOCH)" || exit 1
    echo $n >>acknowledged
done
"#;

/// One container whose volume is a folder, and one where it is a file system in a file.
const DATABASES: [(&str, &str); 2] = [("numbers", "shared"), ("boxed", "images")];

#[test]
#[ignore = "tests/group lab-long"]
fn databases_keep_every_row_they_acknowledged_when_their_node_loses_power() {
    let test = "loads::databases_keep_every_row_they_acknowledged_when_their_node_loses_power";
    if !["busybox", "sqlite3", "mkfs.ext4"].iter().all(|tool| namespaces::tool(tool)) {
        return not_run(test, "busybox-static, sqlite3 or e2fsprogs is not installed");
    }
    tell(test, |lab| {
        let tree = lab.dir.join("database");
        plant(&tree, &["/bin/busybox", "/usr/bin/sqlite3"]);
        ["sh", "cat"].iter().for_each(|name| {
            std::os::unix::fs::symlink("busybox", tree.join("bin").join(name)).expect("a link");
        });
        let source = tree.display().to_string();
        lab.ctl(&["template", "import", "database", "--storage", "shared", "--from", &source]);
        let images = lab.dir.join("images");
        std::fs::create_dir(&images).expect("a folder");
        lab.ctl(&["storage", "add", "images", "--loop", &images.display().to_string(), "--size", "256MiB"]);
        for (name, storage) in DATABASES {
            let spec =
                format!("container run {name} --template database --storage {storage} --memory 64MiB --cpu 500m");
            let rest = ["--stop-grace", "1s", "--preferred-owner", "node-1", "--", "/bin/sh", "-c", WRITER];
            lab.ctl(&spec.split(' ').chain(rest).collect::<Vec<_>>());
        }
        let before = DATABASES.map(|(name, _)| {
            until_so("it has written", || acknowledged(lab, name).len() >= 50);
            acknowledged(lab, name)
        });
        lose_what_was_not_synced("boxed");
        lab.dev("kill", &["node-1"]);
        for ((name, storage), before) in DATABASES.into_iter().zip(before) {
            until_so("it writes elsewhere", || {
                acknowledged(lab, name).last().copied() >= before.last().map(|it| it + 50)
            });
            let container = lab.containers(&[name.to_owned()])[0].clone();
            assert_ne!(container.node, "node-1");
            let database = ["/usr/bin/sqlite3", "-cmd", ".timeout 10000", "/data/numbers.db"];
            let ask = |query| lab.inside(name, &[&database[..], &[query]].concat()).expect(query);
            let all = acknowledged(lab, name);
            assert_eq!(ask("pragma integrity_check").trim(), "ok");
            let rows = ask("select n from numbers order by n");
            let rows: Vec<u64> = rows.lines().map(|line| line.parse().expect("a number")).collect();
            // The list itself may have lost its end with the power, so the part that was read before counts too.
            let lost: Vec<&u64> =
                before.iter().chain(&all).filter(|number| rows.binary_search(number).is_err()).collect();
            assert!(lost.is_empty(), "acknowledged and not there: {lost:?}");
            let epochs = ask("select group_concat(epoch) from (select distinct epoch from numbers order by n)");
            assert_eq!(epochs.trim(), format!("1,{}", container.epoch), "one after the other");
            println!("database on {storage}: {} rows acknowledged over a power loss, all there", all.len());
        }
    });
}

/// Returns the numbers that a database has confirmed; none while it cannot be asked.
fn acknowledged(lab: &Lab, name: &str) -> Vec<u64> {
    let text = lab.inside(name, &["/bin/cat", "/data/acknowledged"]).unwrap_or_default();
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok()).collect()
}

/// Cuts off all further writes to the container's image, the journal's included. A killed machine leaves its writes to
/// the kernel, but one that loses its power does not.
fn lose_what_was_not_synced(container: &str) {
    const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
    const WITHOUT_LOG_FLUSH: u32 = 2;
    let named = format!("QUORATE_CONTAINER={container}");
    let is_its = |pid: &i32| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable == named.as_bytes())
    };
    let pid = pids().into_iter().find(is_its).expect("it runs");
    let area = std::fs::File::open(format!("/proc/{pid}/root/data")).expect("its private area");
    // SAFETY: the call reads one u32 through the pointer it is given, and that is what `Setter` passes.
    let done = unsafe { ioctl(&area, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(WITHOUT_LOG_FLUSH)) };
    done.expect("ext4 can be shut down");
}

/// Copies programs, and the libraries that they are linked with, into `tree`, to the same paths as here.
pub(super) fn plant(tree: &Path, programs: &[&str]) {
    let mut files: Vec<String> = programs.iter().map(|program| (*program).to_owned()).collect();
    for program in programs {
        // A static program needs none.
        let out = Command::new("ldd").arg(program).output().expect("ldd runs").stdout;
        let told = String::from_utf8_lossy(&out).into_owned();
        files.extend(told.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned));
    }
    for file in files {
        let target = tree.join(file.trim_start_matches('/'));
        std::fs::create_dir_all(target.parent().expect("a folder")).expect("a folder");
        std::fs::copy(&file, &target).unwrap_or_else(|error| panic!("{file}: {error}"));
    }
}

#[test]
#[ignore = "tests/group lab-long"]
fn two_hundred_containers_on_three_nodes_lose_one_of_them() {
    tell("loads::two_hundred_containers_on_three_nodes_lose_one_of_them", |lab| {
        for node in ["node-4", "node-5"] {
            lab.ctl(&["node", "cordon", node]);
        }
        let began = now_ns();
        let many = |node, name, count| lab.run_small(node, name, count);
        let (lost, others) = (many("node-1", "a", 67), [many("node-2", "b", 67), many("node-3", "c", 66)].concat());
        println!("200 containers created and running after {} ms", (now_ns() - began) / 1_000_000);
        let cut = now_ns();
        lab.dev("kill", &["node-1"]);
        let back = lab.await_elsewhere(&lost, "node-1", cut);
        let spans = back_after(lab, &back, cut);
        let (first, last) = (spans.iter().min().expect("some"), spans.iter().max().expect("some"));
        let rate = (spans.len() - 1) as f64 / ((last - first) as f64 / 1e9);
        println!(
            "one of three nodes lost, {}: failover {}; {rate:.0} starts a second",
            lab.runtime(),
            figures(spans.clone())
        );
        unbroken(lab, &others);
        lab.assert_single_runner(&[lost, others].concat());
    });
}
