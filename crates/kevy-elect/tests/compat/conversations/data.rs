//! Tests of the catch-up between winning an election and accepting writes.

use super::table::Table;
use crate::cluster::id;
use kevy_elect::Role;
use kevy_proto::replication::Epoch;

/// Five members. Four writes are acknowledged, two on each shard: those of shard 0 are on a, b, c, those of shard 1 on a, d, e.
fn scattered() -> Table {
    let mut table = Table::settled(5, 2);
    table.stalled.extend([(1, 1), (2, 1), (3, 0), (4, 0)]);
    for shard in [0, 0, 1, 1] {
        table.cluster.write(0, shard);
    }
    table.pass(500);
    assert_eq!(table.cluster.acknowledged.len(), 4);
    table.cluster.crash(0);
    table.stalled.clear();
    table
}

#[test]
fn an_election_winner_fetches_missing_writes_from_its_voters_before_it_accepts_writes() {
    let mut table = scattered();
    table.fetches = false;
    table.until(8_000, |table| {
        matches!(table.election(1).role(), Role::Elected(_))
    });
    let missing = table.cluster.sites[1].fetching.clone().expect("told");
    assert_eq!(missing.len(), 1);
    assert_eq!(missing[0].shard.0, 1);
    assert_eq!(missing[0].target.offset, 2);
    assert!(missing[0].holders.contains(&id(3)) && missing[0].holders.contains(&id(4)));
    table.pass(2_000);
    assert_eq!(table.primary(), None, "not yet");
    assert_eq!(table.election(2).primary(), None, "and nobody follows");
    table.fetches = true;
    table.pass(500);
    // The simulated cluster has already checked that the new primary has every acknowledged write.
    assert_eq!(table.primary(), Some(1));
    assert!(table.all_follow(1));
}

#[test]
fn a_winner_fetches_from_another_voter_if_its_source_dies() {
    let mut table = scattered();
    table.fetches = false;
    table.until(8_000, |table| {
        matches!(table.election(1).role(), Role::Elected(_))
    });
    table.cluster.crash(4);
    table.pass(6_000);
    table.fetches = true;
    table.pass(500);
    assert_eq!(table.primary(), Some(1));
    assert_eq!(table.cluster.winners.len(), 2, "the same election");
}

#[test]
fn an_election_winner_resigns_if_it_cannot_fetch_writes_that_a_majority_had() {
    let mut table = scattered();
    table.fetches = false;
    table.until(8_000, |table| {
        matches!(table.election(1).role(), Role::Elected(_))
    });
    // Both members with shard 1's writes crash. `b` and `c` are not a majority, and must not accept writes.
    table.cluster.crash(3);
    table.cluster.crash(4);
    table.pass(6_000);
    assert_eq!(table.election(1).role(), &Role::Follower(None));
    table.fetches = true;
    table.pass(20_000);
    assert_eq!(table.primary(), None);
    table.cluster.start(4, &table.options);
    table.until(14_000, |table| table.primary().is_some());
}

#[test]
fn unacknowledged_entries_of_a_dead_voter_do_not_block_the_election() {
    let mut table = Table::settled(5, 1);
    // One entry reaches e alone: it is not acknowledged.
    table.stalled.extend([(1, 0), (2, 0), (3, 0)]);
    table.cluster.write(0, 0);
    table.pass(200);
    assert_eq!(table.cluster.acknowledged.len(), 0);
    table.cluster.crash(0);
    table.stalled.clear();
    // `e` has the newest data, and crashes right after the others have learned its position.
    table.pass(4_000);
    table.cluster.crash(4);
    table.until(20_000, |table| table.primary().is_some());
    assert_eq!(table.primary(), Some(1));
}

#[test]
fn a_deposed_primary_follows_and_discards_what_was_never_acknowledged() {
    let mut table = Table::settled(3, 1);
    table.cluster.write(0, 0);
    table.pass(500);
    table.isolate(0);
    table.cluster.write(0, 0);
    table.until(8_000, |table| table.primary() == Some(1));
    table.cluster.write(1, 0);
    table.pass(500);
    table.cut.clear();
    table.pass(1_000);
    let logs = table
        .cluster
        .sites
        .iter()
        .map(|site| site.shards[0].entries.clone());
    let logs: Vec<_> = logs.collect();
    assert_eq!(logs[0], logs[1]);
    assert_eq!(logs[1], logs[2]);
    assert_eq!(logs[0].len(), 2);
    assert_eq!(table.cluster.acknowledged.len(), 2);
}

#[test]
fn a_member_in_a_newer_epoch_acknowledges_no_writes_of_the_old_primary() {
    let mut table = Table::settled(5, 1);
    // `c` is cut off from the primary `a`, and adopts a higher epoch from a candidate that will not win.
    table.cut.extend([(0, 2), (2, 0)]);
    table.pass(6_000);
    assert!(table.election(2).takes_epoch(Epoch(1)));
    let mut offer = table.said.last().expect("something").clone();
    offer.from = id(4);
    offer.to = id(2);
    offer.message = kevy_proto::election::Message::Offer(kevy_proto::election::Offer {
        epoch: Epoch(2),
        resigned: Epoch(0),
        positions: table.cluster.sites[4].positions(),
    });
    table.cluster.deliver(&offer);
    table.cluster.persist(2);
    assert!(
        !table.election(2).takes_epoch(Epoch(1)),
        "whatever a still sends"
    );
}

/// Marks a member as partially synced, so that its shards are mutually inconsistent, or as consistent again.
fn mix(table: &mut Table, member: usize, is_mixed: bool) {
    let site = &mut table.cluster.sites[member];
    let before = is_mixed.then(|| site.positions());
    let election = site.election.as_mut().expect("it runs");
    election.handle_mixture(before, site.now);
}

#[test]
fn a_partially_synced_member_is_not_elected_but_votes_for_an_up_to_date_one() {
    let mut table = Table::settled(3, 2);
    table.cluster.write(0, 0);
    table.pass(500);
    // By the order of names, b would be elected next.
    mix(&mut table, 1, true);
    table.cluster.crash(0);
    table.until(8_000, |table| table.primary() == Some(2));
}

#[test]
fn an_election_winner_does_not_fetch_missing_writes_from_a_member_with_an_unfinished_full_sync() {
    let mut table = Table::settled(3, 2);
    // c has more entries in total, and lacks a write that b has acknowledged.
    table.stalled.extend([(1, 1), (2, 0)]);
    for shard in [0, 1, 1] {
        table.cluster.write(0, shard);
    }
    table.pass(500);
    mix(&mut table, 1, true);
    table.cluster.crash(0);
    table.stalled.clear();
    table.pass(30_000);
    assert_eq!(table.primary(), None);
    mix(&mut table, 1, false);
    table.until(8_000, |table| table.primary() == Some(2));
}
