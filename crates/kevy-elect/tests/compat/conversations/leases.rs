//! Tests of the lease that allows a primary to acknowledge writes.

use super::table::Table;
use crate::cluster::id;
use kevy_elect::Role;
use kevy_proto::election::{Envelope, Message};
use std::time::Duration;

/// The recorded heartbeat replies that renew the lease of the primary `a`.
fn answers(table: &Table) -> Vec<Envelope> {
    let promise = |message: &Message| matches!(message, Message::Heartbeat(heartbeat) if heartbeat.echo.is_some_and(|echo| echo.promise.is_some()));
    let to_a = table
        .said
        .iter()
        .filter(|said| said.to == id(0) && promise(&said.message));
    to_a.cloned().collect()
}

#[test]
fn the_lease_starts_when_the_heartbeat_was_sent_and_not_when_replies_arrive() {
    let mut table = Table::settled(3, 1);
    table.pass(1_000);
    let answers = answers(&table);
    let fresh = table.election(0).lease_end().expect("a lease");
    table.isolate(0);
    table.pass(2_000);
    assert_eq!(
        table.election(0).lease_end(),
        Some(fresh),
        "nothing is heard"
    );
    // Deliver late duplicates of all heartbeat replies.
    answers
        .iter()
        .for_each(|answer| table.cluster.deliver(answer));
    assert_eq!(table.election(0).lease_end(), Some(fresh));
}

#[test]
fn nobody_is_elected_while_the_old_lease_may_last() {
    let mut table = Table::settled(3, 1);
    // The messages from a are lost, while those to a still arrive.
    table.cut.extend([(0, 1), (0, 2)]);
    let fenced = table.until(5_000, |table| table.primary().is_none());
    assert!((3_800..=4_000).contains(&fenced), "{fenced}");
    let elected = table.until(3_000, |table| table.primary().is_some());
    assert_eq!(table.primary(), Some(1));
    assert!(elected >= 900, "{elected}");
}

/// Each direction has its own connection, so one can fail while the other works.
#[test]
fn a_one_way_loss_of_messages_is_detected() {
    let mut table = Table::settled(3, 1);
    table.pass(1_000);
    let hears = |table: &Table| {
        let (election, now) = (table.election(0), table.now(0));
        (election.is_heard_by(&id(1), now), election.is_down(&id(1)))
    };
    assert_eq!(hears(&table), (true, false));
    // Messages from `a` to `b` are lost, while those from `b` to `a` arrive.
    table.cut.insert((0, 1));
    table.pass(6_000);
    assert_eq!(hears(&table), (false, false));
    table.cut.clear();
    table.pass(1_000);
    assert_eq!(hears(&table), (true, false));
}

#[test]
fn a_restarted_member_waits_out_the_failure_timeout_before_it_stands_for_election() {
    let mut table = Table::settled(5, 1);
    // The primary `a` is cut off. All others restart while its lease lasts, and so forget their promises not to vote.
    table.isolate(0);
    table.pass(3_000);
    for member in [1, 2, 3, 4] {
        table.restart(member);
    }
    let elected = table.until(8_000, |table| {
        (1..5).any(|member| {
            matches!(
                table.election(member).role(),
                Role::Candidate(_) | Role::Elected(_) | Role::Primary(_)
            )
        })
    });
    assert!(elected >= 5_000, "{elected}");
}

#[test]
fn a_primary_without_a_majority_acknowledges_nothing() {
    let mut table = Table::settled(3, 1);
    table.cluster.write(0, 0);
    table.pass(500);
    let before = table.cluster.acknowledged.len();
    assert_eq!(before, 1);
    table.cut.extend([(0, 1), (0, 2), (1, 0), (2, 0)]);
    let end = table.election(0).lease_end().expect("a lease");
    table.pass(4_050);
    assert!(table.now(0) >= end);
    assert!(
        matches!(table.election(0).role(), Role::Primary(_)),
        "it does not know better"
    );
    assert!(
        !table.election(0).may_acknowledge(end),
        "the end is not part of it"
    );
    assert!(
        table
            .election(0)
            .may_acknowledge(kevy_proto::time::Instant::from_nanos(end.nanos - 1))
    );
    table.cluster.write(0, 0);
    table.cluster.acknowledge(0);
    assert_eq!(table.cluster.acknowledged.len(), before);
}

#[test]
fn a_process_pause_does_not_extend_a_lease() {
    let mut table = Table::settled(3, 1);
    let site = &mut table.cluster.sites[0];
    site.now = site.now + Duration::from_secs(8);
    assert!(!table.election(0).may_acknowledge(table.now(0)));
}

#[test]
fn a_primary_in_a_minority_stops_writing_before_the_majority_elects_another() {
    let mut table = Table::settled(5, 1);
    for far in [2, 3, 4] {
        table.cut.extend([(0, far), (1, far), (far, 0), (far, 1)]);
    }
    // The test harness checks at each step that two leases never overlap.
    table.until(8_000, |table| table.primary() == Some(2));
    table.cut.clear();
    table.pass(1_000);
    assert!(table.all_follow(2));
}

#[test]
fn a_primary_that_lost_its_majority_resumes_writes_if_nobody_else_was_elected() {
    let mut table = Table::settled(3, 1);
    table.isolate(0);
    table.isolate(1);
    table.isolate(2);
    table.pass(7_000);
    assert_eq!(table.primary(), None);
    table.cut.clear();
    table.pass(1_000);
    assert!(table.primary().is_some());
    assert_eq!(table.cluster.violation, None);
}

#[test]
fn a_follower_that_cannot_hear_the_primary_does_not_depose_it() {
    let mut table = Table::settled(3, 1);
    // Messages from `a` reach `b` but not `c`.
    table.cut.insert((0, 2));
    table.pass(60_000);
    assert_eq!(table.primary(), Some(0));
    assert_eq!(table.election(0).epoch().0, 1);
    assert_eq!(table.election(2).primary(), None);
}

#[test]
fn a_member_that_was_cut_off_deposes_nobody_when_it_is_back() {
    let mut table = Table::settled(3, 1);
    table.isolate(2);
    table.pass(60_000);
    table.cut.clear();
    table.pass(1_000);
    assert_eq!(table.primary(), Some(0));
    assert_eq!(table.election(0).epoch().0, 1);
    assert!(table.all_follow(0));
}

#[test]
fn a_follower_also_tracks_whether_a_majority_receives_its_heartbeats() {
    let mut table = Table::settled(3, 1);
    table.pass(1_000);
    let until = table.election(2).heard_by_majority_until().expect("heard");
    assert!(until > table.now(2) + Duration::from_secs(3));
    table.isolate(2);
    table.pass(5_000);
    assert_eq!(table.election(2).heard_by_majority_until(), Some(until));
    assert!(until < table.now(2));
}
