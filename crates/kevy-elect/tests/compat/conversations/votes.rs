//! Tests of granting, refusing and persisting votes.

use super::table::Table;
use crate::cluster::site::Entry;
use crate::cluster::{config, id};
use kevy_elect::{Effect, Election, Memory, Role};
use kevy_proto::election::{
    Accept, Ballot, Envelope, Heartbeat, Message, Offer, Positions, Refusal, ShardPosition,
    Standing, Vote,
};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use std::time::Duration;

fn offer(table: &Table, from: usize, to: usize, epoch: u64, offset: u64) -> Envelope {
    let shard = ShardPosition {
        epoch: Epoch(1),
        offset,
    };
    Envelope {
        from: id(from),
        to: id(to),
        table: config(0, &table.options).membership.checksum(),
        message: Message::Offer(Offer {
            epoch: Epoch(epoch),
            resigned: Epoch(0),
            positions: Positions::new(vec![shard]).expect("a shard"),
        }),
    }
}

/// Delivers a vote request, and returns the receiver's reply.
fn answer(table: &mut Table, envelope: &Envelope) -> Message {
    table.cluster.note(envelope);
    table.cluster.deliver(envelope);
    let to = crate::cluster::index_of(envelope.to);
    table.cluster.persist(to);
    let said = table.cluster.messages(to);
    let answer = said.into_iter().find(|said| said.to == envelope.from);
    answer.expect("an answer").message
}

fn refusal(message: &Message) -> Option<(Refusal, Epoch)> {
    let Message::Refuse(refuse) = message else {
        return None;
    };
    Some((refuse.reason, refuse.epoch))
}

/// Three members whose primary `a` has crashed. `b` is free to vote again, but is not a candidate yet.
fn free() -> Table {
    let mut table = Table::settled(3, 1);
    table.cluster.write(0, 0);
    table.pass(1_000);
    table.cluster.crash(0);
    table.isolate(1);
    table.pass(6_000);
    table
}

#[test]
fn a_new_cluster_has_one_primary() {
    let mut table = Table::new(3, 1);
    let millis = table.until(8_000, |table| table.primary().is_some());
    assert!((5_000..6_000).contains(&millis), "{millis}");
    table.pass(1_000);
    assert!(table.all_follow(0));
}

#[test]
fn a_vote_is_durable_before_it_is_sent() {
    let mut table = free();
    let envelope = offer(&table, 2, 1, 2, 9);
    table.cluster.deliver(&envelope);
    assert_eq!(table.cluster.messages(1), [], "not yet");
    table.cluster.persist(1);
    let vote = Vote::For(id(2));
    assert_eq!(
        table.cluster.sites[1].disk.map(|ballot| ballot.vote),
        Some(vote)
    );
    let said = table.cluster.messages(1);
    assert!(matches!(&said[0].message, Message::Accept(accept) if accept.epoch == Epoch(2)));
}

#[test]
fn a_member_votes_once_per_epoch_even_across_restarts() {
    let mut table = free();
    let first = offer(&table, 2, 1, 2, 9);
    assert!(matches!(answer(&mut table, &first), Message::Accept(_)));
    let other = offer(&table, 0, 1, 2, 9);
    assert_eq!(
        refusal(&answer(&mut table, &other)),
        Some((Refusal::Voted, Epoch(2)))
    );
    table.restart(1);
    table.pass(6_000);
    assert_eq!(
        refusal(&answer(&mut table, &other)),
        Some((Refusal::Voted, Epoch(2)))
    );
    assert!(
        matches!(answer(&mut table, &first), Message::Accept(_)),
        "said again"
    );
}

#[test]
fn a_member_that_lost_its_disk_does_not_vote_until_it_learns_the_epoch() {
    let mut table = Table::settled(3, 1);
    table.cluster.crash(1);
    table.cluster.wipe(1, &table.options);
    table.cluster.start(1, &table.options);
    // `b` cannot reach `c`, and hearing from `a` alone is not enough to learn the epoch.
    table.cut.extend([(2, 1), (1, 2)]);
    table.pass(9_000);
    assert_eq!(table.election(1).ballot(), None);
    let envelope = offer(&table, 2, 1, 7, 9);
    assert_eq!(
        refusal(&answer(&mut table, &envelope)),
        Some((Refusal::Blank, Epoch(0)))
    );
    table.cut.clear();
    table.pass(1_000);
    assert_eq!(table.ballot(1).epoch, Epoch(1));
    assert_eq!(table.ballot(1).vote, Vote::Unknown);
    assert_eq!(table.election(1).primary(), Some(id(0)));
}

#[test]
fn a_member_that_lost_its_disk_does_not_vote_until_it_has_resynced() {
    let mut table = Table::settled(3, 1);
    table.cluster.write(0, 0);
    table.cluster.crash(1);
    table.cluster.wipe(1, &table.options);
    table.cluster.start(1, &table.options);
    table.stalled.insert((1, 0));
    table.pass(7_000);
    assert!(table.ballot(1).hollow);
    // Only `a` and `c` have the entry. When `a` dies, `b` has not caught up, so its vote must not complete a majority.
    table.cluster.crash(0);
    table.pass(20_000);
    assert_eq!(table.primary(), None, "c alone is no majority");
    table.stalled.clear();
    table.cluster.start(0, &table.options);
    table.pass(12_000);
    assert!(table.primary().is_some());
    assert!(!table.ballot(1).hollow);
}

#[test]
fn empty_members_wait_for_a_member_with_data_only_if_an_elected_primary_wrote_that_data() {
    for (epoch, waits) in [(Epoch(0), false), (Epoch(1), true)] {
        let mut table = Table::new(3, 1);
        table.stalled.extend([(1, 0), (2, 0)]);
        table.until(8_000, |table| table.primary() == Some(0));
        // Keep the empty members from standing for election, as their servers would.
        for site in &mut table.cluster.sites[1..] {
            let election = site.election.as_mut().expect("it is up");
            election.hold_bootstrap(true, site.now);
        }
        table.cluster.crash(0);
        table.cluster.wipe(0, &table.options);
        let shard = &mut table.cluster.sites[0].shards[0];
        shard.branch = epoch;
        shard.entries.push(Entry { epoch, value: 0 });
        table.cluster.start(0, &table.options);
        table.until(8_000, |table| table.election(0).ballot().is_some());
        table.pass(1_000);
        assert!(table.ballot(0).hollow);
        assert_eq!(table.election(2).may_lack_first_entries(), waits);
    }
}

#[test]
fn a_member_that_lost_its_disk_completes_its_resync_under_constant_writes() {
    let mut table = Table::settled(3, 1);
    table.cluster.crash(1);
    table.cluster.wipe(1, &table.options);
    table.cluster.start(1, &table.options);
    for _ in 0..160 {
        table.cluster.write(0, 0);
        table.pass(50);
    }
    assert!(!table.ballot(1).hollow);
    table.cluster.crash(0);
    table.pass(12_000);
    assert!(table.primary().is_some());
}

#[test]
fn no_vote_for_a_candidate_that_is_behind() {
    let mut table = free();
    let behind = offer(&table, 2, 1, 2, 0);
    assert_eq!(
        refusal(&answer(&mut table, &behind)),
        Some((Refusal::Behind, Epoch(2)))
    );
    let equal = offer(&table, 2, 1, 3, 1);
    assert!(matches!(answer(&mut table, &equal), Message::Accept(_)));
}

#[test]
fn a_vote_is_refused_if_the_voter_gets_ahead_of_the_candidate_while_persisting_the_vote() {
    let mut table = free();
    let equal = offer(&table, 2, 1, 2, 1);
    table.cluster.deliver(&equal);
    // One more entry of the old primary was on its way when the stream was stopped.
    let entry = table.cluster.sites[1].shards[0].entries[0];
    table.cluster.sites[1].shards[0].entries.push(entry);
    table.cluster.persist(1);
    let said = table.cluster.messages(1);
    assert_eq!(refusal(&said[0].message), Some((Refusal::Behind, Epoch(2))));
    // The stored vote names the candidate, but a repeated request is still refused.
    assert_eq!(
        refusal(&answer(&mut table, &equal)),
        Some((Refusal::Behind, Epoch(2)))
    );
}

#[test]
fn a_stale_vote_request_is_refused_with_the_current_epoch_and_the_next_primary_has_a_higher_one() {
    let mut table = free();
    let first = offer(&table, 2, 1, 9, 9);
    assert!(matches!(answer(&mut table, &first), Message::Accept(_)));
    let stale = offer(&table, 2, 1, 3, 9);
    assert_eq!(
        refusal(&answer(&mut table, &stale)),
        Some((Refusal::Stale, Epoch(9)))
    );
    table.cut.clear();
    table.pass(8_000);
    let primary = table.primary().expect("one");
    assert!(table.election(primary).epoch() > Epoch(9));
}

#[test]
fn a_dead_primary_is_replaced_soon() {
    for members in [3, 5] {
        let mut table = Table::settled(members, 1);
        table.cluster.crash(0);
        let millis = table.until(8_000, |table| table.primary().is_some());
        assert!(millis <= 5_500, "{millis}");
        assert_eq!(
            table.primary(),
            Some(1),
            "the smallest name of those that are equal"
        );
        table.pass(500);
        assert!(table.all_follow(1));
    }
}

#[test]
fn another_member_is_elected_if_all_messages_from_the_most_up_to_date_one_are_lost() {
    let mut table = Table::settled(5, 1);
    table.cluster.write(0, 0);
    table.stalled.extend([(2, 0), (3, 0), (4, 0)]);
    table.pass(500);
    table.cluster.crash(0);
    // `b` has the newest data and receives all messages, but its own are lost.
    table.cut.extend((0..5).map(|other| (1, other)));
    // `b` hears that the others could vote, so they wait for it as a candidate until it counts as down.
    table.until(14_000, |table| table.primary().is_some());
    assert_eq!(table.primary(), Some(2));
}

#[test]
fn a_quorum_counts_all_configured_members() {
    let mut table = Table::settled(5, 1);
    for member in [0, 1, 2] {
        table.cluster.crash(member);
    }
    table.pass(60_000);
    assert_eq!(table.primary(), None, "two of five");
    assert!(table.election(3).is_down(&id(0)));
    assert_eq!(table.election(3).down().count(), 3);
    table.cluster.start(2, &table.options);
    table.until(14_000, |table| table.primary().is_some());
}

#[test]
fn a_message_from_an_older_epoch_is_ignored_and_answered_with_the_current_epoch() {
    let mut table = Table::settled(3, 1);
    table.isolate(0);
    table.pass(7_000);
    assert_eq!(table.primary(), Some(1));
    let before = table.cluster.sites[2].election.clone();
    let from_old = table.said.iter().rfind(|said| {
        let heartbeat = matches!(
            &said.message,
            Message::Heartbeat(Heartbeat {
                standing: Standing::Primary,
                ..
            })
        );
        heartbeat && (said.from, said.to) == (id(0), id(2))
    });
    let from_old = from_old.expect("it says so still").clone();
    assert_eq!(from_old.message.epoch(), Epoch(1));
    table.cluster.deliver(&from_old);
    let said = table.cluster.messages(2);
    let answer = said
        .iter()
        .find(|said| said.to == id(0))
        .expect("an answer");
    assert_eq!(answer.message.epoch(), Epoch(2));
    let after = table.cluster.sites[2].election.clone();
    let (before, after) = (before.unwrap(), after.unwrap());
    assert_eq!(
        (before.role(), before.ballot()),
        (after.role(), after.ballot())
    );
    table.cluster.deliver(answer);
    assert_eq!(table.election(0).epoch(), Epoch(2));
    assert!(matches!(table.election(0).role(), Role::Follower(_)));
}

#[test]
fn a_vote_of_an_earlier_candidacy_does_not_count() {
    let mut table = Table::settled(3, 1);
    table.cluster.crash(0);
    table.cut.insert((2, 1));
    table.cut.insert((1, 2));
    table.pass(4_000);
    table.cut.clear();
    table.until(3_000, |table| {
        matches!(table.election(1).role(), Role::Candidate(_)) || table.primary() == Some(1)
    });
    // The election is decided by now. A late vote from `c` for the previous epoch must change nothing.
    let epoch = table.election(1).epoch();
    let again = Envelope {
        from: id(2),
        to: id(1),
        table: config(0, &table.options).membership.checksum(),
        message: Message::Accept(Accept {
            epoch: Epoch(epoch.0 - 1),
            positions: Positions::empty(1),
        }),
    };
    let before = table.cluster.sites[1]
        .election
        .clone()
        .map(|election| election.role().clone());
    table.cluster.deliver(&again);
    assert_eq!(before.as_ref(), Some(table.election(1).role()));
}

#[test]
fn all_members_agree_on_the_primary_after_a_partition_heals() {
    let mut table = Table::settled(5, 1);
    table.isolate(0);
    table.isolate(4);
    table.pass(12_000);
    table.cut.clear();
    table.pass(3_000);
    let primary = table.primary().expect("one");
    assert!(table.all_follow(primary));
}

#[test]
fn a_flood_of_vote_requests_queues_a_bounded_number_of_replies_and_actions() {
    let mut table = Table::settled(3, 1);
    let now = table.now(1);
    let mut election = Election::new(
        config(1, &table.options),
        Memory::Ballot(Ballot::default()),
        Positions::empty(1),
        1,
        now,
    );
    for epoch in 1..10_000 {
        let envelope = offer(&table, 2, 1, epoch, 9);
        election.handle_message(&envelope, now + Duration::from_secs(6));
    }
    let effects = std::iter::from_fn(|| election.poll_effect()).count();
    assert!(effects <= kevy_elect::MAX_QUEUED_EFFECTS + 8, "{effects}");
    let said = table.cluster.messages(1).len();
    assert!(said <= 2, "one of a kind for each member: {said}");
}

#[test]
fn a_single_member_elects_itself() {
    let mut table = Table::new(1, 1);
    let millis = table.until(8_000, |table| table.primary() == Some(0));
    assert!((5_000..5_500).contains(&millis), "{millis}");
    assert_eq!(
        table.cluster.sites[0].disk.map(|ballot| ballot.epoch),
        Some(Epoch(1))
    );
}

#[test]
fn messages_from_non_members_or_with_another_member_list_are_ignored() {
    let mut table = Table::settled(3, 1);
    let before = table.cluster.sites[1].election.clone();
    let good = offer(&table, 2, 1, 50, 9);
    let mut strange = [good.clone(), good.clone(), good.clone()];
    strange[0].table ^= 1;
    strange[1].to = id(0);
    strange[2].from = id(7);
    let site = &mut table.cluster.sites[1];
    let election = site.election.as_mut().unwrap();
    for envelope in &strange {
        election.handle_message(envelope, site.now);
        assert!(matches!(election.poll_effect(), Some(Effect::Report(_))));
        assert_eq!(election.poll_effect(), None);
    }
    assert_eq!(before.as_ref(), site.election.as_ref());
}

#[test]
fn the_maximum_epoch_does_not_overflow() {
    let table = Table::settled(3, 1);
    let memory = Memory::Ballot(Ballot {
        epoch: Epoch(u64::MAX),
        ..Ballot::default()
    });
    let mut options = table.options.clone();
    options.members = 1;
    let start = Instant::from_nanos(0);
    let mut election = Election::new(config(0, &options), memory, Positions::empty(1), 1, start);
    for seconds in 1..20 {
        election.handle_timeout(0, start + Duration::from_secs(seconds));
    }
    assert_eq!(election.role(), &Role::Follower(None));
}

/// Regression: the voters all stood at once and split the vote, and this repeated for ever.
#[test]
fn the_voters_of_a_failed_candidate_stagger_their_own_candidacies() {
    let mut table = Table::settled(5, 1);
    table.cluster.crash(0);
    // `b` learns that a majority is free to vote and stands for election, but the votes do not reach it.
    table.pass(4_400);
    table
        .cut
        .extend((1..5).flat_map(|from| (1..5).map(move |to| (from, to))));
    table.pass(1_000);
    table.said.clear();
    table.pass(200);
    for envelope in std::mem::take(&mut table.said) {
        table.cluster.deliver(&envelope);
    }
    table.cut = (2..5).map(|voter| (voter, 1)).collect();
    table.until(500, |table| table.ballot(4).vote == Vote::For(id(1)));
    table.cluster.crash(1);
    table.until(6_000, |table| table.primary().is_some());
    assert_eq!((table.primary(), table.election(2).epoch().0), (Some(2), 3));
}
