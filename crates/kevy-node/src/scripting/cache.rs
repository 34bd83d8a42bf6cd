//! The scripts that clients have sent, by their digests. The process has one cache.

use super::confinement::Analysis;
use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_lua::{ScriptFlags, sha1_digits};
use std::collections::BTreeMap;

/// The most scripts cached from `SCRIPT LOAD`, and separately from `EVAL`. Beyond it the oldest of that kind are evicted.
pub(crate) const CACHED_SCRIPTS: usize = 65_536;
/// The limit on the bytes of each kind of cached scripts.
pub(crate) const CACHED_SCRIPT_BYTES: usize = 64 * 1024 * 1024;
/// The estimated memory of a cached script, excluding its source.
const SCRIPT_OVERHEAD_BYTES: usize = 448;

/// The number of entries in [`RecentDigests`], and the longest source that it caches.
const RECENT_SCRIPTS: usize = 16;
pub(super) const RECENT_SCRIPT_BYTES: usize = 16 * 1024;

/// The digest of a script, as clients write it, in lower case.
pub(crate) type Digest = [u8; 40];

#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) source: Bytes,
    /// The flags in the script's shebang line, if it has one.
    pub(crate) flags: Option<ScriptFlags>,
    pub(crate) analysis: Analysis,
    /// Whether the script came from `SCRIPT LOAD`. Its clients may then be unable to resend the source.
    is_loaded: bool,
    arrival: u64,
}

/// The cached scripts, by SHA-1 digest.
#[derive(Debug, Default)]
pub(crate) struct ScriptCache {
    scripts: HashMap<Digest, Script, FixedState>,
    /// The scripts of `EVAL`, and those of `SCRIPT LOAD`.
    kinds: [Arrivals; 2],
    arrivals: u64,
    flushes: u64,
    /// How many scripts were evicted to make room for newer ones.
    evictions: u64,
    /// Incremented by each eviction and flush.
    version: u64,
}

#[derive(Debug, Default)]
struct Arrivals {
    order: BTreeMap<u64, Digest>,
    source_bytes: usize,
}

impl ScriptCache {
    pub(crate) fn get(&self, digest: &Digest) -> Option<&Script> {
        self.scripts.get(digest)
    }

    /// Adds a script, if it is new.
    pub(crate) fn add(&mut self, digest: Digest, source: Bytes, flags: Option<ScriptFlags>) {
        if self.scripts.contains_key(&digest) {
            return;
        }
        let script = Script {
            analysis: Analysis::of(&source),
            source,
            flags,
            is_loaded: false,
            arrival: 0,
        };
        self.insert(digest, script);
    }

    /// Marks a script as loaded by `SCRIPT LOAD`, so that scripts of `EVAL` cannot evict it.
    pub(crate) fn keep(&mut self, digest: Digest) {
        if let Some(script) = self.remove(&digest) {
            let is_loaded = true;
            self.insert(
                digest,
                Script {
                    is_loaded,
                    ..script
                },
            );
        }
    }

    fn insert(&mut self, digest: Digest, mut script: Script) {
        debug_assert!(
            !self.scripts.contains_key(&digest),
            "a script is counted only once"
        );
        self.arrivals += 1;
        script.arrival = self.arrivals;
        let kind = usize::from(script.is_loaded);
        self.kinds[kind].source_bytes += script.source.len();
        self.kinds[kind].order.insert(script.arrival, digest);
        self.scripts.insert(digest, script);
        while let Arrivals {
            order,
            source_bytes,
        } = &self.kinds[kind]
            && (order.len() > CACHED_SCRIPTS || *source_bytes > CACHED_SCRIPT_BYTES)
            && let Some(&oldest) = order.values().next().filter(|oldest| **oldest != digest)
        {
            self.version += 1;
            self.evictions += 1;
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, digest: &Digest) -> Option<Script> {
        let script = self.scripts.remove(digest)?;
        let kind = &mut self.kinds[usize::from(script.is_loaded)];
        kind.source_bytes -= script.source.len();
        kind.order.remove(&script.arrival);
        Some(script)
    }

    /// Removes all scripts.
    pub(crate) fn clear(&mut self) {
        *self = Self {
            flushes: self.flushes + 1,
            evictions: self.evictions,
            version: self.version + 1,
            ..Self::default()
        };
    }

    pub(crate) fn evictions(&self) -> u64 {
        self.evictions
    }

    pub(crate) fn reset_evictions(&mut self) {
        self.evictions = 0;
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// How often the cache was flushed.
    pub(crate) fn flushes(&self) -> u64 {
        self.flushes
    }

    pub(crate) fn len(&self) -> usize {
        self.scripts.len()
    }

    /// The estimated memory of the cached scripts.
    pub(crate) fn len_bytes(&self) -> usize {
        self.kinds[0].source_bytes + self.kinds[1].source_bytes + self.len() * SCRIPT_OVERHEAD_BYTES
    }
}

/// Caches the digests of recent script texts, indexed by length modulo the cache size. Comparing texts is cheaper than SHA-1.
#[derive(Debug, Default)]
pub(crate) struct RecentDigests(Vec<Option<(Box<[u8]>, Digest)>>);

impl RecentDigests {
    pub(crate) fn digest(&mut self, source: &[u8]) -> Digest {
        if source.len() > RECENT_SCRIPT_BYTES {
            return sha1_digits(source);
        }
        self.0.resize(RECENT_SCRIPTS, None);
        match &mut self.0[source.len() % RECENT_SCRIPTS] {
            Some((text, digest)) if **text == *source => *digest,
            entry => entry.insert((source.into(), sha1_digits(source))).1,
        }
    }
}

/// Converts a client's digest to lower case. Returns `None` if it is not 40 bytes long.
pub(crate) fn digest_of(text: &[u8]) -> Option<Digest> {
    let mut digest: Digest = text.try_into().ok()?;
    digest.make_ascii_lowercase();
    Some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eval_scripts_do_not_evict_scripts_from_script_load() {
        let (mut cache, source) = (
            ScriptCache::default(),
            Bytes::from(vec![b' '; CACHED_SCRIPT_BYTES / 4]),
        );
        for digit in b'0'..=b'9' {
            cache.add([digit; 40], source.clone(), None);
            if digit == b'1' {
                cache.keep([b'0'; 40]);
            }
        }
        let kept: Vec<_> = (b'0'..=b'9')
            .filter(|digit| cache.get(&[*digit; 40]).is_some())
            .collect();
        assert_eq!(kept, b"06789");
    }

    #[test]
    fn different_scripts_of_equal_length_get_different_digests() {
        let mut recent = RecentDigests::default();
        for text in [b"return 1", b"return 1", b"return 2", b"return 1"] {
            assert_eq!(recent.digest(text), sha1_digits(text));
        }
    }

    #[test]
    fn the_oldest_scripts_are_evicted_above_the_byte_limit() {
        let mut cache = ScriptCache::default();
        let large = Bytes::from(vec![b' '; CACHED_SCRIPT_BYTES / 2]);
        for digest in [[b'a'; 40], [b'b'; 40], [b'c'; 40]] {
            cache.add(digest, large.clone(), None);
        }
        assert!(cache.get(&[b'a'; 40]).is_none());
        assert!(cache.get(&[b'c'; 40]).is_some());
        assert_eq!(cache.len(), 2);
        cache.clear();
        assert_eq!(cache.len_bytes(), 0);
    }
}
