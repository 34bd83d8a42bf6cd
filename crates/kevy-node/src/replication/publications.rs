//! `PUBLISH` from a primary to its replicas, over the stream of shard 0, so that all messages have one order.
//!
//! ```text
//! primary   mail -> shard 0 asks every shard how far its stream is -> Source: the messages, with these offsets
//! replica   Sink of shard 0 -> every shard shows its offset -> mail -> subscribers
//! ```

use super::config::share;
use super::events::Event;
use super::{Context, Replication, Role};
use crate::base::{Env, Mutation};
use crate::clients::{Clients, Publication};
use crate::store::Dependencies;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{HistoryId, Published};
use kevy_proto::time::Instant;
use kevy_replicate::PUBLICATION_BYTES;
use std::time::Duration;

/// How often dropped publications are logged at most.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What shard 0 keeps for publications.
#[derive(Debug, Default)]
pub(super) struct Relaying {
    /// One at a time: what is published meanwhile goes with the next.
    round: Option<Round>,
    /// Counts rounds. Snapshots ask the same question under random numbers.
    rounds: u64,
    /// Messages that were dropped and are not logged yet.
    dropped: usize,
    next_warning: Instant,
}

/// Publications that wait for the offsets of the writes before them.
#[derive(Debug)]
struct Round {
    publications: Vec<Publication>,
    after: Vec<u64>,
    unheard: u16,
}

/// What readers see of one shard of a replica.
#[derive(Debug, Default)]
pub(super) struct Shown {
    /// The branch and its last entry; nothing while the state is hidden.
    up_to: Option<(HistoryId, u64)>,
    /// Shard 0 is to be woken when that changes.
    is_awaited: bool,
}

impl Replication {
    /// Sends, or delivers, the publications that are due. Once a turn.
    pub(crate) fn drive_publications(&mut self, cx: &mut Context<'_>) {
        self.share_shown(cx.env);
        if cx.env.id() != ShardId(0) {
            return;
        }
        let is_wanted = cx.env.has_scopes() || self.source.relays_publications();
        cx.clients.set_relaying(is_wanted);
        if self.has_publications_to_send(cx.clients) {
            self.relaying.rounds += 1;
            let mut publications = cx.clients.take_relayed(cx.stores);
            if cx.env.is_mutant(Mutation::RepeatedPublication) {
                publications.extend_from_within(..);
            } else if cx.env.is_mutant(Mutation::LostPublication) {
                publications.pop();
            }
            self.relaying.round = Some(Round {
                publications,
                after: vec![0; usize::from(cx.env.shards())],
                unheard: cx.env.shards(),
            });
            let ask = Event::AskAllForOffsets(self.relaying.rounds);
            self.events.push(ask);
        }
        self.deliver_publications(cx);
        self.warn_of_dropped(cx.env.now().monotonic);
    }

    /// Whether a round can begin.
    pub(crate) fn has_publications_to_send(&self, clients: &Clients) -> bool {
        self.relaying.round.is_none() && clients.has_relayed()
    }

    /// A shard says how far its stream is. With the last answer the round's messages go out.
    pub(super) fn note_offset_for_publications(&mut self, from: ShardId, number: u64, offset: u64) {
        let relaying = &mut self.relaying;
        let is_meant = relaying.rounds == number;
        let Some(round) = relaying.round.as_mut().filter(|_| is_meant) else {
            return;
        };
        round.after[from.index()] = offset;
        round.unheard -= 1;
        if let Some(round) = relaying.round.take_if(|round| round.unheard == 0) {
            let messages = round.publications.iter().map(|publication| Published {
                channel: &publication.channel,
                message: &publication.message,
                sharded: publication.sharded,
            });
            let messages: Vec<_> = messages.collect();
            relaying.dropped += self.source.publish(&round.after, &messages);
        }
    }

    /// Tells shard 0 what readers see of this shard.
    fn share_shown(&self, env: &mut Env) {
        let Some(sink) = self.sink() else {
            return;
        };
        let up_to = sink.applied_in_branch().filter(|_| self.is_shown);
        let mut shown = self.shared.by_shard[env.id().index()].shown.lock();
        if std::mem::replace(&mut shown.up_to, up_to) != up_to
            && std::mem::take(&mut shown.is_awaited)
        {
            env.wake(ShardId(0));
        }
    }

    fn deliver_publications(&mut self, cx: &mut Context<'_>) {
        let Role::Replica(following) = &mut self.role else {
            return;
        };
        let (streams, is_single) = (&self.shared, share(cx.env).is_some());
        let is_early = cx.env.is_mutant(Mutation::EarlyPublication);
        let is_shown = |branch, after: &[u64]| {
            streams.by_shard.iter().enumerate().all(|(index, stream)| {
                let wanted = after.get(if is_single { 0 } else { index });
                let wanted = wanted.filter(|_| !is_early);
                let mut shown = stream.shown.lock();
                shown.is_awaited = !shown.up_to.is_some_and(|(of, offset)| {
                    of == branch && wanted.is_none_or(|wanted| offset >= *wanted)
                });
                !shown.is_awaited
            })
        };
        // While a mailbox is full they stay in the sink, which has a limit. A later turn goes on.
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
