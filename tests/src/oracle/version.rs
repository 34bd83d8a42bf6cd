//! What depends on the oracle's version. kevy follows Redis 8, and the oracle of every test run is Redis 7.0.

use super::args;
use crate::connection::{Args, Connection};
use crate::reply::{self, Reply};

/// Which Redis the oracle is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Redis7_0,
    Redis8,
}

/// Two replies that differ.
pub(super) struct Case<'a> {
    /// The steps of the sequence so far.
    pub(super) before: &'a [Args],
    pub(super) args: &'a Args,
    pub(super) redis: &'a [u8],
    pub(super) kevy: &'a [u8],
}

/// What a known difference means for the rest of its sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// Only the replies differ.
    Reply,
    /// The servers hold different things from here on, so the sequence ends.
    State,
}

type Rule = (Known, fn(&Case<'_>) -> bool);

/// Where Redis 7.0 differs from Redis 8. The engine's scripts hold Redis 8's replies to these cases.
const REDIS_7_0: &[Rule] = &[
    // Redis 8 checks the range before it looks at the key.
    (Known::Reply, |case| {
        let of_key = [&b":0\r\n"[..], b":-1\r\n"].contains(&case.redis)
            || case.redis.starts_with(b"-WRONGTYPE");
        let of_range =
            case.kevy_says("-ERR syntax error") || case.kevy_says("-ERR value is not an integer");
        case.is(&["BITCOUNT", "BITPOS"]) && of_key && of_range
    }),
    // It refuses negative and empty cursors, and takes one behind a space.
    (Known::Reply, |case| {
        let cursor = case.args.get(if case.is(&["SCAN"]) { 1 } else { 2 });
        let is_odd = cursor.is_some_and(|cursor| match cursor.first() {
            None | Some(b'-') => case.kevy_says("-ERR invalid cursor"),
            Some(first) => *first == b' ' && case.redis.starts_with(b"-ERR invalid cursor"),
        });
        case.is(&["SCAN", "HSCAN", "SSCAN", "ZSCAN"]) && is_odd
    }),
    // It takes the one rank that cannot be negated for -1.
    (Known::Reply, |case| {
        case.is(&["LPOS"])
            && has(case.args, "-9223372036854775808")
            && case.kevy_says("-ERR value is out of range")
    }),
    // It takes such a count too.
    (Known::State, |case| {
        case.is(&["LREM"])
            && has(case.args, "-9223372036854775808")
            && case.kevy_says("-ERR value is out of range")
    }),
    // It words two errors differently.
    (Known::Reply, |case| {
        let rest = case
            .kevy
            .strip_suffix(b"\r\n")
            .and_then(|text| case.redis.strip_prefix(text));
        case.kevy_says("-ERR unknown command") && rest == Some(b", with args beginning with: \r\n")
    }),
    (Known::Reply, |case| {
        case.redis.starts_with(b"-ERR Unbalanced XREAD") && case.kevy_says("-ERR Unbalanced 'xread")
    }),
    // It takes a checksum of zero for none, and so finds the fault behind it.
    (Known::Reply, |case| {
        case.args.iter().any(|word| word.ends_with(&[0; 8]))
            && case
                .redis
                .ends_with(b"payload version or checksum are wrong\r\n")
            && case.kevy_says("-ERR")
    }),
    // It counts what a group has read in another way, and has no figures of producers and released entries.
    (Known::Reply, |case| {
        case.is(&["XINFO"]) && without_counters(case.redis) == without_counters(case.kevy)
    }),
    // It writes coordinates with 17 decimals.
    (Known::Reply, |case| {
        let decode = |bytes| Some(reply::decode(bytes).ok().flatten()?.0);
        let items = |reply: Reply| {
            let mut items = reply.as_items()?.to_vec();
            // Only the results of a search may come in another order.
            if !case.is(&["GEOPOS"]) {
                items.sort();
            }
            Some(items)
        };
        let ours = decode(case.kevy).map(with_17_decimals).and_then(items);
        let name = case.args.first().map(|name| name.to_ascii_uppercase());
        name.is_some_and(|name| name.starts_with(b"GEO"))
            && ours.is_some()
            && ours == decode(case.redis).and_then(items)
    }),
    // Its COMMAND GETKEYS needs an argument behind the command, so it refuses a transaction that lacks one.
    (Known::State, |case| {
        case.args.len() == 3
            && case
                .redis
                .starts_with(b"-ERR wrong number of arguments for 'command|getkeys'")
    }),
    // It keeps the last id above deleted ones.
    (Known::State, |case| {
        case.kevy_says("-ERR The ID specified in XSETID is smaller than current max_deleted")
    }),
    // It does not take an empty string, or one that begins with a space, for a number.
    (Known::State, |case| {
        let is_odd = |word: &Vec<u8>| word.first().is_none_or(u8::is_ascii_whitespace);
        case.before.iter().flatten().any(is_odd)
            && case.kevy_says("-ERR One or more scores can't be converted")
    }),
];

/// Where kevy differs from Redis 8; docs/COMPATIBILITY.md gives the reasons.
const REDIS_8: &[Rule] = &[
    // Whether a string of Redis 8 is embedded depends on the length of its key.
    (Known::Reply, |case| {
        case.redis == b"raw, a string" && case.kevy == b"embstr, a string"
    }),
    // A small hash has one encoding in kevy, whether or not its fields have had deadlines.
    (Known::Reply, |case| {
        case.redis == b"listpackex, a hash" && case.kevy == b"listpack, a hash"
    }),
    // kevy also has Valkey's options.
    (Known::State, |case| {
        case.is(&["HSETEX"])
            && (has(case.args, "NX") || has(case.args, "XX"))
            && case.redis.starts_with(b"-ERR unknown argument")
    }),
    // kevy takes more than 64 samples, as Redis 7 does.
    (Known::State, |case| {
        case.is(&["CONFIG"]) && case.redis.ends_with(b"between 1 and 64 inclusive\r\n")
    }),
    // In a small list, Redis 8 looks only at the low 32 bits of the index, and overwrites an element that was not meant.
    (Known::State, |case| {
        let index = (case.args.get(2)).and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        case.is(&["LSET"])
            && index.is_some_and(|index: i64| i32::try_from(index).is_err())
            && case.redis == b"+OK\r\n"
            && case.kevy_says("-ERR index out of range")
    }),
    // Redis 8 counts a producer whose only entry an exhausted stream has refused.
    (Known::Reply, |case| {
        let mentions = |word: &str| case.before.iter().any(|step| has(step, word));
        let rest = |reply| without_values(String::from_utf8_lossy(reply).into(), &["pids-tracked"]);
        case.is(&["XINFO"])
            && mentions("18446744073709551615-18446744073709551615")
            && (mentions("IDMP") || mentions("IDMPAUTO"))
            && rest(case.redis) == rest(case.kevy)
    }),
    // Which entries are idle the longest, and for how long, depends on the millisecond of each delivery.
    (Known::State, |case| {
        let is_served = |reply: &[u8]| !reply.starts_with(b"-");
        case.is(&["XREADGROUP"])
            && has(case.args, "CLAIM")
            && is_served(case.redis)
            && is_served(case.kevy)
    }),
];

/// Where every Redis is wrong. The engine's tests compare these cases with brute force.
const ANY_REDIS: &[Rule] = &[
    // A search misses places if they or its center lie at longitude 180 exactly.
    (Known::State, |case| {
        let count = |bytes| {
            let reply = reply::decode(bytes).ok().flatten()?.0;
            reply
                .as_integer()
                .or(reply.as_items().map(|items| items.len() as i64))
        };
        let starts =
            |word: &Vec<u8>, name: &str| word.to_ascii_uppercase().starts_with(name.as_bytes());
        // The score 2^53 is such a place too.
        let is_at_180 = |step: &Args| {
            step.iter().any(|word| starts(word, "GEO")) && has(step, "180")
                || has(step, "9007199254740993")
        };
        case.args
            .first()
            .is_some_and(|name| starts(name, "GEOSEARCH") || starts(name, "GEORADIUS"))
            && case.before.iter().any(is_at_180)
            && count(case.redis).is_some_and(|found| count(case.kevy) > Some(found))
    }),
];

impl Version {
    /// Asks a Redis.
    pub(super) fn of(redis: &mut Connection) -> Self {
        if redis
            .run("INFO server")
            .text()
            .contains("redis_version:7.0.")
        {
            Self::Redis7_0
        } else {
            Self::Redis8
        }
    }

    /// Whether the difference is a known one.
    pub(super) fn explain(self, case: &Case<'_>) -> Option<Known> {
        let rules = match self {
            Self::Redis7_0 => REDIS_7_0,
            Self::Redis8 => REDIS_8,
        };
        let rule = rules
            .iter()
            .chain(ANY_REDIS)
            .find(|(_, applies)| applies(case));
        rule.map(|(known, _)| *known)
    }

    /// What has to precede `step`. Redis 7.0 creates a consumer only when it gets an entry, so it is told to beforehand. An idempotent
    /// `XADD` must generate its id, which is the same on both servers only in a stream that is ahead of the clock.
    pub(super) fn preparations(self, step: &Args) -> Vec<Args> {
        let args = &step[usize::from(step[0] == b"OTHER")..];
        let create = |key: &Vec<u8>, names: &[Vec<u8>]| {
            [
                args!["XGROUP", "CREATECONSUMER", key.clone()],
                names.to_vec(),
            ]
            .concat()
        };
        let find = |option: &str| args.iter().rposition(|word| is(word, option));
        match args {
            [name, key, ..]
                if is(name, "XADD")
                    && let Some(at) = find("IDMP").or(find("IDMPAUTO")) =>
            {
                let origin = args[at..]
                    .iter()
                    .take(2 + usize::from(is(&args[at], "IDMP")));
                let add = [
                    args!["XADD", key.clone()],
                    origin.cloned().collect(),
                    args!["*", "f", "v"],
                ];
                vec![
                    args!["XADD", key.clone(), "9000000000000-*", "f", "v"],
                    add.concat(),
                ]
            }
            _ if self == Self::Redis8 => Vec::new(),
            [name, key, _, _, ..] if is(name, "XCLAIM") || is(name, "XAUTOCLAIM") => {
                vec![create(key, &args[2..4])]
            }
            [name, ..] if is(name, "XREADGROUP") => {
                let names = find("GROUP").and_then(|at| args.get(at + 1..at + 3));
                let keys = find("STREAMS").map_or(&[][..], |at| &args[at + 1..]);
                let keys = keys.iter().take(keys.len() / 2);
                keys.filter_map(|key| Some(create(key, names?))).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Case<'_> {
    fn is(&self, names: &[&str]) -> bool {
        let name = self.args.first();
        name.is_some_and(|name| names.iter().any(|wanted| is(name, wanted)))
    }

    fn kevy_says(&self, start: &str) -> bool {
        self.kevy.starts_with(start.as_bytes())
    }
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn has(args: &Args, option: &str) -> bool {
    args.iter().any(|word| is(word, option))
}

/// Rewrites each pair of numbers in a reply as Redis 7.0 writes a longitude and a latitude.
fn with_17_decimals(reply: Reply) -> Reply {
    let digits = |text: &str| {
        let text = format!("{:.17}", text.parse::<f64>().ok()?);
        Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    };
    let coordinate = |item: &Reply| {
        if let Reply::Double(text) = item {
            digits(text).map(Reply::Double)
        } else if let Reply::Bulk(text) = item {
            digits(str::from_utf8(text).ok()?).map(|text| Reply::bulk(&text))
        } else {
            None
        }
    };
    let Reply::Array(items) = reply else {
        return reply;
    };
    let point: Option<Vec<Reply>> = items.iter().map(coordinate).collect();
    Reply::Array(match point {
        Some(point) if point.len() == 2 => point,
        _ => items.into_iter().map(with_17_decimals).collect(),
    })
}

/// The canonical text of an `XINFO` reply without the values of `entries-read` and `lag`, and without the figures that Redis 7.0 lacks, as
/// long as those have their defaults.
fn without_counters(reply: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(reply).into_owned();
    for (name, default) in [
        ("idmp-duration", 100),
        ("idmp-maxsize", 100),
        ("pids-tracked", 0),
        ("iids-tracked", 0),
        ("iids-added", 0),
        ("iids-duplicates", 0),
        ("nacked-count", 0),
    ] {
        let pair = format!("{:?}, {:?}", Reply::bulk(name), Reply::Integer(default));
        text = (text.replace(&format!("({pair}), "), "")).replace(&format!("{pair}, "), "");
    }
    without_values(text, &["entries-read", "lag"])
}

fn without_values(mut text: String, names: &[&str]) -> String {
    for name in names {
        let name = format!("{:?}, ", Reply::bulk(name));
        let mut parts = text.split(&name);
        let first = parts.next().unwrap_or_default();
        let rest = parts.map(|part| {
            let behind_number = part
                .strip_prefix("Integer(")
                .and_then(|rest| Some(rest.split_once(')')?.1));
            behind_number.or(part.strip_prefix("Null")).unwrap_or(part)
        });
        text = [first]
            .into_iter()
            .chain(rest)
            .collect::<Vec<_>>()
            .join(&name);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::canonical::canonical;
    use super::*;

    #[test]
    fn only_the_counters_of_a_group_may_differ_and_only_from_redis_7_0() {
        let args = args!["XINFO", "GROUPS", "x"];
        let reply = |pending: u8, lag: &str| {
            let text = format!("*1\r\n*4\r\n$3\r\nlag\r\n{lag}\r\n$7\r\npending\r\n:{pending}\r\n");
            canonical(&args, text.into_bytes())
        };
        let explain = |version: Version, kevy: &[u8]| {
            let redis = &reply(1, "$-1");
            version.explain(&Case {
                before: &[],
                args: &args,
                redis,
                kevy,
            })
        };
        assert_eq!(
            explain(Version::Redis7_0, &reply(1, ":3")),
            Some(Known::Reply)
        );
        assert_eq!(explain(Version::Redis7_0, &reply(2, ":3")), None);
        assert_eq!(explain(Version::Redis8, &reply(1, ":3")), None);
    }
}
