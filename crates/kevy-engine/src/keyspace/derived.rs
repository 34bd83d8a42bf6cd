//! Derived effects: logging a request that computes a large value from other keys, such as
//! `SUNIONSTORE`, instead of the value.
//!
//! Replicas and recovery run the request again. So a request qualifies only if its result depends
//! on the contents of its inputs alone, and not on a hash seed, an encoding, a setting or a math
//! library. That result must never change in a later release.

use super::{Entry, ExpiryMode, Keyspace};
use crate::Effects;
use kevy_proto::log::DERIVE;
use kevy_proto::resp::Args;

/// Results below this size are logged by value, which takes little more space and avoids
/// recomputing them.
const LEAST_RESULT_BYTES: usize = 512;

/// A keyspace's state for logging a command such as `SUNIONSTORE` itself, instead of the large value that it stores.
#[derive(Debug, Default)]
pub(super) struct Deriving {
    pub(super) is_allowed: bool,
    /// A Redis replica runs the requests too.
    pub(super) is_for_redis: bool,
    /// The input bytes that a log replay must read to rerun commands such as `SUNIONSTORE`, which were logged instead of their results.
    /// `take_derived_bytes` resets it.
    pub(super) read_bytes: u64,
}

#[cfg(feature = "search")]
impl Deriving {
    pub(super) fn add_read_bytes(&mut self, bytes: u64) {
        self.read_bytes += bytes;
    }
}

/// A request that computes one key's value from other keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Derivation<'a> {
    pub(crate) request: Args<'a>,
    /// The keys that the request reads.
    pub(crate) inputs: Args<'a>,
    pub(crate) reads: Reads,
}

/// How much of its input keys a request reads, used to estimate the cost of replaying it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reads {
    All,
    /// The command looks up each element of its smallest input in the other inputs, as an intersection does.
    Smallest,
    /// The command looks up each element of its first input in the other inputs, as a difference does.
    First,
    /// The command reads only as much of its input as it stores in its result.
    Result,
}

impl Keyspace {
    /// Allows logging requests such as `SUNIONSTORE` instead of their results. The inputs may
    /// belong to other shards, so every reader of the log must hold all of the node's keys.
    pub fn allow_derived_effects(&mut self, is_allowed: bool) {
        self.deriving.is_allowed = is_allowed;
    }

    /// Logs only those requests in place of their results that Redis 7.0 runs with the same result.
    pub fn derive_for_redis(&mut self, is_for_redis: bool) {
        self.deriving.is_for_redis = is_for_redis;
    }

    /// Whether a Redis replica runs the requests that are logged in place of their results.
    pub(crate) fn derives_for_redis(&self) -> bool {
        self.deriving.is_for_redis
    }

    /// Whether every replica can copy the value of `key`. A Redis may lack a current one while it awaits a
    /// [resend](crate::types::StaleKeys).
    pub(super) fn is_copyable(&self, key: &[u8]) -> bool {
        !(self.deriving.is_for_redis && self.held(key).is_some_and(crate::types::may_be_stale))
    }

    /// Returns and resets the number of input bytes that a replay must read to recompute the
    /// results that were logged as requests.
    pub fn take_derived_bytes(&mut self) -> u64 {
        core::mem::take(&mut self.deriving.read_bytes)
    }

    /// Whether a command such as `SUNIONSTORE` may be logged itself, instead of its result of size `bytes`.
    pub(super) fn may_derive(&self, bytes: usize) -> bool {
        // `Hide` mode (on a replica) must log the result: it skips an expired input key without deleting it, so a
        // replay of the command would read that key and compute a different result.
        self.deriving.is_allowed
            && self.expiry_mode != ExpiryMode::Hide
            && self.is_worth_deriving(bytes)
    }

    fn is_worth_deriving(&self, bytes: usize) -> bool {
        bytes >= LEAST_RESULT_BYTES.min(self.large_value_bytes)
    }

    /// Decides whether to log the command `from` instead of its result of size `bytes`. The caller must have looked up the input keys, so
    /// that the deletion of expired inputs is logged first.
    pub(crate) fn derives(&mut self, bytes: usize, from: Derivation<'_>) -> bool {
        let is_portable =
            || from.is_portable() && from.inputs.iter().all(|key| self.is_copyable(key));
        let derives = self.may_derive(bytes) && (!self.deriving.is_for_redis || is_portable());
        // `read_bytes` estimates how much a restart must read to rerun the logged commands. A command that is being
        // replayed counts too: a replica logs it, and after recovery it is still in the log.
        let is_replayed = self.is_replaying() && self.is_worth_deriving(bytes);
        if derives || is_replayed {
            self.deriving.read_bytes += self.bytes_read_by(from).max(bytes) as u64;
        }
        derives
    }

    /// Logs the command instead of its result, if [`Keyspace::derives`] allows that. If this returns false, the caller must log the
    /// result.
    pub(crate) fn emit_derived(
        &mut self,
        (key, bytes): (&[u8], usize),
        from: Option<Derivation<'_>>,
        effects: &mut Effects,
    ) -> bool {
        let from = from.filter(|from| self.derives(bytes, *from));
        from.inspect(|from| from.emit(key, effects)).is_some()
    }

    fn bytes_read_by(&self, derivation: Derivation<'_>) -> usize {
        let size = |key| self.held(key).map_or(0, Entry::memory_bytes);
        let sizes = || derivation.inputs.iter().map(size);
        let most = match derivation.reads {
            Reads::All => None,
            Reads::Smallest => sizes().min(),
            Reads::First => sizes().next(),
            Reads::Result => Some(0),
        };
        sizes().map(|size| size.min(most.unwrap_or(size))).sum()
    }
}

/// Whether every Redis and Valkey reads `text` as the same number. They differ in hexadecimal numbers, white space and extreme exponents.
fn is_plain_number(text: &[u8]) -> bool {
    const MOST_DIGITS: usize = 20;
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_whole = |part: &[u8]| {
        (1..=MOST_DIGITS).contains(&part.len()) && part.iter().all(u8::is_ascii_digit)
    };
    matches!(text, b"inf" | b"+inf" | b"-inf")
        || digits.splitn(2, |byte| *byte == b'.').all(is_whole)
}

impl Derivation<'_> {
    /// Whether Redis 7.0 and Valkey know the request, and store the same bytes. The result of `PFMERGE` has a cache in its header.
    fn is_portable(&self) -> bool {
        let is = |at, word: &str| self.request.at(at).eq_ignore_ascii_case(word.as_bytes());
        if is(0, "BITOP") {
            ["AND", "OR", "XOR", "NOT"]
                .iter()
                .any(|operation| is(1, operation))
        } else if is(0, "ZRANGESTORE") {
            let is_by_score = (5..self.request.len()).any(|at| is(at, "BYSCORE"));
            let bound = |at| {
                self.request
                    .at(at)
                    .strip_prefix(b"(")
                    .unwrap_or(self.request.at(at))
            };
            !is_by_score || [3, 4].map(bound).into_iter().all(is_plain_number)
        } else if is(0, "ZUNIONSTORE") || is(0, "ZINTERSTORE") {
            let words = ["WEIGHTS", "AGGREGATE", "SUM", "MIN", "MAX"];
            (3 + self.inputs.len()..self.request.len()).all(|at| {
                words.iter().any(|word| is(at, word)) || is_plain_number(self.request.at(at))
            })
        } else {
            !is(0, "PFMERGE")
        }
    }

    pub(crate) fn emit(&self, key: &[u8], effects: &mut Effects) {
        effects.emit_with_tail(&[DERIVE, key], self.request.iter());
    }
}
