//! Judges how each shared storage behaves in a failover: whether it refuses late writes, and what makes the next node
//! wait. `quoratectl validate`, `storage show` and the page all say this.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::cluster_wide::named;
use super::{Check, Verdict};
use crate::model::alarm::AlarmText;
use crate::model::container::Container;
use crate::model::mirror::{Mirror, MirrorCopy};
use crate::model::node::Node;
use crate::model::report::{LateWrites, NfsMount, StorageFinding};
use crate::model::san::Lun;
use crate::model::storage::Storage;
use crate::model::tunnel::TUNNEL_PORT;
use crate::query::late_writes::{Exposure, exposure};
use crate::query::volumes;
use crate::state::State;

const USE_A_POWER_SWITCH: &str = "set up a power switch";

/// Returns the checks of one storage, from the reports of the nodes that are up. A local storage has none.
pub fn shared_storage(state: &State, storage: &Storage) -> Vec<Check> {
    let up = state.nodes().filter(|node| node.up().is_some());
    let findings = up
        .filter_map(|node| Some((node.name.as_str(), state.node_report(node.id)?.report.storages.get(&storage.name)?)));
    let mut checks = judge(storage, &findings.collect::<Vec<_>>());
    if storage.kind.shares_plain_files() {
        checks.extend(plain_files(state, storage));
    }
    if storage.kind.is_mirror() {
        checks.extend([copies(state, storage), encryption(state, storage)]);
        checks.extend(next_kernels(state, storage));
    }
    if storage.kind.has_devices() {
        checks.extend(disks(state, storage));
    }
    checks.extend(state.lun(&storage.name).into_iter().flat_map(|lun| array(state, lun)));
    checks
}

/// Says how long a failover waits for the array, and what LIO needs to keep its keys.
fn array(state: &State, lun: &Lun) -> Vec<Check> {
    let name = lun.storage.as_str();
    let wait = "after the loss of a node its containers wait 60 s, because";
    let measured = if volumes::san::trusts_preempts(state, lun) {
        "a failover does not wait for the array: an admin has said that it aborts the writes of a lost node".to_owned()
    } else if lun.is_lio() {
        format!("{wait} {}", Lun::LIO_KEEPS_WRITES)
    } else {
        format!(
            "{wait} the array may still carry out its writes; if its vendor confirms that PREEMPT AND ABORT ends them, \
             run `quoratectl storage set {name} --array-aborts-writes on`"
        )
    };
    let writes = Check::new("array-writes", name, "no write of a lost node follows a failover").good(measured);
    let keys = Check::new("array-keys", name, "its keys outlast a restart").bad(
        Verdict::Skipped,
        "LIO keeps its keys through a restart only with two settings, which no node can see",
        "give each initiator an ACL (generate_node_acls=0), and run `chattr +S` on the folder pr in LIO's dbroot",
    );
    [writes].into_iter().chain(lun.is_lio().then_some(keys)).collect()
}

/// Judges the room of a mirror or a pool, and whether its disks keep what is synced.
fn disks(state: &State, storage: &Storage) -> Vec<Check> {
    let (name, alarms) = (storage.name.as_str(), volumes::storage_alarms(state, storage));
    let (hazards, full): (Vec<_>, Vec<_>) =
        alarms.into_iter().partition(|it| it.kind == crate::AlarmKind::STORAGE_UNSAFE);
    let (paths, full): (Vec<_>, Vec<_>) = full.into_iter().partition(|it| it.kind == crate::AlarmKind::SAN_PATH_LOST);
    let warn = |check: Check, text: &AlarmText| {
        let (measured, remedy) = text.fault_and_remedy();
        check.bad(Verdict::Warn, measured, remedy)
    };
    let room = Check::new("disk-room", name, "space for every volume at its full size");
    let room = match (full.first(), volumes::space::overcommit(state, storage)) {
        (Some(alarm), _) => warn(room, &alarm.text),
        (None, Some(found)) => {
            room.bad(Verdict::Warn, format!("it is overcommitted: {found}"), "watch its free space, or add some")
        }
        (None, None) => room.good("it is neither nearly full nor known to be overcommitted"),
    };
    let hazard =
        hazards.first().map(|it| warn(Check::new("durable-writes", name, "a sync outlasts a power cut"), &it.text));
    let damage = state.mirrors().filter(|it| it.storage == storage.name).find_map(|it| volumes::damage_text(state, it));
    let damage = damage.map(|text| warn(Check::new("equal-copies", name, "equal and readable"), &text));
    let paths = paths.first().map(|it| warn(Check::new("san-paths", name, "every path is up"), &it.text));
    [room].into_iter().chain(hazard).chain(damage).chain(paths).collect()
}

fn encryption(state: &State, storage: &Storage) -> Check {
    let name = &storage.name;
    let check = Check::new("mirror-encryption", name.as_str(), "encrypted");
    if !storage.encrypts() {
        let measured = "its traffic is unencrypted, so others on that network can read and change the volumes";
        let remedy = format!("open UDP port {TUNNEL_PORT}, and run `quoratectl storage set {name} --encrypt on`");
        return check.bad(Verdict::Warn, measured, remedy);
    }

    let all = || state.mirrors().filter(|mirror| mirror.storage == *name);
    let unencrypted = all().filter(|mirror| !mirror.is_encrypted).count();
    let lack = all().find_map(|mirror| volumes::encryption::lack_in_pair(state, storage, mirror));
    if unencrypted > 0 {
        let blocker = volumes::encryption::blocker(state, storage).map(|mirror| state.volume_name(mirror.volume));
        let remedy = lack.or(blocker.map(|volume| format!("wait until {volume} has two current copies")));
        let measured = format!("{unencrypted} of its {} volumes are still unencrypted", all().count());
        return check.bad(Verdict::Warn, measured, remedy.unwrap_or("wait; they switch one at a time".to_owned()));
    }

    let mut up = state.nodes().filter(|node| volumes::offers(state, node, name));
    let inability =
        |node: &Arc<Node>| Some(format!("{}: {}", node.name, volumes::encryption::inability(state, node.id, storage)?));
    let or_leave_link = if storage.networks().is_empty() {
        String::new()
    } else {
        format!(", or run `quoratectl storage set {name} --network none`")
    };
    match up.find_map(inability).or(lack) {
        Some(lack) => check.bad(
            Verdict::Warn,
            lack,
            format!("correct that{or_leave_link}; mirrors never fall back to plain text"),
        ),
        None => check.good("its traffic is encrypted"),
    }
}

/// Warns of each node of the storage whose newest kernel lacks DRBD 8.4.
fn next_kernels(state: &State, storage: &Storage) -> Vec<Check> {
    let nodes = state.nodes().filter(|node| volumes::offers(state, node, &storage.name));
    let check_of = |node: &Arc<Node>| {
        let (measured, remedy) = volumes::kernels::warning(state, node.id)?.fault_and_remedy();
        let check = Check::new("next-kernel", &format!("{} on {}", storage.name, node.name), "DRBD 8.4");
        Some(check.bad(Verdict::Warn, measured, remedy))
    };
    nodes.filter_map(check_of).collect()
}

fn copies(state: &State, storage: &Storage) -> Check {
    let check = Check::new("mirror-copies", storage.name.as_str(), "two of each volume, in two failure domains");
    let all = || state.mirrors().filter(|mirror| mirror.storage == storage.name);
    let domain = |copy: &MirrorCopy| state.node(copy.node).map(|it| &it.failure_domain).filter(|it| !it.is_empty());
    let is_near = |it: &&Arc<Mirror>| matches!(&it.copies[..], [one, other] if domain(one).is_some() && domain(one) == domain(other));
    if state.nodes().filter(|node| volumes::offers(state, node, &storage.name)).count() < 2 {
        let remedy = format!("`quoratectl storage show {}` says what the nodes lack", storage.name);
        check.bad(Verdict::Warn, "fewer than two nodes can use it", remedy)
    } else if let Some(trouble) = all().find_map(|mirror| volumes::trouble(state, mirror)) {
        let trouble = match all().filter(|mirror| volumes::trouble(state, mirror).is_some()).count() {
            1 => trouble.to_string(),
            count => format!("{count} volumes lack a copy; {trouble}"),
        };
        check.bad(Verdict::Warn, trouble, format!("`quoratectl storage show {}` lists all copies", storage.name))
    } else if let Some(mirror) = all().find(is_near) {
        let measured = format!("both copies of {} are in one failure domain", state.volume_name(mirror.volume));
        check.bad(Verdict::Warn, measured, "move it to a node in another one; its second copy stays behind")
    } else {
        check.good(format!("none of its {} volumes lacks a copy", all().count()))
    }
}

fn judge(storage: &Storage, findings: &[(&str, &StorageFinding)]) -> Vec<Check> {
    if storage.kind.is_local() {
        return Vec::new();
    }
    let name = storage.name.as_str();
    let mut by_result: BTreeMap<LateWrites, Vec<&str>> = BTreeMap::new();
    for (node, finding) in findings.iter().filter(|(_, it)| it.is_usable() || it.late_writes != LateWrites::Unknown) {
        by_result.entry(finding.late_writes).or_default().push(node);
    }
    let is_mixed = by_result.len() > 1;
    let mut checks: Vec<Check> =
        by_result.iter().map(|(it, nodes)| late_writes(storage, *it, nodes, is_mixed)).collect();
    let nodes_with = |holds: fn(&NfsMount) -> bool| {
        let nodes = findings.iter().filter(|(_, finding)| finding.nfs.as_ref().is_some_and(holds));
        Some(named(&nodes.map(|(node, _)| *node).collect::<Vec<_>>())).filter(|nodes| !nodes.is_empty())
    };
    let mount = || Check::new("nfs-mount", name, "hard, version 3, 4.1 or later");
    checks.extend(nodes_with(|it| it.is_soft).map(|nodes| {
        let measured =
            format!("mounted soft on {nodes}, so a stall of the server fails writes and restarts containers");
        mount().bad(Verdict::Warn, measured, "mount it with the option hard")
    }));
    checks.extend(nodes_with(|it| &*it.version == "4.0").map(|nodes| {
        let measured = format!("NFS 4.0 on {nodes} cannot decline delegations, so a failover may take 90 s longer");
        mount().bad(Verdict::Warn, measured, "mount it with vers=4.2")
    }));
    checks
}

/// Names the running containers that have plain files on NFS.
fn plain_files(state: &State, storage: &Storage) -> Option<Check> {
    let is_plain = |it: &&Arc<Container>| exposure(state, it) == Some(Exposure::PlainFiles(storage.name.clone()));
    let running = state.containers().filter(|it| it.spec.storage == storage.name).filter(is_plain);
    let names: Vec<&str> = running.map(|it| it.spec.name.as_str()).collect();
    let measured = format!("late writes can damage the plain files of {}, so their failover waits", named(&names));
    let remedy = Exposure::PlainFiles(storage.name.clone()).remedy();
    let check = Check::new("plain-files", storage.name.as_str(), "images on NFS");
    (!names.is_empty()).then(|| check.bad(Verdict::Warn, measured, remedy))
}

/// Judges the result that `nodes` have in common. `is_mixed`: other nodes have another.
fn late_writes(storage: &Storage, result: LateWrites, nodes: &[&str], is_mixed: bool) -> Check {
    let name = storage.name.as_str();
    let check = Check::new("late-writes", name, "refused");
    let from = if is_mixed { format!(" from {}", named(nodes)) } else { String::new() };
    let (reason, remedy) = match result {
        LateWrites::Refused => return check.good(format!("late writes{from} to images are refused")),
        LateWrites::OwnDisk if !is_mixed => {
            return check.good("no late writes: it is no network file system, so its nodes share one kernel");
        }
        LateWrites::Unknown => {
            let measured = format!("not tested for late writes{from}");
            return check.bad(Verdict::Skipped, measured, "upgrade all members and agents");
        }
        LateWrites::OwnDisk => ("it is a disk of that machine", "mount it by NFS there too"),
        LateWrites::NotNfs => ("only NFS is fenced", USE_A_POWER_SWITCH),
        LateWrites::RootSquashed => ("the server squashes root", "export it with no_root_squash"),
        LateWrites::OwnersFixed => (
            "the agent cannot open a file there as another user",
            "run the agent as root, and export it with sec=sys,no_subtree_check",
        ),
        LateWrites::Unchecked => ("the server does not check the permission of each write", USE_A_POWER_SWITCH),
    };
    let measured = format!("late writes{from} are not refused, and can ruin an image: {reason}");
    if storage.accepts_late_writes() || !result.can_harm() {
        return check.bad(Verdict::Warn, measured, remedy);
    }
    let remedy = format!(
        "a failover waits for a proof that the old node is off; {remedy}, or accept the risk with `quoratectl storage \
         set {name} --accept-late-writes on`"
    );
    check.bad(Verdict::Warn, measured, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::{Name, Revision};
    use crate::model::storage::StorageKind;

    fn said(kind: StorageKind, results: &[(LateWrites, &str)]) -> Vec<String> {
        let name = Name::new("nas").expect("a good name");
        let storage = Storage::new(name, kind, Revision(1));
        let finding = |(late_writes, version): &(LateWrites, &str)| StorageFinding {
            late_writes: *late_writes,
            nfs: (!version.is_empty()).then(|| NfsMount { version: (*version).into(), is_soft: *version == "3" }),
            ..StorageFinding::default()
        };
        let findings: Vec<_> = results.iter().map(finding).collect();
        let checks = judge(&storage, &["a", "b"].into_iter().zip(&findings).collect::<Vec<_>>());
        checks.iter().map(|check| format!("{} {:?}: {}", check.id, check.verdict, check.measured)).collect()
    }

    fn images() -> StorageKind {
        StorageKind::Loop { path: "/srv".into(), bytes: 1 << 30, protected: false }
    }

    #[test]
    fn nodes_are_named_where_their_results_differ() {
        let refused = (LateWrites::Refused, "4.2");
        assert_eq!(said(images(), &[refused, refused]), ["late-writes Ok: late writes to images are refused"]);
        assert_eq!(
            said(images(), &[refused, (LateWrites::OwnDisk, "")]),
            [
                "late-writes Ok: late writes from a to images are refused",
                "late-writes Warn: late writes from b are not refused, and can ruin an image: it is a disk of that machine"
            ]
        );
        assert!(said(images(), &[(LateWrites::OwnDisk, ""); 2])[0].starts_with("late-writes Ok"));
        assert_eq!(said(StorageKind::Local { path: "/srv".into() }, &[(LateWrites::Unknown, "")]), [""; 0]);
    }

    #[test]
    fn mounts_that_slow_a_failover_are_named() {
        let results = [(LateWrites::Refused, "3"), (LateWrites::Refused, "4.0")];
        let checks = said(StorageKind::Directory { path: "/srv".into() }, &results);
        let begins = ["late-writes Ok", "nfs-mount Warn: mounted soft on a,", "nfs-mount Warn: NFS 4.0 on b "];
        assert!(checks.len() == 3 && checks.iter().zip(begins).all(|(it, begin)| it.starts_with(begin)), "{checks:#?}");
    }
}
