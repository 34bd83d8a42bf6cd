//! The sorted terms of a field, each with its id. They lie in blocks of a few kilobytes, so that a walk reads memory in order, and a
//! change moves little.

use crate::Result;
use crate::meter::Meter;
use crate::query::Automaton;
use std::cmp::Ordering;
use std::sync::Arc;

/// The bytes of a term that its entry holds itself.
const HEAD_BYTES: usize = 11;
/// A block is split when it has this many entries, and is merged into a neighbour when both fit into half of that.
const BLOCK_ENTRIES: usize = 128;
/// A lookup prefetches every so many entries of its block.
const PREFETCH_STRIDE: usize = 4;
/// The cost of one skip of a walk, in steps of the meter.
const SKIP_STEPS: usize = 4;

/// The first bytes of a term, padded with zeros, and then its length, which is `HEAD_BYTES + 1` for all longer terms. Heads sort like
/// their terms, so most terms are compared without following a pointer.
type Head = [u8; HEAD_BYTES + 1];

#[inline]
fn head_of(text: &[u8]) -> Head {
    let (mut head, length) = (Head::default(), text.len().min(HEAD_BYTES));
    head[..length].copy_from_slice(&text[..length]);
    head[HEAD_BYTES] = text.len().min(HEAD_BYTES + 1) as u8;
    head
}

#[inline]
fn number_of(head: &Head) -> (u64, u32) {
    let [high @ .., a, b, c, d] = *head;
    (u64::from_be_bytes(high), u32::from_be_bytes([a, b, c, d]))
}

#[derive(Clone, Debug)]
struct Entry {
    head: Head,
    term: u32,
    /// The whole term, if the head lacks some of it.
    long: Option<Arc<[u8]>>,
}

impl Entry {
    #[inline]
    fn text(&self) -> &[u8] {
        (self.long.as_deref()).unwrap_or_else(|| &self.head[..self.head[HEAD_BYTES].into()])
    }

    #[inline]
    fn compare(&self, (head, text): (&Head, &[u8])) -> Ordering {
        let order = number_of(&self.head).cmp(&number_of(head));
        order.then_with(|| (self.long.as_deref()).map_or(Ordering::Equal, |long| long.cmp(text)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Dictionary {
    /// Invariant: no block is empty.
    blocks: Vec<Vec<Entry>>,
    /// For each block but the first, a bound that is at most its terms, and above those of the block before.
    bounds: Vec<Entry>,
    len: usize,
}

/// A block, and a position in it, which may be its end.
type Place = (usize, usize);

/// Like `partition_point`, but quick if the point is near the start.
#[inline]
fn gallop(entries: &[Entry], is_before: impl Fn(&Entry) -> bool) -> usize {
    let mut end = 1;
    while end < entries.len() && is_before(&entries[end - 1]) {
        end *= 4;
    }
    let start = end / 4;
    start + entries[start..end.min(entries.len())].partition_point(is_before)
}

impl Dictionary {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The place of `text`, or else of the first term above it.
    #[inline]
    fn locate(&self, text: &[u8]) -> (Place, bool) {
        let key = (&head_of(text), text);
        let block = (self.bounds).partition_point(|bound| bound.compare(key).is_le());
        let entries = self.blocks.get(block).map_or(&[][..], Vec::as_slice);
        // The cache misses of the search would otherwise follow one after the other.
        for position in (0..entries.len()).step_by(PREFETCH_STRIDE) {
            prefetch_index::prefetch_index(entries, position);
        }
        let found = entries.binary_search_by(|entry| entry.compare(key));
        let (Ok(position) | Err(position)) = found;
        ((block, position), found.is_ok())
    }

    pub(super) fn get(&self, text: &[u8]) -> Option<u32> {
        let ((block, position), is_found) = self.locate(text);
        is_found.then(|| self.blocks[block][position].term)
    }

    /// Adds a term that is not there yet.
    pub(super) fn insert(&mut self, text: &Arc<[u8]>, term: u32) {
        let ((block, position), is_found) = self.locate(text);
        assert!(!is_found, "a term is added once");
        if self.blocks.is_empty() {
            self.blocks.push(Vec::new());
        }
        let (entries, long) = (
            &mut self.blocks[block],
            (text.len() > HEAD_BYTES).then(|| Arc::clone(text)),
        );
        if entries.len() == entries.capacity() {
            entries.reserve_exact((entries.len() / 4).max(4));
        }
        entries.insert(
            position,
            Entry {
                head: head_of(text),
                term,
                long,
            },
        );
        self.len += 1;
        if entries.len() == BLOCK_ENTRIES {
            let upper = entries.split_off(BLOCK_ENTRIES / 2);
            entries.shrink_to_fit();
            self.bounds.insert(block, upper[0].clone());
            self.blocks.insert(block + 1, upper);
        }
    }

    /// Removes a term that is there.
    pub(super) fn remove(&mut self, text: &[u8]) {
        let ((block, position), is_found) = self.locate(text);
        assert!(is_found, "only a known term is removed");
        let entries = &mut self.blocks[block];
        entries.remove(position);
        self.len -= 1;
        if entries.capacity() > 2 * entries.len() {
            entries.shrink_to_fit();
        }
        let (is_empty, lower) = (entries.is_empty(), block.saturating_sub(1));
        if let [first, second, ..] = &mut self.blocks[lower..]
            && (is_empty || first.len() + second.len() <= BLOCK_ENTRIES / 2)
        {
            first.append(second);
            self.blocks.remove(lower + 1);
            self.bounds.remove(lower);
        } else if is_empty {
            *self = Self::default();
        }
    }

    /// Passes the terms from `start` on to `visit` in ascending order, as long as they begin with `prefix`.
    #[inline]
    pub(super) fn scan(
        &self,
        (start, prefix): (&[u8], &[u8]),
        meter: &Meter<'_>,
        mut visit: impl FnMut(&[u8], u32),
    ) -> Result<()> {
        let ((first, mut position), _) = self.locate(start);
        for block in self.blocks.iter().skip(first) {
            let entries = &block[std::mem::take(&mut position)..];
            let count = gallop(entries, |entry| entry.text().starts_with(prefix));
            let mut bytes = 0;
            for entry in &entries[..count] {
                bytes += 1 + entry.text().len();
                visit(entry.text(), entry.term);
            }
            meter.spend(bytes)?;
            if count < entries.len() {
                break;
            }
        }
        Ok(())
    }

    /// Passes the terms from `start` on that `automaton` accepts to `found`.
    pub(super) fn walk(
        &self,
        automaton: &Automaton,
        start: &[u8],
        meter: &Meter<'_>,
        mut found: impl FnMut(u32),
    ) -> Result<()> {
        let (mut states, mut bound) = (Vec::new(), Vec::new());
        let ((mut block, mut position), _) = self.locate(start);
        while let Some(entries) = self.blocks.get(block) {
            let Some(entry) = entries.get(position) else {
                (block, position) = (block + 1, 0);
                continue;
            };
            meter.spend(SKIP_STEPS)?;
            if automaton.read(entry.text(), &mut states) {
                found(entry.term);
            }
            if !automaton.skip(entry.text(), &states, &mut bound) {
                break;
            }
            let key = (&head_of(&bound), &bound[..]);
            let skipped = gallop(&self.bounds[block..], |bound| bound.compare(key).is_le());
            if skipped == 0 {
                position +=
                    1 + gallop(&entries[position + 1..], |entry| entry.compare(key).is_lt());
            } else {
                block += skipped;
                position = self.blocks[block].partition_point(|entry| entry.compare(key).is_lt());
            }
        }
        Ok(())
    }

    /// The memory of a term's text, if its entry cannot hold it and shares it with nothing else.
    pub(super) fn text_bytes(text: &[u8]) -> usize {
        usize::from(text.len() > HEAD_BYTES) * crate::column::shared_bytes(text)
    }

    /// Leaves out the texts of long terms, which the caller shares. Blocks have about a sixth of spare room.
    pub(super) fn heap_bytes(&self) -> usize {
        self.len * size_of::<Entry>() * 7 / 6
    }
}
