//! The values that `--large-values` builds.

use std::net::SocketAddr;

use serde::Serialize;

use crate::control::encode;
use crate::error::Error;
use crate::loader;
use crate::reply::Reply;

/// What one element adds to a string, and the length of a hash's values.
const ELEMENT_BYTES: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    String,
    Hash,
    List,
    Set,
    Zset,
    Stream,
}

impl Kind {
    /// Adds `elements` to `key`, one request each. They are random, since a snapshot may compress them.
    pub(super) fn fill(self, addr: SocketAddr, key: &str, elements: u64) -> Result<(), Error> {
        let (key, mut value) = (key.as_bytes(), [0; ELEMENT_BYTES as usize]);
        let mut rng = fastrand::Rng::with_seed(0);
        let write = |id: u64, out: &mut Vec<u8>| {
            rng.fill(&mut value);
            let (score, name) = (id.to_string(), format!("element:{id}"));
            let words: &[&[u8]] = match self {
                Self::String => &[b"APPEND", key, &value],
                Self::Hash => &[b"HSET", key, name.as_bytes(), &value],
                Self::List => &[b"RPUSH", key, &value],
                Self::Set => &[b"SADD", key, name.as_bytes()],
                Self::Zset => &[b"ZADD", key, score.as_bytes(), name.as_bytes()],
                Self::Stream => &[b"XADD", key, b"*", b"field", &value],
            };
            out.extend(encode(words.iter().copied()));
        };
        loader::fill(addr, 0..elements, write, |reply| {
            matches!(reply, Reply::Integer(1..) | Reply::Bulk(_))
        })
    }

    /// The command that replies with the value's length, and its reply after [`Self::fill`].
    pub(super) fn length(self, elements: u64) -> (&'static str, u64) {
        match self {
            Self::String => ("STRLEN", elements * ELEMENT_BYTES),
            Self::Hash => ("HLEN", elements),
            Self::List => ("LLEN", elements),
            Self::Set => ("SCARD", elements),
            Self::Zset => ("ZCARD", elements),
            Self::Stream => ("XLEN", elements),
        }
    }
}
