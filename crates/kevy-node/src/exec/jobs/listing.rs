//! Runs `KEYS` and large `SCAN`s in steps. The names are those of one moment, since a store gives a name early if its key is about to go.

use crate::exec::run::keys::Call;
use crate::exec::{Intent, Unit};
use crate::jobs::reading::NameList;
use crate::shard::Shard;
use crate::store::Dependencies;
use kevy_engine::keyspace::{Cursor, Listing, Names};
use kevy_proto::command::Placement;
use kevy_proto::ids::ShardId;

impl Shard {
    /// The stores that the request's `KEYS` or `SCAN` covers.
    pub(super) fn listed_stores(&self, unit: &Unit) -> impl Iterator<Item = ShardId> + use<> {
        unit.scanned_store
            .map_or(0..self.shards(), |id| id.0..id.0 + 1)
            .map(ShardId)
    }

    /// Begins to list keys in the stores, which must all be latched. Returns `None` if the request is invalid.
    pub(super) fn begin_listing(&mut self, unit: &Unit, call: Call<'_>) -> Option<NameList> {
        let (listing, mut cursor, mut count) = Listing::parse(call.args, self.env.now())?;
        let (database, mut stores) = (unit.selection.database, Vec::new());
        cursor.partition = unit.scanned_store.map_or(cursor.partition, |id| id.0);
        if cursor.partition >= self.shards() {
            return None;
        }
        loop {
            let id = ShardId(cursor.partition);
            stores.insert(0, id);
            let keyspace = self.stores.get(id).database(database);
            cursor = keyspace.begin_listing(&listing, cursor.position, &mut count);
            if cursor.position == 0 && unit.scanned_store.is_some() {
                cursor = Cursor::from_external(0);
            }
            if count == 0 || cursor.partition <= id.0 {
                break;
            }
        }
        let is_scan = matches!(call.command.placement, Placement::Cursor(_));
        let cursor = is_scan.then(|| cursor.external());
        Some(NameList {
            listing,
            database,
            stores,
            parts: Some(Vec::new()),
            cursor,
        })
    }

    /// Lists some more keys of store `id`, which the caller must have latched.
    pub(super) fn advance_listing(&mut self, list: &mut NameList, id: ShardId) {
        let keyspace = &mut self.stores.get(id).keyspace;
        let Some((names, is_done)) = keyspace.advance_listing(&list.listing) else {
            (list.stores, list.parts) = (Vec::new(), None);
            return;
        };
        self.expire_listed(id, list.database, &names);
        if let Some(parts) = list.parts.as_mut().filter(|_| names.count > 0) {
            parts.push(names);
        }
        list.stores.pop_if(|_| is_done);
    }

    fn expire_listed(&mut self, id: ShardId, database: u32, names: &Names) {
        if names.expired.is_empty()
            || !self.begin_unit()
            || self.is_closed()
            || self.refusal(Intent::Write).is_some()
        {
            return;
        }
        let (store, effects) = self.stores.with_effects(id);
        effects.want(store.is_observed() || self.durability.has_log());
        store
            .database(database)
            .expire_listed(names, self.env.now(), effects);
        let unit = &mut Unit::default();
        self.record_any_effects(unit, id, false);
        self.end_unit(unit, &mut Dependencies::default());
    }
}
