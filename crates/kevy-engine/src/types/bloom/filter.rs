//! A scalable Bloom filter (Almeida and others, 2007): when a layer is full, a larger one is added.
//!
//! Each layer has half the error rate of the one before, starting at half the requested rate. So
//! their sum stays below the requested rate.

use super::layer::{ItemHash, Layer, MOST_HASHES, Shape};
use crate::heap::allocated_for;
use crate::mover::Mover;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The most bytes of all layers together: about three billion items at an error rate of 1 %.
pub(super) const MOST_BYTES: u64 = 4 << 30;
/// The maximum number of sub-filters (layers). Each uses one more hash function than the one before, so there cannot be
/// more layers than `MOST_HASHES`.
pub(super) const MOST_LAYERS: usize = MOST_HASHES as usize;
/// The most sub-filters that Redis can load from a dump. A client cannot grow a filter beyond this, but commands
/// replayed from a Redis primary or AOF can.
const MOST_PORTABLE_LAYERS: usize = 999;

/// What happens when the last layer is full.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    pub(super) is_scaling: bool,
    /// `EXPANSION`: each new sub-filter has this many times the capacity of the last. As in Redis, it is stored even for `NONSCALING`.
    pub(super) expansion: u32,
}

/// How a new layer's size is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sizing {
    AsRedis,
    /// The layer gets more bits if the filter would otherwise exceed its error rate.
    Padded,
}

/// Why a full Bloom filter cannot grow by another sub-filter (layer).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NotScaling,
    /// Halving the error rate has reached zero, or there are too many layers.
    NoPrecision,
    /// The filter would exceed [`MOST_BYTES`].
    TooLarge,
    /// The filter would exceed the caller's limit, which is `maxmemory`.
    NeverFits,
}

#[derive(Clone, Debug)]
pub(super) struct Filter {
    /// Invariant: not empty. Only the last layer takes new items.
    layers: Box<[Layer]>,
    growth: Growth,
}

impl Filter {
    pub(super) fn new(
        capacity: u64,
        error_rate: f64,
        growth: Growth,
        sizing: Sizing,
        limit_bytes: u64,
    ) -> Result<Self, Refusal> {
        let mut filter = Self {
            layers: Box::default(),
            growth,
        };
        filter.push_layer(
            capacity,
            if growth.is_scaling {
                error_rate / 2.0
            } else {
                error_rate
            },
            sizing,
            limit_bytes,
        )?;
        Ok(filter)
    }

    /// A filter whose bits are about to be loaded, from the shape and the item count of each layer.
    /// Returns `None` if they are invalid or exceed the limits.
    pub(super) fn with_layers(layers: &[(Shape, u64)], growth: Growth) -> Option<Self> {
        let bytes = layers
            .iter()
            .map(|(shape, _)| shape.bytes())
            .fold(0, u64::saturating_add);
        let is_valid = (1..=MOST_LAYERS).contains(&layers.len())
            && bytes <= MOST_BYTES
            && layers.iter().all(|(shape, _)| shape.is_valid())
            && (growth.expansion > 0 || !growth.is_scaling);
        let layers = layers
            .iter()
            .map(|(shape, items)| Layer::new(*shape, *items));
        is_valid.then(|| Self {
            layers: layers.collect(),
            growth,
        })
    }

    pub(super) fn contains(&self, item: &[u8]) -> bool {
        self.contains_hash(ItemHash::of(item))
    }

    /// Adds an item, and returns whether it is new. Otherwise the filter does not change.
    pub(super) fn add(
        &mut self,
        item: &[u8],
        sizing: Sizing,
        limit_bytes: u64,
    ) -> Result<bool, Refusal> {
        let hash = ItemHash::of(item);
        if self.contains_hash(hash) {
            return Ok(false);
        }
        if self.last_layer().is_full() {
            if !self.growth.is_scaling {
                return Err(Refusal::NotScaling);
            }
            let shape = self.last_layer().shape();
            let capacity = shape.capacity.saturating_mul(self.growth.expansion.into());
            self.push_layer(capacity, shape.error_rate / 2.0, sizing, limit_bytes)?;
        }
        self.last_layer().add(hash);
        Ok(true)
    }

    pub(super) fn layers(&self) -> &[Layer] {
        &self.layers
    }

    /// Whether any sub-filter after the first `count` has more bits than Redis would give it.
    pub(super) fn is_padded_after(&self, count: usize) -> bool {
        self.layers[count..]
            .iter()
            .any(|layer| layer.shape().is_padded())
    }

    pub(super) fn layers_mut(&mut self) -> &mut [Layer] {
        &mut self.layers
    }

    pub(super) fn growth(&self) -> Growth {
        self.growth
    }

    pub(super) fn items(&self) -> u64 {
        self.sum(Layer::items)
    }

    pub(super) fn capacity(&self) -> u64 {
        self.sum(|layer| layer.shape().capacity)
    }

    /// The size of the bit arrays.
    pub(super) fn bytes(&self) -> u64 {
        self.sum(|layer| layer.shape().bytes())
    }

    /// Finds a byte of the concatenated bit arrays: the index of its layer, and its offset there.
    pub(super) fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            match offset.checked_sub(layer.bits().len_bytes()) {
                Some(rest) => offset = rest,
                None => return Some((index, offset)),
            }
        }
        None
    }

    /// Appends up to `most_bytes` of the concatenated bit arrays from `offset` on, but stops at the
    /// end of a layer. Returns how many bytes that is.
    pub(super) fn read(&self, offset: usize, most_bytes: usize, out: &mut Vec<u8>) -> usize {
        self.locate(offset).map_or(0, |(index, start)| {
            let bits = self.layers[index].bits();
            let length = most_bytes.min(bits.len_bytes() - start);
            bits.read(start..start + length, out);
            length
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        allocated_for::<Layer>(self.layers.len())
            + self.sum(|layer| layer.bits().heap_bytes() as u64) as usize
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.layers
            .iter_mut()
            .for_each(|layer| layer.bits_mut().relocate(mover));
    }

    /// Whether any sub-filter contains the item. The search starts at the last one, which is the largest.
    fn contains_hash(&self, hash: ItemHash) -> bool {
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    fn last_layer(&mut self) -> &mut Layer {
        self.layers.last_mut().expect("a filter has a layer")
    }

    fn push_layer(
        &mut self,
        capacity: u64,
        error_rate: f64,
        sizing: Sizing,
        limit_bytes: u64,
    ) -> Result<(), Refusal> {
        let most_layers = match sizing {
            Sizing::AsRedis => MOST_LAYERS,
            Sizing::Padded => MOST_PORTABLE_LAYERS,
        };
        if error_rate == 0.0 || self.layers.len() >= most_layers {
            return Err(Refusal::NoPrecision);
        }
        let mut shape = Shape::new(capacity, error_rate);
        if sizing == Sizing::Padded && shape.bytes() <= MOST_BYTES {
            shape = super::padding::pad(shape, &self.layers, self.growth.is_scaling);
        }
        if self.bytes() + shape.bytes() > MOST_BYTES {
            return Err(Refusal::TooLarge);
        } else if self.bytes() + shape.bytes() > limit_bytes {
            return Err(Refusal::NeverFits);
        }
        let older = core::mem::take(&mut self.layers).into_iter();
        self.layers = older.chain([Layer::new(shape, 0)]).collect();
        Ok(())
    }

    /// Sums `number` over all sub-filters. The sum saturates at the largest RESP integer, because a loaded dump can hold any counts.
    fn sum(&self, number: impl Fn(&Layer) -> u64) -> u64 {
        self.layers
            .iter()
            .map(number)
            .fold(0, u64::saturating_add)
            .min(i64::MAX as u64)
    }
}
