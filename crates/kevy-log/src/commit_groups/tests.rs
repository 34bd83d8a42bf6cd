//! Tests the order in which the writes of several shards are merged into one log entry.

use super::Records;
use bytes::BytesMut;
use kevy_engine::Effects;
use kevy_proto::log::{Entries, Entry};
use kevy_proto::resp::RequestBuffer;

/// Builds a buffer with one command per word. `1:F` is the cross-shard command `F` as barrier number 1, and `1:` only its ordering mark.
fn records(words: &str) -> Records {
    let mut records = Records::default();
    let request = |name: &str| RequestBuffer::from_slices([name.as_bytes()]);
    for word in words.split_whitespace() {
        match word.split_once(':') {
            None => records.push(request(word).args()),
            Some((number, "")) => records.push_barrier(number.parse().unwrap(), None),
            Some((number, name)) => {
                records.push_barrier(number.parse().unwrap(), Some(request(name).args()));
            }
        }
    }
    records
}

fn entry(stores: &[Records]) -> String {
    let (mut out, mut words) = (BytesMut::new(), Vec::new());
    Records::push_entry(stores, kevy_proto::log::Requests::none(), &mut out);
    let [Ok(Entry::Effects(effects))] = Entries::of(&out).collect::<Vec<_>>()[..] else {
        panic!("not one entry of effects: {out:?}");
    };
    effects.for_each(|effect| words.push(String::from_utf8_lossy(effect.at(0)).into_owned()));
    words.join(" ")
}

#[test]
fn buffered_single_shard_writes_are_merged_into_one_log_entry_in_shard_order() {
    assert_eq!(entry(&["a b", "", "c"].map(records)), "a b c");
}

/// Each string lists one shard's writes in order, and `0:F` is cross-shard command number 0, named `F`.
#[test]
fn a_command_on_all_shards_is_logged_once_after_the_writes_that_each_shard_ran_before_it() {
    assert_eq!(
        entry(&["a 0:F b", "0:F", "c 0:F d"].map(records)),
        "a c F b d"
    );
    assert_eq!(entry(&["0:F 1:F", "0:F 1:F"].map(records)), "F F");
}

/// Each string lists one shard's writes; `1:S` is cross-shard command number 1, and `1:` marks when it ran on the other shard.
#[test]
fn the_merged_log_keeps_each_shards_writes_in_execution_order_around_cross_shard_commands() {
    let stores = ["a 1:S b", "c 0: d 1: e", "f 0:R g"].map(records);
    assert_eq!(entry(&stores), "c f R a d S b e g");
    assert!(!records("0:").is_empty());
}

/// Each string lists one shard's writes; `0:R` is a cross-shard command, and `0:` marks when it ran on the other shard.
#[test]
fn appending_to_per_shard_log_buffers_keeps_writes_in_order_around_cross_shard_commands() {
    let mut lanes = ["a", "b"].map(records);
    for (first_barrier, units) in [(7, ["c 0:R", "0: d"]), (8, ["0: e", "f 0:S"])] {
        for (lane, mut unit) in lanes.iter_mut().zip(units.map(records)) {
            lane.append(&mut unit, first_barrier);
            assert!(unit.is_empty());
        }
    }
    assert_eq!(entry(&lanes), "a c b R d f S e");
}

#[test]
fn a_large_commit_takes_small_ones_into_its_buffer_unless_they_concern_several_stores() {
    let lane_with_long = |before| {
        let (mut effects, mut unit, mut lane) = (Effects::on(), records(""), records(before));
        effects.emit(&[b"L", &vec![0; 100_000]]);
        unit.push_long(effects.take_encoded().unwrap());
        lane.append(&mut unit, 0);
        lane
    };
    let mut lanes = [records("x"), lane_with_long("a")];
    lanes[1].append(&mut records("b"), 0);
    let mut names = Vec::new();
    let long = Records::take_long(&mut lanes).unwrap();
    long.requests()
        .for_each(|effect| names.extend(effect.at(0)));
    assert_eq!(String::from_utf8(names).unwrap(), "aLbx");
    assert!(lanes.iter().all(Records::is_empty));
    for (before, expected) in [("", "L F b"), ("a", "a L F b")] {
        let mut lanes = [lane_with_long(before)];
        lanes[0].append(&mut records("0:F b"), 0);
        assert!(Records::take_long(&mut lanes).is_none());
        assert_eq!(entry(&lanes), expected);
    }
}
