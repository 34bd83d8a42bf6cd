//! One shard's index.

mod dictionary;
mod documents;
mod extract;
mod field;
mod inverted;
mod layer;
mod ordered;
mod proximity;
mod rank;
mod score;
mod search;
mod select;
mod statistics;

pub use layer::GraphCursor;
pub(crate) use rank::Unranked;
pub use score::Scorer;
pub use statistics::Statistics;

use crate::Result;
use crate::content::Content;
use crate::definition::{Definition, Summary};
use layer::Layer;
use roaring::RoaringBitmap;
use std::borrow::Cow;
use std::sync::Arc;

/// An index is crowded from this number of layers on, since a query searches each of them.
const MOST_LAYERS: usize = 8;
/// An index is also crowded once this many documents, and a quarter of all, are stale.
const MANY_STALE: u64 = 1024;

/// The documents of one shard. A clone is cheap, and stays as it is while the original changes.
///
/// An index usually has one layer. A clone shares all layers, which then cannot change. A document that changes meanwhile is marked as
/// stale in its layer, and is put into a new layer on top. Once the clone is gone, [`Index::compact`] merges the layers again.
///
/// A document that is [retired](Index::retire) is also marked as stale, and `compact` removes it later.
#[derive(Clone, Debug)]
pub struct Index {
    definition: Arc<Definition>,
    /// Never empty. A key is current in at most one layer.
    layers: Vec<Slot>,
}

#[derive(Clone, Debug)]
struct Slot {
    layer: Arc<Layer>,
    /// The documents that were retired, or were changed or removed while the layer was shared.
    stale: RoaringBitmap,
}

/// The result of [`Index::compact`].
#[derive(Debug, PartialEq, Eq)]
pub enum Compaction {
    /// Nothing more can be done, at least until a clone is dropped.
    Finished,
    Advanced,
    /// The caller must put this key again, or remove it.
    Needs(Arc<[u8]>),
}

impl Slot {
    fn new(definition: &Arc<Definition>) -> Self {
        Self {
            layer: Arc::new(Layer::new(Arc::clone(definition))),
            stale: RoaringBitmap::new(),
        }
    }

    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.layer) > 1
    }

    fn unshared(&mut self) -> Option<&mut Layer> {
        Arc::get_mut(&mut self.layer)
    }

    fn id(&self, key: &[u8]) -> Option<u32> {
        let id = self.layer.documents.id(key);
        id.filter(|id| !self.stale.contains(*id))
    }

    /// Prepares for a change of `key` in the layer itself. Returns whether the key was stale.
    fn forget_stale(&mut self, key: &[u8]) -> bool {
        !self.stale.is_empty()
            && (self.layer.documents.id(key)).is_some_and(|id| self.stale.remove(id))
    }

    /// Returns whether the key was current here.
    fn remove(&mut self, key: &[u8]) -> bool {
        let was_stale = self.forget_stale(key);
        let was_there = match self.unshared() {
            Some(layer) => layer.remove(key),
            None => (self.layer.documents.id(key)).is_some_and(|id| self.stale.insert(id)),
        };
        was_there && !was_stale
    }

    /// Removes one stale document for good. Returns false if there is none, or the layer is shared.
    fn purge(&mut self) -> bool {
        let Some(id) = self.stale.min().filter(|_| !self.is_shared()) else {
            return false;
        };
        let key = Arc::clone(self.layer.documents.key(id));
        self.remove(&key);
        true
    }

    /// The documents that are neither stale nor expired.
    fn live(&self, now_ms: u64) -> Cow<'_, RoaringBitmap> {
        let mut live = self.layer.documents.live(now_ms);
        if !self.stale.is_empty() {
            *live.to_mut() -= &self.stale;
        }
        live
    }
}

impl Index {
    pub fn new(definition: Arc<Definition>) -> Self {
        Self {
            layers: vec![Slot::new(&definition)],
            definition,
        }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Adopts a definition with the same or further fields. The caller must put all keys again before those count as ready.
    pub fn redefine(&mut self, definition: Arc<Definition>) {
        debug_assert!(definition.fields().starts_with(self.definition.fields()));
        self.definition = definition;
    }

    /// Adds or updates a key. As in Redis, a key with an invalid value in any field is left out altogether.
    /// Returns the work done, in units of roughly a microsecond.
    pub fn put(&mut self, key: &[u8], content: Content<'_>, deadline_ms: Option<u64>) -> usize {
        let open = self.layers.iter().position(|slot| !slot.is_shared());
        let open = open.unwrap_or_else(|| {
            self.layers.push(Slot::new(&self.definition));
            self.layers.len() - 1
        });
        for at in (0..self.layers.len()).filter(|at| *at != open) {
            self.layers[at].remove(key);
        }
        let slot = &mut self.layers[open];
        slot.forget_stale(key);
        // Each write pays for one stale document, so that new ones cannot come faster than those go.
        slot.purge();
        let layer = slot.unshared().expect("only a clone of `self` shares it");
        if !Arc::ptr_eq(&layer.definition, &self.definition) {
            layer.redefine(Arc::clone(&self.definition));
        }
        layer.put(key, content, deadline_ms)
    }

    /// Like [`Index::remove`], but leaves the work to [`Index::compact`].
    pub fn retire(&mut self, key: &[u8]) {
        for slot in &mut self.layers {
            slot.stale.extend(slot.layer.documents.id(key));
        }
    }

    /// Returns whether the key was indexed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        (self.layers.iter_mut()).fold(false, |found, slot| slot.remove(key) | found)
    }

    /// Takes one step towards a single layer without stale documents.
    pub fn compact(&mut self) -> Compaction {
        let (top, below) = self.layers.split_last_mut().expect("there is a layer");
        if top.is_shared() {
            return Compaction::Finished;
        }
        if top.purge() {
            return Compaction::Advanced;
        }
        let Some(next) = below.last_mut().and_then(Slot::unshared) else {
            return Compaction::Finished;
        };
        if let Some((_, id)) = top.layer.documents.in_key_order().next() {
            return Compaction::Needs(Arc::clone(top.layer.documents.key(id)));
        }
        next.add_failures_of(&top.layer);
        self.layers.pop();
        Compaction::Advanced
    }

    /// How much the clones have cost, in layers and stale documents. From 1 on, no further long-lived clone should be made.
    pub fn crowding(&self) -> f64 {
        if let [only] = &self.layers[..]
            && !only.is_shared()
        {
            return 0.0;
        }
        let stale: u64 = self.layers.iter().map(|slot| slot.stale.len()).sum();
        let most_stale = MANY_STALE.max(self.len() as u64 / 4);
        (self.layers.len() as f64 / MOST_LAYERS as f64).max(stale as f64 / most_stale as f64)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.layers.iter().any(|slot| slot.id(key).is_some())
    }

    pub fn len(&self) -> usize {
        let current = |slot: &Slot| slot.layer.len() - slot.stale.len() as usize;
        self.layers.iter().map(current).sum()
    }

    /// Whether the index has no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.layers.iter().flat_map(|slot| {
            let all = slot.layer.documents.in_key_order();
            all.filter_map(|(key, id)| (!slot.stale.contains(id)).then_some(key))
        })
    }

    /// The estimated memory of the index. It comes from counters, so the call's cost does not depend on the number of keys.
    ///
    /// Stale documents are left out, so that a query evicts no key, and eviction sees the effect of retiring one: all current documents count like those of the largest
    /// layer.
    pub fn heap_bytes(&self) -> usize {
        let layers = self.layers.iter().map(|slot| &slot.layer);
        let largest = layers.max_by_key(|layer| layer.len());
        let largest = largest.expect("there is a layer");
        let (bytes, count) = (largest.sizes().total_bytes(), self.len());
        let bytes = if count == largest.len() {
            bytes
        } else {
            (bytes as f64 * count as f64 / largest.len() as f64) as usize
        };
        self.definition.heap_bytes() + bytes
    }

    pub fn summary(&self, now_ms: u64) -> Summary {
        let mut summary = Summary::default();
        for slot in &self.layers {
            summary.add(&Summary {
                documents: slot.live(now_ms).len() as usize,
                ..slot.layer.summary()
            });
        }
        summary
    }

    /// Returns and resets the estimated microseconds spent on inserting into HNSW graphs and removing from them.
    pub fn take_graph_work(&mut self) -> usize {
        let layers = self.layers.iter_mut().filter_map(Slot::unshared);
        layers.map(Layer::take_graph_work).sum()
    }

    /// Appends one piece of about `bytes` with links of the HNSW graphs. Keys may change between calls.
    /// Returns true, and appends nothing, when all have been saved. The links are only a hint, so those of the first layer suffice.
    pub fn save_graphs(&self, cursor: &mut GraphCursor, bytes: usize, out: &mut Vec<u8>) -> bool {
        self.layers[0].layer.save_graphs(cursor, bytes, out)
    }

    /// Loads a chunk that [`Self::save_graphs`] wrote. Until [`Self::finish_loading`] returns true, new vectors stay unlinked, and
    /// queries compare all vectors. The index must have no clone until then.
    pub fn load_graphs(&mut self, piece: &[u8]) -> Result<()> {
        self.loading_layer().load_graphs(piece)
    }

    /// Links some more vectors into the loaded HNSW graphs. Call it after all keys have been added, until it returns true.
    pub fn finish_loading(&mut self) -> bool {
        self.loading_layer().finish_loading()
    }

    fn loading_layer(&mut self) -> &mut Layer {
        let layer = self.layers[0].unshared();
        let layer = layer.expect("an index has no clone while it is loaded");
        layer.redefine(Arc::clone(&self.definition));
        layer
    }
}
