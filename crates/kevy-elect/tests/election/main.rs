//! Tests `group` with scripts, with a model checker, and under changes of `scopes` and of the members.

mod model;
mod one_way;
mod reconfiguration;
mod scripts;
mod tables;

use kevy_proto::election::NodeId;

/// The name of a member: `a`, `b`, ...
fn id(index: usize) -> NodeId {
    NodeId::from_bytes(&[b'a' + index as u8]).expect("a letter")
}

fn index_of(id: NodeId) -> usize {
    usize::from(id.as_bytes()[0] - b'a')
}
