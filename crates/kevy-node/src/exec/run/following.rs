//! Gives the `kevy-member` state machine access to the stores. It reads scopes for followers and applies other writers'
//! changes, in atomic steps.

use crate::exec::Intent;
use crate::exec::Unit;
use crate::scopes::Scoping;
use crate::shard::Shard;
use crate::store::Dependencies;
use bytes::Bytes;
use kevy_engine::keyspace::ForeignKeys;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::domain::{NamedChange, Note, Position, Shape};
use kevy_proto::ids::ShardId;
use std::time::Duration;

/// How long one event-loop iteration may spend replicating scopes (key prefixes) to and from other members. Without a limit, each log
/// write in the iteration would trigger another step.
const TIME_PER_TURN: Duration = Duration::from_millis(1);

/// A shard that has latched all stores, and the unit in which it works.
struct Lent<'a>(&'a mut Shard, &'a mut Unit);

impl Shard {
    /// Whether this node can currently apply and log other members' writes.
    fn may_follow(&self) -> bool {
        let is_congested = self.durability.is_log_congested()
            || self.stores.admission_elsewhere().is_congested
            || self.stores.backpressure().is_on();
        !is_congested && self.refusal(Intent::Write).is_none()
    }

    pub(crate) fn has_work_for_member(&self) -> bool {
        let control = self.scopes.as_deref().and_then(Scoping::control);
        let is_open = || !self.is_closed() && !self.exec.is_stopped;
        control.is_some_and(|control| control.has_work(|| self.may_follow()) && is_open())
    }

    /// Runs one step of scope replication. During a slow script the step is skipped, so that heartbeats continue.
    /// Returns whether there was work.
    pub(crate) fn work_for_member(&mut self) -> bool {
        if !self.has_work_for_member() || self.exec.member_time >= TIME_PER_TURN {
            return false;
        }
        let began = self.env.clock();
        if self.try_latch_all()
            && self.begin_unit()
            && !self.is_closed()
            && let Some(mut control) = self.scopes.as_deref_mut().and_then(Scoping::take_control)
        {
            let unit = &mut Unit::default();
            self.stores.effects().want(true);
            let (may_write, now) = (self.may_follow(), self.env.now());
            control.member().work(&mut Lent(self, unit), may_write, now);
            // The changes applied in this step may unblock clients and cause notifications.
            self.end_unit(unit, &mut Dependencies::default());
            if let Some(scoping) = &mut self.scopes {
                scoping.put_control(control);
            }
        }
        self.stores.release();
        self.exec.member_time += self.env.clock().saturating_since(began);
        true
    }

    pub(crate) fn begin_turn_for_member(&mut self) {
        self.exec.member_time = Duration::ZERO;
    }
}

impl kevy_member::Stores for Lent<'_> {
    fn count(&self) -> usize {
        self.0.shards().into()
    }

    fn index_of(&self, key: &[u8]) -> usize {
        self.0.env.map().owner_of_key(key).index()
    }

    fn get(&mut self, index: usize) -> (&mut Keyspace, &mut Effects) {
        let (store, effects) = self.0.stores.with_effects(ShardId(index as u16));
        (&mut store.keyspace, effects)
    }

    fn record(&mut self, index: usize) {
        self.0.record_effects(self.1, ShardId(index as u16));
    }

    fn set_flushing(&mut self, is_flushing: bool) {
        let shard = &mut *self.0;
        shard.stores.set_flushing(&shard.env, is_flushing);
        if is_flushing {
            for id in shard.env.all_shards() {
                shard.stores.get(id).prepare_for_flush(shard.env.now());
            }
        } else {
            shard.clients.invalidate_all_caches(&shard.env);
        }
    }

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        (0..self.count()).for_each(|index| self.get(index).0.set_foreign_keys(foreign.clone()));
    }

    fn commit(&mut self) {
        let stores = &self.0.stores;
        let is_piece = matches!(*stores.held(), [id] if stores.latched(id).log.has_staged_piece());
        if is_piece {
            stores.suspend_huge_pages();
            let shown = self.0.held_store(0).log.shown.last();
            self.0.commit_staged(self.1);
            self.0.held_store(0).log.shown.hide_behind(shown);
        }
        self.0.end_unit(self.1, &mut Dependencies::default());
    }

    fn has_room(&mut self) -> bool {
        self.0.has_room_for(self.0.stores.foreign_bytes())
    }
}

impl kevy_member::group::Host for Lent<'_> {
    /// Logs all pending commits. None has to wait for unfinished requests, since this shard holds the global lock and has run everything
    /// that was queued for the stores.
    fn log_commits(&mut self) -> bool {
        let Shard {
            env,
            stores,
            durability,
            ..
        } = self.0;
        env.all_shards().for_each(|id| _ = stores.get(id));
        !stores.lanes().has_commits()
            || durability
                .own_log()
                .is_some_and(|mut log| log.collect(env, stores))
    }

    fn adopt_definition(&mut self, change: &NamedChange) -> bool {
        self.0.adopt_library(self.1, change).is_ok()
    }

    fn log_note(&mut self, note: &Note) {
        if let Some(mut log) = self.0.durability.own_log() {
            log.append_note(&self.0.env, note);
        }
    }

    fn log_records(&mut self, shape: Shape, records: &[(Position, Bytes)]) -> Option<u64> {
        // Earlier commits are logged first, because they may touch the same keys.
        self.log_commits();
        let shard = &mut *self.0;
        let (commit_group, offset) =
            shard
                .durability
                .own_log()?
                .log_records(&shard.env, &shard.stores, shape, records);
        for id in shard.env.all_shards() {
            let log = &mut shard.stores.get(id).log;
            if !log.has_staged() {
                continue;
            }
            if log.has_staged_piece() {
                shard.stores.suspend_huge_pages();
            } else {
                shard.stores.show(id, None, commit_group);
                shard.depend_on(self.1, id);
            }
            shard.stores.drop_logged(id);
        }
        offset
    }
}
