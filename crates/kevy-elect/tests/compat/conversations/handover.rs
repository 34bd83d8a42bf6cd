//! Tests of the hand-over from a primary to another member.

use super::table::Table;
use crate::cluster::id;
use kevy_elect::{HandoverRefused, Role};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(10);

#[test]
fn the_target_of_a_handover_becomes_primary_at_once() {
    let mut table = Table::settled(3, 1);
    table.cluster.write(0, 0);
    table.pass(500);
    table.cluster.hand_over(0, 2, LONG);
    let millis = table.until(1_000, |table| table.primary() == Some(2));
    assert!(millis <= 300, "{millis}");
    table.pass(500);
    assert!(table.all_follow(2));
    assert_eq!(table.election(2).epoch().0, 2);
    assert!(table.cluster.sites[0].marks.0.contains_key("handed over"));
}

#[test]
fn a_handover_to_a_lagging_target_times_out_and_the_primary_stays() {
    let mut table = Table::settled(3, 1);
    table.stalled.insert((2, 0));
    table.cluster.write(0, 0);
    table.pass(500);
    table.cluster.hand_over(0, 2, Duration::from_secs(2));
    table.pass(1_000);
    assert_eq!(table.primary(), Some(0));
    assert!(table.cluster.sites[0].quiesced);
    table.pass(1_500);
    assert_eq!(table.primary(), Some(0));
    assert!(!table.cluster.sites[0].quiesced, "writes go on");
    assert_eq!(table.election(0).epoch().0, 1);
}

#[test]
fn a_handover_can_be_aborted_until_the_primary_resigns() {
    let mut table = Table::settled(3, 1);
    table.stalled.insert((2, 0));
    table.cluster.write(0, 0);
    table.pass(500);
    table.cluster.hand_over(0, 2, LONG);
    let now = table.now(0);
    let election = table.cluster.sites[0].election.as_mut().unwrap();
    assert_eq!(
        election.hand_over(&id(1), LONG, now),
        Err(HandoverRefused::Busy)
    );
    assert_eq!(election.abort_handover(), Ok(()));
    assert_eq!(election.abort_handover(), Err(HandoverRefused::Nothing));
    assert!(election.may_acknowledge(now));
}

#[test]
fn a_handover_target_that_dies_is_replaced_by_the_most_up_to_date_member() {
    let mut table = Table::settled(3, 1);
    table.pass(500);
    // The target has all writes, but never hears of the hand-over.
    table.cut.insert((0, 2));
    table.cluster.hand_over(0, 2, LONG);
    table.cluster.crash(2);
    let millis = table.until(8_000, |table| table.primary().is_some());
    assert!(millis <= 5_500, "{millis}");
    assert_eq!(table.primary(), Some(0), "rolled back, in a new epoch");
    assert!(table.election(0).epoch().0 > 1);
}

#[test]
fn only_a_primary_with_a_lease_can_hand_over_and_only_to_others() {
    let mut table = Table::settled(3, 1);
    let ask = |table: &mut Table, member: usize, target: usize| {
        let site = &mut table.cluster.sites[member];
        let now = site.now;
        site.election
            .as_mut()
            .unwrap()
            .hand_over(&id(target), LONG, now)
    };
    assert_eq!(ask(&mut table, 1, 2), Err(HandoverRefused::NotPrimary));
    assert_eq!(ask(&mut table, 0, 0), Err(HandoverRefused::Target));
    assert_eq!(ask(&mut table, 0, 7), Err(HandoverRefused::Target));
    table.cluster.crash(2);
    table.pass(6_000);
    assert_eq!(ask(&mut table, 0, 2), Err(HandoverRefused::Down));
    table.isolate(0);
    table.pass(4_500);
    assert!(matches!(table.election(0).role(), Role::Primary(_)));
    assert_eq!(ask(&mut table, 0, 1), Err(HandoverRefused::NotPrimary));
}

#[test]
fn members_that_have_just_started_take_part_in_a_handover() {
    let mut table = Table::settled(5, 1);
    for member in 1..5 {
        table.restart(member);
    }
    table.pass(500);
    table.cluster.hand_over(0, 2, LONG);
    let millis = table.until(1_000, |table| table.primary() == Some(2));
    assert!(millis <= 300, "{millis}");
}

#[test]
fn an_unreachable_follower_is_not_chosen_as_the_target_of_a_handover() {
    let mut table = Table::settled(3, 1);
    table.isolate(2);
    let since = table.now(0);
    table.pass(500);
    let election = table.election(0);
    assert_eq!(
        election.caught_up_followers(since).collect::<Vec<_>>(),
        [id(1)]
    );
    assert_eq!(election.best_follower(|_| true), Some(id(1)));
}
