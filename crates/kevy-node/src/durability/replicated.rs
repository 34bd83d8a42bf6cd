//! `min_replicas_to_write`: replies wait until the writes that they reveal are on enough replicas,
//! too.
//!
//! A write is refused while there are too few good replicas. If an executed write does not reach enough replicas within
//! `min_replicas_max_lag_ms`, it is *abandoned*: its outcome is unknown, so the clients that wait for it are
//! disconnected. If the settings promise lossless failovers, an abandoned write cannot be read until a majority has it.

use super::log::Log;
use crate::base::{Env, Lease};
use crate::store::{ScopeSet, Stores};
use kevy_elect::scope::ScopeIndex;
use kevy_member::group::{Feeds, Written};
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::collections::VecDeque;

/// Tracks the logged entries that too few replicas have acknowledged.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// The unacknowledged entries in order, each with its end in the log and the time it was logged.
    waiting: VecDeque<Waiting>,
    /// The log position after the last entry that is on enough replicas.
    up_to: u64,
    /// The number of entries at the front of `waiting` that have timed out and will not be acknowledged.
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
    /// The time at which the oldest write that has not timed out began to wait.
    pub(super) fn oldest(&self) -> Option<Instant> {
        Some(self.waiting.get(self.abandoned)?.since)
    }

    fn has_abandoned(&self) -> bool {
        self.abandoned > 0
    }

    /// Lets clients read the writes up to `offset` that timed out waiting for replicas, since no failover can undo them any more.
    fn show_abandoned(&mut self, offset: u64) {
        if let Some(last) = self.abandoned.checked_sub(1) {
            debug_assert!(
                last < self.waiting.len(),
                "the abandoned entries are a prefix of the waiting ones"
            );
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

    /// Stops waiting for the entries up to `offset`, which enough replicas have, but not beyond log position `end`.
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
    /// Makes the replies for the newest log entry wait for replicas. `written` says what the entry added to the backlogs of scopes.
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

    /// Whether replies are sent only after replicas have acknowledged, or while this node holds the primary's write lease.
    #[inline]
    pub(crate) fn awaits_replicas(&self) -> bool {
        self.replicated.is_some()
    }

    pub(crate) fn set_awaits_replicas(&mut self, awaits: bool) {
        self.replicated = awaits.then(Replicated::default);
    }

    /// Releases the writes that enough replicas now have. `acknowledged(count)` returns the last offset that
    /// `count` replicas have, as durably as `appendfsync` requires. Returns whether a write has timed out.
    pub(crate) fn note_replicated(
        &mut self,
        env: &Env,
        (lease, feeds): (Lease, Option<&Feeds>),
        acknowledged: impl Fn(usize) -> u64,
    ) -> bool {
        let wanted = env.min_replicas();
        // This node's lease (its right to write, checked below) could expire during a disk write. So acknowledge only
        // the writes that are already as durable as `appendfsync` requires.
        let synced = if env.elects() || env.has_scopes() {
            self.safe()
        } else {
            u64::MAX
        };
        let Some(replicated) = &mut self.replicated else {
            return false;
        };
        // Without a lease another primary may have been elected, so nothing is acknowledged.
        match feeds {
            _ if !lease.holds(env) => replicated.settle(0, synced),
            _ if !env.awaits_followers() => replicated.settle(u64::MAX, synced),
            None => replicated.settle(acknowledged(wanted), synced),
            Some(feeds) => replicated.settle_while(|waiting| {
                let has_it = |count: &usize| acknowledged(*count) >= waiting.offset;
                // Count the plain replicas that have the write first. The remaining acknowledgements must come from members that
                // replicate the written scopes (key prefixes).
                let outside = (1..=wanted).take_while(has_it).count();
                waiting.end <= synced && feeds.is_replicated(&waiting.written, wanted - outside)
            }),
        }
        if replicated.has_abandoned() {
            // If failovers must be lossless, a timed-out write becomes readable only once a majority has it.
            let half = env.majority_followers();
            let needs_majority = env.elects() && wanted >= half;
            mutant!(env, ShownAbandoned, needs_majority = false);
            replicated.show_abandoned(acknowledged(if needs_majority { half } else { 0 }));
        }
        self.replicated_deadline(env)
            .is_some_and(|due| due <= env.now().monotonic)
    }

    /// Releases the replies to writes that need a valid primary lease but no replica. Any shard may call
    /// this, so they need not wait for shard 0.
    pub(crate) fn note_leased(&mut self, env: &Env, lease: Lease) {
        if (self.replicated.as_ref()).is_some_and(|replicated| !replicated.has_abandoned())
            && !env.awaits_followers()
        {
            self.note_replicated(env, (lease, None), |_| 0);
        }
    }

    /// When the oldest write that waits for replicas times out. [`Log::note_replicated`] must be called then.
    pub(crate) fn replicated_deadline(&self, env: &Env) -> Option<Instant> {
        let replicated = self.replicated.as_ref()?;
        Some(replicated.oldest()? + env.max_lag())
    }

    /// Stops waiting for replicas, because this node has lost its right to write.
    pub(crate) fn give_up_on_replicas(&mut self, env: &mut Env, stores: &Stores) {
        self.abandon_unreplicated(env, stores);
        if let Some(replicated) = &mut self.replicated {
            replicated.show_abandoned(u64::MAX);
        }
    }

    /// Keeps reads from showing the writes that wait for the followers of their scopes.
    /// The caller must hold the latches of all stores.
    pub(crate) fn hide_unreplicated(&self, stores: &Stores) {
        if let Some((replicated, feeds)) = self.replicated.as_ref().zip(stores.feeds()) {
            let written = replicated.waiting.iter().map(|waiting| &waiting.written);
            feeds.hide(written, stores.unsettled_keys().as_ref());
        }
    }

    /// Stops waiting for the followers of `scopes`, which this member has lost. Only the clients that have used them are disconnected.
    pub(crate) fn give_up_on_scopes(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        scopes: &[ScopeIndex],
    ) {
        let replicated = self.replicated.as_mut();
        let Some(replicated) = replicated.filter(|replicated| !replicated.waiting.is_empty())
        else {
            return;
        };
        for waiting in &mut replicated.waiting {
            waiting.written.forget(scopes);
        }
        let mut lost = ScopeSet::default();
        for scope in scopes {
            lost.add(ScopeSet::of(*scope));
        }
        (stores.watermark()).give_up_scopes(self.unsettled.logged(), lost, |shard| env.wake(shard));
    }

    /// Abandons the writes that wait for replicas. Their clients are disconnected.
    pub(crate) fn abandon_unreplicated(&mut self, env: &mut Env, stores: &Stores) {
        let commit_group = self.unsettled.logged();
        let replicated = self.replicated.as_mut();
        let Some(replicated) = replicated.filter(|replicated| replicated.oldest().is_some()) else {
            return;
        };
        replicated.abandoned = replicated.waiting.len();
        tracing::warn!(
            "Disconnecting clients whose writes were not acknowledged within min_replicas_max_lag_ms, or before this server stopped writing. Check the replicas and the quorum"
        );
        stores
            .watermark()
            .give_up(commit_group, |shard| env.wake(shard));
    }
}
