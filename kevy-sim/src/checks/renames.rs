//! A list, a sorted set and a string that are renamed to and fro while they change, in seeds where they count as large.
//!
//! One transaction changes all and counts that. So on every node each is under exactly one name, as the count says.

use super::Violation;
use crate::reply::{Reply, Request, bulk, number, request};
use kevy_proto::rng::Rng;

/// Each is a piece. With more than a staging sends ahead, it waits for followers, and their syncs overlap it.
const ELEMENTS: i64 = 24;
/// The string has three pieces. Each change counts up a byte in the first and in the last, so a repeated one shows.
const TEXT_BYTES: usize = 300;
const COUNT_IN_TEXT: &str = "for _, key in ipairs(KEYS) do if redis.call('EXISTS', key) == 1 then \
    redis.call('BITFIELD', key, 'INCRBY', 'u6', 2, 1, 'INCRBY', 'u6', 8 * ARGV[1] - 6, 1) end end";
const RENAME_IN_SCRIPT: &str =
    "if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('RENAME', KEYS[1], KEYS[2]) end";

/// The keys, under one prefix.
pub(crate) struct Renamed {
    lists: [String; 2],
    sorted_sets: [String; 2],
    texts: [String; 2],
    /// Exists together with the collections; `FLUSHALL` and a power loss may take them.
    made: String,
    count: String,
}

pub(crate) fn transaction(requests: Vec<Request>) -> Vec<Request> {
    [vec![request(["MULTI"])], requests, vec![request(["EXEC"])]].concat()
}

impl Renamed {
    pub(crate) fn new(prefix: &str) -> Self {
        let key = |name: &str| format!("{prefix}{name}");
        Self {
            lists: ["ring:a", "ring:b"].map(key),
            sorted_sets: ["ranks:a", "ranks:b"].map(key),
            texts: ["text:a", "text:b"].map(key),
            made: key("renamed:made"),
            count: key("renamed:count"),
        }
    }

    pub(crate) fn making(&self) -> Vec<Request> {
        let (lists, sets) = (&self.lists, &self.sorted_sets);
        let mut all = vec![
            request(["DEL", &lists[0], &lists[1], &sets[0], &sets[1]]),
            request(["DEL", &self.texts[1]]),
            request(["SET", &self.texts[0], &text(0)]),
            request(["MSET", &self.made, "1", &self.count, "0"]),
            request(["ZADD", &sets[0], "0", "top"]),
        ];
        for element in (0..ELEMENTS).map(element) {
            all.push(request(["RPUSH", &lists[0], &element]));
            all.push(request(["ZADD", &sets[0], "-1", &element]));
        }
        transaction(all)
    }

    pub(crate) fn renaming(&self, rng: &mut Rng) -> Vec<Request> {
        let [a, b] = [&self.lists, &self.sorted_sets, &self.texts][rng.below(3) as usize];
        match rng.below(5) {
            0 => transaction(vec![request(["RENAME", a, b])]),
            1 => vec![request(["RENAMENX", b, a])],
            2 => vec![request(["EVAL", RENAME_IN_SCRIPT, "2", b, a])],
            _ => vec![request(["RENAME", a, b]), request(["RENAME", b, a])],
        }
    }

    /// Moves the values from `database` to another one, and back.
    pub(crate) fn moving(&self, database: u32, rng: &mut Rng) -> Vec<Request> {
        let keys = [&self.lists, &self.sorted_sets, &self.texts][rng.below(3) as usize];
        let mut all = Vec::new();
        for to in [database + 5, database].map(|number| number.to_string()) {
            all.extend(keys.iter().map(|key| request(["MOVE", key, &to])));
            all.push(request(["SELECT", &to]));
        }
        transaction(all)
    }

    pub(crate) fn changing(&self) -> Vec<Request> {
        let (lists, sets) = (self.lists.iter(), self.sorted_sets.iter());
        let mut all = vec![request(["INCR", &self.count])];
        all.extend(lists.map(|key| request(["LMOVE", key, key, "LEFT", "RIGHT"])));
        all.extend(sets.map(|key| request(["ZADD", key, "XX", "INCR", "1", "top"])));
        let ([a, b], length) = (&self.texts, TEXT_BYTES.to_string());
        all.push(request(["EVAL", COUNT_IN_TEXT, "2", a, b, &length]));
        transaction(all)
    }

    pub(crate) fn reading(&self) -> Vec<Request> {
        let (lists, sets) = (self.lists.iter(), self.sorted_sets.iter());
        let mut all = vec![request(["GET", &self.made]), request(["GET", &self.count])];
        all.extend(lists.map(|key| request(["LRANGE", key, "0", "-1"])));
        all.extend(sets.map(|key| request(["ZRANGE", key, "0", "-1", "WITHSCORES"])));
        all.push(request(["KEYS", "*:renaming:*"]));
        all.extend(self.texts.iter().map(|key| request(["GET", key])));
        transaction(all)
    }
}

fn element(number: i64) -> String {
    format!("{number:02}")
}

/// The string after so many changes.
fn text(count: i64) -> String {
    let counter = char::from(b'@' + (count % 64) as u8);
    format!("{counter}{}{counter}", "-".repeat(TEXT_BYTES - 2))
}

/// Checks the replies to [`Renamed::reading`].
pub(crate) fn check(seen: &[Reply]) -> Result<(), Violation> {
    let nothing = Reply::Array(Vec::new());
    let (mut list, mut sorted_set, mut string) = (nothing.clone(), nothing.clone(), Reply::Null);
    if let (Some(_), Some(count)) = (number(&seen[0]), number(&seen[1])) {
        let rotated = (0..ELEMENTS).map(|at| bulk(element((at + count) % ELEMENTS)));
        list = Reply::Array(rotated.collect());
        string = bulk(text(count));
        let low = (0..ELEMENTS).flat_map(|at| [bulk(element(at)), bulk("-1")]);
        sorted_set = Reply::Array(low.chain([bulk("top"), bulk(count.to_string())]).collect());
    }
    let is_once = |names: &[Reply], value: &Reply, nothing: &Reply| {
        (names[0] == *value && names[1] == *nothing) || (names[0] == *nothing && names[1] == *value)
    };
    let is_refused = seen.iter().any(|reply| matches!(reply, Reply::Error(_)));
    if is_refused
        || (is_once(&seen[2..4], &list, &nothing)
            && is_once(&seen[4..6], &sorted_set, &nothing)
            && seen[6] == nothing
            && is_once(&seen[7..9], &string, &Reply::Null))
    {
        return Ok(());
    }
    Err(Violation::new("rename_is_atomic", format!("{seen:?}")))
}
