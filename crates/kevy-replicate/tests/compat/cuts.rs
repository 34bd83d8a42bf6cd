//! Tests of two per-shard streams with cuts, which mark points that are consistent across both.

use crate::conversations::{A, NOW, effects_of};
use crate::world::{config, effects};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{Capabilities, Epoch, History};
use kevy_proto::rng::Rng;
use kevy_replicate::{Contained, LinkId, Position, Sink, SinkConfig, SinkEffect, Source, Together};

const LINK: LinkId = LinkId(1);

struct Pair {
    sources: [Source; 2],
    sinks: [Sink; 2],
    together: Together,
    cuts: u64,
}

impl Pair {
    fn new(offers_cuts: bool, wants_cuts: bool) -> Self {
        let mut sources = [(); 2].map(|()| Source::new(config(1 << 20), History::unknown(), 0));
        let sinks = sources.each_mut().map(|source| {
            if offers_cuts {
                source.offer_cuts();
            }
            source.lead(A, Epoch(1));
            let config = SinkConfig {
                held_bytes: 1000,
                ..SinkConfig::new("r1", None)
            };
            let mut sink = Sink::new(config, Some(Position::empty()), Rng::from_seed(1), NOW);
            let mut capabilities = Capabilities::default();
            capabilities.cuts = wants_cuts;
            sink.set_capabilities(capabilities);
            sink.handle_timeout(NOW);
            sink.handle_connected(LINK, NOW);
            source.handle_open(LINK, "127.0.0.1:9", NOW);
            source.handle_bytes(LINK, &sink.poll_transmit().expect("a handshake"), NOW);
            sink
        });
        Self {
            sources,
            sinks,
            together: Together::new(2),
            cuts: 0,
        }
    }

    /// Appends the given number of entries to each stream, followed by a consistency marker.
    fn write(&mut self, counts: [u64; 2]) {
        self.cuts += 1;
        for (source, count) in self.sources.iter_mut().zip(counts) {
            for number in 0..count {
                source.append(effects(number, 10));
            }
            source.cut(self.cuts);
        }
    }

    fn carry(&mut self, shard: u16) {
        let (id, sink) = (ShardId(shard), &mut self.sinks[usize::from(shard)]);
        while sink.wants_bytes()
            && let Some(bytes) = self.sources[id.index()].poll_transmit(LINK, 100)
        {
            sink.handle_bytes(LINK, &bytes, NOW);
        }
        for effect in effects_of(sink) {
            if let SinkEffect::Part(notice) = &effect {
                self.together.handle_part(id, notice);
            } else if effect == SinkEffect::Full {
                self.together.handle_full(id);
            }
        }
    }

    /// Delivers one shard's stream, and returns the applied offsets of both shards.
    fn deliver(&mut self, shard: u16) -> [u64; 2] {
        self.carry(shard);
        while let Some(release) = self.together.poll_release() {
            for &(id, generation, up_to) in &release.shards {
                let sink = &mut self.sinks[id.index()];
                assert!(sink.promise(generation, up_to));
                sink.release(up_to);
                self.together.handle_released(id, &release);
                effects_of(sink);
            }
        }
        self.sinks
            .each_ref()
            .map(|sink| sink.position().expect("it is known").offset)
    }
}

/// The primary sends one stream per shard, and a consistency marker (cut) marks the same instant in all of them.
#[test]
fn a_replica_applies_entries_only_up_to_a_consistency_marker_received_on_all_streams() {
    let mut pair = Pair::new(true, true);
    pair.write([1, 0]);
    assert_eq!(pair.deliver(0), [0, 0]);
    pair.write([1, 2]);
    assert_eq!(pair.deliver(1), [1, 0]);
    pair.sources[0].append(effects(9, 10));
    assert_eq!(pair.deliver(0), [2, 2]);
    assert!(
        pair.together.is_whole() && pair.sources[0].needs_cut() && !pair.sources[1].needs_cut()
    );
}

/// The primary sends one stream per shard, and a consistency marker (cut) marks the same instant in all of them.
#[test]
fn entries_are_applied_on_arrival_unless_both_sides_support_consistency_markers() {
    for offers_cuts in [false, true] {
        let mut pair = Pair::new(offers_cuts, !offers_cuts);
        pair.write([2, 1]);
        assert_eq!(pair.deliver(0), [2, 0]);
    }
}

#[test]
fn a_replica_shard_with_a_full_buffer_waits_for_the_other_shards_unless_one_is_in_a_full_sync() {
    let mut pair = Pair::new(true, true);
    pair.write([50, 1]);
    assert_eq!(pair.deliver(0), [0, 0]);
    assert!(!pair.sinks[0].wants_bytes() && pair.together.is_whole());
    pair.together.set_syncing(true);
    assert_eq!(pair.deliver(0), [50, 0]);
    assert!(!pair.together.is_whole());
    assert_eq!(pair.deliver(1), [50, 1]);
    assert!(pair.together.is_whole());
}

/// The primary sends one stream per shard, and a consistency marker (cut) marks the same instant in all of them.
#[test]
fn a_resynced_shard_is_consistent_only_once_all_streams_reach_the_same_consistency_marker() {
    let mut pair = Pair::new(true, true);
    pair.together
        .handle_contained(ShardId(0), &Contained::before_cut(), Some(A));
    pair.write([0, 1]);
    pair.deliver(0);
    assert!(!pair.together.is_whole());
    pair.carry(1);
    let release = pair.together.poll_release().expect("both have the cut");
    assert!(pair.together.is_whole());
    pair.together.call_off(&release, &[]);
    assert!(pair.together.poll_release().is_none() && !pair.together.is_whole());
}

/// The primary sends one stream per shard, and a consistency marker (cut) marks the same instant in all of them.
#[test]
fn entries_up_to_a_consistency_marker_are_still_applied_after_the_primary_disconnects() {
    let mut pair = Pair::new(true, true);
    pair.write([1, 1]);
    pair.carry(0);
    pair.sinks[0].handle_closed(LINK, NOW);
    assert_eq!(pair.deliver(1), [1, 1]);
    let sink = &mut pair.sinks[0];
    sink.handle_timeout(sink.deadline().expect("it connects again"));
    assert_eq!(
        effects_of(sink),
        [SinkEffect::PartsForgotten, SinkEffect::Connect(LinkId(2))]
    );
}
