//! Hash: fields with values, and for each field perhaps a deadline of its own.
//!
//! A small hash is one allocation that is searched linearly ([`packed`]); a large one is a table
//! ([`large`]). Once a hash exceeds Redis's listpack limits it always reports `hashtable`, but it
//! [`stays_compact`] while it has few fields.
//!
//! Read methods take the current time (`now_ms`, in Unix milliseconds; see
//! [`Keyspace::fields_now_ms`](crate::Keyspace::fields_now_ms)) and treat expired fields as
//! missing. Such fields are removed when the hash is next changed, or by active expiry
//! ([`Hash::remove_due`]).

mod field;
mod large;
mod packed;

pub use field::{Field, LATEST_DEADLINE_MS};

use super::capture::Capturable;
use super::{Collection, EncodingLimits, becomes_compact, stays_compact};
use crate::Effects;
use crate::deadline_index::RECORD_BYTES;
use crate::keyspace::{Encoding, Value};
use crate::mover::Mover;
use crate::segmented::{POSITIONS, draw_to_front};
use alloc::boxed::Box;
use alloc::vec::Vec;
use either::Either;
use kevy_proto::rng::Rng;
use large::Large;
use packed::Packed;

/// The maximum number of fields in each `HSET` that rebuilds a hash.
const REBUILD_FIELDS: usize = 128;
/// The target size of each `HSET` that rebuilds a hash.
const REBUILD_BYTES: usize = 64 * 1024;
/// How many random picks may hit expired fields before falling back to listing all live fields.
const RANDOM_TRIES: usize = 20;

/// A hash.
#[derive(Clone, Debug)]
pub struct Hash(Form);

#[derive(Clone, Debug)]
enum Form {
    Packed(Packed),
    Large(Box<Large>),
}

impl Default for Hash {
    fn default() -> Self {
        Self(Form::Packed(Packed::default()))
    }
}

impl Hash {
    /// Number of fields.
    pub fn len(&self, now_ms: i64) -> usize {
        match &self.0 {
            Form::Packed(packed) if packed.has_deadlines() => self.fields(now_ms).count(),
            Form::Packed(packed) => packed.len(),
            Form::Large(large) => large.len() - large.due_len(now_ms),
        }
    }

    /// The field called `name`.
    pub fn get(&self, name: &[u8], now_ms: i64) -> Option<Field<'_>> {
        let found = match &self.0 {
            Form::Packed(packed) => packed.get(name),
            Form::Large(large) => large.get(name),
        };
        found.filter(|field| !field.is_due(now_ms))
    }

    /// All fields: of a small hash in the order of insertion, of a large one in no order.
    pub fn fields(&self, now_ms: i64) -> impl Iterator<Item = Field<'_>> {
        let all = match &self.0 {
            Form::Packed(packed) => Either::Left(packed.iter()),
            Form::Large(large) => Either::Right(large.iter()),
        };
        all.filter(move |field| !field.is_due(now_ms))
    }

    /// Adds `field`, or replaces the value and deadline of the field with that name. Returns
    /// whether it is new.
    pub fn set(&mut self, field: Field<'_>, now_ms: i64, limits: &EncodingLimits) -> bool {
        self.fit([field.name, field.value], limits);
        let hidden = self.has_due(now_ms) && self.get(field.name, now_ms).is_none();
        let is_new = match &mut self.0 {
            Form::Packed(packed) => packed.set(field),
            Form::Large(large) => large.set(field),
        };
        if let Form::Packed(packed) = &self.0 {
            let (len, most_len) = (packed.len(), limits.hash_max_listpack_entries);
            if len > most_len
                || (packed.is_outgrown() && !stays_compact(len, packed.len_bytes(), most_len))
            {
                self.enlarge(limits);
            }
        }
        is_new || hidden
    }

    /// An empty hash that is going to get `count` fields. A large one skips the packed form, in which each addition is a linear search.
    pub(crate) fn for_count(count: u64, limits: &EncodingLimits) -> Self {
        let mut hash = Self::default();
        if count > limits.hash_max_listpack_entries as u64 {
            hash.enlarge(limits);
        }
        hash
    }

    /// Fills an empty hash with `fields` in one allocation, if they fit the listpack limits and
    /// have distinct names. Returns whether it did.
    pub(crate) fn fill<'a>(
        &mut self,
        fields: impl ExactSizeIterator<Item = Field<'a>>,
        limits: &EncodingLimits,
    ) -> bool {
        if !self.packed_bytes().is_some_and(<[u8]>::is_empty)
            || fields.len() > limits.hash_max_listpack_entries
        {
            return false;
        }
        let fields: Vec<_> = fields.collect();
        let is_short = |field: &Field<'_>| {
            field.name.len().max(field.value.len()) <= limits.hash_max_listpack_value
        };
        let fits = fields.iter().all(is_short) && super::are_distinct(&fields, |field| field.name);
        if fits {
            self.0 = Form::Packed(Packed::from_distinct(&fields));
        }
        fits
    }

    /// The hash whose [`Hash::packed_bytes`] these are.
    pub(crate) fn from_packed_bytes(bytes: Vec<u8>) -> Self {
        Self(Form::Packed(Packed::from_bytes(bytes)))
    }

    /// The encoded bytes of a small hash, or `None` for a large one.
    pub(crate) fn packed_bytes(&self) -> Option<&[u8]> {
        let Form::Packed(packed) = &self.0 else {
            return None;
        };
        Some(packed.bytes())
    }

    /// Switches to the `hashtable` encoding if any of `strings` exceeds `hash-max-listpack-value`.
    #[inline]
    pub(crate) fn fit<'a>(
        &mut self,
        strings: impl IntoIterator<Item = &'a [u8]>,
        limits: &EncodingLimits,
    ) {
        let Form::Packed(packed) = &mut self.0 else {
            return;
        };
        let longest = strings.into_iter().map(<[u8]>::len).max().unwrap_or(0);
        if longest > limits.hash_max_listpack_value {
            packed.set_outgrown();
            if !stays_compact(packed.len(), longest, limits.hash_max_listpack_entries) {
                self.enlarge(limits);
            }
        }
    }

    /// Removes the field called `name`, and returns whether it existed. An expired field counts as
    /// missing and is not removed.
    pub fn remove(&mut self, name: &[u8], now_ms: i64) -> bool {
        if self.has_due(now_ms) && self.get(name, now_ms).is_none() {
            return false;
        }
        match &mut self.0 {
            Form::Packed(packed) => packed.remove(name),
            Form::Large(large) => large.remove(name),
        }
    }

    /// Sets or removes the deadline of the field called `name`.
    pub fn set_deadline(&mut self, name: &[u8], deadline: Option<i64>, now_ms: i64) {
        let Some(field) = self.get(name, now_ms) else {
            return;
        };
        let value = field.value.to_vec();
        let changed = Field {
            name,
            value: &value,
            deadline,
        };
        match &mut self.0 {
            Form::Packed(packed) => packed.set(changed),
            Form::Large(large) => large.set(changed),
        };
    }

    /// Removes up to `budget` fields that have expired; returns their names.
    pub fn remove_due(&mut self, now_ms: i64, budget: usize) -> Vec<Vec<u8>> {
        match &mut self.0 {
            Form::Packed(packed) => packed.remove_due(now_ms, budget),
            Form::Large(large) => large.remove_due(now_ms, budget),
        }
    }

    /// Returns about `count` fields from cursor `from` (0 at first), and the next cursor, if any. A
    /// small hash is returned in one step. A field that exists throughout the scan is returned at
    /// least once.
    pub fn scan(&self, from: u64, count: usize, now_ms: i64) -> (Vec<Field<'_>>, Option<u64>) {
        match &self.0 {
            Form::Packed(packed) if packed.is_outgrown() && from >= POSITIONS => (Vec::new(), None),
            Form::Packed(_) => (self.fields(now_ms).collect(), None),
            Form::Large(large) => {
                let (mut found, next) = large.scan(from, count);
                found.retain(|field| !field.is_due(now_ms));
                (found, next)
            }
        }
    }

    /// A random field; all are equally likely.
    pub fn random(&self, now_ms: i64, rng: &mut Rng) -> Option<Field<'_>> {
        if let Form::Large(large) = &self.0 {
            for _ in 0..RANDOM_TRIES {
                let field = large.random(rng)?;
                if !field.is_due(now_ms) {
                    return Some(field);
                }
            }
        }
        let all: Vec<Field<'_>> = self.fields(now_ms).collect();
        all.get(rng.below(all.len() as u64) as usize).copied()
    }

    /// `count` different random fields, or all if there are no more.
    pub fn sample(&self, count: usize, now_ms: i64, rng: &mut Rng) -> Vec<Field<'_>> {
        match &self.0 {
            Form::Large(large) if large.due_len(now_ms) == 0 => large.sample(count, rng),
            Form::Packed(_) | Form::Large(_) => {
                let mut all: Vec<Field<'_>> = self.fields(now_ms).collect();
                draw_to_front(&mut all, count, rng);
                all
            }
        }
    }

    /// Calls `each` with `count` random fields, chosen with replacement. Does nothing if the hash
    /// is empty.
    pub fn draw<'a>(
        &'a self,
        count: usize,
        now_ms: i64,
        rng: &mut Rng,
        mut each: impl FnMut(Field<'a>),
    ) {
        match &self.0 {
            Form::Large(large) if large.due_len(now_ms) == 0 => {
                (0..count).for_each(|_| large.random(rng).into_iter().for_each(&mut each));
            }
            Form::Packed(_) | Form::Large(_) => {
                let all: Vec<Field<'_>> = self.fields(now_ms).collect();
                for _ in 0..count {
                    let at = rng.below(all.len() as u64) as usize;
                    all.get(at).copied().into_iter().for_each(&mut each);
                }
            }
        }
    }

    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match &mut self.0 {
            Form::Packed(_) => None,
            Form::Large(large) => Some(&mut **large),
        }
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Form::Packed(packed) => packed.relocate(mover),
            Form::Large(large) => {
                mover.move_box(large);
                large.relocate(mover);
            }
        }
    }

    /// Whether any field has expired.
    pub(crate) fn has_due(&self, now_ms: i64) -> bool {
        self.next_deadline().is_some_and(|first| now_ms > first)
    }

    /// Whether all fields have expired. Unlike [`Hash::len`], this needs no pass over the expired fields of a large hash.
    pub(crate) fn is_all_due(&self, now_ms: i64) -> bool {
        match &self.0 {
            Form::Packed(packed) => packed.has_deadlines() && self.fields(now_ms).next().is_none(),
            Form::Large(large) => large.is_all_due(now_ms),
        }
    }

    fn enlarge(&mut self, limits: &EncodingLimits) {
        let Form::Packed(packed) = &self.0 else {
            return;
        };
        let mut large = Large::new(limits.hash_seed);
        for field in packed.iter() {
            large.set(field);
        }
        self.0 = Form::Large(Box::new(large));
    }
}

impl Collection for Hash {
    const IS_COMPRESSIBLE: bool = true;

    fn view(value: &Value) -> Option<&Self> {
        if let Value::Hash(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::Hash(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn into_value(self) -> Value {
        Value::Hash(self)
    }

    fn is_vacant(&self) -> bool {
        match &self.0 {
            Form::Packed(packed) => packed.len() == 0,
            Form::Large(large) => large.len() == 0,
        }
    }

    fn encoding(&self) -> Encoding {
        match &self.0 {
            Form::Packed(packed) if !packed.is_outgrown() => Encoding::Listpack,
            Form::Packed(_) | Form::Large(_) => Encoding::Hashtable,
        }
    }

    fn heap_bytes(&self) -> usize {
        let (bytes, has_deadlines) = match &self.0 {
            Form::Packed(packed) => (packed.heap_bytes(), packed.has_deadlines()),
            Form::Large(large) => (large.heap_bytes(), large.next_deadline().is_some()),
        };
        // Include this hash's record in the keyspace's index of field deadlines.
        bytes + usize::from(has_deadlines) * RECORD_BYTES
    }

    #[inline]
    fn shrink_to_fit(&mut self, limits: &EncodingLimits) {
        if let Form::Large(large) = &mut self.0
            && becomes_compact(
                large.len(),
                || large.fields_bytes(),
                limits.hash_max_listpack_entries,
            )
            && !large.is_captured()
        {
            let mut packed = Packed::default();
            large.iter().for_each(|field| _ = packed.set(field));
            packed.set_outgrown();
            self.0 = Form::Packed(packed);
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<i64> {
        match &self.0 {
            Form::Packed(packed) => packed.next_deadline(),
            Form::Large(large) => large.next_deadline(),
        }
    }

    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        emit_fields(key, || self.fields(i64::MIN), effects);
    }
}

/// Logs the commands that add `fields`, with their deadlines, to the hash at `key`.
fn emit_fields<'a, I: Iterator<Item = Field<'a>>>(
    key: &[u8],
    fields: impl Fn() -> I,
    effects: &mut Effects,
) {
    let mut request: Vec<&[u8]> = Vec::with_capacity(32);
    let (mut bytes, mut deadlines) = (0, 0);
    for field in fields() {
        deadlines += usize::from(field.deadline.is_some());
        if request.is_empty() {
            request.extend([b"HSET", key]);
        }
        request.extend([field.name, field.value]);
        bytes += field.name.len() + field.value.len();
        if request.len() >= 2 * REBUILD_FIELDS || bytes >= REBUILD_BYTES {
            effects.emit(&request);
            request.clear();
            bytes = 0;
        }
    }
    if !request.is_empty() {
        effects.emit(&request);
    }
    let mut digits = itoa::Buffer::new();
    let expiring = fields().filter_map(|field| Some((field.name, field.deadline?)));
    for (name, deadline) in expiring.take(deadlines) {
        let at = digits.format(deadline).as_bytes();
        effects.emit(&[b"HPEXPIREAT", key, at, b"FIELDS", b"1", name]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_takes_sixteen_bytes_beside_its_fields() {
        assert_eq!(size_of::<Hash>(), 16);
        assert_eq!(size_of::<Value>(), 24);
    }
}
