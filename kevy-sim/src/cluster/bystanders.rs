//! Which power losses can explain a lost write that a majority had acknowledged.
//!
//! Every later majority has a member that had the write. So it is lost only if such a member has lost power, and has then helped to
//! elect a primary. Any other member is a bystander.

use crate::checks::durability::PowerLoss;
use crate::cluster::MEMBERS_MAX;
use kevy_elect::Event;
use kevy_node::events::NodeEvent;
use kevy_replicate::SinkEffect;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Bystanders {
    /// By member: when it last took a write, as the primary or from one.
    wrote_at: [Duration; MEMBERS_MAX],
    /// Losses that explain nothing yet, each with the elections that its member has since voted in.
    pending: Vec<(PowerLoss, Vec<u64>)>,
}

impl Bystanders {
    pub(super) fn note_write(&mut self, member: usize, at: Duration) {
        self.wrote_at[member] = at;
    }

    pub(super) fn note_loss(&mut self, loss: PowerLoss) {
        let until = self.wrote_at[loss.node].min(loss.at);
        self.pending.push((PowerLoss { until, ..loss }, Vec::new()));
    }

    /// Returns the losses that count from now on.
    pub(super) fn see_event(
        &mut self,
        member: usize,
        event: NodeEvent<'_>,
        at: Duration,
    ) -> Vec<PowerLoss> {
        if let NodeEvent::Sink(SinkEffect::Apply(_) | SinkEffect::SnapshotEnd(_))
        | NodeEvent::Election(Event::SteppedDown(..)) = event
        {
            self.note_write(member, at);
        } else if let NodeEvent::Election(Event::Won(epoch) | Event::Voted(epoch, _)) = event {
            let own = self
                .pending
                .iter_mut()
                .filter(|(loss, _)| loss.node == member);
            own.for_each(|(_, epochs)| epochs.push(epoch));
        } else if let NodeEvent::Election(Event::Opened(epoch)) = event {
            let counted = self
                .pending
                .extract_if(.., |(_, epochs)| epochs.contains(&epoch));
            return counted.map(|(loss, _)| loss).collect();
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_explains_a_loss_and_only_of_what_it_had() {
        let [since, wrote, at] = [1, 2, 3].map(Duration::from_secs);
        let (mut bystanders, epoch) = (Bystanders::default(), 2);
        for node in [0, 1] {
            bystanders.note_write(node, wrote);
            bystanders.note_loss(PowerLoss {
                node,
                since,
                at,
                until: at,
            });
        }
        let mut see = |event| bystanders.see_event(1, NodeEvent::Election(event), at);
        assert!(see(Event::Won(epoch)).is_empty());
        let counted = see(Event::Opened(epoch));
        assert!(matches!(counted[..], [PowerLoss { node: 1, until, .. }] if until == wrote));
    }
}
