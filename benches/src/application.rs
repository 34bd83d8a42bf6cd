//! Application workloads: for each, its requests, the data it needs and the replies it must get.

use std::fmt;
use std::iter::repeat_n;
use std::net::SocketAddr;

use crate::control::encode;
use crate::error::Error;
use crate::load::Kind;
use crate::loader;
use crate::measure::preload;
use crate::reply::Reply;
use crate::workload::{Cell, KeySpace};

/// Placeholder for a random key.
pub(crate) const KEY: &str = "{key}";
/// Placeholder for a random number.
pub(crate) const NUMBER: &str = "{number}";
/// Placeholder for a value of the cell's size.
pub(crate) const VALUE: &str = "{value}";

pub(crate) const LIMITER: &str = "local n=redis.call('incr',KEYS[1]) \
                                  if n==1 then redis.call('pexpire',KEYS[1],60000) end return n";
const TWO_KEYS: &str = "redis.call('incr',KEYS[1]) return redis.call('decr',KEYS[2])";
const COMPUTE: &str = "local s=0 for i=1,2000 do s=s+i end return s";
const COMPUTED: i64 = 2_001_000;
const JSON: &str = "return cjson.encode(cjson.decode(ARGV[1]))";
const DOCUMENT: &str = r#"{"id":7,"tags":["a","b"],"o":{"x":1.5}}"#;
const RANGE_ELEMENTS: usize = 100;
const RANGE_ELEMENT_BYTES: usize = 16;

/// A workload shaped like an application's; parse a [`crate::workload::Command`] to get one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    name: &'static str,
    pattern: Pattern,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pattern {
    Setex,
    Hset,
    Zadd,
    Lrange,
    Xadd,
    Publish,
    Mget,
    Mset,
    Lmove,
    Multi,
    LuaLimiter,
    LuaTwoKeys,
    LuaCompute,
    LuaJson,
}

/// The unit that is pipelined and counted: one command, or a whole transaction.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) commands: Vec<Vec<&'static str>>,
    /// The replies, flattened: an array is its header followed by its elements.
    pub(crate) replies: Vec<Kind>,
}

impl Workload {
    pub(crate) const MGET: Self = Self::new("mget10", Pattern::Mget);
    pub(crate) const ALL: [Self; 14] = [
        Self::new("setex", Pattern::Setex),
        Self::new("hset", Pattern::Hset),
        Self::new("zadd", Pattern::Zadd),
        Self::new("lrange", Pattern::Lrange),
        Self::new("xadd", Pattern::Xadd),
        Self::new("publish", Pattern::Publish),
        Self::MGET,
        Self::new("mset10", Pattern::Mset),
        Self::new("lmove", Pattern::Lmove),
        Self::new("multi20", Pattern::Multi),
        Self::new("lua-limiter", Pattern::LuaLimiter),
        Self::new("lua-two-keys", Pattern::LuaTwoKeys),
        Self::new("lua-compute", Pattern::LuaCompute),
        Self::new("lua-json", Pattern::LuaJson),
    ];

    const fn new(name: &'static str, pattern: Pattern) -> Self {
        Self { name, pattern }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name == name)
    }

    pub(crate) fn names() -> String {
        Self::ALL.map(|known| known.name).join(", ")
    }

    /// Whether a request runs several commands, so that the server's count is not one of requests.
    pub(crate) fn is_compound(self) -> bool {
        matches!(
            self.pattern,
            Pattern::Multi | Pattern::LuaLimiter | Pattern::LuaTwoKeys
        )
    }

    pub(crate) fn request(self) -> Request {
        let ten = |name, words: &[&'static str]| [vec![name], words.repeat(10)].concat();
        let integer = |words, min, max| Request::scalar(words, Kind::Integer { min, max });
        match self.pattern {
            Pattern::Setex => Request::scalar(&["SET", KEY, VALUE, "EX", "1000"], Kind::Set),
            Pattern::Hset => integer(&["HSET", KEY, "f", VALUE], 0, 1),
            Pattern::Zadd => integer(&["ZADD", "z", NUMBER, KEY], 0, 1),
            Pattern::Lrange => Request::array(
                &["LRANGE", "l", "0", "99"],
                Kind::Bulk(RANGE_ELEMENT_BYTES),
                RANGE_ELEMENTS,
            ),
            Pattern::Xadd => Request::scalar(&["XADD", "s", "*", "f", VALUE], Kind::StreamId),
            Pattern::Publish => integer(&["PUBLISH", KEY, VALUE], 0, 0),
            Pattern::Mget => Request::array(&ten("MGET", &[KEY]), Kind::Get, 10),
            Pattern::Mset => Request::scalar(&ten("MSET", &[KEY, VALUE]), Kind::Set),
            Pattern::Lmove => Request::lmove("a", "b"),
            Pattern::Multi => Request::transaction(10),
            Pattern::LuaLimiter => integer(&["EVAL", LIMITER, "1", KEY], 1, i64::MAX),
            Pattern::LuaTwoKeys => integer(&["EVAL", TWO_KEYS, "2", KEY, KEY], i64::MIN, i64::MAX),
            Pattern::LuaCompute => integer(&["EVAL", COMPUTE, "1", KEY], COMPUTED, COMPUTED),
            Pattern::LuaJson => Request::scalar(
                &["EVAL", JSON, "1", KEY, DOCUMENT],
                Kind::Bulk(DOCUMENT.len()),
            ),
        }
    }

    /// The request of every second batch, where [`Self::request`] alone would use up the data.
    /// It has the same replies and no random keys.
    pub(crate) fn inverse(self) -> Option<Request> {
        (self.pattern == Pattern::Lmove).then(|| Request::lmove("b", "a"))
    }

    /// Writes the data that the requests read.
    pub(crate) fn prepare(
        self,
        addr: SocketAddr,
        cell: &Cell,
        keys: &KeySpace,
    ) -> Result<(), Error> {
        match self.pattern {
            Pattern::Mget | Pattern::Multi => preload(addr, keys, cell.value_bytes),
            Pattern::Lrange => {
                let length = keys.ids().count().max(RANGE_ELEMENTS);
                fill_list(addr, "l", length, RANGE_ELEMENT_BYTES)
            }
            Pattern::Lmove => {
                // Neither list runs empty, even if all connections move the same way at once.
                let length = keys.ids().count() + cell.connections * cell.pipeline;
                fill_list(addr, "a", length, cell.value_bytes)?;
                fill_list(addr, "b", length, cell.value_bytes)
            }
            Pattern::Setex
            | Pattern::Hset
            | Pattern::Zadd
            | Pattern::Xadd
            | Pattern::Publish
            | Pattern::Mset
            | Pattern::LuaLimiter
            | Pattern::LuaTwoKeys
            | Pattern::LuaCompute
            | Pattern::LuaJson => Ok(()),
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Request {
    pub(crate) fn scalar(words: &[&'static str], reply: Kind) -> Self {
        Self {
            commands: vec![words.to_vec()],
            replies: vec![reply],
        }
    }

    fn array(words: &[&'static str], element: Kind, length: usize) -> Self {
        let mut request = Self::scalar(words, Kind::Array(length));
        request.replies.extend(repeat_n(element, length));
        request
    }

    fn lmove(from: &'static str, to: &'static str) -> Self {
        Self::scalar(&["LMOVE", from, to, "LEFT", "RIGHT"], Kind::Get)
    }

    /// MULTI, `pairs` times a SET and a GET, EXEC.
    fn transaction(pairs: usize) -> Self {
        let mut commands = vec![vec!["MULTI"]];
        commands.extend(repeat_n([vec!["SET", KEY, VALUE], vec!["GET", KEY]], pairs).flatten());
        commands.push(vec!["EXEC"]);
        let mut replies = vec![Kind::Set];
        replies.extend(repeat_n(Kind::Queued, 2 * pairs));
        replies.push(Kind::Array(2 * pairs));
        replies.extend([Kind::Set, Kind::Get].repeat(pairs));
        Self { commands, replies }
    }
}

fn fill_list(
    addr: SocketAddr,
    key: &str,
    length: usize,
    element_bytes: usize,
) -> Result<(), Error> {
    let element = "x".repeat(element_bytes);
    let push = encode(["RPUSH", key, &element].into_iter().map(str::as_bytes));
    let write = |_, out: &mut Vec<u8>| out.extend_from_slice(&push);
    loader::fill(addr, 0..length, write, |reply| {
        matches!(reply, Reply::Integer(_))
    })
}
