//! Dates follow the wall clocks of a majority, and the time that measures durations never goes back.

use crate::harness::*;

const TEN_YEARS_MS: u64 = 315_576_000_000;
const ALL: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// Returns by how many seconds the time and the date of a new entry are ahead of the true date.
fn ahead(harness: &mut Harness) -> (i64, i64) {
    harness.propose(Command::Settle);
    let leader = harness.leader();
    let state = harness.members[&leader].state().expect("it leads");
    let seconds = |time: WallTime| (time.0 as i64 - (harness.now.0 / 1_000_000) as i64 + 500).div_euclid(1_000);
    (seconds(state.clock()), seconds(state.date(state.clock())))
}

fn set_clocks(harness: &mut Harness, members: &[MemberId], ahead_ms: u64) {
    harness.clocks_ahead = members.iter().map(|id| (*id, ahead_ms)).collect();
    harness.run(Span::seconds(20));
}

fn lead(harness: &mut Harness, next: MemberId) {
    let leader = harness.leader();
    harness.next += 1;
    harness.input(leader, Input::TransferLeader { ticket: Ticket(harness.next), to: Some(next) });
    harness.run(Span::seconds(1));
}

#[test]
fn one_wrong_clock_moves_nothing_whoever_leads_and_whoever_is_away() {
    let mut harness = Harness::new(&[1, 2, 3]);
    set_clocks(&mut harness, &ALL[..1], TEN_YEARS_MS);
    for next in ALL.into_iter().rev() {
        lead(&mut harness, next);
        assert_eq!(ahead(&mut harness), (0, 0));
    }
    harness.cut.insert(ALL[2]);
    harness.run(Span::seconds(30));
    assert_eq!(ahead(&mut harness), (0, 0), "one clock against one");
}

/// Budgets and the lives of tokens depend on the time. If it went back or stood still, they would last ten years longer.
#[test]
fn dates_come_back_from_the_future_and_time_goes_on() {
    let mut harness = Harness::new(&[1, 2, 3]);
    set_clocks(&mut harness, &ALL, TEN_YEARS_MS);
    let (future, _) = ahead(&mut harness);
    assert_eq!(future, (TEN_YEARS_MS / 1_000) as i64);
    set_clocks(&mut harness, &[], 0);
    for next in ALL {
        lead(&mut harness, next);
        harness.run(Span::seconds(10));
        assert_eq!(ahead(&mut harness), (future, 0));
    }
    // A day without power counts as a day.
    harness.now = harness.now + Span::seconds(86_400);
    ALL.into_iter().for_each(|id| harness.restart(id));
    harness.run(Span::seconds(10));
    assert_eq!(ahead(&mut harness), (future, 0));
}

#[test]
fn majority_that_was_behind_for_a_while_ends_no_token() {
    let mut harness = Harness::new(&[1, 2, 3]);
    set_clocks(&mut harness, &ALL, TEN_YEARS_MS);
    let right = ahead(&mut harness);
    set_clocks(&mut harness, &[], 0);
    set_clocks(&mut harness, &ALL, TEN_YEARS_MS);
    assert_eq!(ahead(&mut harness), right);
}

#[test]
fn clocks_that_were_behind_and_are_corrected_while_the_cluster_is_off_end_no_token() {
    let mut harness = Harness::new(&[1, 2, 3]);
    set_clocks(&mut harness, &ALL, TEN_YEARS_MS);
    let right = ahead(&mut harness);
    set_clocks(&mut harness, &[], 0);
    harness.clocks_ahead = ALL.into_iter().map(|id| (id, TEN_YEARS_MS)).collect();
    ALL.into_iter().for_each(|id| harness.restart(id));
    harness.run(Span::seconds(20));
    assert_eq!(ahead(&mut harness), right);
}
