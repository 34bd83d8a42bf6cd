//! The status of key prefixes that a heartbeat's scopes do not cover. It travels in the announcement, and earlier releases skip it.
//!
//! ```text
//! flags:u8  newest:u64,u64  complete:u64,u64  prefix      flags: 1 is a scope, 2 is loading, 4 has a complete copy, 8 has all writes
//! ```

use super::{CopyState, Generation, Prefix, Term};
use alloc::vec::Vec;
use bytes::{Buf, BufMut};

const IS_SCOPE: u8 = 1;
const IS_LOADING: u8 = 2;
const IS_COMPLETE: u8 = 4;
const HAS_ALL_WRITES: u8 = 8;

/// The state of a member's copy of a *region*: the keys for which `prefix` is the longest match among the prefixes that it reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionStatus {
    /// The region's key prefix.
    pub prefix: Prefix,
    /// The prefix is in the sender's `scopes` setting. If false, it was removed, and is not merged into the enclosing scope yet.
    pub is_scope: bool,
    /// The newest data version (generation) that the sender knows of.
    pub newest: Generation,
    /// The data version of the sender's copy, if that copy is complete.
    pub complete: Option<Generation>,
    /// The sender's copy is incomplete.
    pub is_loading: bool,
    /// No follower has a write that the sender lacks, provided that the sender's copy is current.
    pub has_all_writes: bool,
}

impl RegionStatus {
    /// Builds the status to announce from the stored state `copy`.
    pub fn new(prefix: Prefix, is_scope: bool, copy: &CopyState) -> Self {
        Self {
            prefix,
            is_scope,
            newest: copy.newest,
            complete: copy.complete,
            is_loading: copy.is_loading,
            has_all_writes: false,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = alloc::vec![
            (u8::from(self.is_scope) * IS_SCOPE)
                | (u8::from(self.is_loading) * IS_LOADING)
                | (u8::from(self.complete.is_some()) * IS_COMPLETE)
                | (u8::from(self.has_all_writes) * HAS_ALL_WRITES)
        ];
        for generation in [self.newest, self.complete.unwrap_or_default()] {
            out.put_u64_le(generation.term.0);
            out.put_u64_le(generation.number);
        }
        out.put_slice(self.prefix.as_bytes());
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let flags = bytes.try_get_u8().ok()?;
        let mut generation = || {
            Some(Generation {
                term: Term(bytes.try_get_u64_le().ok()?),
                number: bytes.try_get_u64_le().ok()?,
            })
        };
        let (newest, complete) = (generation()?, generation()?);
        Some(Self {
            prefix: Prefix::from_bytes(bytes).ok()?,
            is_scope: flags & IS_SCOPE != 0,
            newest,
            complete: (flags & IS_COMPLETE != 0).then_some(complete),
            is_loading: flags & IS_LOADING != 0,
            has_all_writes: flags & HAS_ALL_WRITES != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replication_status_of_a_key_prefix_round_trips_and_is_rejected_if_truncated() {
        let newest = Generation {
            term: Term(3),
            number: 9,
        };
        for complete in [None, Some(Generation::default()), Some(newest)] {
            let copy = CopyState {
                newest,
                complete,
                is_loading: complete.is_none(),
                ..CopyState::default()
            };
            let mut region =
                RegionStatus::new(Prefix::new("p").unwrap(), complete.is_some(), &copy);
            region.has_all_writes = complete == Some(newest);
            let bytes = region.encode();
            assert_eq!(RegionStatus::decode(&bytes), Some(region));
            assert!((0..bytes.len()).all(|end| RegionStatus::decode(&bytes[..end]).is_none()));
        }
    }
}
