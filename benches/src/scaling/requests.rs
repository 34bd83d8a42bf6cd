//! The workloads of `--scaling`, and the keys that they draw.

use clap::ValueEnum;
use fastrand::Rng;
use serde::Serialize;

use crate::application::LIMITER;
use crate::load::Commands;
use crate::workload::{KEY_DIGITS, slot};

pub(super) const CHANNEL: &str = "channel";
const COMPUTE: &str = "local s=0 for i=1,2000 do s=s+i end return redis.call('incrby',KEYS[1],s)";
const UNDECLARED: &str = "return redis.call('incr',ARGV[1])";
const SORTED_SETS: usize = 200;
const MEMBERS: usize = 1000;
const ZIPF_EXPONENT: f64 = 0.99;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    Get,
    Set,
    Zadd,
    Mget10,
    Mset4,
    Multi,
    LuaLimiter,
    LuaCompute,
    Mixed,
    HotKey,
    LuaUndeclared,
    Publish,
}

impl Workload {
    /// Whether all requests contend for one thing, which separate processes do not share.
    pub(super) fn is_serial(self) -> bool {
        matches!(self, Self::HotKey | Self::LuaUndeclared | Self::Publish)
    }

    pub(super) fn suits_shard_ports(self) -> bool {
        matches!(
            self,
            Self::Get | Self::Set | Self::Zadd | Self::LuaLimiter | Self::LuaCompute
        )
    }

    pub(super) fn uses_strings(self) -> bool {
        matches!(
            self,
            Self::Get | Self::Set | Self::Mget10 | Self::Mset4 | Self::Multi | Self::Mixed
        )
    }

    pub(super) fn script(self) -> Option<&'static str> {
        match self {
            Self::LuaLimiter | Self::Mixed => Some(LIMITER),
            Self::LuaCompute => Some(COMPUTE),
            Self::LuaUndeclared => Some(UNDECLARED),
            Self::Get
            | Self::Set
            | Self::Zadd
            | Self::Mget10
            | Self::Mset4
            | Self::Multi
            | Self::HotKey
            | Self::Publish => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Distribution {
    Uniform,
    Zipf,
}

/// Keys with their cumulative weights; never empty.
struct Keys(Vec<(String, f64)>);

impl Keys {
    fn new(
        prefix: &str,
        count: usize,
        distribution: Distribution,
        owns: impl Fn(u16) -> bool,
    ) -> Option<Self> {
        let (mut keys, mut total) = (Vec::new(), 0.0);
        for id in 0..count {
            let key = format!("{prefix}:{id:0KEY_DIGITS$}");
            if owns(slot(key.as_bytes())) {
                total += match distribution {
                    Distribution::Uniform => 1.0,
                    Distribution::Zipf => ((id + 1) as f64).powf(-ZIPF_EXPONENT),
                };
                keys.push((key, total));
            }
        }
        (!keys.is_empty()).then_some(Self(keys))
    }

    fn draw(&self, random: &mut Rng) -> &str {
        let point = random.f64() * self.0[self.0.len() - 1].1;
        &self.0[self.0.partition_point(|key| key.1 < point)].0
    }
}

/// What the requests of a connection are made from.
pub(super) struct Source<'a> {
    /// Strings, or the sorted sets of `zadd`.
    keys: Keys,
    counters: Keys,
    value: &'a str,
    digest: &'a str,
}

impl<'a> Source<'a> {
    /// `None` if no key is in a slot that `owns` accepts.
    pub(super) fn new(
        case: &super::Case,
        keys: usize,
        value: &'a str,
        digest: &'a str,
        owns: impl Fn(u16) -> bool,
    ) -> Option<Self> {
        let count = if case.workload == Workload::Zadd {
            SORTED_SETS
        } else {
            keys
        };
        Some(Self {
            keys: Keys::new("key", count, case.keys, &owns)?,
            counters: Keys::new("num", keys, case.keys, &owns)?,
            value,
            digest,
        })
    }

    pub(super) fn request(&self, workload: Workload, random: &mut Rng) -> Commands {
        let Self {
            keys,
            counters,
            value,
            digest,
        } = self;
        let command = |words: &[&str]| words.iter().copied().map(String::from).collect::<Vec<_>>();
        let one = |words: &[&str]| vec![command(words)];
        match workload {
            Workload::Get => one(&["GET", keys.draw(random)]),
            Workload::Set => one(&["SET", keys.draw(random), value]),
            Workload::Zadd => {
                let member = format!("m:{}", random.usize(..MEMBERS));
                one(&[
                    "ZADD",
                    keys.draw(random),
                    &random.f64().to_string(),
                    &member,
                ])
            }
            Workload::Mget10 => {
                let mut words = vec!["MGET"];
                words.extend((0..10).map(|_| keys.draw(random)));
                one(&words)
            }
            Workload::Mset4 => {
                let mut words = vec!["MSET"];
                words.extend((0..4).flat_map(|_| [keys.draw(random), value]));
                one(&words)
            }
            Workload::Multi => vec![
                command(&["MULTI"]),
                command(&["INCR", counters.draw(random)]),
                command(&["SET", keys.draw(random), value]),
                command(&["EXEC"]),
            ],
            Workload::LuaLimiter | Workload::LuaCompute => {
                one(&["EVALSHA", digest, "1", counters.draw(random)])
            }
            Workload::Mixed => {
                let drawn = match random.u8(..100) {
                    0..70 => Workload::Get,
                    70..85 => Workload::Set,
                    85..90 => Workload::Mget10,
                    90..95 => Workload::Multi,
                    _ => Workload::LuaLimiter,
                };
                self.request(drawn, random)
            }
            Workload::HotKey => one(&["INCR", "hot"]),
            Workload::LuaUndeclared => one(&["EVALSHA", digest, "0", counters.draw(random)]),
            Workload::Publish => one(&["PUBLISH", CHANNEL, value]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::key;

    #[test]
    fn the_first_loaded_key_gets_its_share() {
        // The Zipf weights of 100 keys add up to 5.29.
        for (distribution, percent) in [(Distribution::Uniform, 1), (Distribution::Zipf, 19)] {
            let keys = Keys::new("key", 100, distribution, |_| true).unwrap();
            let mut random = Rng::with_seed(1);
            let hits = (0..100_000).filter(|_| keys.draw(&mut random).as_bytes() == key(0));
            assert_eq!((hits.count() + 500) / 1000, percent);
        }
    }

    #[test]
    fn only_keys_of_owned_slots_are_drawn() {
        let keys = Keys::new("key", 100, Distribution::Zipf, |slot| slot < 4096).unwrap();
        let mut random = Rng::with_seed(1);
        assert!((0..1000).all(|_| slot(keys.draw(&mut random).as_bytes()) < 4096));
        assert!(Keys::new("key", 100, Distribution::Zipf, |_| false).is_none());
    }
}
