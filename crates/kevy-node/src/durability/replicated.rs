//! `min_replicas_to_write`: replies wait until what they tell is on enough replicas, too.
//!
//! A write is refused while there are too few good replicas. One that was carried out and does not get to enough of them in
//! `min_replicas_max_lag_ms` is neither acknowledged nor refused: whoever waits for it is disconnected, as nobody knows what
//! will become of it.

use crate::message::Message;
use crate::replication::Role;
use crate::session::Session;
use crate::settings::AppendFsync;
use crate::shard::Shard;
use crate::transaction::Transaction;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// What is logged and not on enough replicas.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// Where the log ended behind an entry of the stream, and when it was logged; in order, one for each turn.
    waiting: VecDeque<Waiting>,
    /// Where the log ended behind the last that is.
    up_to: u64,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    end: u64,
    offset: u64,
    since: Instant,
}

impl Replicated {
    /// The position of the log that replies have to wait for, if they have to.
    pub(super) fn awaited(&self) -> Option<u64> {
        self.waiting.back().map(|waiting| waiting.end)
    }

    /// Up to where what is logged is on enough replicas.
    pub(super) fn settled(&self) -> u64 {
        if self.waiting.is_empty() {
            u64::MAX
        } else {
            self.up_to
        }
    }

    fn note(&mut self, waiting: Waiting, is_new_turn: bool) {
        match self.waiting.back_mut() {
            Some(last) if !is_new_turn => (last.end, last.offset) = (waiting.end, waiting.offset),
            Some(_) | None => self.waiting.push_back(waiting),
        }
    }

    /// Enough replicas have all entries up to `offset`, and the log up to `end` may be told of; whether that is news.
    fn settle(&mut self, offset: u64, end: u64) -> bool {
        let before = self.waiting.len();
        while let Some(settled) = self
            .waiting
            .pop_front_if(|waiting| waiting.offset <= offset && waiting.end <= end)
        {
            self.up_to = settled.end;
        }
        self.waiting.len() < before
    }
}

impl Shard {
    /// An entry of the stream was logged: the log ends at `end` now.
    pub(crate) fn await_replicas_of(&mut self, end: u64, offset: u64, is_new_turn: bool) {
        let since = self.now.monotonic;
        if let Some(durability) = &mut self.durability
            && let Some(replicated) = &mut durability.replicated
        {
            let waiting = Waiting { end, offset, since };
            replicated.note(waiting, is_new_turn);
        }
    }

    /// Looks how far replicas are: what waited for them goes on. Once a turn.
    pub(crate) fn note_replicated(&mut self) {
        let wanted = self.settings.replication.min_replicas_to_write as usize;
        let elects = self.elects() || self.has_scopes();
        // As durable on replicas as it is here: a crash of one of them must not undo what was acknowledged.
        let durably = self.settings.persistence.appendfsync == AppendFsync::Always;
        let may_acknowledge = !elects || self.may_acknowledge();
        let (Some(replication), Some(durability)) = (&self.replication, &mut self.durability)
        else {
            return;
        };
        let is_primary = matches!(replication.role, Role::Primary);
        let is_wanted = (wanted > 0 || elects) && is_primary;
        if is_wanted != durability.replicated.is_some() {
            if !is_primary {
                // What has not got there is the next primary's to decide.
                self.give_up_on_replicas();
            }
            let Some(durability) = &mut self.durability else {
                return;
            };
            durability.replicated = is_wanted.then(Replicated::default);
            return self.tell_what_is_durable();
        }
        // The lease is looked at when a reply leaves, which is after the disk.
        let synced = if elects && durability.is_gated {
            durability.journal.synced()
        } else {
            u64::MAX
        };
        let Some(replicated) = &mut durability.replicated else {
            return;
        };
        // Without a lease another primary may have been elected: it is not said that anything is done.
        let offset = match wanted {
            _ if !may_acknowledge => 0,
            0 => u64::MAX,
            _ => replication.source.acknowledged_offset(wanted, durably),
        };
        let is_news = replicated.settle(offset, synced);
        let oldest = replicated.waiting.front().map(|waiting| waiting.since);
        if is_news {
            self.tell_what_is_durable();
        }
        if oldest.is_some_and(|since| since + self.max_lag() <= self.now.monotonic) {
            self.give_up_on_replicas();
        }
    }

    fn max_lag(&self) -> Duration {
        Duration::from_millis(self.settings.replication.min_replicas_max_lag_ms)
    }

    /// When [`Shard::note_replicated`] is due.
    pub(crate) fn replicated_deadline(&self) -> Option<Instant> {
        let replicated = self.durability.as_ref()?.replicated.as_ref()?;
        let oldest = replicated.waiting.front()?;
        Some(oldest.since + self.max_lag())
    }

    /// What waits will not be acknowledged: whoever waits for it is disconnected.
    pub(crate) fn give_up_on_replicas(&mut self) {
        let Some(durability) = &mut self.durability else {
            return;
        };
        let Some(replicated) = &mut durability.replicated else {
            return;
        };
        let (Some(end), from) = (replicated.awaited(), replicated.up_to) else {
            return;
        };
        replicated.waiting.clear();
        replicated.up_to = end;
        let is_lost = |position: u64| (from + 1..=end).contains(&position);
        durability.gated.clear();
        let mut lost: BTreeMap<ShardId, Vec<u64>> = BTreeMap::new();
        durability.acknowledgements.retain(|(position, id)| {
            let is_lost = is_lost(*position);
            if is_lost {
                lost.entry(id.coordinator).or_default().push(id.sequence);
            }
            !is_lost
        });
        let held = std::mem::take(&mut durability.held_messages);
        tracing::warn!(
            shard = self.id.0,
            "writes could not be acknowledged in time, without enough replicas or without a lease: clients that wait for that are disconnected"
        );
        // The gate is open from now on, so this has to be ahead of every reply, wherever that waits.
        for shard in self.other_shards() {
            self.send(shard, Message::Disconnect);
        }
        self.disconnect_unanswered();
        self.disconnect(|session| {
            session.replies.sendable().len() < session.replies.output().len()
        });
        for (coordinator, sequences) in lost {
            self.send(coordinator, Message::Unreplicated(sequences));
        }
        for (_, to, message) in held {
            self.send(to, message);
        }
    }

    /// Writes must not be acknowledged after all. A reply that tells of them may be at a gate, behind a client that it woke, in a
    /// transaction, or behind an earlier reply: so everybody who waits for any is disconnected, but for those who only ask the node
    /// something, as `FAILOVER` does.
    pub(crate) fn disconnect_unanswered(&mut self) {
        let transactions = self.transactions.values();
        let asking: BTreeSet<_> = transactions
            .filter_map(Transaction::asking_connection)
            .collect();
        self.disconnect(|session| {
            session.replies.outstanding() > usize::from(asking.contains(&session.id))
        });
    }

    fn disconnect(&mut self, is_concerned: impl Fn(&Session) -> bool) {
        for slot in self.slots() {
            if self.session(slot).is_some_and(&is_concerned) {
                self.close(slot);
            }
        }
    }
}
