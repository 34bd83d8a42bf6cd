//! Tests of what a primary sends, and how it counts acknowledgements.

use crate::world::{config, effects};
use bytes::Bytes;
use kevy_proto::replication::{Epoch, Handshake, History};
use kevy_replicate::{
    Acknowledgement, CloseReason, LinkId, MAX_SNAPSHOT_ATTEMPTS, SNAPSHOT_PENDING_BYTES, Source,
    SourceEvent,
};
use std::time::Duration;

use crate::conversations::{A, B, NOW, ack, at, entry, events, greet, said, seconds, source};

#[test]
fn a_replica_that_does_not_read_blocks_no_other() {
    let mut source = source(1_000_000, 10);
    greet(&mut source, 1, &at(A, 1, 10));
    greet(
        &mut source,
        2,
        &Handshake {
            id: "r2".into(),
            ..at(A, 1, 10)
        },
    );
    for number in 0..1000 {
        source.append(effects(number, 100));
        // Only the second connection's output is read.
        assert!(said(&mut source, 2).contains(&format!(":{}\r\n", number + 11)));
        ack(&mut source, 2, number + 11, NOW);
    }
    assert_eq!(source.acknowledged_by(1010), 1);
    assert!(source.has_output(LinkId(1)) && !source.has_output(LinkId(2)));
}

#[test]
fn a_repeated_acknowledgement_is_progress_only_while_a_large_entry_is_on_its_way() {
    let mut source = source(10_000_000, 10);
    greet(&mut source, 1, &at(A, 1, 10));
    for (offset, bytes, is_progress) in [(10, 100, false), (11, 1_000_000, true), (12, 100, false)]
    {
        source.append(effects(offset, bytes));
        said(&mut source, 1);
        ack(&mut source, 1, offset, seconds(2 * offset));
        let before = source.transferred();
        ack(&mut source, 1, offset, seconds(2 * offset + 1));
        assert_eq!(source.transferred() != before, is_progress, "{offset}");
    }
}

#[test]
fn a_write_during_a_promotion_reaches_a_fresh_replica() {
    let mut old = source(1 << 20, 3);
    let mut promoted = Source::new(config(1 << 20), History::unknown(), 0);
    promoted.adopt(old.history().clone(), 0, false);
    for number in 0..3 {
        promoted.mirror(number + 1, Epoch(1), effects(number, 0));
    }
    promoted.lead(B, Epoch(2));
    promoted.append(effects(77, 0));
    let fresh = greet(&mut promoted, 1, &Handshake::new("fresh", 0));
    assert!(fresh.starts_with("+ACK 2 0 "), "{fresh}");
    assert!(
        fresh.contains("*3\r\n:1\r\n:1\r\n") && fresh.contains("*3\r\n:4\r\n:2\r\n"),
        "{fresh}"
    );
    // A replica of the old primary gets a partial resync too. The old primary, which kept writing, gets a full sync.
    let other = greet(
        &mut promoted,
        2,
        &Handshake {
            id: "r2".into(),
            ..at(A, 1, 3)
        },
    );
    assert!(
        other.starts_with("+ACK 2 3 ") && other.contains(":4\r\n:2\r\n"),
        "{other}"
    );
    old.append(effects(99, 0));
    let deposed = greet(
        &mut promoted,
        3,
        &Handshake {
            id: "r3".into(),
            ..at(A, 1, 4)
        },
    );
    assert!(deposed.starts_with("+FULLSYNC 2 4 "), "{deposed}");
}

#[test]
fn an_empty_replica_gets_a_snapshot_of_keys_written_before_replication_began() {
    // The keys were loaded from files without a history, so offset 0 does not mean an empty keyspace.
    let mut source = Source::new(config(1 << 20), History::unknown(), 1);
    source.lead(A, Epoch(0));
    let answer = greet(&mut source, 1, &Handshake::new("r1", 0));
    assert!(answer.starts_with("+FULLSYNC 0 1 "), "{answer}");
    assert_eq!(source.wants_snapshot().collect::<Vec<_>>(), [LinkId(1)]);
}

#[test]
fn a_replica_counts_as_having_a_write_only_after_acknowledging_it_on_its_current_connection() {
    let mut source = source(1 << 20, 10);
    greet(&mut source, 1, &at(A, 1, 4));
    ack(&mut source, 1, 4, NOW);
    assert_eq!(
        (source.acknowledged_by(4), source.acknowledged_by(5)),
        (1, 0)
    );
    ack(&mut source, 1, 7, NOW);
    assert_eq!(
        (source.acknowledged_by(7), source.acknowledged_by(8)),
        (1, 0)
    );
    // The replica reconnects with less than it had acknowledged, as after a crash.
    greet(&mut source, 2, &at(A, 1, 6));
    ack(&mut source, 2, 6, NOW);
    assert_eq!(
        (source.acknowledged_by(6), source.acknowledged_by(7)),
        (1, 0)
    );
    // A late acknowledgement on the old connection is ignored.
    ack(&mut source, 1, 10, NOW);
    assert_eq!(source.acknowledged_by(7), 0);
    source.handle_closed(LinkId(2), NOW);
    assert_eq!(
        source.acknowledged_by(0),
        0,
        "whoever is not there does not count"
    );
    assert_eq!(
        (
            source.acknowledged_offset(0, Acknowledgement::Logged),
            source.acknowledged_offset(1, Acknowledgement::Logged)
        ),
        (u64::MAX, 0)
    );
}

#[test]
fn durable_acknowledgements_are_counted_apart_from_applied_ones() {
    let mut source = source(1 << 20, 10);
    greet(&mut source, 1, &at(A, 1, 4));
    while source.poll_transmit(LinkId(1), 1 << 20).is_some() {}
    let offsets = |source: &Source| {
        [Acknowledgement::Synced, Acknowledgement::Logged]
            .map(|required| source.acknowledged_offset(1, required))
    };
    source.handle_ack(LinkId(1), 8, None, NOW);
    assert_eq!(offsets(&source), [0, 8]);
    source.handle_ack(LinkId(1), 8, Some(6), NOW);
    assert_eq!(offsets(&source), [6, 8]);
    source.handle_ack(LinkId(1), 9, Some(9), NOW);
    assert_eq!(offsets(&source), [9, 9]);
}

#[test]
fn acknowledgements_from_a_diverged_replica_count_only_after_its_full_sync() {
    let mut source = source(1 << 20, 10);
    assert!(greet(&mut source, 1, &at(B, 1, 9)).starts_with("+FULLSYNC"));
    ack(&mut source, 1, 9, NOW);
    assert_eq!(source.acknowledged_by(1), 0);
    source.snapshot_begin(LinkId(1), 10).expect("wanted");
    ack(&mut source, 1, 9, NOW);
    source.snapshot_end(LinkId(1)).expect("begun");
    assert_eq!(source.acknowledged_by(1), 0);
    ack(&mut source, 1, 10, NOW);
    assert_eq!(source.acknowledged_by(10), 1);
    let events = events(&mut source);
    assert!(events.contains(&SourceEvent::Acknowledged));
}

#[test]
fn a_replica_that_acknowledges_unsent_entries_is_disconnected() {
    let mut source = source(1 << 20, 10);
    greet(&mut source, 1, &at(A, 1, 10));
    ack(&mut source, 1, 11, NOW);
    let (link, reason) = (LinkId(1), CloseReason::FalseAcknowledgement);
    assert!(events(&mut source).contains(&SourceEvent::Close { link, reason }));
    assert_eq!(source.acknowledged_by(1), 0);
}

#[test]
fn the_offset_in_a_handshake_does_not_count_as_an_acknowledgement() {
    let mut source = source(1 << 20, 10);
    let mut sink = crate::conversations::streaming(10);
    sink.withhold_acks(true);
    greet(&mut source, 1, &at(A, 1, 10));
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 0);
    sink.handle_timeout(seconds(2));
    source.handle_bytes(LinkId(1), &sink.poll_transmit().expect("an ack"), NOW);
    assert_eq!(source.acknowledged_by(10), 0);
    assert_eq!(source.good_replicas(NOW, Duration::from_secs(10)), 0);
    sink.withhold_acks(false);
    source.handle_bytes(LinkId(1), &sink.poll_transmit().expect("an ack"), NOW);
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 10);
}

#[test]
fn a_stalled_replica_does_not_count_for_min_replicas_to_write() {
    let mut source = source(1 << 20, 10);
    greet(&mut source, 1, &at(A, 1, 10));
    ack(&mut source, 1, 10, NOW);
    let lag = Duration::from_secs(10);
    assert_eq!(source.good_replicas(NOW, lag), 1);
    source.append(effects(11, 0));
    said(&mut source, 1);
    // The replica acknowledges the same offset every second.
    (0..20).for_each(|second| ack(&mut source, 1, 10, seconds(second)));
    assert_eq!(source.good_replicas(seconds(20), lag), 0);
    // A replica that is always only a little behind counts for `min_replicas_to_write`.
    for second in 20..60 {
        source.append(effects(second, 0));
        said(&mut source, 1);
        let behind = source.last_offset() - 1;
        ack(&mut source, 1, behind, seconds(second));
    }
    assert_eq!(source.good_replicas(seconds(60), lag), 1);
}

#[test]
fn a_silent_replica_is_disconnected_and_later_forgotten() {
    let mut source = source(1 << 20, 1);
    greet(&mut source, 1, &at(A, 1, 1));
    let deadline = source.deadline().expect("heartbeat");
    assert_eq!(deadline, seconds(1));
    for second in 1..=60 {
        source.handle_timeout(seconds(second));
    }
    let (link, reason) = (LinkId(1), CloseReason::Silent);
    assert!(events(&mut source).contains(&SourceEvent::Close { link, reason }));
    source.handle_closed(link, seconds(60));
    assert_eq!(source.replicas(seconds(60)).count(), 1);
    source.handle_timeout(seconds(121));
    assert_eq!(source.replicas(seconds(121)).count(), 0);
    assert_eq!(source.deadline(), None);
}

#[test]
fn a_malformed_or_oversized_handshake_is_refused() {
    let endless = vec![b'x'; 5000];
    for bytes in [
        &b"*9999999999\r\n"[..],
        b"*2\r\n$9\r\nREPLICATE\r\n$999999999\r\n",
        b"GET k\r\n",
        b"REPLCONF ACK 1\r\n",
        b"REPLICATE FROM -1 ID x\r\n",
        &endless,
    ] {
        let mut source = source(1 << 20, 1);
        source.handle_open(LinkId(1), "127.0.0.1:9", NOW);
        source.handle_bytes(LinkId(1), bytes, NOW);
        let answer = said(&mut source, 1);
        assert!(answer.starts_with("-ERR "), "{answer}");
        let closed = SourceEvent::Close {
            link: LinkId(1),
            reason: CloseReason::Protocol,
        };
        assert_eq!(events(&mut source), [closed]);
        // Further input of the refused replica is discarded.
        (0..100).for_each(|_| source.handle_bytes(LinkId(1), &endless, NOW));
        assert_eq!(said(&mut source, 1), "");
    }
}

#[test]
fn connections_and_replica_names_are_limited() {
    let mut source = source(1 << 20, 1);
    for link in 0..64 {
        let id = format!("r{link}");
        greet(&mut source, link, &Handshake { id, ..at(A, 1, 1) });
    }
    let one_more = Handshake {
        id: "more".into(),
        ..at(A, 1, 1)
    };
    assert_eq!(
        greet(&mut source, 100, &one_more),
        "-ERR too many replicas\r\n"
    );
    source.handle_closed(LinkId(3), NOW);
    assert!(greet(&mut source, 101, &one_more).starts_with("+ACK"));
    events(&mut source);
    (200..400).for_each(|link| source.handle_open(LinkId(link), "127.0.0.1:9", NOW));
    let refused = events(&mut source).into_iter();
    let refused = refused.filter(|event| {
        matches!(
            event,
            SourceEvent::Close {
                reason: CloseReason::TooMany,
                ..
            }
        )
    });
    assert!(refused.count() > 100);
}

#[test]
fn a_replica_refuses_handshakes_and_names_its_primary() {
    let mut source = source(1 << 20, 1);
    source.follow(Some("db1:16004".into()));
    assert_eq!(
        greet(&mut source, 1, &at(A, 1, 1)),
        "-ERR chained replication is not supported: this node is a replica, ask the primary at db1:16004\r\n"
    );
    let later = Handshake {
        version: 2,
        ..at(A, 1, 1)
    };
    source.lead(B, Epoch(2));
    assert_eq!(
        greet(&mut source, 2, &later),
        "-ERR replication version 2 is unknown, this node speaks 1\r\n"
    );
}

#[test]
fn a_replica_that_falls_out_of_the_backlog_is_reported_and_gets_a_full_sync() {
    let mut source = source(5000, 10);
    greet(&mut source, 1, &at(A, 1, 10));
    (0..1000).for_each(|number| {
        source.append(effects(number, 100));
    });
    assert!(source.backlog().held_bytes() <= 5000);
    let seen = events(&mut source);
    let fell = |event: &&SourceEvent| {
        matches!(
            event,
            SourceEvent::FellOut {
                lag_entries: 20..,
                ..
            }
        )
    };
    assert_eq!(seen.iter().filter(fell).count(), 1, "{seen:?}");
    assert_eq!(
        source.wants_snapshot().count(),
        0,
        "not before it takes what it is sent"
    );
    assert!(said(&mut source, 1).starts_with("+FULLSYNC 1 1010 "));
    assert_eq!(source.wants_snapshot().count(), 1);
    assert_eq!(source.acknowledged_by(1), 0);
}

#[test]
fn a_snapshot_flows_at_the_pace_of_the_connection() {
    let mut source = source(5000, 10);
    greet(&mut source, 1, &at(B, 1, 10));
    source.snapshot_begin(LinkId(1), 10).expect("wanted");
    let chunk = Bytes::from(vec![7; 300_000]);
    let mut given = 0;
    while source.snapshot_room(LinkId(1)) > chunk.len() {
        source
            .snapshot_chunk(LinkId(1), chunk.clone())
            .expect("begun");
        given += 1;
    }
    assert_eq!(given, SNAPSHOT_PENDING_BYTES / chunk.len());
    while source.poll_transmit(LinkId(1), 1000).is_some() {}
    assert!(source.snapshot_room(LinkId(1)) > chunk.len());
}

#[test]
fn a_full_sync_restarts_a_limited_number_of_times_when_the_backlog_overflows() {
    let mut source = source(5000, 10);
    greet(&mut source, 1, &at(B, 1, 10));
    for attempt in 1..=MAX_SNAPSHOT_ATTEMPTS {
        said(&mut source, 1);
        source
            .snapshot_begin(LinkId(1), source.last_offset())
            .expect("wanted");
        events(&mut source);
        (0..100).for_each(|number| {
            source.append(effects(number, 100));
        });
        assert!(
            source
                .snapshot_chunk(LinkId(1), Bytes::from_static(b"x"))
                .is_err()
        );
        let seen = events(&mut source);
        assert!(
            matches!(seen[0], SourceEvent::SnapshotOutrun { .. }),
            "{seen:?}"
        );
        let closed = SourceEvent::Close {
            link: LinkId(1),
            reason: CloseReason::SnapshotsOutrun,
        };
        assert_eq!(seen.contains(&closed), attempt == MAX_SNAPSHOT_ATTEMPTS);
    }
}

#[test]
fn entries_that_a_crash_may_forget_are_not_sent_before_they_are_durable() {
    let mut source = source(1 << 20, 3);
    source.set_sendable(2);
    let answer = greet(&mut source, 1, &at(A, 1, 1));
    assert!(answer.contains("\r\n:2\r\n:1\r\n") && !answer.contains("\r\n:3\r\n:1\r\n"));
    assert!(!source.has_output(LinkId(1)));
    source.set_sendable(3);
    assert!(said(&mut source, 1).contains(":3\r\n:1\r\n"));
}

#[test]
fn a_large_entry_is_sent_unchanged_in_pieces() {
    let mut source = source(1 << 20, 0);
    greet(&mut source, 1, &Handshake::new("r1", 0));
    let payload = effects(1, 200_000);
    source.append(payload.clone());
    source.append(effects(2, 0));
    let mut out = Vec::new();
    while let Some(bytes) = source.poll_transmit(LinkId(1), 1000) {
        assert!(bytes.len() <= 1000);
        out.extend_from_slice(&bytes);
    }
    let expected = [entry(1, 1, &payload), entry(2, 1, &effects(2, 0))].concat();
    assert_eq!(out, expected);
}

#[test]
fn the_backlog_exceeds_its_limit_by_a_bounded_amount_during_a_full_sync_and_shrinks_again() {
    for (reserve_bytes, converges) in [(50_000, true), (1000, false)] {
        let mut source = source(5000, 10);
        source.set_sync_reserve(reserve_bytes);
        greet(&mut source, 1, &at(B, 1, 10));
        source.snapshot_begin(LinkId(1), 10).expect("wanted");
        for number in 0..100 {
            source.append(effects(number, 100));
        }
        assert_eq!(source.snapshot_end(LinkId(1)).is_ok(), converges);
        source.append(effects(0, 100));
        assert_eq!(said(&mut source, 1).contains("\r\n:11\r\n"), converges);
        source.handle_timeout(seconds(1));
        assert!(source.backlog().held_bytes() <= 5000);
    }
}

#[test]
fn the_extra_backlog_for_a_full_sync_is_released_once_the_replica_has_caught_up() {
    let mut source = source(5000, 10);
    source.set_sync_reserve(50_000);
    greet(&mut source, 1, &at(B, 1, 10));
    source.snapshot_begin(LinkId(1), 10).expect("wanted");
    for number in 0..100 {
        source.append(effects(number, 100));
    }
    source.snapshot_end(LinkId(1)).expect("within the reserve");
    assert!(said(&mut source, 1).contains("\r\n:110\r\n"));
    ack(&mut source, 1, 110, seconds(0));
    for number in 0..100 {
        source.append(effects(number, 100));
    }
    assert!(source.backlog().held_bytes() <= 5000);
}

#[test]
fn the_backlog_grows_for_a_lagging_replica_only_if_it_still_acknowledges() {
    for is_heard in [false, true] {
        let mut source = source(5000, 10);
        source.set_sync_reserve(50_000);
        greet(&mut source, 1, &at(A, 1, 10));
        (0..100).for_each(|number| _ = source.append(effects(number, 100)));
        assert!(said(&mut source, 1).contains("FULLSYNC"));
        source.snapshot_begin(LinkId(1), 110).expect("wanted");
        if is_heard {
            ack(&mut source, 1, 0, seconds(0));
        }
        (0..100).for_each(|number| _ = source.append(effects(number, 100)));
        assert_eq!(source.backlog().uses_reserve(), is_heard);
    }
}

#[test]
fn a_stalled_snapshot_transfer_is_restarted_only_when_another_replica_waits() {
    let mut source = source(5000, 10);
    greet(&mut source, 1, &at(B, 1, 10));
    source.snapshot_begin(LinkId(1), 10).expect("wanted");
    (1..10).for_each(|second| source.handle_timeout(seconds(second)));
    assert!(source.takes_snapshot(LinkId(1)));
    greet(
        &mut source,
        2,
        &Handshake {
            id: "r2".into(),
            ..at(B, 1, 10)
        },
    );
    source.handle_timeout(seconds(10));
    assert!(!source.takes_snapshot(LinkId(1)));
    assert!(source.wants_snapshot().eq([LinkId(2)]));
    assert!(said(&mut source, 1).contains("+FULLSYNC"));
    assert_eq!(source.wants_snapshot().count(), 2);
}
