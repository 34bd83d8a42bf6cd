//! The state of the running unit (a command, transaction or script). Ending a unit commits its effects and releases its latches.

use crate::base::Env;
use crate::clients::{Asker, Selection};
use crate::exec::reply::reply_limit::ReplyLimit;
use crate::shard::Shard;
use crate::store::{Dependencies, ScopeSet, Store};
use kevy_engine::executor::Plan;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::{Instant, Now};

/// The state of a command, transaction or script. Whoever starts one owns this value and passes it down, so work that runs in between,
/// such as a queued batch, cannot disturb it. The default suits work that no client has requested.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(in crate::exec) struct Unit {
    /// The connection on whose behalf the running command works.
    pub(in crate::exec) asker: Asker,
    pub(in crate::exec) reply_limit: ReplyLimit,
    /// The stores of the running command's keys.
    pub(in crate::exec) plan: Plan,
    /// The size of the largest value among those keys, once it has been looked up.
    pub(in crate::exec) largest_value_bytes: Option<usize>,
    /// The running command is served here even if it came to the port of another shard.
    pub(in crate::exec) serves_all_slots: bool,
    /// The stores that the request is known to need, in any order and perhaps repeated.
    pub(in crate::exec) wanted: Vec<ShardId>,
    /// The writes that must be durable and replicated before the replies are sent.
    pub(in crate::exec) dependencies: Dependencies,
    /// `maxmemory` was exceeded when the request began, and nothing could be evicted.
    pub(in crate::exec) is_out_of_memory: bool,
    /// The request has run a write command. If key prefixes have their own writers (scopes), its reply waits for the members that
    /// replicate them.
    pub(in crate::exec) has_written: bool,
    /// The flushes and swaps of the running command, each with the selected database, until the server's log has named their client.
    pub(super) flushes: Vec<(&'static str, u32)>,
    /// A scratch buffer for the positions of a command's keys.
    pub(in crate::exec) key_positions: Vec<usize>,
    /// The database of the running command.
    pub(in crate::exec) selection: Selection,
    /// `CLIENT NO-TOUCH`.
    pub(in crate::exec) no_touch: bool,
    /// The connection has sent `READONLY`.
    pub(in crate::exec) accepts_stale_reads: bool,
    /// The one store that `SCAN`, `KEYS` and `DBSIZE` cover, under `[cluster] local_scan`.
    pub(in crate::exec) scanned_store: Option<ShardId>,
    /// Whether the request came through a port that acts as a separate cluster node (`[cluster] node_local`).
    pub(in crate::exec) is_node_local: bool,
    /// The request applies another member's change of a search index, which must keep that member's timestamp.
    pub(super) is_adopting: bool,
    /// The time that `TIME` returns. As in Redis, time stands still within a transaction or script.
    pub(in crate::exec) unix_micros: Option<i64>,
    /// Whether these are queued requests that the sending shard has already allowed to run. `admitted_view` is the version of the
    /// ownership of scopes (key prefixes) that it checked.
    pub(in crate::exec) is_admitted: bool,
    pub(in crate::exec) admitted_view: Option<u64>,
}

impl Unit {
    /// Whether everything that the last request has left for its reply was taken.
    pub(in crate::exec) fn is_ended(&self) -> bool {
        self.dependencies.is_empty() && !self.reply_limit.is_exceeded
    }

    /// The time of the request, in microseconds since 1970.
    pub(in crate::exec) fn unix_micros(&mut self, env: &Env) -> i64 {
        *self
            .unix_micros
            .get_or_insert_with(|| env.read_unix_micros())
    }
}

impl Shard {
    /// The reply of `TIME`. While keys are latched it stays in the millisecond that their ids and deadlines count from, however long a
    /// script or a transaction has run by then.
    pub(in crate::exec) fn time_for_client(&self, unit: &mut Unit) -> i64 {
        *unit.unix_micros.get_or_insert_with(|| {
            let micros = self.env.read_unix_micros();
            if self.stores.held().is_empty() {
                return micros;
            }
            micros.min(self.env.now().unix.0 * 1000 + 999)
        })
    }

    /// Sets the shard's current time, such as at the start of an event-loop iteration.
    pub fn set_time(&mut self, now: Now) {
        let before = self.env.set_now(now);
        self.stores.note_time(before, now.unix);
        if self.scopes.is_some() || self.election.is_some() {
            self.extend_leases();
            self.review_lease();
        }
    }

    /// Updates this node's right to write (its lease) if it seems expired, but background pings to the other members have renewed it.
    fn extend_leases(&mut self) {
        let mut is_extended = false;
        let extend = |end| {
            let later = self.env.lease_end(end);
            is_extended |= later != end;
            later
        };
        if let Some(scoping) = &mut self.scopes {
            scoping.extend_leases(self.env.now().monotonic, extend);
        } else if let Some(election) = &mut self.election {
            election.extend_lease(extend);
        }
        if is_extended {
            self.durability.look_again();
        }
    }

    /// Rereads the clocks after a wait that may have been long. Called between commands.
    pub(super) fn refresh_time(&mut self) {
        self.read_time();
        self.env.end_waiting();
    }

    /// Rereads the clocks if the cached time is older than `at`, by which a request has arrived. A request must not run
    /// at a time before it was sent, or its TTLs and timeouts would end early. Called between commands.
    #[inline]
    pub(crate) fn advance_time_to(&mut self, at: Instant) {
        if self.env.is_outdated_at(at) {
            self.read_time();
        }
    }

    #[cold]
    fn read_time(&mut self) {
        if let Some(now) = self.env.read_clocks() {
            self.env.align_clocks();
            let before = self.env.now().monotonic;
            self.set_time(now);
            if let Some(scoping) = &mut self.scopes
                && now.monotonic > before
                && self.env.has_just_stalled()
            {
                scoping.await_renewal(now.monotonic);
            }
        }
    }

    /// Posts the messages and invalidations that were produced outside of commands.
    #[inline]
    pub(crate) fn flush_mail(&mut self) {
        if self.clients.has_unposted_mail() {
            self.clients.mail_broadcasts();
            self.post_mail(&Dependencies::default());
        }
    }

    /// Sends the running command's publications and invalidations to other sessions. They go before those of the requests that are still
    /// queued at its stores, which run later.
    #[inline]
    pub(in crate::exec) fn post_mail(&mut self, dependencies: &Dependencies) {
        if self.clients.has_outgoing_mail() {
            let (stores, queues) = (&self.stores, &self.shared.queues);
            let first_queued = || {
                stores
                    .held()
                    .iter()
                    .filter_map(|id| queues.first_ticket(*id))
                    .min()
            };
            self.clients
                .post_before(&mut self.env, stores, dependencies, first_queued);
        }
    }

    /// Buffers the command's changes to store `id` for the log, and notifies the affected clients.
    #[inline]
    pub(in crate::exec) fn record_effects(&mut self, unit: &Unit, id: ShardId) {
        if !self.stores.effects().is_empty() && self.durability.has_log() {
            self.stores.stage_effects(&self.env, id);
            if self.stores.get(id).keyspace.has_stagings() {
                self.note_for_stagings(id);
            }
        }
        self.clients
            .announce_effects(&self.env, &mut self.stores, id, unit.asker.connection);
    }

    /// Like [`Shard::record_effects`], for a multi-store command that ran on store `host`. Each effect goes to its key's store.
    /// Unless the command `may_write`, the effects come from expiry.
    pub(in crate::exec) fn record_effects_by_key(
        &mut self,
        unit: &Unit,
        host: ShardId,
        may_write: bool,
    ) {
        if self.durability.has_log() {
            let effects = std::mem::take(self.stores.effects());
            for effect in effects.iter() {
                let owner = self.stores.stage_by_key(&self.env, host, effect);
                let store = self.stores.get(owner);
                store.log.expired += u64::from(!may_write);
                if store.keyspace.has_stagings() {
                    store.keyspace.note_for_stagings(effect);
                }
            }
            *self.stores.effects() = effects;
        }
        self.clients.announce_effects_by_key(
            &self.env,
            &mut self.stores,
            host,
            unit.asker.connection,
        );
    }

    /// The current version of the assignment of scopes (key prefixes) to members, so that a delayed reply can be checked against later
    /// changes. `None` unless replies wait for replicas or a lease.
    pub(in crate::exec) fn leased_view(&self, unit: &Unit) -> Option<u64> {
        if unit.is_admitted {
            return unit.admitted_view;
        }
        self.current_view()
    }

    /// Like [`Shard::leased_view`], for a request that this shard admits now.
    pub(in crate::exec) fn current_view(&self) -> Option<u64> {
        self.durability.awaits_replicas().then(|| {
            self.scopes
                .as_ref()
                .map_or(0, |scoping| scoping.view_number())
        })
    }

    /// Latches this shard's store until the current event handler ends. Must not be called during a command.
    pub(crate) fn own_store(&mut self) -> &mut Store {
        if !self.stores.holds(self.env.id()) {
            self.latch_alone(self.env.id());
        }
        let (store, effects) = self.stores.with_effects(self.env.id());
        effects.want(self.durability.has_log() || store.is_observed());
        store
    }

    /// Commits and announces this shard's background changes to its own store, such as expiry.
    pub(crate) fn commit_own_effects(&mut self) {
        let unit = &mut Unit::default();
        self.record_expiry(unit, self.env.id());
        self.commit_staged(unit);
        self.clients.mail_broadcasts();
        self.post_mail(&unit.dependencies);
    }

    /// As [`Shard::record_effects`], for the effects of a read or of active expiry.
    #[inline(never)]
    pub(super) fn record_expiry(&mut self, unit: &Unit, id: ShardId) {
        let before = self.stores.get(id).log.staged.requests().len();
        self.record_effects(unit, id);
        let log = &mut self.stores.get(id).log;
        log.expired += log.staged.requests().len() - before;
    }

    /// Ends a command, transaction or script: serves the clients that it has unblocked, commits, and releases the
    /// stores. Adds the commits that its replies must wait for to `output`.
    #[inline]
    pub(in crate::exec) fn end_unit(&mut self, unit: &mut Unit, output: &mut Dependencies) {
        self.serve_waiters(unit);
        self.metrics.stats().transactions += u64::from(self.stores.held().len() > 1);
        if self.durability.has_log() {
            self.commit_staged(unit);
            output.merge(&unit.dependencies);
        } else {
            unit.has_written = false;
        }
        self.post_mail(output);
        if !unit.dependencies.is_empty() {
            unit.dependencies = Dependencies::default();
        }
        // Release only the stores. If the pipeline holds the global lock, it keeps it for its time slice, since handing it to a sleeping
        // shard costs more than running a script.
        self.stores.release_stores();
    }

    /// Finishes the queued requests that have just run on store `id`: serves the clients that they unblocked, and commits their writes,
    /// to commit group `pinned` if given. Unlike [`Shard::end_unit`], it keeps the latch and sends no messages.
    pub(in crate::exec) fn end_part(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        pinned: Option<u64>,
    ) -> Dependencies {
        self.serve_waiters(unit);
        match pinned {
            Some(commit_group) => {
                let has_written = std::mem::take(&mut unit.has_written);
                let scopes = self.note_changed_scopes(unit, has_written);
                self.commit_held(unit, commit_group, scopes, has_written);
            }
            None => self.commit_staged(unit),
        }
        debug_assert_eq!(self.stores.held(), [id]);
        std::mem::take(&mut unit.dependencies)
    }

    /// Returns the scopes that a reply to the uncommitted writes shows.
    #[inline]
    fn note_changed_scopes(&mut self, unit: &mut Unit, has_written: bool) -> ScopeSet {
        if !self.env.has_scopes() {
            return ScopeSet::ALL;
        }
        let scopes = self.stores.note_changed_scopes(has_written);
        if has_written {
            unit.dependencies.add_scopes(scopes);
        }
        // A write without a key, such as a change of a function library, names no scope.
        if scopes.is_empty() {
            ScopeSet::ALL
        } else {
            scopes
        }
    }

    /// Adds the uncommitted writes of all stores in use to one commit group.
    ///
    /// That is normally the commit group open at commit time, so a slow command does not delay log writes. But a batch queued at these
    /// stores runs later, and may hold an earlier commit group open. That commit group is then used, to keep the log in execution order.
    #[inline]
    pub(in crate::exec) fn commit_staged(&mut self, unit: &mut Unit) {
        let count = self.stores.held().len();
        let has_written = std::mem::take(&mut unit.has_written);
        if !(0..count).any(|at| self.held_store(at).log.has_staged()) {
            return;
        }
        let scopes = self.note_changed_scopes(unit, has_written);
        mutant!(self.env, EarlyEpoch => return self.commit_to_pinned_commit_group(unit, ));
        mutant!(self.env, SplitUnit if self.split_commit(unit, ) => return);
        // The current commit group is read before the queues, so a batch that is queued afterwards cannot join an earlier one.
        let queues = &self.shared.queues;
        if let &[id] = self.stores.held() {
            self.stores.number_barriers();
            let before_queued = |open: u64| {
                queues
                    .first_pinned(id)
                    .map_or(open, |pinned| pinned.min(open))
            };
            if let Some(commit_group) = self.stores.commit_awaited(id, has_written, before_queued) {
                let view = self.leased_view(unit);
                unit.dependencies.add_of(scopes, commit_group, view);
            }
            return;
        }
        let open = self.stores.pin();
        let pinned = self
            .stores
            .held()
            .iter()
            .filter_map(|id| queues.first_pinned(*id));
        self.commit_held(unit, pinned.fold(open, u64::min), scopes, has_written);
        self.stores.unpin(open);
    }

    /// Adds the uncommitted writes of the locked stores to `commit_group`. The caller must have kept that group from being
    /// logged, with `Lanes::pin`.
    pub(super) fn commit_held(
        &mut self,
        unit: &mut Unit,
        commit_group: u64,
        scopes: ScopeSet,
        has_written: bool,
    ) {
        self.stores.number_barriers();
        for at in 0..self.stores.held().len() {
            let id = self.stores.held()[at];
            if self.stores.get(id).log.has_staged()
                && (self
                    .stores
                    .commit_awaited(id, has_written, |_| commit_group))
                .is_some()
            {
                let view = self.leased_view(unit);
                unit.dependencies.add_of(scopes, commit_group, view);
            }
        }
    }

    #[inline]
    pub(in crate::exec) fn held_store(&mut self, at: usize) -> &mut Store {
        let id = self.stores.held()[at];
        self.stores.get(id)
    }

    /// Abandons a script that a shutdown has interrupted. Its writes are not logged, and no client may see them.
    pub(in crate::exec) fn abandon_unit(&mut self) {
        for at in 0..self.stores.held().len() {
            self.held_store(at).log.clear_staged();
            self.held_store(at).is_abandoned = true;
        }

        self.clients.discard_mail();
        self.stop_admitting_within_unit();
    }
}
