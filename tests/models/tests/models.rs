//! Searches all models to the last state. With every rule nothing breaks; without any one of them something does.
//! Prints the number of states, and with `--nocapture` the shortest run that each missing rule allows.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use models::fence::{self, Fence};
use models::handover::{self, Handover};
use models::lease::{self, Change, Lease};
use models::live::{self, Live};
use models::mirror::{self, Mirror};
use models::pause::{self, Pause};
use models::san::{self, San};
use models::{Alike, RuleSet, Rules, exhaust, refute};
use stateright::Model;

/// Checks that every reachable state keeps every invariant, and that everything that should be possible is.
#[track_caller]
fn holds<M>(what: &str, model: M, alike: Option<Alike<M>>)
where
    M: Model + Clone + Send + Sync + 'static,
    M::State: Clone + Debug + PartialEq + Hash + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let searched = exhaust(model, alike);
    println!("{what}: {} states, depth {}, {:.1?}", searched.states, searched.depth, began.elapsed());
    if let Some((name, run)) = searched.broken.into_iter().next() {
        let end = run.last_state().clone();
        panic!("{what} breaks {name}: {:#?}, which ends in {end:?}", run.into_actions());
    }
    assert!(searched.unseen.is_empty(), "{what}: never seen: {:?}", searched.unseen);
}

/// Checks that the invariant `breaks` breaks without the rules `left_out`.
fn bites<M, R>(what: &str, left_out: &[R], model: M, breaks: &'static str) -> Result<(), String>
where
    R: Rules,
    M: Model + Clone + Send + Sync + 'static,
    M::State: Clone + Debug + PartialEq + Hash + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let searched = refute(model, breaks);
    println!("{what} without {left_out:?}: {} states, {:.1?}", searched.states, began.elapsed());
    let Some((_, run)) = searched.broken.into_iter().find(|(name, _)| *name == breaks) else {
        return Err(format!("{what}: {breaks} holds without {left_out:?}"));
    };
    for (at, step) in run.into_actions().iter().enumerate() {
        println!("    {:>2} {step:?}", at + 1);
    }
    Ok(())
}

/// Checks that every rule of the model is left out in some case, and that every case breaks something.
#[track_caller]
fn every_rule_bites<R: Rules + PartialEq>(cases: Vec<(Vec<R>, Result<(), String>)>) {
    let idle: Vec<&R> = R::ALL.iter().filter(|rule| !cases.iter().any(|(rules, _)| rules.contains(*rule))).collect();
    let blunt: Vec<&String> = cases.iter().filter_map(|(_, result)| result.as_ref().err()).collect();
    assert!(idle.is_empty() && blunt.is_empty(), "never left out: {idle:?}; {blunt:#?}");
}

// ---- The lease ----

/// Three members that stay, one election, one restart.
const STILL: Lease = Lease {
    rules: RuleSet::all(),
    change: Change::None,
    elections: 1,
    restarts: 1,
    heartbeats: u8::MAX,
    length: 2,
    kill: 1,
    drift: 1,
    slow_disks: false,
    late_replies: false,
    liveness: false,
};

/// One tick of lease, nothing to kill, no drift. For cases about order rather than about lengths.
const BRIEF: Lease = Lease { elections: 0, restarts: 0, heartbeats: 2, length: 1, kill: 0, drift: 0, ..STILL };
const MEMBERS: Lease = Lease { change: Change::Members, ..BRIEF };

#[test]
fn a_lease_is_over_before_its_receipt() {
    holds("lease, members that stay", STILL, Some(lease::alike));
}

#[test]
fn a_lease_is_over_before_its_receipt_where_replies_and_disks_are_slow() {
    let slow = Lease { slow_disks: true, late_replies: true, elections: 0, heartbeats: 3, ..STILL };
    holds("lease, slow disks and replies", slow, Some(lease::alike));
}

#[test]
fn a_lease_is_over_before_its_receipt_while_members_change() {
    holds("lease, members change", Lease { length: 2, ..MEMBERS }, Some(lease::alike_but_one));
}

#[test]
#[ignore = "tests/group models"]
fn a_lease_is_over_before_its_receipt_while_members_change_and_restart() {
    holds("lease, members change and restart", Lease { restarts: 1, ..MEMBERS }, Some(lease::alike_but_one));
}

#[test]
fn a_lease_is_over_before_its_receipt_while_terms_change() {
    let terms = |change, elections| Lease { change, elections, restarts: 1, ..BRIEF };
    holds("lease, longer terms, one election", terms(Change::LongerTerms, 1), Some(lease::alike));
    holds("lease, shorter terms", terms(Change::ShorterTerms, 0), Some(lease::alike));
}

#[test]
#[ignore = "tests/group models"]
fn an_open_fencing_and_a_joint_membership_end() {
    let open = Lease { elections: 1, heartbeats: 0, liveness: true, ..MEMBERS };
    holds("lease ends", open, Some(lease::alike_but_one));
}

/// Rules that a second rule covers as well, the wait of the young membership or the refusal. Only without both
/// something breaks.
#[test]
fn some_rules_of_the_lease_are_held_twice() {
    use lease::Rule::*;
    let spare = |rule, bounds: Lease, alike| {
        let model = Lease { rules: bounds.rules.without(rule), ..bounds };
        holds(&format!("lease without {rule:?}"), model, Some(alike));
    };
    spare(UnknownFromVoting, Lease { length: 2, ..MEMBERS }, lease::alike_but_one);
    spare(ChangeAppliedFirst, Lease { length: 2, ..MEMBERS }, lease::alike_but_one);
    spare(QuestionAfterCommit, Lease { elections: 2, ..BRIEF }, lease::alike);
    spare(AnswerNamesFencing, Lease { elections: 2, ..BRIEF }, lease::alike);
}

#[test]
#[ignore = "tests/group models"]
fn further_bounds_of_the_lease() {
    let shorter = Lease { change: Change::ShorterTerms, elections: 1, restarts: 1, ..BRIEF };
    holds("lease, shorter terms, one election", shorter, Some(lease::alike));
    holds("lease, members change, one election", Lease { elections: 1, ..MEMBERS }, Some(lease::alike_but_one));
}

#[test]
#[ignore = "tests/group models"]
fn each_rule_of_the_lease_is_needed() {
    use lease::Rule::*;
    let without = |rules: &[lease::Rule], bounds: Lease, breaks| {
        let model = Lease { rules: rules.iter().fold(bounds.rules, |set, rule| set.without(*rule)), ..bounds };
        (rules.to_vec(), bites("lease", rules, model, breaks))
    };
    let longer = Lease { change: Change::LongerTerms, restarts: 1, ..BRIEF };
    let shorter = Lease { change: Change::ShorterTerms, restarts: 1, ..BRIEF };
    let members = Lease { length: 2, ..MEMBERS };
    let raft = Lease { elections: 1, restarts: 1, heartbeats: 0, ..MEMBERS };
    let open = Lease { elections: 1, heartbeats: 0, liveness: true, ..MEMBERS };
    every_rule_bites(vec![
        without(&[Refusal], BRIEF, "NoAckAfterFencing"),
        without(&[Refusal], BRIEF, "FenceAfterLease"),
        without(&[RefusalBeforeAnswer], BRIEF, "FenceAfterLease"),
        without(&[RefusalDurable], Lease { slow_disks: true, restarts: 1, ..BRIEF }, "FenceAfterLease"),
        without(&[QuestionAfterCommit, AnswerNamesFencing], Lease { elections: 2, ..BRIEF }, "FenceAfterLease"),
        without(&[CaughtUpAfterRestart], longer, "FenceAfterLease"),
        without(&[UnknownFromStart], Lease { restarts: 1, ..BRIEF }, "FenceAfterLease"),
        without(&[UnknownByLongestTerms], shorter, "FenceAfterLease"),
        without(&[WaitCoversKill], Lease { kill: 1, ..BRIEF }, "FenceAfterLease"),
        without(&[WaitCoversDrift], Lease { drift: 1, ..BRIEF }, "FenceAfterLease"),
        without(&[CountedFromSend], Lease { length: 2, heartbeats: 3, late_replies: true, ..BRIEF }, "FenceAfterLease"),
        without(&[Majority], BRIEF, "FenceAfterLease"),
        without(&[LearnersDoNotCount], MEMBERS, "FenceAfterLease"),
        without(&[OneMembership], members, "FenceAfterLease"),
        without(&[MembershipBeneathSnapshot], members, "FenceAfterLease"),
        without(&[YoungMembershipWaits], members, "FenceAfterLease"),
        without(&[CommitWithEntries], raft, "AckDurable"),
        without(&[TermsTightenedFirst], shorter, "FenceAfterLease"),
        without(&[WhoeverLeadsFinishes], open, "NoWedge"),
        without(&[WhoeverLeadsLeavesJoint], open, "NoWedge"),
        without(&[YoungMembershipWaits, UnknownFromVoting, ChangeAppliedFirst], MEMBERS, "FenceAfterLease"),
    ]);
}

// ---- The handover ----

const MOVE: Handover = Handover {
    rules: RuleSet::all(),
    keep: false,
    clone: false,
    placed: true,
    moves: 1,
    faults: 1,
    incarnations: 4,
    epochs: 3,
    late_words: true,
    liveness: false,
};
/// The container is not placed yet and nothing moves. For cases about registrations and late messages.
const PLACE: Handover = Handover { placed: false, moves: 0, incarnations: 4, epochs: 3, ..MOVE };

#[test]
fn one_machine_at_most_runs_it() {
    holds("handover, one fault", MOVE, None);
}

#[test]
fn one_machine_at_most_runs_it_after_two_faults() {
    holds("handover, two faults, no late word", Handover { faults: 2, late_words: false, ..MOVE }, None);
}

#[test]
fn one_machine_at_most_runs_it_where_it_is_kept() {
    holds("handover, kept", Handover { keep: true, epochs: 2, ..MOVE }, None);
}

#[test]
fn one_machine_at_most_runs_it_beside_a_clone() {
    let beside = Handover { clone: true, moves: 0, epochs: 2, ..MOVE };
    holds("handover, a clone and a late word", Handover { faults: 0, ..beside }, None);
    holds("handover, a clone and a fault", Handover { late_words: false, incarnations: 5, ..beside }, None);
}

#[test]
fn every_handover_ends() {
    holds("handover ends", Handover { epochs: 2, liveness: true, ..MOVE }, None);
    holds("handover ends, kept", Handover { epochs: 2, keep: true, late_words: false, liveness: true, ..MOVE }, None);
}

#[test]
#[ignore = "tests/group models"]
fn further_bounds_of_the_handover() {
    holds("handover, two faults", Handover { faults: 2, epochs: 2, incarnations: 3, ..MOVE }, None);
    holds("handover, kept, two faults", Handover { faults: 2, keep: true, late_words: false, ..MOVE }, None);
}

/// Revision, incarnation and the list of closed epochs each stop a late desired set. Something breaks only without
/// several of them.
#[test]
fn some_rules_of_the_handover_are_held_twice() {
    use handover::Rule::*;
    for rule in [SetOfIncarnation, SetNotOlder, NeverSeenIsClosed] {
        let model = Handover { rules: MOVE.rules.without(rule), epochs: 2, ..MOVE };
        holds(&format!("handover without {rule:?}"), model, None);
    }
}

#[test]
fn each_rule_of_the_handover_is_needed() {
    use handover::Rule::*;
    let without = |rules: &[handover::Rule], bounds: Handover, breaks| {
        let model = Handover { rules: rules.iter().fold(bounds.rules, |set, rule| set.without(*rule)), ..bounds };
        (rules.to_vec(), bites("handover", rules, model, breaks))
    };
    let two = Handover { faults: 2, ..PLACE };
    let kept = Handover { keep: true, moves: 0, ..MOVE };
    let ends = Handover { epochs: 2, late_words: false, liveness: true, ..MOVE };
    every_rule_bites(vec![
        without(&[LatchedBeforeSaid], PLACE, "SingleRunner"),
        without(&[LatchKept], Handover { incarnations: 2, ..two }, "SingleRunner"),
        without(&[RegistrationNamesEnded], PLACE, "SingleRunner"),
        without(&[OtherBootWaits], Handover { clone: true, ..kept }, "SingleRunner"),
        without(&[EmptyIsSeen], kept, "SingleRunner"),
        without(&[PolicyOfEpoch], kept, "SingleRunner"),
        without(&[SetOfIncarnation, SetNotOlder], PLACE, "SingleRunner"),
        without(&[NeverSeenIsClosed, SetNotOlder], Handover { moves: 1, ..PLACE }, "SingleRunner"),
        without(&[PreparedWithoutMount], MOVE, "SingleMount"),
        without(&[GoneBeforeSaid], MOVE, "SingleRunner"),
        without(&[ClosedKept], Handover { faults: 2, moves: 0, ..MOVE }, "SingleRunner"),
        without(&[ClosedNeverStarts], MOVE, "SingleRunner"),
        without(&[EpochRises], MOVE, "EpochMonotone"),
        without(&[ReceiptBeforeMove], MOVE, "SingleRunner"),
        without(&[ReportNamesEpoch], Handover { moves: 0, ..MOVE }, "SingleRunner"),
        without(&[StartsUnderLease], Handover { incarnations: 3, ..two }, "SingleRunner"),
        without(&[LostTargetGoesBack], ends, "NoWedge"),
        without(&[KeptIsAdopted], Handover { keep: true, ..ends }, "NoWedge"),
    ]);
}

// ---- The live migration ----

const LIVE: Live = Live { rules: RuleSet::all(), attempts: 2, faults: 2, epochs: 4 };

#[test]
fn saved_memory_is_resumed_once_and_lost_only_by_a_fault() {
    holds("live move, two faults", LIVE, None);
}

#[test]
#[ignore = "tests/group models"]
fn further_bounds_of_the_live_move() {
    holds("live move, three faults", Live { attempts: 3, faults: 3, epochs: 5, ..LIVE }, None);
}

#[test]
fn each_rule_of_the_live_move_is_needed() {
    use live::Rule::*;
    let without = |rule: live::Rule, breaks| {
        (vec![rule], bites("live move", &[rule], Live { rules: LIVE.rules.without(rule), ..LIVE }, breaks))
    };
    every_rule_bites(vec![
        without(KilledAfterConfirmation, "MemoryKept"),
        without(KilledWhileFrozen, "MemoryOnce"),
        without(ClosedAfterUnmount, "SingleMount"),
        without(ReportNamesAttempt, "MemoryKept"),
        without(OnlyTheKillGivesMemory, "MemoryOnce"),
        without(FenceVoidsMemory, "MemoryOnce"),
        without(LateErrorVoidsMemory, "MemoryOnce"),
    ]);
}

// ---- The fence of images ----

const FENCE: Fence = Fence { rules: RuleSet::all(), epochs: 4 };

#[test]
fn no_late_write_reaches_an_image() {
    holds("fence", FENCE, None);
}

#[test]
fn each_rule_of_the_fence_is_needed() {
    use fence::Rule::*;
    let without = |rule: fence::Rule, breaks| {
        (vec![rule], bites("fence", &[rule], Fence { rules: FENCE.rules.without(rule), ..FENCE }, breaks))
    };
    every_rule_bites(vec![
        without(OwnerOfItsOwn, "NoLateWrite"),
        without(ClaimReadAgain, "NoLateWrite"),
        without(OpenedAsOwner, "NoLateWrite"),
        without(NoDiscards, "NoLateWrite"),
        without(AbandonedOnlyIfFenced, "NoLateWrite"),
        without(KilledBeforeAbandoned, "SingleRunner"),
        without(UnpluggedBeforeAbandoned, "SingleAddress"),
    ]);
}

// ---- Pauses ----

#[test]
fn frozen_copy_never_runs_after_its_successor() {
    holds("pause", Pause { rules: RuleSet::all() }, None);
}

#[test]
fn each_rule_of_the_pause_is_needed() {
    let without = |rule: &pause::Rule| {
        (vec![*rule], bites("pause", &[*rule], Pause { rules: RuleSet::all().without(*rule) }, "SingleRunner"))
    };
    every_rule_bites(pause::Rule::ALL.iter().map(without).collect());
}

// ---- Mirrored disks ----

#[test]
fn no_stale_copy_is_promoted() {
    holds("mirror", Mirror { rules: RuleSet::all(), leaves: false }, None);
}

#[test]
#[ignore = "tests/group models"]
fn no_stale_copy_is_promoted_when_copies_leave() {
    holds("mirror with seals", Mirror { rules: RuleSet::all(), leaves: true }, None);
}

#[test]
fn each_rule_of_the_mirror_is_needed() {
    use mirror::Rule::*;
    let without = |rule: mirror::Rule, breaks| {
        let leaves = matches!(rule, SealEndsBeforeConnect | ReleasedBeforeParting | ReleaseNeedsEqualCopies);
        (vec![rule], bites("mirror", &[rule], Mirror { rules: RuleSet::all().without(rule), leaves }, breaks))
    };
    every_rule_bites(vec![
        without(OnlyCurrentIsPromoted, "NoStalePrimary"),
        without(AloneOnlyInOpenEpoch, "HolderStaysCurrent"),
        without(WaitsForAlone, "NoStalePrimary"),
        without(DisconnectsBeforeAlone, "NoStalePrimary"),
        without(AloneChecksVersion, "NoStalePrimary"),
        without(UpToDateWhileOpen, "NoStalePrimary"),
        without(OpenedBeforeConnect, "NoStalePrimary"),
        without(NewSecretAfterAlone, "NoStalePrimary"),
        without(RejoinedChecksVersion, "NoStalePrimary"),
        without(LoserFailsItsWrites, "NoStalePrimary"),
        without(OnlyStaleDiscards, "OneCopyHasAll"),
        without(SealEndsBeforeConnect, "NoStalePrimary"),
        without(ReleasedBeforeParting, "NoStalePrimary"),
        without(ReleaseNeedsEqualCopies, "OneCopyHasAll"),
    ]);
}

// ---- A SAN ----

#[test]
fn no_write_lands_on_a_san_after_a_takeover() {
    holds("SAN", San { rules: RuleSet::all(), aborts_writes: false }, None);
    holds("SAN whose array aborts writes", San { rules: RuleSet::all(), aborts_writes: true }, None);
}

#[test]
fn each_rule_of_the_san_is_needed() {
    let without = |rule: &san::Rule| {
        let breaks = if *rule == san::Rule::OnlyRevokedKeysPreempted { "LiveKeyStays" } else { "NoLateWrite" };
        (
            vec![*rule],
            bites("SAN", &[*rule], San { rules: RuleSet::all().without(*rule), aborts_writes: false }, breaks),
        )
    };
    every_rule_bites(san::Rule::ALL.iter().map(without).collect());
}
