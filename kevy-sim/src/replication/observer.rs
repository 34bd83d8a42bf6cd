//! Follows the events of a primary and its replicas.

use super::options::REPLICAS_MAX;
use crate::events::is_bug;
use kevy_node::events::NodeEvent;
use kevy_replicate::SinkEffect;
use std::cell::{Cell, RefCell};

#[derive(Debug, Default)]
pub(super) struct Observer {
    /// By node: it is receiving or installing a snapshot.
    pub(super) installing: [Cell<bool>; REPLICAS_MAX + 1],
    /// Events that only a bug explains.
    pub(super) faults: RefCell<Vec<String>>,
}

impl Observer {
    pub(super) fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        let installing = &self.installing[super::number_of(name)];
        if matches!(
            event,
            NodeEvent::Sink(SinkEffect::Attached { full: true, .. })
        ) {
            installing.set(true);
        } else if matches!(event, NodeEvent::Shown) {
            installing.set(false);
        } else if is_bug(event) {
            self.faults.borrow_mut().push(format!("{name}: {event:?}"));
        }
    }
}
