//! `min_replicas_to_write`: replies wait until the writes that they reveal are on enough replicas,
//! too.
//!
//! A write is refused while there are too few good replicas. One that was carried out and does not get to enough of them in
//! `min_replicas_max_lag_ms` is neither acknowledged nor refused: whoever waits for it is disconnected, as nobody knows what
//! will become of it. Where failovers promise to lose nothing, such an *abandoned* write is not shown before a majority has it.

use super::log::Log;
use crate::base::{Env, Lease, Mutation};
use crate::store::Stores;
use kevy_member::group::{Feeds, Written};
use kevy_proto::time::Instant;
use std::collections::VecDeque;

/// Tracks the logged entries that too few replicas have acknowledged.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// The unacknowledged entries in order, each with its end in the log and the time it was logged.
    waiting: VecDeque<Waiting>,
    /// The log position after the last entry that is on enough replicas.
    up_to: u64,
    /// How many of the first of `waiting` are abandoned.
    abandoned: usize,
}

#[derive(Clone, Debug)]
struct Waiting {
    end: u64,
    offset: u64,
    since: Instant,
    written: Written,
}

impl Replicated {
    /// Since when the oldest write has waited that may still be acknowledged.
    fn oldest(&self) -> Option<Instant> {
        Some(self.waiting.get(self.abandoned)?.since)
    }

    pub(super) fn has_abandoned(&self) -> bool {
        self.abandoned > 0
    }

    /// Makes abandoned writes up to `offset` readable, since no failover can undo them any more.
    fn show_abandoned(&mut self, offset: u64) {
        if let Some(last) = self.abandoned.checked_sub(1) {
            self.settle(offset, self.waiting[last].end);
        }
    }

    /// The log position up to which enough replicas have all entries.
    pub(super) fn settled(&self) -> u64 {
        if self.waiting.is_empty() {
            u64::MAX
        } else {
            self.up_to
        }
    }

    /// Settles the entries up to `offset`, which enough replicas have, but not beyond log position
    /// `end`.
    fn settle(&mut self, offset: u64, end: u64) {
        self.settle_while(|waiting| waiting.offset <= offset && waiting.end <= end);
    }

    fn settle_while(&mut self, is_settled: impl Fn(&Waiting) -> bool) {
        while let Some(settled) = self.waiting.pop_front_if(|waiting| is_settled(waiting)) {
            self.up_to = settled.end;
            self.abandoned = self.abandoned.saturating_sub(1);
        }
    }
}

impl Log {
    /// Makes replies to the newest log entry wait for replicas, and records what it wrote to the feeds of scopes.
    pub(super) fn await_replicas(&mut self, env: &Env, written: Written) {
        let waiting = Waiting {
            end: self.end(),
            offset: self.stream_offset,
            since: env.now().monotonic,
            written,
        };
        if let Some(replicated) = &mut self.replicated {
            replicated.waiting.push_back(waiting);
        }
    }

    /// Whether replies wait for replicas or a lease.
    #[inline]
    pub(crate) fn awaits_replicas(&self) -> bool {
        self.replicated.is_some()
    }

    pub(crate) fn set_awaits_replicas(&mut self, awaits: bool) {
        self.replicated = awaits.then(Replicated::default);
    }

    /// Releases what waited for replicas. `acknowledged` gives the last entry that a given number
    /// of replicas have, durably or not. Returns whether a write has waited for too long.
    pub(crate) fn note_replicated(
        &mut self,
        env: &Env,
        (lease, feeds): (Lease, Option<&Feeds>),
        acknowledged: impl Fn(usize, bool) -> u64,
    ) -> bool {
        let wanted = env.settings().replication.min_replicas_to_write as usize;
        // Under `always` replicas must sync too, so that a crash of one cannot undo an acknowledged
        // write.
        let durably = self.is_always();
        // The lease must be checked after the disk write, so only entries that are safe on disk
        // settle.
        let synced = if env.elects() || env.has_scopes() {
            self.safe()
        } else {
            u64::MAX
        };
        let Some(replicated) = &mut self.replicated else {
            return false;
        };
        // Without a lease another primary may have been elected, so nothing is acknowledged.
        match (wanted, feeds) {
            _ if !lease.holds(env) => replicated.settle(0, synced),
            (0, _) => replicated.settle(u64::MAX, synced),
            (_, None) => replicated.settle(acknowledged(wanted, durably), synced),
            (_, Some(feeds)) => replicated.settle_while(|waiting| {
                let has_it = |count: &usize| acknowledged(*count, durably) >= waiting.offset;
                let outside = (1..=wanted).take_while(has_it).count();
                waiting.end <= synced && feeds.is_replicated(&waiting.written, wanted - outside)
            }),
        }
        if replicated.has_abandoned() {
            let half = env.voters().len() / 2;
            let needs_majority =
                env.elects() && wanted >= half && !env.is_mutant(Mutation::ShownAbandoned);
            replicated.show_abandoned(acknowledged(if needs_majority { half } else { 0 }, durably));
        }
        self.replicated_deadline(env)
            .is_some_and(|due| due <= env.now().monotonic)
    }

    /// Releases the writes that need only the lease. Any shard may call this, so they need not wait for shard 0.
    pub(crate) fn note_leased(&mut self, env: &Env, lease: Lease) {
        let needs_no_replica = env.settings().replication.min_replicas_to_write == 0;
        if needs_no_replica
            && self
                .replicated
                .as_ref()
                .is_some_and(|replicated| !replicated.has_abandoned())
        {
            self.note_replicated(env, (lease, None), |_, _| 0);
        }
    }

    /// When [`Log::note_replicated`] is due.
    pub(crate) fn replicated_deadline(&self, env: &Env) -> Option<Instant> {
        let replicated = self.replicated.as_ref()?;
        Some(replicated.oldest()? + env.max_lag())
    }

    /// This node has lost its right to write: nothing waits for replicas any more.
    pub(crate) fn give_up_on_replicas(&mut self, env: &mut Env, stores: &Stores) {
        self.abandon_unreplicated(env, stores);
        if let Some(replicated) = &mut self.replicated {
            replicated.show_abandoned(u64::MAX);
        }
    }

    /// Abandons the writes that wait for replicas. Their clients are disconnected.
    pub(crate) fn abandon_unreplicated(&mut self, env: &mut Env, stores: &Stores) {
        let epoch = self.unsettled.logged();
        let replicated = self.replicated.as_mut();
        let Some(replicated) = replicated.filter(|replicated| replicated.oldest().is_some()) else {
            return;
        };
        replicated.abandoned = replicated.waiting.len();
        tracing::warn!(
            "Disconnecting clients whose writes were not acknowledged within min_replicas_max_lag_ms. Check the replicas and the quorum"
        );
        stores.watermark().give_up(epoch, |shard| env.wake(shard));
    }
}
