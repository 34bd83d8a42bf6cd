//! Relays `PUBLISH` from a primary to its replicas. Each message carries the offset of the preceding writes, and a
//! replica delivers it once those writes are readable.

use super::{Context, Replication, Role};
use crate::clients::Publication;
use crate::store::Dependencies;
use kevy_proto::mutant;
use kevy_proto::replication::Published;
use kevy_proto::time::Instant;
use kevy_replicate::PUBLICATION_BYTES;
use std::time::Duration;

/// The minimum interval between warnings about dropped messages.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Rate-limits the warnings about dropped pub/sub messages.
#[derive(Debug, Default)]
pub(super) struct Relaying {
    /// The number of messages dropped since the last warning.
    dropped: usize,
    next_warning: Instant,
}

impl Replication {
    /// Delivers the publications that are due. Called once per event-loop iteration.
    pub(crate) fn drive_publications(&mut self, cx: &mut Context<'_>) {
        let is_wanted = cx.env.has_scopes() || self.source.relays_publications();
        cx.clients.set_relaying(is_wanted);
        self.deliver_publications(cx);
        self.warn_of_dropped(cx.env.now().monotonic);
    }

    /// Sends pub/sub messages to the replicas. All earlier writes must already be in the replication stream.
    pub(crate) fn send_publications(
        &mut self,
        cx: &mut Context<'_>,
        mut publications: Vec<Publication>,
    ) {
        mutant!(cx.env, RepeatedPublication => publications.extend_from_within(..));
        mutant!(cx.env, LostPublication => publications.pop());
        let messages = publications.iter().map(|publication| Published {
            channel: &publication.channel,
            message: &publication.message,
            sharded: publication.sharded,
        });
        let (after, messages) = ([self.source.last_offset()], messages.collect::<Vec<_>>());
        self.relaying.dropped += self.source.publish(&after, &messages);
    }

    fn deliver_publications(&mut self, cx: &mut Context<'_>) {
        let Role::Replica(following) = &mut self.role else {
            return;
        };
        let shown = following
            .sink
            .applied_in_branch()
            .filter(|_| self.reads.are_served());
        mutant!(
            cx.env,
            EarlyPublication,
            shown = shown.map(|(branch, _)| (branch, u64::MAX))
        );
        let is_shown = |branch, after: &[u64]| {
            let wanted = after.first();
            shown.is_some_and(|(shown_branch, offset)| {
                shown_branch == branch && wanted.is_none_or(|wanted| offset >= *wanted)
            })
        };
        // While a shard's delivery queue is full, the messages stay in the sink's bounded buffer until a later event-loop iteration.
        while !cx.stores.backpressure().is_on()
            && let Some(publications) = following.sink.poll_publications(is_shown)
        {
            for one in publications.iter() {
                cx.clients.publish(one.channel, one.message, one.sharded);
            }
            cx.clients
                .post_mail(cx.env, cx.stores, &Dependencies::default());
        }
        self.relaying.dropped += following.sink.take_dropped_publications();
    }

    fn warn_of_dropped(&mut self, now: Instant) {
        let relaying = &mut self.relaying;
        if relaying.dropped > 0 && relaying.next_warning <= now {
            relaying.next_warning = now + WARNING_INTERVAL;
            tracing::warn!(
                "Dropped {} published messages for subscribers of replicas: replication lags, and {} MiB of them wait already",
                std::mem::take(&mut relaying.dropped),
                PUBLICATION_BYTES >> 20
            );
        }
    }
}
