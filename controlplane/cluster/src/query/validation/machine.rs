//! Judges single machines: disk, storages, runtimes, ports, addresses, and connections between them.

use super::{Check, Limits, Verdict, p99, precise};
use crate::model::node::Node;
use crate::model::time::Span;
use crate::state::State;

/// Heartbeats are sent every 600 ms, and a lease ends 3 s after the last one that was answered.
const ROUND_TRIP: Limits = Limits { warn: Span::millis(50), fail: Span::millis(200) };
/// Every change waits for a sync on a majority. Above the upper limit elections begin to fail.
const SYNC: Limits = Limits { warn: Span::millis(10), fail: Span::millis(150) };
/// Containers notice a storage that needs longer for one block.
const STORAGE_SLOW: Span = Span::millis(100);
/// The first kernel that ends a cgroup as a whole.
const KERNEL_MIN: (u32, u32) = (5, 14);

/// Returns a check that was not made, and why. `remedy` may be empty.
pub fn unmeasured(id: &'static str, subject: &str, why: &str, remedy: &str) -> Check {
    Check::new(id, subject, "").bad(Verdict::Skipped, why, remedy)
}

fn of_how_many(count: usize) -> String {
    if count >= 100 { format!("p99 of {count}") } else { format!("the longest of {count}") }
}

pub fn round_trip(between: &str, times: &[Span]) -> Check {
    let check = Check::new("round-trip", between, ROUND_TRIP.text());
    let Some(p99) = p99(times) else { return check.bad(Verdict::Skipped, "no answer in time", "") };
    let measured = format!("{}, {}", precise(p99), of_how_many(times.len()));
    let remedy = "look for an overloaded machine or link; members belong into one region";
    ROUND_TRIP.judge(check, p99, measured, remedy)
}

/// Judges the disk of a member or agent: `p99` of `count` writes of 4 KiB with a sync each.
pub fn sync(subject: &str, p99: Span, count: usize) -> Check {
    let check = Check::new("disk-sync", subject, SYNC.text());
    if count == 0 {
        return check.bad(Verdict::Skipped, "nothing was written yet", "");
    }
    let measured = format!("{}, {}", precise(p99), of_how_many(count));
    let remedy = "use an SSD with protection against power loss, and keep other load off it";
    SYNC.judge(check, p99, measured, remedy)
}

/// Judges a disk that has refused a write.
pub fn unwritable(subject: &str, fault: &str) -> Check {
    let remedy = "free up space on the disk that holds the agent's files, or repair it";
    Check::new("disk-sync", subject, SYNC.text()).bad(Verdict::Fail, fault, remedy)
}

/// Judges a node that runs nothing now. `is` is its state, as `fenced`.
pub fn absent_node(subject: &str, is: &str) -> Check {
    let remedy = "start its agent; nothing else was checked there";
    Check::new("node", subject, "up").bad(Verdict::Warn, is, remedy)
}

/// Judges a storage on a node by a write, a sync, a read and a deletion. Holds the time until the write was durable, or
/// why it failed.
pub fn storage(subject: &str, found: Result<Span, &str>) -> Check {
    let check = Check::new("storage", subject, format!("works; warns above {STORAGE_SLOW}"));
    match found {
        Err(fault) => check.bad(Verdict::Fail, fault, "repair the storage on this node, or remove it from the cluster"),
        Ok(took) if took > STORAGE_SLOW => {
            check.bad(Verdict::Warn, format!("written in {took}"), "look for load on the file server, or its network")
        }
        Ok(took) if took == Span::ZERO => check.good("written, read and deleted"),
        Ok(took) => check.good(format!("written in at most {took}, read and deleted")),
    }
}

/// Judges whether containers of a node can be ended for certain.
pub fn node_class(state: &State, node: &Node, has_power_switch: impl Fn(&Node) -> bool) -> Check {
    let (check, class) = (Check::new("fencing-class", node.name.as_str(), "F1 or better"), state.fencing_class(node));
    if class.lease_proves_end() {
        return check.good(class.to_string());
    }
    if has_power_switch(node) {
        return check.good(format!("{class}, with a power switch"));
    }
    let remedy = match state.pausing_hypervisor(node) {
        Some(_) => state.remedy_for_pauses(has_power_switch),
        None => "repair what is named, or set up a power switch".to_owned(),
    };
    check.bad(
        Verdict::Warn,
        format!("{class}: {}", state.class_reason(node)),
        format!("if this node is lost, a person has to confirm that it is off; {remedy}"),
    )
}

/// Judges the container runtimes of a machine: those that work, best first, and for the others why not.
pub fn runtimes(subject: &str, work: &[impl AsRef<str>], refused: &[impl AsRef<str>]) -> Check {
    let check = Check::new("runtime", subject, "crun or runc");
    let names: Vec<&str> = work.iter().map(AsRef::as_ref).collect();
    let refused: Vec<&str> = refused.iter().map(AsRef::as_ref).collect();
    let remedy = "install crun (on Debian `apt-get install crun`), then restart the agent";
    match names[..] {
        [] => check.bad(Verdict::Fail, format!("none works: {}", refused.join("; ")), remedy),
        ["process"] => check.bad(Verdict::Warn, format!("only plain processes: {}", refused.join("; ")), remedy),
        _ => check.good(names.join(", ")),
    }
}

/// Judges whether the systems of a node see their own memory and load.
pub fn lxcfs(subject: &str, is_installed: bool) -> Check {
    let check = Check::new("lxcfs", subject, "installed");
    let remedy = "install lxcfs (on Debian `apt-get install lxcfs`), then restart the system containers of this node";
    match is_installed {
        true => check.good("installed"),
        false => check.bad(Verdict::Warn, "missing: systems see the memory and load of the node", remedy),
    }
}

/// Judges the kernel of a machine that will be a node. `release` is that of `uname`.
pub fn kernel(subject: &str, release: &str, has_cgroup2: bool) -> Check {
    let check = Check::new("kernel", subject, "Linux 5.14 with cgroup v2");
    let mut numbers = release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let consequence = "containers of this node may not end for certain: if it is lost, a person has to confirm it";
    match (version >= KERNEL_MIN, has_cgroup2) {
        (true, true) => check.good(release),
        (false, _) => check.bad(Verdict::Warn, format!("{release} is too old"), format!("upgrade it; {consequence}")),
        (true, false) => check.bad(
            Verdict::Warn,
            format!("{release} without cgroup v2"),
            format!("boot with `systemd.unified_cgroup_hierarchy=1`; {consequence}"),
        ),
    }
}

/// What became of two messages to a member: a small one, then one that needs packets of full size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Link {
    Works(Span),
    /// Nothing answers.
    Closed(String),
    /// The small message arrived, the large one did not.
    LargeLost,
    /// The member is too old to answer.
    TooOld,
}

pub fn connection(between: &str, address: &str, link: &Link) -> Check {
    let check = Check::new("port", between, "open; takes packets of full size");
    let subject_is_old = "upgrade the member";
    match link {
        Link::Works(took) => check.good(format!("{address} answers in {}", precise(*took))),
        Link::Closed(why) => check.bad(
            Verdict::Fail,
            format!("{address} does not answer: {why}"),
            "start the member there, and open the port in every firewall between the two",
        ),
        Link::LargeLost => check.bad(
            Verdict::Fail,
            format!("{address} answers small messages only"),
            "packets of full size are lost: give all interfaces between the two the same MTU",
        ),
        Link::TooOld => check.bad(Verdict::Skipped, format!("{address} does not know this check"), subject_is_old),
    }
}

/// Judges whether a port is free for a member that will run here.
pub fn port(subject: &str, port: u16, fault: Option<&str>) -> Check {
    let check = Check::new("port", subject, "free");
    match fault {
        None => check.good(format!("{port} is free")),
        Some(fault) => check.bad(
            Verdict::Fail,
            format!("{port}: {fault}"),
            format!("stop the program that has it (`ss -ltnp sport = :{port}` shows it)"),
        ),
    }
}

/// Judges the own addresses of a node: each conflict is an address and the MAC address of the other machine.
pub fn address_conflict(subject: &str, conflicts: &[(String, String)]) -> Check {
    let check = Check::new("address", subject, "used by one machine");
    if conflicts.is_empty() {
        return check.good("nobody else uses it");
    }
    let said: Vec<String> =
        conflicts.iter().map(|(address, hardware)| format!("{address} is used by {hardware} too")).collect();
    check.bad(Verdict::Fail, said.join("; "), "give one of the two machines another address")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_have_two_limits_and_say_what_they_are_made_of() {
        let judged = |millis, count| sync("m1", Span::millis(millis), count);
        assert_eq!(judged(2, 40).measured, "2.00 ms, the longest of 40");
        assert_eq!(judged(2, 1_000).measured, "2.00 ms, p99 of 1000");
        assert_eq!([2, 100, 200].map(|it| judged(it, 9).verdict), [Verdict::Ok, Verdict::Warn, Verdict::Fail]);
        assert_eq!(judged(0, 0).verdict, Verdict::Skipped);
        assert_eq!(judged(2, 40).limit, "10 ms; fails above 150 ms");
    }

    #[test]
    fn whatever_is_not_good_has_a_remedy() {
        let all = [
            storage("s on n1", Err("read-only file system")),
            storage("s on n1", Ok(Span::millis(300))),
            runtimes("n1", &[] as &[&str], &["crun: there is no program crun"]),
            runtimes("n1", &["process"], &["crun: there is no program crun"]),
            kernel("n1", "5.10.0-8-amd64", true),
            kernel("n1", "6.12.9", false),
            lxcfs("n1", false),
            connection("n1 to m1", "a:1", &Link::Closed("connection refused".into())),
            connection("n1 to m1", "a:1", &Link::LargeLost),
            connection("n1 to m1", "a:1", &Link::TooOld),
            port("here", 7440, Some("in use")),
            address_conflict("n1", &[("10.0.0.1".into(), "02:00:00:00:00:07".into())]),
            round_trip("m1 – n1", &[Span::millis(300)]),
        ];
        for check in all {
            assert!(
                check.verdict != Verdict::Ok && !check.remedy.is_empty() && !check.measured.is_empty(),
                "{check:?}"
            );
        }
    }

    #[test]
    fn kernels_are_compared_by_number() {
        let verdict = |release| kernel("n1", release, true).verdict;
        assert_eq!(["5.14.0", "6.1", "5.9.16-arch1", "4.19"].map(verdict), {
            use Verdict::{Ok, Warn};
            [Ok, Ok, Warn, Warn]
        });
    }

    #[test]
    fn machines_that_are_in_order_need_nothing() {
        let all = [
            storage("s on n1", Ok(Span::millis(3))),
            runtimes("n1", &["crun", "process"], &["runc: none"]),
            connection("n1 to m1", "a:1", &Link::Works(Span::millis(1))),
            port("here", 7440, None),
            lxcfs("n1", true),
            address_conflict("n1", &[]),
        ];
        assert!(all.iter().all(|check| check.verdict == Verdict::Ok && check.remedy.is_empty()), "{all:?}");
    }
}
