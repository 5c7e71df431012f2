//! A Debian 13 with PostgreSQL on NFS 4.2, a mirror, Ceph or a SAN, under a client that writes all the time.

use std::time::Duration;

use rustix::process::Signal;
use tests::sim::random::Chance;
use tests::vm_lab::postgres::Writer;
use tests::vm_lab::volumes::OWN;
use tests::vm_lab::{Options, Storages, VmLab, hold, san, storage};

use super::*;

const FAULTS: usize = 30;

/// Starts PostgreSQL without systemd, whose boot takes most of a minute in an emulated machine.
pub const BARE: &str = "exec setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/*/bin/postgres \
    -D /etc/postgresql/*/main -c unix_socket_directories= -c external_pid_file=/tmp/pid -c recovery_init_sync_method=syncfs";

fn with_database(lab: &VmLab, story: impl FnOnce(&Writer)) {
    let storage = if lab.storages == Storages::Nfs { storage("4.2") } else { OWN.to_owned() };
    let fixed = "--template postgres --network lan=10.9.1.50 --memory 768MiB --disk 1GiB";
    let run = format!("container run db --storage {storage} {fixed} --restart always:100/1h");
    let mut words: Vec<&str> = run.split(' ').collect();
    if lab.storages != Storages::Nfs {
        words.extend(["--privileges", "system", "--", "/bin/sh", "-c", BARE]);
    }
    lab.try_words(&words).expect("it runs");
    let writer = Writer::start([10, 9, 1, 50].into(), Duration::from_millis(100));
    writer.await_more(20);
    story(&writer);
    assert_eq!(writer.lost(), [0; 0], "acknowledged and not there, of {} rows", writer.count());
}

pub fn debian_with_postgres_moves_live(lab: &VmLab) {
    with_database(lab, |writer| {
        let started = || writer.ask("select pg_postmaster_start_time()");
        let before = started();
        for _ in 0..2 {
            let target = other(lab.node_of("db"));
            // On a busy machine the journal can have an unread message. The manual says to try again then.
            let is_of_the_moment =
                |tried: &Result<_, String>| tried.as_ref().is_err_and(|it| it.contains("was unread"));
            let mut tries = (0..3).map(|_| lab.try_ctl("container move db --live"));
            tries.find(|tried| !is_of_the_moment(tried)).expect("one of three tries meets no message").expect("moved");
            assert_eq!(lab.node_of("db"), target);
            writer.await_more(20);
        }
        assert_eq!(started(), before);
    });
}

#[test]
#[ignore = "tests/group postgres-nfs"]
fn postgres_loses_no_row_in_thirty_random_faults() {
    with_lab(&Options { postgres: true, storages: Storages::Nfs, ..Options::default() }, thirty_random_faults);
}

#[test]
#[ignore = "tests/group postgres-mirror"]
fn postgres_loses_no_row_in_thirty_random_faults_of_a_mirror() {
    with_lab(&Options { postgres: true, storages: Storages::Mirror, ..Options::default() }, thirty_random_faults);
}

#[test]
#[ignore = "tests/group postgres-ceph"]
fn postgres_loses_no_row_in_thirty_random_faults_of_rbd() {
    with_lab(&Options { postgres: true, storages: Storages::Rbd, ..Options::default() }, thirty_random_faults);
}

#[test]
#[ignore = "tests/group postgres-san"]
fn postgres_loses_no_row_in_thirty_random_faults_of_a_san() {
    with_lab(&Options { postgres: true, storages: Storages::San, ..Options::default() }, thirty_random_faults);
}

fn thirty_random_faults(lab: &VmLab) {
    let seed = setting("QUORATE_SEED", 1);
    let (mut random, storages) = (Chance::new(seed, "faults"), lab.storages);
    with_database(lab, |writer| {
        for count in 1..=FAULTS {
            // One fault in four hits the node that does not run it.
            let node = if random.below(4) == 0 { other(lab.node_of("db")) } else { lab.node_of("db") };
            // NFS has timeouts that only long faults reach.
            let seconds = 2 + random.below(if storages == Storages::Nfs { 40 } else { 20 });
            let cut = |networks: &[Network]| {
                lab.node(node).cut(networks);
                hold(seconds);
                lab.node(node).heal(networks);
                format!("{networks:?} of {node} cut for {seconds} s")
            };
            let fault = match random.below(6) {
                0 => {
                    lab.node(node).power_off();
                    lab.boot(node);
                    format!("power of {node} cut")
                }
                1 => cut(&[Network::Heartbeats]),
                2 if storages == Storages::San => cut(&san::PATHS[..1 + random.below(2) as usize]),
                2 => cut(&[Network::Storage]),
                3 => cut(&BOTH),
                4 if storages == Storages::Mirror => {
                    lab.fail_disk(node);
                    hold(seconds);
                    lab.node(node).power_off();
                    lab.boot(node);
                    format!("disk of {node} failed for {seconds} s")
                }
                _ if storages == Storages::Mirror => {
                    NODES.iter().for_each(|node| lab.node(node).power_off());
                    [node, other(node)].iter().for_each(|node| lab.boot(node));
                    "power of both nodes cut".to_owned()
                }
                4 if let Some(ceph) = &lab.ceph => {
                    ceph.signal(Signal::STOP);
                    hold(seconds);
                    ceph.signal(Signal::CONT);
                    format!("Ceph stalled for {seconds} s")
                }
                _ if let Some(ceph) = &lab.ceph => {
                    ceph.restart_osd();
                    "OSD restarted".to_owned()
                }
                4 => {
                    lab.server.stall();
                    hold(seconds);
                    lab.server.resume();
                    format!("server stalled for {seconds} s")
                }
                _ => {
                    lab.restart_server();
                    "server restarted".to_owned()
                }
            };
            NODES.iter().for_each(|node| lab.await_node(node));
            // Otherwise the next fault may hit the only current copy, and cause no failover.
            if storages == Storages::Mirror {
                lab.await_whole();
            }
            writer.await_more(20);
            let lost = writer.lost();
            println!("{count}: {fault}; on {}, {} rows, {} lost", lab.node_of("db"), writer.count(), lost.len());
            assert_eq!(lost, [0; 0], "acknowledged and not there, seed {seed}");
        }
        if storages == Storages::Mirror {
            assert_eq!(lab.stop_and_compare("db"), Ok(()), "seed {seed}");
            lab.ctl("container start db --wait");
        }
    });
}
