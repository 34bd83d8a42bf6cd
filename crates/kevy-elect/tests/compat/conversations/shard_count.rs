//! Tests of elections among members with different shard counts.

use super::table::Table;
use crate::cluster::id;
use kevy_proto::election::{Message, Positions, ShardPosition, Standing};
use kevy_proto::replication::Epoch;

/// Member 2 tells member 0 that it leads epoch 9 with `shards` shards, each at `offset`. Returns the shard count that 0 would adopt.
fn announce(table: &mut Table, shards: usize, offset: u64) -> Option<u16> {
    let mut said = table.said.iter().rev();
    let mut envelope = said
        .find(|said| (said.from, said.to) == (id(2), id(0)))
        .expect("a message")
        .clone();
    let Message::Heartbeat(heartbeat) = &mut envelope.message else {
        panic!("no heartbeat");
    };
    (heartbeat.epoch, heartbeat.standing) = (Epoch(9), Standing::Primary);
    heartbeat.positions = Positions::new(vec![
        ShardPosition {
            epoch: Epoch(0),
            offset
        };
        shards
    ])
    .expect("positions");
    table.cluster.deliver(&envelope);
    table.election(0).shards_to_adopt(table.now(0))
}

#[test]
fn a_member_with_a_different_shard_count_cannot_make_the_primary_step_down() {
    let mut table = Table::settled(3, 2);
    table.pass(500);
    assert_eq!(announce(&mut table, 3, 100), None);
    table.pass(500);
    assert_eq!(
        (table.primary(), table.election(0).epoch()),
        (Some(0), Epoch(1))
    );
}

#[test]
fn an_empty_member_adopts_the_shard_count_of_a_member_with_data_or_else_the_smallest() {
    let mut table = Table::new(3, 2);
    table.pass(2_000);
    assert_eq!(announce(&mut table, 3, 0), None);
    assert_eq!(announce(&mut table, 1, 0), Some(1));
    assert_eq!(announce(&mut table, 3, 1), Some(3));
}
