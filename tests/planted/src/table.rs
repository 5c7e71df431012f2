//! All planted bugs. `tests/tests/tidy/` checks that each of them is planted, that there are no others, and that every
//! rule of `docs/internals/design/leases.md` has a bug here or a note in `ELSEWHERE`.

/// One mistake.
pub struct Bug {
    pub name: &'static str,
    /// The mark of a rule in `docs/internals/design/leases.md`, or a usual mistake in lease protocols.
    pub stands_for: &'static str,
    pub mistake: &'static str,
}

/// Marks the bugs that are hunted in the world of one mirror.
pub const MIRROR: &str = "a rule of mirrors";

/// The same for the world of one LUN.
pub const SAN: &str = "a rule of a SAN";

const fn bug(name: &'static str, stands_for: &'static str, mistake: &'static str) -> Bug {
    Bug { name, stands_for, mistake }
}

#[rustfmt::skip]
pub const TABLE: &[Bug] = &[
    // The lease, on the node:
    bug("lease-from-reply", "lease counted from the reply", "the lease starts when the answer arrives, not at the send"),
    bug("one-acknowledgement-enough", "one member's acknowledgement enough", "any voter alone grants a lease"),
    bug("memberships-count-together", "(1)", "acknowledgements under different memberships add up to one majority"),
    bug("joint-needs-one-majority", "(b15)", "a joint membership grants leases by its incoming half alone"),
    bug("gap-is-forgiven", "(a2)", "a node that slept through its deadline gives itself another lease"),
    bug("start-without-a-lease", "nothing starts without a lease", "a start asks only for a registration"),
    bug("thaw-without-adoption", "(p3)", "frozen containers that the log has not adopted are thawed, to be stopped in order"),
    bug("terms-named-at-once", "(a3)", "shorter terms are named before the guard keeps them"),
    bug("refusal-ends", "(b11)", "one voter's refusal ends the incarnation"),
    bug("guard-reads-the-wrong-clock", "guard reading the wrong clock", "the simulated guard counts by the clock that stops in suspend"),
    // The end of an incarnation, on the node:
    bug("ended-said-before-it-is", "(4)", "the incarnation's end is said when it begins, not when nothing is left"),
    bug("latched-goes-on-beating", "(b9)", "an incarnation that is ending goes on sending heartbeats"),
    bug("nobody-looks-what-is-left", "(5)", "guard and agent take the first sweep for the last"),
    bug("guard-sweeps-once", "(5)", "the guard sweeps once and waits for ever"),
    bug("empty-without-a-look", "(b10)", "the same boot calls itself empty while kept containers run"),
    bug("removed-with-its-containers", "a node is forgotten with what may run there", "only its incarnation is asked for, not its containers"),
    // Live migrations:
    bug("memory-of-a-failed-attempt-used", "memory used after the source ran on", "a move that goes on by restart resumes what its live attempt had sent"),
    bug("memory-used-twice", "memory used twice", "the source resumes its memory when the container ends on the target"),
    bug("failure-of-an-old-attempt-believed", "reports name their attempt", "the end of an earlier attempt ends the current one"),
    bug("live-epoch-takes-the-new-spec", "memory keeps its spec", "a container with a waiting change moves live, and counts as changed"),
    bug("drain-done-at-handoff", "a drained node runs nothing", "a node counts as empty while its last containers are being handed off"),
    bug("runs-on-after-it-was-sent", "the dump ends before the kill", "the source thaws the container before it kills it"),
    bug("late-failure-goes-back", "memory used after a late error", "a restore that failed when the processes ran is tried again on the source"),
    bug("memory-outlives-a-fence", "memory used after a fence", "the source resumes its memory when the target is fenced"),
    // Orders that the node carries out:
    bug("desired-set-out-of-order", "(9); desired set applied out of order", "an older desired set is believed"),
    bug("desired-set-of-another-incarnation", "(9)", "a desired set for an earlier incarnation is believed"),
    bug("epoch-memory-lost", "epoch memory lost at agent restart", "closed epochs are forgotten when the agent restarts"),
    bug("stop-before-unmount", "stop reported before unmount", "an exit is taken for a stop: nothing is unmounted"),
    bug("claim-not-read-back", "(19); claim not read back", "a claim counts as made when the storage says that it is durable"),
    bug("target-starts-at-prepare", "(10)", "the target of a handover starts where it should get ready"),
    // Groups and reboots:
    bug("member-starts-before-the-last-closed", "a group runs on two nodes", "a member starts on the new node while others still run on the old one"),
    bug("group-or-read-as-and", "a member waits for ever", "a member waits for all of its alternatives"),
    bug("reboot-waits-for-ever", "a reboot has a time limit", "containers go on waiting for a node that is not back in time"),
    // Planned work and returning nodes:
    bug("members-count-on-each-other", "an orderly stop that needs a majority", "machines go off while containers still shut down"),
    bug("cold-start-piles-up", "containers move without a cause", "the first node that is back gets the containers of all"),
    bug("groups-drain-together", "a drain takes a whole service down", "only the first member of a group waits for its siblings"),
    bug("drain-is-not-resumed", "a drain that could end does not", "the report of a node that is back leads to no plan"),
    bug("group-returns-to-its-drain", "epochs grow without end", "members that still stop draw their group back to a draining node"),
    bug("failback-is-not-counted", "a group is restarted again and again", "a failed start at home is forgotten"),
    bug("plan-leaves-out-the-waits", "a drain differs from its plan", "containers overtake one that waits for a sibling, but not in the plan"),
    bug("ranking-ignores-folders", "a container waits although a node could take it", "the cache of rankings has one entry for containers with and without a folder"),
    bug("lost-network-is-not-awaited", "containers move without a cause", "the first node whose port is back gets the containers of all"),
    bug("update-trusts-old-probes", "an update breaks several nodes", "probes from before the update program count"),
    bug("update-ignores-failovers", "an update breaks several nodes", "a container that has left an updated node counts as well"),
    bug("update-ignores-the-node", "an update breaks several nodes", "the storages and networks of an updated node are not checked"),
    bug("update-expects-a-past-reboot", "a node that is up takes no containers", "a node that has rebooted during its drain is awaited again"),
    bug("update-keeps-its-node", "a container waits although a node could take it", "the drain of an update goes on when no other node is left"),
    bug("held-beside-a-free-node", "a container waits although a node could take it", "one that was held for lack of a node waits for its hourly attempt"),
    bug("sibling-is-ready-when-it-runs", "planned work takes several replicas down", "the next replica moves before the probes of the last have passed"),
    bug("last-ready-sibling-is-restarted", "planned work takes the last replica down", "a sibling that stays unready is forgotten"),
    bug("planned-move-to-a-failed-node", "a group is restarted again and again", "a node that could not keep it running gets it back"),
    bug("power-cut-blames-a-container", "a container is held without a cause", "a power cut of all machines counts as the crash of each"),
    bug("refusal-starves-its-loop", "backups stop", "a command that is refused for good comes before all others"),
    bug("leader-compares-with-its-wall-clock", "backups stop", "times of a clock that was ahead are compared with the corrected one"),
    // Answers of voters and duties of leaders:
    bug("acknowledges-while-fencing", "acknowledgement while Fencing is in the log", "only the state is asked, not the log"),
    bug("age-of-another-incarnation", "age of another incarnation", "a registration does not count as the first heartbeat"),
    bug("unknown-not-counted", "(18)", "what a member forgot by restarting counts as never acknowledged"),
    bug("late-tick-blamed", "(a2); late tick blamed on the nodes", "time a member slept through counts as the nodes' silence"),
    bug("remaining-before-the-refusal", "answers before the refusal is in force", "a voter that lags behind answers at once"),
    bug("open-fencing-is-the-beginners", "(2)", "a leader finishes only what was begun in its own term"),
    bug("young-membership-not-waited", "(a1)", "a receipt under a joint or young membership waits for nothing more"),
    bug("fencing-at-suspicion", "(13)", "fencing begins at suspicion, not after the lease"),
    bug("fence-method-before-fencing", "(12)", "the power switch is asked before Fencing is committed"),
    bug("small-cluster-fences", "(b12)", "two voters fence on time"),
    bug("brake-never-trips", "(14)", "any number of nodes that fall silent together is fenced"),
    bug("boot-grace-forgotten", "(b13)", "a cluster that has just started fences who is late"),
    bug("unheard-node-moves-nobody", "(b16)", "a leader keeps a node that only others hear"),
    bug("dropped-proposal-stays-pending", "a dropped proposal still counts as under way", "its duty is never done"),
    bug("own-term-entry-not-awaited", "own-term entry not awaited", "a leader acts on a state that may lack what is committed"),
    bug("handoff-goes-back", "(b14)", "a handoff that takes too long goes back to the source"),
    bug("target-owns-at-handoff", "(10), (b14)", "the target gets the next epoch before the source has closed its own"),
    bug("joint-never-left", "(b15)", "nobody leaves a joint membership"),
    bug("membership-beneath-forgotten", "(b8)", "after a restart the membership beneath the state has no place in the log"),
    // The log, reads, snapshots:
    bug("messages-before-sync", "ready messages sent before fsync", "votes and acknowledgements leave before they are durable"),
    bug("commit-without-its-entries", "(a1)", "the commit index is not stored with the entries it came with"),
    bug("applied-index-not-with-the-state", "applied index not with the state", "a snapshot is labelled with the end of the log"),
    bug("read-index-skipped", "ReadIndex skipped", "a leader answers reads without asking whether it still leads"),
    bug("age-by-arrival", "a stale read tells its age", "a word of the leader's that waited in the network counts as new"),
    bug("age-before-it-is-applied", "a stale read tells its age", "what is in the log counts as known before it is in the state"),
    bug("rejoins-under-the-burnt-id", "rejoin under the burnt id", "nobody asks a member whether it still has its log"),
    bug("burnt-id-given-again", "rejoin under the burnt id", "a new member gets the id of a removed one"),
    bug("watch-resumes-one-too-late", "watch resumes one too late", "behind a snapshot one revision is left out"),
    bug("requests-forgotten-at-snapshot", "request id forgotten at snapshot", "remembered results are not restored"),
    bug("snapshot-without-its-hash", "snapshot without its hash", "a damaged snapshot is loaded"),
    bug("entry-without-its-checksum", "damage is noticed", "a damaged log entry is replayed"),
    bug("slot-taken-early", "AckDurable", "a slot of the guard file is written before its former group is durable in the log"),
    bug("slot-written-once", "damage is noticed", "a slot of the guard file is written in one half only"),
    bug("guard-file-not-asked", "a log that lost its end is noticed", "a store that is shorter than it was is believed"),
    // The state:
    bug("wait-without-kill", "W without K", "the wait leaves out what the guard needs to end everything"),
    bug("drift-forgotten", "ε forgotten", "all clocks are taken to run at the same rate"),
    bug("fencing-frees", "no start without a receipt", "containers are freed when fencing begins"),
    bug("time-frees-kept", "(7)", "a lease that is over frees the containers that run on without one"),
    bug("policy-of-the-running-epoch", "(7, a4)", "a changed policy takes hold of the epoch that runs"),
    bug("adopted-under-another-policy", "(a4)", "an epoch that goes on gets another policy"),
    bug("registration-ends-anything", "(3)", "a late registration ends an incarnation it does not name"),
    bug("another-boot-is-empty", "(a6)", "another boot counts as proof that nothing of the one before runs"),
    bug("epoch-stays-with-the-node", "epoch off by one", "a container that comes back to its node keeps its epoch"),
    bug("stale-report-believed", "reports name their epoch", "a report about an earlier epoch closes the current one"),
    // Recovery to a new generation:
    bug("epochs-not-raised", "(8)", "a recovery goes on with the epochs that the survivor knows"),
    bug("recovery-waits-without-a-majority", "(a5)", "W is counted though the logs that were read are no majority"),
    bug("recovered-places-at-once", "(a5)", "containers are placed while a node may still serve the old generation"),
    bug("session-of-another-generation", "(8)", "a leader takes the word of a node that serves the old generation"),
    bug("crosses-with-what-it-keeps", "(8)", "a node enters the new generation with containers the old one gave it"),
    bug("standby-counted-as-free", "standby counted as free", "a standby node is as good as an active one"),
    // Balanced services:
    bug("director-told-first", "director told first", "directors get a table before the members have it"),
    bug("earlier-owner-forgotten", "earlier owner forgotten", "a bucket moves without a way to the connections in it"),
    // Shared disks:
    bug("disk-granted-at-suspicion", "disk granted at suspicion", "a silent holder loses its disk without a receipt"),
    bug("disk-free-before-unmount", "disk free before unmount", "a node reports the release when it begins"),
    bug("number-mounted-twice", "number mounted twice", "a repeated order mounts a released reservation again"),
    // The fence of images:
    bug("owner-stays", "(d1)", "the next holder opens an image as the user of the last one"),
    bug("image-opened-as-root", "(d1)", "a holder changes the owner, and writes as root"),
    bug("discards-pass-the-fence", "(d1)", "the loop device of a holder can punch holes"),
    bug("unfenced-holder-shuts-nobody-out", "(d1)", "a node that cannot be fenced leaves the owner as it is"),
    bug("claim-not-read-again", "(d2)", "a slow node mounts an image that it has taken from a later epoch"),
    bug("stillness-never-awaited", "(d3)", "the wait is left out after a holder that wrote as root"),
    // A SAN:
    bug("live-key-is-registered-again", SAN, "a node without a gate registers its old key instead of giving it up"),
    bug("gate-outlives-its-key", SAN, "a node registers a new key while the gate of the old one is open"),
    bug("volume-passes-on-without-its-key", SAN, "the node of a container gets its volume at once"),
    bug("absent-key-counts-as-gone", SAN, "a key that is not registered is gone without the wait"),
    bug("confirmed-preempt-is-trusted", SAN, "a key is gone with its preempt, whatever the array does with its writes"),
    bug("recovered-log-outranks-the-labels", SAN, "a recovered cluster grants volumes without reading the labels"),
    bug("release-counts-without-its-key", SAN, "a volume passes on when a node whose key is revoked has released it"),
    // Mirrors:
    bug("stale-copy-is-promoted", MIRROR, "a copy that is complete counts as current"),
    bug("mirror-ignores-versions", MIRROR, "a late request of a copy counts"),
    bug("unproven-copy-goes-on-alone", MIRROR, "a current copy of an open pair need not be compared first"),
    bug("stalled-sync-waits", MIRROR, "a sync that makes no progress is never aborted"),
    bug("sealed-copy-connects", MIRROR, "a copy connects and takes writes while the log still has it as sealed"),
    bug("attached-copy-is-trusted", MIRROR, "a copy counts as proven as soon as it is attached"),
    bug("image-of-a-disk-is-trusted", MIRROR, "a disk counts as that of a copy by its mark alone"),
    bug("new-copy-replaces-a-moved-one", MIRROR, "a node makes its copy on a disk that has come with the other one"),
    bug("deposed-primary-resumes", MIRROR, "a frozen primary that has lost its epoch acknowledges its writes"),
    bug("connects-while-closed", MIRROR, "the only current copy connects before the log knows"),
    bug("frozen-primary-does-not-wait", MIRROR, "a frozen primary goes on before the log says that it is alone"),
];

/// Bugs that the simulator finds within a few seeds: those of `--quick`.
pub const QUICK: &[&str] = &[
    "lease-from-reply",
    "one-acknowledgement-enough",
    "refusal-ends",
    "latched-goes-on-beating",
    "ended-said-before-it-is",
    "desired-set-out-of-order",
    "stop-before-unmount",
    "fencing-at-suspicion",
    "fence-method-before-fencing",
    "own-term-entry-not-awaited",
    "target-owns-at-handoff",
    "messages-before-sync",
    "commit-without-its-entries",
    "requests-forgotten-at-snapshot",
    "fencing-frees",
    "another-boot-is-empty",
    "epoch-stays-with-the-node",
    "wait-without-kill",
    "epochs-not-raised",
    "recovery-waits-without-a-majority",
];

/// Marks without a planted bug here, and why.
pub const ELSEWHERE: &[(&str, &str)] = &[
    ("(p1)", "the lab freezes real containers, and the model of the pause breaks without the rule"),
    ("(p2)", "the model of the pause breaks without the rule"),
    (
        "(d4)",
        "what a workload has mounted is the driver's: tests/models/src/fence.rs, nodeagent/guard/src/containment.rs and \
         tests/tests/vm_lab/outages.rs",
    ),
    (
        "(c20)",
        "what a killed runtime leaves is the kernel's: nodeagent/guard/tests/guard/; simulated starts leave nothing",
    ),
    (
        "(c21)",
        "sockets of starters are the agent's I/O: nodeagent/src/host/starters/mod.rs; a simulated starter always answers",
    ),
    (
        "(c19)",
        "in which control group a helper is born is the starter's: nodeagent/guard/tests/guard/remains.rs; simulated helpers are \
         short",
    ),
    (
        "(c17)",
        "what the guard's process waits for is the kernel's: nodeagent/guard/tests/guard/remains.rs; the simulator has no \
         zombies",
    ),
    (
        "(c18)",
        "what namespaces a machine has is the kernel's: nodeagent/guard/src/selftest.rs; simulated nodes have them",
    ),
];
