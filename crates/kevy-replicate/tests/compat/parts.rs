//! Tests of a sink that holds back its part of a cross-shard transaction.

use crate::conversations::{
    A, B, NOW, applied_offset, effects_of, entry, greeting, reports, seconds, streaming,
};
use crate::world::{effects, part};
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::log::push_dropped;
use kevy_proto::replication::{Epoch, History};
use kevy_replicate::{LinkId, PartNotice, Position, SinkEffect, SinkReport};

fn notice_of(effect: &SinkEffect) -> Option<&PartNotice> {
    let SinkEffect::Part(notice) = effect else {
        return None;
    };
    Some(notice)
}

#[test]
fn a_cross_shard_transaction_blocks_later_entries_until_all_shards_may_apply_it() {
    let mut sink = streaming(5);
    let entries = [
        effects(6, 0),
        part(1, &[0, 1]),
        effects(8, 0),
        part(2, &[0]),
        part(3, &[0, 1]),
    ];
    for (at, payload) in entries.iter().enumerate() {
        sink.handle_bytes(LinkId(1), &entry(6 + at as u64, 1, payload), NOW);
    }
    let seen = effects_of(&mut sink);
    let [
        SinkEffect::Part(first),
        SinkEffect::Part(second),
        SinkEffect::Apply(plain),
    ] = &seen[..]
    else {
        panic!("{seen:?}");
    };
    assert_eq!((first.offset, second.offset, plain.offset), (7, 10, 6));
    assert!(!sink.promise(first.generation + 1, 7), "of another time");
    assert!(sink.promise(first.generation, first.offset));
    assert_eq!(effects_of(&mut sink), [], "others may have lost theirs");
    sink.release(first.offset);
    let seen = effects_of(&mut sink);
    let applied: Vec<_> = seen.iter().filter_map(applied_offset).collect();
    assert_eq!(seen.len(), applied.len());
    assert_eq!(applied, [7, 8, 9]);
    // A disconnect drops the second transaction part, so this shard can no longer agree to apply it.
    sink.handle_closed(LinkId(1), NOW);
    let seen = effects_of(&mut sink);
    assert_eq!(
        seen,
        [
            SinkEffect::PartsForgotten,
            SinkEffect::Report(SinkReport::Lost)
        ]
    );
    assert!(!sink.promise(second.generation, second.offset));
}

/// If one shard dropped its part while the others applied theirs, a primary crash would leave half a transaction.
#[test]
fn a_transaction_that_all_shards_agreed_to_apply_stays_buffered_across_a_disconnect() {
    let promised = || {
        let mut sink = streaming(5);
        for (offset, number) in [(6, 1), (7, 2)] {
            let payload = part(number, &[0, 1]);
            sink.handle_bytes(LinkId(1), &entry(offset, 1, &payload), NOW);
        }
        let seen = effects_of(&mut sink);
        let first = seen.iter().find_map(notice_of).expect("a part").clone();
        assert!(sink.promise(first.generation, first.offset));
        assert!(!sink.wants_bytes());
        sink.handle_closed(LinkId(1), NOW);
        let lost = SinkEffect::Report(SinkReport::Lost);
        assert_eq!(effects_of(&mut sink), [SinkEffect::PartsForgotten, lost]);
        assert_eq!(sink.deadline(), None, "does not know yet what to ask for");
        sink
    };
    let mut sink = promised();
    sink.release(6);
    let applied: Vec<_> = effects_of(&mut sink)
        .iter()
        .filter_map(applied_offset)
        .collect();
    assert_eq!(applied, [6]);
    sink.applied(6);
    assert!(sink.deadline().is_some());
    let mut sink = promised();
    sink.start_over(NOW);
    assert_eq!(effects_of(&mut sink), [SinkEffect::PartsForgotten]);
    assert!(sink.deadline().is_some() && sink.position().is_some_and(|p| p.offset == 5));
}

#[test]
fn a_replica_skips_a_transaction_that_the_primary_rolled_back_or_resyncs_if_it_already_applied_it()
{
    let dropped = |sequence| {
        let mut out = BytesMut::new();
        let id = kevy_proto::ids::TransactionId {
            coordinator: ShardId(0),
            sequence,
        };
        push_dropped(&mut out, 1, &[id]);
        out.freeze()
    };
    let mut history = History::begin(A, Epoch(1), 0);
    history.fork(B, Epoch(1), 6);
    let follow = || {
        let history = History::begin(A, Epoch(1), 0);
        let mut sink = greeting(Some(Position { history, offset: 5 }));
        let mut forked = History::begin(A, Epoch(1), 0);
        forked.fork(B, Epoch(1), 6);
        let answer = format!("+ACK 1 5 HISTORY {forked}\r\n");
        sink.handle_bytes(LinkId(1), answer.as_bytes(), NOW);
        sink.handle_bytes(LinkId(1), &entry(6, 1, &part(1, &[0, 1])), NOW);
        sink
    };
    let mut sink = follow();
    effects_of(&mut sink);
    sink.handle_bytes(LinkId(1), &entry(7, 1, &dropped(1)), NOW);
    let seen = effects_of(&mut sink);
    assert!(
        matches!(seen[0], SinkEffect::PartVoid(key) if key.history == A),
        "{seen:?}"
    );
    assert!(matches!(&seen[1], SinkEffect::Apply(entry) if entry.void && entry.offset == 6));
    assert!(matches!(&seen[2], SinkEffect::Apply(entry) if !entry.void && entry.offset == 7));
    let mut sink = follow();
    let seen = effects_of(&mut sink);
    let generation = seen
        .iter()
        .find_map(notice_of)
        .map(|notice| notice.generation);
    assert!(sink.promise(generation.expect("it waits"), 6));
    sink.release(6);
    effects_of(&mut sink);
    sink.handle_bytes(LinkId(1), &entry(7, 1, &dropped(1)), NOW);
    let seen = reports(&effects_of(&mut sink));
    assert!(
        matches!(seen[..], [SinkReport::AppliedIsVoid(_)]),
        "{seen:?}"
    );
    assert_eq!(sink.position(), None);
}

#[test]
fn a_replica_with_a_full_receive_buffer_stops_reading_without_timing_out_the_primary() {
    let mut sink = streaming(5);
    sink.handle_bytes(LinkId(1), &entry(6, 1, &part(1, &[0, 1])), NOW);
    let mut offset = 7;
    while sink.wants_bytes() {
        sink.handle_bytes(LinkId(1), &entry(offset, 1, &effects(offset, 100_000)), NOW);
        offset += 1;
    }
    let seen = effects_of(&mut sink);
    assert_eq!(seen.iter().filter(|e| **e == SinkEffect::Full).count(), 1);
    // The time in which the replica does not read does not count as the primary's silence.
    (1..200).for_each(|second| sink.handle_timeout(seconds(second)));
    assert_eq!(effects_of(&mut sink), []);
    let SinkEffect::Part(notice) = &seen[0] else {
        panic!("{:?}", seen[0]);
    };
    assert!(sink.promise(notice.generation, 6));
    sink.release(6);
    assert_eq!(effects_of(&mut sink).len() as u64, offset - 6);
    assert!(sink.wants_bytes());
}
