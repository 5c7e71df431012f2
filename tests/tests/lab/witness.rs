//! Two nodes that are also members, and a witness: a small third machine that votes and runs no containers.

use tests::lab::namespaces::tell_with_witness;

use super::*;

const MACHINES: [&str; 3] = ["member-1", "member-2", "member-3"];

/// Waits until every member reaches the leader and votes, and every node is up.
fn everybody_is_back(lab: &Lab) {
    until_so("all members follow", || {
        let status = lab.try_ctl(&["cluster", "status"]).unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        members.len() == 3 && members.iter().all(|it| it["reachable"] == true) && status["leader"] != "0"
    });
    ["node-1", "node-2"].iter().for_each(|node| lab.await_health(node, "UP"));
}

#[test]
#[ignore = "tests/group lab-features"]
fn timed_any_of_two_nodes_and_a_witness_may_be_lost() {
    tell_with_witness("witness::timed_any_of_two_nodes_and_a_witness_may_be_lost", |lab| {
        let mut all = [lab.run_on("node-1", "one", 3), lab.run_on("node-2", "two", 3)].concat();
        let quorum = lab.say(&["cluster", "quorum"]).expect("an answer");
        println!("{quorum}");
        assert!(quorum.contains("it survives the loss of one more") && !quorum.contains(" NO "), "{quorum}");
        for (lost, node) in [("member-3", None), ("member-1", Some("node-1")), ("member-2", Some("node-2"))] {
            let there = |it: &Container| Some(it.node.as_str()) == node;
            let (moving, staying): (Vec<Container>, Vec<Container>) = lab.containers(&all).into_iter().partition(there);
            let names = |of: &[Container]| of.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
            let epochs: Vec<u64> = staying.iter().map(|it| it.epoch).collect();
            let cut = now_ns();
            lab.dev("kill", &[lost]);
            if let Some(node) = node {
                let back = lab.await_elsewhere(&names(&moving), node, cut);
                println!("{lost} with {node} lost: failover {}", figures(back_after(lab, &back, cut)));
            }
            // The cluster decides, and leases are renewed, although one vote is missing.
            all.extend(lab.run_on(
                if node == Some("node-1") { "node-2" } else { "node-1" },
                &format!("without-{lost}"),
                1,
            ));
            lab.await_writing_at(&names(&staying), cut + 2 * WAIT.as_nanos() as u64);
            let now: Vec<u64> = lab.containers(&names(&staying)).iter().map(|it| it.epoch).collect();
            assert_eq!(now, epochs, "what was not on {lost} was not started again");
            let quorum = lab.say(&["cluster", "quorum"]).expect("an answer");
            assert!(quorum.contains("it does not survive the loss of another one"), "{quorum}");
            lab.dev("power-on", &[lost]);
            everybody_is_back(lab);
            lab.assert_single_runner(&all);
        }
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn timed_any_link_between_two_nodes_and_a_witness_may_be_cut() {
    tell_with_witness("witness::timed_any_link_between_two_nodes_and_a_witness_may_be_cut", |lab| {
        let names = [lab.run_on("node-1", "one", 3), lab.run_on("node-2", "two", 3)].concat();
        for (one, other) in [(0, 1), (0, 2), (1, 2)].map(|(one, other)| (MACHINES[one], MACHINES[other])) {
            let leader = lab.leader();
            let cut = now_ns();
            lab.dev("cut", &[one, "--to", other]);
            lab.dev("cut", &[other, "--to", one]);
            lab.await_writing_at(&names, cut + 3 * WAIT.as_nanos() as u64);
            println!("{one} and {other} apart while {leader} led: {} leads now", lab.leader());
            assert_eq!(lab.fencings(), Vec::<String>::new(), "each still has a majority");
            unbroken(lab, &names);
            [one, other].iter().for_each(|machine| lab.dev("heal", &[machine]));
            everybody_is_back(lab);
        }
        lab.assert_single_runner(&names);
    });
}

/// Memory of the witness, with everything that runs on its machine.
const WITNESS_BYTES: u64 = 64 << 20;
/// Time that each sync takes longer, as on a memory card.
const WITNESS_SYNC_MS: u64 = 100;

#[test]
#[ignore = "tests/group lab-long"]
fn a_witness_needs_little_memory_and_no_fast_disk() {
    let test = "witness::a_witness_needs_little_memory_and_no_fast_disk";
    if !namespaces::tool("cc") {
        return not_run(test, "there is no cc, which builds the library for slow disks");
    }
    tell_with_witness(test, |lab| {
        lab.dev("kill", &["member-3"]);
        let Some(memory) = lab.power_on_small("member-3", WITNESS_BYTES, WITNESS_SYNC_MS) else {
            return not_run(test, "there is no control group for memory");
        };
        everybody_is_back(lab);
        let names = lab.run_on("node-1", "one", 3);
        // A state with many containers, and a log with many changes.
        for batch in 0..10 {
            let more: Vec<String> = (0..200).map(|at| format!("idle-{batch}-{at}")).collect();
            lab.create_idle(&more);
        }
        let began = now_ns();
        // Neither node is asked any more: the witness is needed for every decision.
        lab.dev("kill", &["member-1"]);
        let back = lab.await_elsewhere(&names, "node-1", began);
        println!("slow witness: failover {}", figures(back_after(lab, &back, began)));
        lab.dev("power-on", &["member-1"]);
        everybody_is_back(lab);
        let (killed, most) = memory.suffered();
        println!("witness: {} MiB held, {} MiB with caches at most, {killed} killed", memory.held() >> 20, most >> 20);
        assert_eq!(killed, 0, "the witness lacked memory");
        lab.assert_single_runner(&names);
        lab.dev("kill", &["member-3"]);
    });
}
