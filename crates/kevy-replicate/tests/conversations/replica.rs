//! Tests of how a replica reacts to its primary's messages.

use crate::world::effects;
use bytes::BytesMut;
use kevy_proto::log::push_skipped;
use kevy_proto::replication::{Capabilities, Echo, Epoch, History};
use kevy_replicate::{LinkId, Position, SinkEffect, SinkReport};
use std::time::Duration;

use crate::conversations::{
    A, B, FULLSYNC, NOW, effects_of, entry, greeting, reports, seconds, snapshot, streaming,
};

#[test]
fn a_replica_reports_a_stalled_link_if_pings_show_a_higher_offset_but_no_entries_arrive() {
    let mut sink = streaming(5);
    let mut found = Vec::new();
    for second in 1..100 {
        sink.handle_bytes(LinkId(1), b"+PING 1 8\r\n", seconds(second));
        sink.handle_timeout(seconds(second));
        found.extend(reports(&effects_of(&mut sink)));
        if !found.is_empty() {
            break;
        }
    }
    assert_eq!(found, [SinkReport::Stalled]);
    assert_eq!(sink.staleness(seconds(60)), None);
}

#[test]
fn a_replica_applies_and_acknowledges_later_entries_only_after_loading_the_full_sync_snapshot() {
    let mut sink = greeting(None);
    sink.handle_bytes(LinkId(1), FULLSYNC, NOW);
    sink.handle_bytes(LinkId(1), &snapshot(9, &[b"ab", b"c"]), NOW);
    sink.handle_bytes(LinkId(1), &entry(10, 1, &effects(1, 0)), NOW);
    let seen = effects_of(&mut sink);
    assert!(
        matches!(seen.last(), Some(SinkEffect::SnapshotEnd(_))),
        "{seen:?}"
    );
    assert!(sink.status(NOW).syncing && !sink.status(NOW).up && !sink.wants_bytes());
    let told = sink.poll_transmit().expect("it says that it is there");
    assert!(told.ends_with(b"$1\r\n0\r\n"), "{}", told.escape_ascii());
    sink.installed(NOW);
    assert!(sink.status(NOW).up);
    let seen = effects_of(&mut sink);
    assert!(matches!(&seen[..], [SinkEffect::Apply(entry)] if entry.offset == 10));
    let told = sink.poll_transmit().expect("it has more");
    assert!(told.ends_with(b"$2\r\n10\r\n"), "{}", told.escape_ascii());
}

#[test]
fn an_incomplete_snapshot_changes_neither_state_nor_position() {
    let whole = [FULLSYNC, &snapshot(9, &[b"abc", b"def"])].concat();
    let history = History::begin(B, Epoch(0), 0);
    let old = Position { history, offset: 4 };
    for length in 0..whole.len() {
        let mut sink = greeting(Some(old.clone()));
        sink.handle_bytes(LinkId(1), &whole[..length], NOW);
        effects_of(&mut sink);
        sink.handle_closed(LinkId(1), NOW);
        let seen = effects_of(&mut sink);
        assert_eq!(sink.position(), Some(&old), "{length} bytes");
        assert!(reports(&seen).contains(&SinkReport::Lost));
    }
    let mut sink = greeting(Some(old));
    sink.handle_bytes(LinkId(1), &whole, NOW);
    effects_of(&mut sink);
    sink.installed(NOW);
    let history = History::begin(A, Epoch(1), 0);
    assert_eq!(sink.position(), Some(&Position { history, offset: 9 }));
}

#[test]
fn a_snapshot_damaged_in_transit_is_not_installed() {
    let sound = snapshot(9, &[b"abc", b"def"]);
    let damaged = |from: &str, to: &str| String::from_utf8_lossy(&sound).replace(from, to);
    for bytes in [
        damaged("abc", "abd"),
        damaged("$3\r\nabc\r\n", ""),
        damaged("END 9", "END 8"),
        damaged("END 9 2", "END 9 3"),
    ] {
        let mut sink = greeting(None);
        sink.handle_bytes(LinkId(1), FULLSYNC, NOW);
        sink.handle_bytes(LinkId(1), bytes.as_bytes(), NOW);
        let seen = effects_of(&mut sink);
        assert_eq!(reports(&seen), [SinkReport::SnapshotDamaged], "{bytes}");
        assert!(seen.contains(&SinkEffect::SnapshotAbort));
    }
}

#[test]
fn events_of_an_old_connection_are_ignored() {
    let mut sink = streaming(5);
    sink.retarget(NOW);
    assert_eq!(effects_of(&mut sink), [SinkEffect::Disconnect(LinkId(1))]);
    sink.handle_timeout(NOW);
    assert_eq!(effects_of(&mut sink), [SinkEffect::Connect(LinkId(2))]);
    sink.handle_closed(LinkId(1), NOW);
    sink.handle_connected(LinkId(1), NOW);
    sink.handle_bytes(LinkId(1), &entry(6, 1, &effects(6, 0)), NOW);
    assert_eq!(effects_of(&mut sink), []);
    sink.handle_connected(LinkId(2), NOW);
    let greeting = sink.poll_transmit().expect("a handshake");
    assert!(String::from_utf8_lossy(&greeting).contains("FROM\r\n$1\r\n5\r\n"));
    sink.stop();
    sink.handle_bytes(LinkId(2), b"+PING\r\n", NOW);
    sink.handle_timeout(seconds(100));
    assert_eq!(effects_of(&mut sink), [SinkEffect::Disconnect(LinkId(2))]);
    assert_eq!(sink.deadline(), None);
}

#[test]
fn a_replica_reconnects_only_after_it_has_finished_applying_the_entries_in_progress() {
    let mut sink = streaming(5);
    sink.handle_bytes(LinkId(1), &entry(6, 1, &effects(6, 0)), NOW);
    let Some(SinkEffect::Apply(given)) = sink.poll_effect() else {
        panic!("no entry");
    };
    sink.handle_closed(LinkId(1), NOW);
    sink.handle_timeout(seconds(50));
    assert_eq!(sink.deadline(), None);
    let seen = effects_of(&mut sink);
    assert_eq!(seen, [SinkEffect::Report(SinkReport::Lost)]);
    sink.applied(given.offset);
    sink.handle_timeout(seconds(50));
    assert_eq!(effects_of(&mut sink), [SinkEffect::Connect(LinkId(2))]);
}

#[test]
fn a_hostile_primary_causes_no_panic_and_no_unbounded_memory() {
    for bytes in [
        &b"*9999999999\r\n"[..],
        b"$99999999999999999999\r\n",
        b"+ACK 1 5 HISTORY nonsense\r\n",
        b"+SNAPSHOT BEGIN 9\r\n",
        b"\0\0\0\0",
    ] {
        let mut sink = greeting(Some(Position::empty()));
        sink.handle_bytes(LinkId(1), bytes, NOW);
        let seen = effects_of(&mut sink);
        assert!(
            seen.contains(&SinkEffect::Disconnect(LinkId(1))),
            "{}",
            bytes.escape_ascii()
        );
    }
}

#[test]
fn heartbeats_without_optional_fields_keep_a_link_alive() {
    let (mut sink, mut seen) = (streaming(5), Vec::new());
    for second in 1..50 {
        let ping: &[u8] =
            [&b"+PING\r\n"[..], b"+PING 6\r\n", b"+PING 1 6\r\n"][second as usize % 3];
        sink.handle_bytes(LinkId(1), ping, seconds(second));
        sink.handle_timeout(seconds(second));
        seen.extend(effects_of(&mut sink));
        assert!(
            sink.poll_transmit().is_some(),
            "it acknowledges every second"
        );
    }
    assert_eq!(seen, []);
    assert!(
        sink.staleness(seconds(50))
            .is_some_and(|old| old < Duration::from_secs(4))
    );
    sink.handle_bytes(
        LinkId(1),
        b"*2\r\n:6\r\n$4\r\n\x01\x01\x01\x00\r\n",
        seconds(50),
    );
    assert!(
        matches!(&effects_of(&mut sink)[..], [SinkEffect::Apply(entry)] if entry.epoch == Epoch(1))
    );
}

#[test]
fn entries_that_skip_or_repeat_an_offset_or_have_the_wrong_epoch_are_not_applied() {
    let mut sink = streaming(5);
    sink.handle_bytes(LinkId(1), &entry(5, 1, &effects(5, 0)), NOW);
    assert_eq!(effects_of(&mut sink), []);
    assert_eq!(sink.status(NOW).duplicates, 1);
    sink.handle_bytes(LinkId(1), &entry(7, 1, &effects(7, 0)), NOW);
    let gap = SinkReport::OffsetGap {
        expected: 6,
        got: 7,
    };
    assert_eq!(reports(&effects_of(&mut sink)), [gap]);
    assert_eq!(sink.position().map(|position| position.offset), Some(5));
    let mut sink = streaming(5);
    sink.handle_bytes(LinkId(1), &entry(6, 2, &effects(6, 0)), NOW);
    assert_eq!(reports(&effects_of(&mut sink)), [SinkReport::EpochMismatch]);
    assert_eq!(sink.position(), None, "it asks for a snapshot");
    let mut sink = streaming(5);
    sink.handle_bytes(LinkId(1), b"+PING 1 5\r\n", NOW);
    assert_eq!(
        reports(&effects_of(&mut sink)),
        [SinkReport::HistoryMismatch]
    );
}

#[test]
fn an_inconsistent_handshake_reply_is_rejected() {
    let history = History::begin(A, Epoch(1), 0);
    for answer in [
        "+ACK 1 4 HISTORY 0000000000000000000000000000000a:1:0\r\n",
        "+ACK 1 5 HISTORY 0000000000000000000000000000000b:1:0\r\n",
        "+ACK 2 5 HISTORY 0000000000000000000000000000000a:1:0\r\n",
        "+ACK 1 5 HISTORY 0000000000000000000000000000000a:1:6\r\n",
    ] {
        let history = history.clone();
        let mut sink = greeting(Some(Position { history, offset: 5 }));
        sink.handle_bytes(LinkId(1), answer.as_bytes(), NOW);
        assert_eq!(
            reports(&effects_of(&mut sink)),
            [SinkReport::HistoryMismatch],
            "{answer}"
        );
    }
}

#[test]
fn silence_ends_a_link_and_connections_are_tried_more_and_more_slowly() {
    let mut sink = streaming(5);
    sink.handle_timeout(seconds(10));
    assert_eq!(reports(&effects_of(&mut sink)), [SinkReport::Silent]);
    let (mut now, mut waits) = (seconds(10), Vec::new());
    for link in 2..12 {
        let due = sink.deadline().expect("it tries again");
        waits.push(due - now);
        now = due;
        sink.handle_timeout(now);
        assert_eq!(effects_of(&mut sink), [SinkEffect::Connect(LinkId(link))]);
        sink.handle_closed(LinkId(link), now);
        effects_of(&mut sink);
    }
    assert!(waits[0] <= Duration::from_millis(100) && waits[9] >= Duration::from_millis(2500));
    assert!(waits.iter().all(|wait| *wait <= Duration::from_secs(5)));
}

#[test]
fn a_replication_position_round_trips_through_its_text_form() {
    let mut history = History::begin(A, Epoch(1), 0);
    history.fork(B, Epoch(3), 17);
    for position in [
        Position {
            history,
            offset: 40,
        },
        Position::empty(),
    ] {
        assert_eq!(Position::parse(&position.to_string()), Some(position));
    }
    assert_eq!(Position::parse("17"), None);
}

#[test]
fn a_replica_acknowledges_nothing_during_a_full_sync() {
    let history = History::begin(B, Epoch(0), 0);
    let offset = 95;
    let mut sink = greeting(Some(Position { history, offset }));
    let sync = [FULLSYNC, &snapshot(9, &[b"abc"])].concat();
    for length in FULLSYNC.len()..=sync.len() {
        let from = if length == FULLSYNC.len() {
            0
        } else {
            length - 1
        };
        sink.handle_bytes(LinkId(1), &sync[from..length], NOW);
        sink.handle_timeout(seconds(length as u64 / 40));
        if let Some(told) = sink.poll_transmit() {
            assert!(told.ends_with(b"$1\r\n0\r\n"), "{}", told.escape_ascii());
        }
    }
    effects_of(&mut sink);
    sink.installed(NOW);
    let told = sink.poll_transmit().expect("it has the snapshot");
    assert!(told.ends_with(b"$1\r\n9\r\n"), "{}", told.escape_ascii());
}

#[test]
fn a_rollback_on_the_primary_forces_a_full_sync() {
    let mut sink = streaming(5);
    let mut out = BytesMut::new();
    push_skipped(&mut out, 17);
    sink.handle_bytes(LinkId(1), &entry(6, 1, &out.freeze()), NOW);
    let seen = reports(&effects_of(&mut sink));
    assert_eq!(seen, [SinkReport::RolledBack]);
    assert_eq!(sink.position(), None);
}

#[test]
fn an_entry_is_acknowledged_once_and_as_soon_as_it_is_logged() {
    let mut sink = streaming(5);
    sink.limit_acks(5);
    while sink.poll_transmit().is_some() {}
    sink.handle_bytes(LinkId(1), &entry(6, 1, &effects(1, 0)), NOW);
    effects_of(&mut sink);
    assert!(!sink.has_output(), "it is applied, and not logged yet");
    sink.limit_acks(6);
    assert!(sink.has_output());
    let told = sink.poll_transmit().expect("an acknowledgement");
    assert!(told.ends_with(b"$1\r\n6\r\n"), "{}", told.escape_ascii());
    assert!(!sink.has_output());
}

#[test]
fn a_primary_with_a_stream_for_each_shard_is_refused_with_advice() {
    let mut sink = greeting(None);
    let refusal = b"-ERR shard count mismatch: the primary has 4, the replica 1\r\n";
    sink.handle_bytes(LinkId(1), refusal, NOW);
    let seen = reports(&effects_of(&mut sink));
    assert_eq!(seen, [SinkReport::UnknownPeer]);
    assert!(seen[0].to_string().contains("upgrade through 0.2.1"));
}

#[test]
fn a_replica_that_asks_for_echoes_refuses_a_primary_that_streams_without_one() {
    for has_echo in [false, true] {
        let (mut sink, mut capabilities) = (streaming(5), Capabilities::default());
        capabilities.echoes = true;
        sink.set_capabilities(capabilities);
        let mut bytes = BytesMut::new();
        if has_echo {
            Echo {
                token: 0,
                last: Some(6),
            }
            .encode(&mut bytes);
        }
        bytes.extend_from_slice(&entry(6, 1, &effects(6, 0)));
        sink.handle_bytes(LinkId(1), &bytes, NOW);
        let is_refused = reports(&effects_of(&mut sink)) == [SinkReport::UnknownPeer];
        let offset = sink.position().map(|position| position.offset);
        assert_eq!(
            (is_refused, offset),
            (!has_echo, Some(5 + u64::from(has_echo)))
        );
    }
}
