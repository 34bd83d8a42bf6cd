//! The keys of an index. Each has a small id, by which the fields' indexes know it.

use crate::column::{Column, IdPool, shared_bytes, tree_entry_bytes};
use crate::definition::Summary;
use roaring::RoaringBitmap;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The deadline of a key that does not expire.
const NEVER: u64 = u64::MAX;
/// An index refers to each key from its map and from its document.
const OWN_REFERENCES: usize = 2;

#[derive(Debug)]
struct Document {
    key: Arc<[u8]>,
    score: f64,
    deadline_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Documents {
    ids_by_key: BTreeMap<Arc<[u8]>, u32>,
    by_id: Column<Document>,
    all: RoaringBitmap,
    pool: IdPool,
    deadlines: BTreeSet<(u64, u32)>,
    key_bytes: usize,
    insertions: usize,
}

impl Documents {
    pub(super) fn put(&mut self, key: &[u8], score: f64, deadline_ms: Option<u64>) -> u32 {
        let known = self.id(key).inspect(|id| self.renew_key(*id));
        let id = known.unwrap_or_else(|| {
            let (id, key) = (self.pool.take(), Arc::<[u8]>::from(key));
            self.key_bytes += shared_bytes(&key);
            self.insertions += 1;
            self.all.insert(id);
            self.ids_by_key.insert(key.clone(), id);
            self.by_id.insert(
                id,
                Document {
                    key,
                    score,
                    deadline_ms: NEVER,
                },
            );
            id
        });
        let document = self.by_id.at_mut(id);
        document.score = score;
        if document.deadline_ms != deadline_ms.unwrap_or(NEVER) {
            self.deadlines.remove(&(document.deadline_ms, id));
            self.deadlines
                .extend(deadline_ms.map(|deadline_ms| (deadline_ms, id)));
            document.deadline_ms = deadline_ms.unwrap_or(NEVER);
        }
        id
    }

    /// Gives a document a new copy of its key if a cursor shares the old one. The cursor tells by the address that it has changed.
    #[inline]
    fn renew_key(&mut self, id: u32) {
        let key = &mut self.by_id.at_mut(id).key;
        if Arc::strong_count(key) > OWN_REFERENCES {
            self.ids_by_key.remove(key);
            *key = Arc::from(&**key);
            self.ids_by_key.insert(Arc::clone(key), id);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<u32> {
        let id = self.ids_by_key.remove(key)?;
        self.deadlines.remove(&(self.by_id.at(id).deadline_ms, id));
        self.by_id.remove(id);
        self.all.remove(id);
        self.pool.release(id);
        self.key_bytes -= shared_bytes(key);
        Some(id)
    }

    pub(super) fn len(&self) -> usize {
        self.ids_by_key.len()
    }

    pub(super) fn id(&self, key: &[u8]) -> Option<u32> {
        self.ids_by_key.get(key).copied()
    }

    #[inline]
    pub(super) fn prefetch_keys(&self, ids: &[u32]) {
        ids.iter().for_each(|id| self.by_id.prefetch(*id));
        ids.iter()
            .for_each(|id| prefetch_index::prefetch_index(self.key(*id), 0));
    }

    #[inline]
    pub(super) fn key(&self, id: u32) -> &Arc<[u8]> {
        &self.by_id.at(id).key
    }

    pub(super) fn score(&self, id: u32) -> f64 {
        self.by_id.at(id).score
    }

    pub(super) fn in_key_order(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.ids_by_key.iter().map(|(key, id)| (&**key, *id))
    }

    /// The documents whose deadline has passed, but which the shard has not removed yet.
    fn expired(&self, now_ms: u64) -> impl Iterator<Item = u32> {
        self.deadlines.range(..(now_ms, 0)).map(|(_, id)| *id)
    }

    pub(super) fn all(&self) -> &RoaringBitmap {
        &self.all
    }

    pub(super) fn live(&self, now_ms: u64) -> Cow<'_, RoaringBitmap> {
        let mut live = Cow::Borrowed(&self.all);
        for id in self.expired(now_ms) {
            live.to_mut().remove(id);
        }
        live
    }

    pub(super) fn summarize(&self, summary: &mut Summary) {
        summary.insertions += self.insertions;
        summary.key_bytes += self.key_bytes + self.len() * tree_entry_bytes::<(Arc<[u8]>, u32)>();
        summary.document_bytes +=
            self.by_id.heap_bytes() + self.deadlines.len() * tree_entry_bytes::<(u64, u32)>();
    }
}
