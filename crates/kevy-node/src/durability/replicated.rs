//! `min_replicas_to_write`: replies wait until what they tell is on enough replicas, too.
//!
//! A write is refused while there are too few good replicas. One that was carried out and does not get to enough of them in
//! `min_replicas_max_lag_ms` is neither acknowledged nor refused: whoever waits for it is disconnected, as nobody knows what
//! will become of it. Where failovers promise to lose nothing, such an *abandoned* write is not shown before a majority has it.

use crate::exec::Mutation;
use crate::replication::Role;
use crate::settings::AppendFsync;
use crate::shard::Shard;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// What is logged and not on enough replicas.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// Where the log ended behind an entry of the stream, and when it was logged; in order, one for each turn.
    waiting: VecDeque<Waiting>,
    /// Where the log ended behind the last that is.
    up_to: u64,
    /// How many of the first of `waiting` are abandoned.
    abandoned: usize,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    end: u64,
    offset: u64,
    since: Instant,
}

impl Replicated {
    /// Since when the oldest write has waited that may still be acknowledged.
    fn oldest(&self) -> Option<Instant> {
        Some(self.waiting.get(self.abandoned)?.since)
    }

    pub(super) fn has_abandoned(&self) -> bool {
        self.abandoned > 0
    }

    /// No failover can undo the entries up to `offset`.
    fn show_abandoned(&mut self, offset: u64) {
        if let Some(last) = self.abandoned.checked_sub(1) {
            self.settle(offset, self.waiting[last].end);
        }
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
        let may_join = !is_new_turn && self.oldest().is_some();
        match self.waiting.back_mut() {
            Some(last) if may_join => (last.end, last.offset) = (waiting.end, waiting.offset),
            Some(_) | None => self.waiting.push_back(waiting),
        }
    }

    /// Enough replicas have all entries up to `offset`, and the log up to `end` may be told of.
    fn settle(&mut self, offset: u64, end: u64) {
        while let Some(settled) = self
            .waiting
            .pop_front_if(|waiting| waiting.offset <= offset && waiting.end <= end)
        {
            self.up_to = settled.end;
            self.abandoned = self.abandoned.saturating_sub(1);
        }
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
        let is_mutant = self.is_mutant(Mutation::ShownAbandoned);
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
            return;
        }
        // The lease is looked at when a reply leaves, which is after the disk.
        let synced = if elects { durability.safe() } else { u64::MAX };
        let Some(replicated) = &mut durability.replicated else {
            return;
        };
        // Without a lease another primary may have been elected: it is not said that anything is done.
        let offset = match wanted {
            _ if !may_acknowledge => 0,
            0 => u64::MAX,
            _ => replication.source.acknowledged_offset(wanted, durably),
        };
        replicated.settle(offset, synced);
        if replicated.has_abandoned() {
            let peers = self.settings.cluster.peers.as_deref();
            let half = peers.map_or(0, |peers| peers.split(',').count() / 2);
            let needed = if self.part.is_some() && wanted >= half && !is_mutant {
                half
            } else {
                0
            };
            replicated.show_abandoned(replication.source.acknowledged_offset(needed, durably));
        }
        if replicated
            .oldest()
            .is_some_and(|since| since + self.max_lag() <= self.now.monotonic)
        {
            self.abandon_unreplicated();
            self.note_replicated();
        }
    }

    pub(super) fn max_lag(&self) -> Duration {
        Duration::from_millis(self.settings.replication.min_replicas_max_lag_ms)
    }

    /// When [`Shard::note_replicated`] is due.
    pub(crate) fn replicated_deadline(&self) -> Option<Instant> {
        let replicated = self.durability.as_ref()?.replicated.as_ref()?;
        Some(replicated.oldest()? + self.max_lag())
    }

    /// This node has lost its right to write: nothing waits for replicas any more.
    pub(crate) fn give_up_on_replicas(&mut self) {
        self.abandon_unreplicated();
        if let Some(durability) = &mut self.durability
            && let Some(replicated) = &mut durability.replicated
        {
            replicated.show_abandoned(u64::MAX);
        }
        self.advance_watermark();
    }

    /// What waits will not be acknowledged: whoever waits for it is disconnected.
    fn abandon_unreplicated(&mut self) {
        let sequence = self.own_store().log.sequence();
        let replicated = self
            .durability
            .as_mut()
            .and_then(|durability| durability.replicated.as_mut());
        let Some(replicated) = replicated.filter(|replicated| replicated.oldest().is_some()) else {
            return;
        };
        replicated.abandoned = replicated.waiting.len();
        tracing::warn!(
            shard = self.id.0,
            "Disconnecting clients whose writes were not acknowledged within min_replicas_max_lag_ms. Check the replicas and the quorum"
        );
        let waiting = self.shared.status(self.id).watermark.give_up(sequence);
        self.wake_gates(waiting);
    }
}
