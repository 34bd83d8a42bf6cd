//! The operator of replicas whose primary has lost writes, and the check that they keep their copies until the operator tells them otherwise.

use super::actors::Visitor;
use super::{NODES, Play, REPLICAS_MAX, number_of};
use crate::checks::Violation;
use crate::checks::replica::{Fact, NodeNumber};
use crate::client::Failure;
use crate::reply::request;
use crate::turmoil_host::MAIN_PORT;
use kevy_node::events::NodeEvent;
use kevy_replicate::{SinkEffect, SinkReport};
use std::cell::Cell;

/// What the operator knows, by node.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The replica has said that it waits.
    is_waiting: [Cell<bool>; REPLICAS_MAX + 1],
    /// The replica was told to follow the primary as it is.
    is_released: [Cell<bool>; REPLICAS_MAX + 1],
}

/// Notes a replica that waits, and accuses one that should have waited or has no reason to.
pub(super) fn see_event(play: &Play, name: &str, event: NodeEvent<'_>) {
    let NodeEvent::Sink(SinkEffect::Report(report)) = event else {
        return;
    };
    let node = number_of(name);
    if matches!(report, SinkReport::LostData(_)) {
        play.operator.is_waiting[node].set(true);
        if play.crashes.borrow()[0] == 0 {
            play.accuse(Violation::new(
                "replica_syncs_by_itself",
                format!("{name}: {report}"),
            ));
        }
    } else if matches!(report, SinkReport::Discarded { .. })
        && !play.operator.is_released[node].get()
        && has_keys(&play.facts.borrow(), node)
    {
        play.accuse(Violation::new(
            "replica_keeps_its_copy",
            format!("{name}: {report}"),
        ));
    }
}

/// Whether a replica has shown a key that nothing can have removed since.
fn has_keys(facts: &[Fact], replica: NodeNumber) -> bool {
    let is_loss = |fact: &Fact| matches!(fact, Fact::Crashed { node, .. } if *node == replica);
    let since = facts.iter().rposition(is_loss).map_or(0, |at| at + 1);
    let shows_key = |fact: &Fact| matches!(fact, Fact::Read(read) if read.node == replica && read.asked >= since && read.pair.0.is_some());
    !facts.contains(&Fact::Flushing) && facts.iter().any(shows_key)
}

/// Repeats `REPLICAOF` on the visitor's node if that waits. If the command fails, the replica soon says again that it waits.
pub(super) async fn release(play: &Play, visitor: &mut Visitor) -> Result<(), Failure> {
    let node = number_of(visitor.context.node);
    if play.operator.is_waiting[node].take() {
        play.operator.is_released[node].set(true);
        let follow = request(["REPLICAOF", NODES[0], &MAIN_PORT.to_string()]);
        visitor.ask(vec![follow]).await?;
    }
    Ok(())
}
