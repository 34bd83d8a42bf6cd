//! Finds the writes that a reply reveals, so that it waits for those and for no others.

use super::keys::Call;
use crate::exec::Unit;
use crate::shard::Shard;
use crate::store::{Dependencies, KeyRef, Store, exists};
use kevy_engine::Command;
use kevy_engine::commands::NameFilter;
use kevy_engine::executor::follows_patterns;
use kevy_member::searched_index;
use kevy_proto::command::{Cost, Flags};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, ErrorReply};

pub(in crate::exec) const UNREPLICATED: ErrorReply = ErrorReply::text(
    "NOREPLICAS The last write to these keys has not reached a majority; try again later.",
);

impl Shard {
    /// Whether store `id` has a write that replies must still wait for.
    #[inline]
    pub(in crate::exec) fn is_unsettled(&self, id: ShardId) -> bool {
        let last = self.stores.latched(id).log.shown.last();
        !self.stores.watermark().is_settled(last)
    }

    /// Makes the reply wait for all writes to store `id`.
    #[inline]
    pub(in crate::exec) fn depend_on(&mut self, unit: &mut Unit, id: ShardId) {
        let commit_group = self.stores.get(id).log.shown.last();
        self.depend_on_commit_group(unit, commit_group);
    }

    #[inline]
    fn depend_on_commit_group(&self, unit: &mut Unit, commit_group: u64) {
        if !self.stores.watermark().is_settled(commit_group) {
            let view = self.leased_view(unit);
            unit.dependencies.add(commit_group, view);
        }
    }

    /// Makes the reply wait for the writes to `key`, which is in store `id`. A write passes no `database`, since it may use another one.
    #[inline]
    pub(in crate::exec) fn depend_on_key(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        database: Option<u32>,
        key: &[u8],
    ) {
        let commit_group = self.stores.get(id).log.shown.index().of_key(database, key);
        mutant!(
            self.env,
            ReadAwaitsStore,
            commit_group = self.stores.get(id).log.shown.last()
        );
        mutant!(self.env, ReadAwaitsNothing => return);
        if !self.stores.watermark().is_settled(commit_group) {
            let (scope, view) = (self.stores.scope_of(key), self.leased_view(unit));
            unit.dependencies.add_of(scope, commit_group, view);
        }
    }

    /// What a reply that shows function libraries must wait for.
    #[inline]
    pub(in crate::exec) fn library_dependencies(&self, view: Option<u64>) -> Dependencies {
        let mut dependencies = Dependencies::default();
        if let Some(commit_group) = self.stores.watermark().unsettled_library_change() {
            dependencies.add(commit_group, view);
        }
        dependencies
    }

    /// Makes the reply of `call` wait for the writes that it may have read from store `only`, or from all latched stores.
    #[inline]
    pub(in crate::exec) fn depend_on_read(
        &mut self,
        unit: &mut Unit,
        only: Option<ShardId>,
        call: Call<'_>,
    ) {
        let is_unsettled = || match only {
            Some(id) => self.is_unsettled(id),
            None => self.stores.held().iter().any(|id| self.is_unsettled(*id)),
        };
        if self.durability.has_log() && is_unsettled() {
            self.depend_on_keys(unit, only, call.command, call.args);
        }
    }

    #[inline(never)]
    fn depend_on_keys(
        &mut self,
        unit: &mut Unit,
        only: Option<ShardId>,
        command: &Command,
        args: Args<'_>,
    ) {
        // A write waits for its own commit anyway, so its keys are not worth a lookup unless their scopes matter.
        let has_staged = |id: &ShardId| self.stores.latched(*id).log.has_staged();
        if command.is_write() && self.scopes.is_none() && self.stores.held().iter().any(has_staged)
        {
            if let Some(id) = only {
                return self.depend_on(unit, id);
            }
            for at in 0..self.stores.held().len() {
                self.depend_on(unit, self.stores.held()[at]);
            }
            return;
        }
        let mut positions = std::mem::take(&mut unit.key_positions);
        let database = (!command.is_write()).then_some(unit.selection.database);
        if names_all_keys(command, args, &mut positions) {
            for key in positions.iter().map(|at| args.at(*at)) {
                let id = only.unwrap_or_else(|| self.env.map().owner_of_key(key));
                if self.stores.reaches(id) {
                    self.depend_on_key(unit, id, database, key);
                }
            }
        } else if let Some(id) = only {
            self.depend_on_unnamed(unit, id, command, args);
        } else {
            for at in 0..self.stores.held().len() {
                self.depend_on_unnamed(unit, self.stores.held()[at], command, args);
            }
        }
        unit.key_positions = positions;
    }

    /// Makes the reply wait for the writes to store `id` that a command may show which does not name all its keys.
    fn depend_on_unnamed(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        command: &Command,
        args: Args<'_>,
    ) {
        if let Some(index) = searched_index(command.kind, args) {
            self.depend_on_documents(unit, id, index);
        } else if matches!(command.cost, Cost::Keyspace)
            && let Some((filter, ..)) = NameFilter::parse(args)
        {
            let (database, settled) = (unit.selection.database, self.stores.watermark().settled());
            let shown = self.stores.get(id).log.shown.index();
            let commit_group = shown.of_keys(database, settled, |key| filter.matches(key));
            self.depend_on_commit_group(unit, commit_group);
        } else {
            self.depend_on(unit, id);
        }
    }

    /// Makes the reply of a search wait for the definitions of indexes, and for the writes to the keys of store `id` that `index` covers.
    pub(in crate::exec) fn depend_on_documents(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        index: &[u8],
    ) {
        let settled = self.stores.watermark().settled();
        let store = self.stores.get(id);
        // An unknown index shows no key, but its drop may be unsettled.
        let prefixes = store.keyspace.index_prefixes(index).unwrap_or_default();
        let is_covered = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let shown = store.log.shown.index();
        let commit_group = shown
            .of_keys(0, settled, is_covered)
            .max(shown.of_definitions());
        self.depend_on_commit_group(unit, commit_group);
    }

    /// Makes the reply of one step of `SCAN` wait for the writes to the keys that it has `returned` from store `id`. It also waits for
    /// the writes that may have kept a key from it, since a scan must return each key that exists throughout.
    pub(super) fn depend_on_scan<'a>(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        args: Args<'_>,
        returned: impl Iterator<Item = &'a [u8]>,
    ) {
        let is_awaited = self.durability.has_log() && self.is_unsettled(id);
        let Some((filter, ..)) = is_awaited.then(|| NameFilter::parse(args)).flatten() else {
            return;
        };
        let (database, now) = (unit.selection.database, self.env.now());
        for key in returned {
            self.depend_on_key(unit, id, Some(database), key);
        }
        let settled = self.stores.watermark().settled();
        let Store { keyspace, log, .. } = self.stores.get(id);
        let is_omitted = |key: &[u8]| {
            filter.matches(key)
                && (filter.has_type() || !exists(keyspace, KeyRef::new(database, key), now))
        };
        let commit_group = log.shown.index().of_keys(database, settled, is_omitted);
        self.depend_on_commit_group(unit, commit_group);
    }

    /// Refuses a read if it would reveal an unacknowledged write that a failover or a restart may still undo.
    pub(in crate::exec) fn refusal_of_abandoned(
        &mut self,
        command: &Command,
        args: Args<'_>,
    ) -> Option<ErrorReply> {
        if !self.stores.watermark().hides_abandoned()
            || !(self.env.elects() || self.full_disk().is_some())
            || command.flags.contains(Flags::LOADING)
        {
            return None;
        }
        self.stores.index_shown();
        let (stores, mut positions) = (&self.stores, Vec::new());
        let has_keys = names_all_keys(command, args, &mut positions);
        let reveals = |id: ShardId| {
            let is_hidden = |at: &usize| {
                let commit_group = stores.latched(id).log.shown.of_key(None, args.at(*at));
                !stores.watermark().is_settled(commit_group)
            };
            !stores.reaches(id)
                || (self.is_unsettled(id) && (!has_keys || positions.iter().any(is_hidden)))
        };
        let is_refused = if stores.held().is_empty() && command.flags.contains(Flags::READONLY) {
            self.env.all_shards().any(reveals)
        } else {
            stores.held().iter().copied().any(reveals)
        };
        is_refused.then(|| self.full_disk().unwrap_or(UNREPLICATED))
    }
}

/// Finds the `positions` of a command's keys. Returns false if it may read other keys too.
fn names_all_keys(command: &Command, args: Args<'_>, positions: &mut Vec<usize>) -> bool {
    positions.clear();
    command.keys.positions(args, positions);
    !positions.is_empty() && !follows_patterns(command, args)
}
