//! The requests of one round, drawn from templates.
//!
//! `$s`, `$l` and `$z` stand for the key of a string, a list and a set, `$c` for a channel, `$i` for the index of a key, and `$v`
//! for a value that is unique in the round. `$p` is a key that is never written.
//! No reply may depend on chance or on an unspecified order, and only those of [timed scripts](super::timed) on the time.

use super::timed::Timed;
use crate::reply::{Request, request};
use crate::swarm::pick;
use kevy_proto::rng::Rng;

/// Commands that race with each other.
#[derive(PartialEq)]
struct Family {
    /// The placeholder of the keys that are watched and declared.
    key: &'static str,
    commands: &'static [&'static str],
    /// Source and arguments of scripts whose calls depend on what they read.
    scripts: &'static [(&'static str, &'static str)],
}

/// Nothing here needs keys together, so whole pipelines can be in flight between shards.
const REGISTERS: Family = Family {
    key: "$s",
    commands: &["SET $s $v", "SET $s $v GET", "GET $s", "INCR $s"],
    scripts: &[],
};

const STRINGS: Family = Family {
    key: "$s",
    commands: &[
        "GET $s",
        "SET $s $v",
        "SET $s $v NX",
        "INCR $s",
        "GETDEL $s",
        "MGET $s $s $s",
        "MGET s0 s1 s2 s3",
        "MSET $s $v $s $v",
        "MSETNX $s $v $s $v",
        "DEL $s $s",
        "EXISTS $s $s",
        "RENAME $s $s",
        "COPY $s $s REPLACE",
        "DBSIZE",
    ],
    scripts: &[
        (
            "local n = redis.call('INCR', KEYS[1]) return {n, redis.call('INCR', 's' .. n % 4)}",
            "1 $s",
        ),
        (
            "return (ARGV[1]:gsub('s%d', function(key) return redis.call('INCR', key) end))",
            "1 $s $s,$s",
        ),
        (
            "table.sort(ARGV, function(a, b) return redis.call('INCR', a) < redis.call('INCR', b) end) return ARGV",
            "1 $s $s $s",
        ),
        (
            "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) return redis.call('LLEN', ARGV[1])",
            "1 $s $s",
        ),
    ],
};

const LISTS: Family = Family {
    key: "$l",
    commands: &[
        "RPUSH $l $v",
        "RPUSH $l $v",
        "LPUSH $l $v $v",
        "LPOP $l",
        "LRANGE $l 0 -1",
        "LMOVE $l $l LEFT RIGHT",
        "LMPOP 2 $l $l RIGHT",
        "RENAME $l $l",
        "DEL $l $l",
        "SORT $l DESC STORE $l",
    ],
    scripts: &[(
        "local job = redis.call('LPOP', KEYS[1]) return job and {job, redis.call('RPUSH', ARGV[1], job)}",
        "1 $l $l",
    )],
};

const SETS: Family = Family {
    key: "$z",
    commands: &[
        "SADD $z $i $i",
        "SREM $z $i",
        "SMOVE $z $z $i",
        "SUNIONSTORE $z $z $z",
        "SDIFFSTORE $z $z $z",
        "SINTERCARD 2 $z $z",
        "SORT $z BY s* GET # GET s*",
        "SORT $z BY s* STORE $l",
        "MSET $s $v $s $v",
    ],
    scripts: &[(
        "local all = redis.call('SORT', KEYS[1]) for n, i in ipairs(all) do all[n] = redis.call('INCR', 's' .. i) end return all",
        "1 $z",
    )],
};

const CHANNELS: Family = Family {
    key: "$s",
    commands: &["PUBLISH $c $v"],
    scripts: &[(
        "local n = redis.call('PUBLISH', ARGV[1], redis.call('INCR', KEYS[1])) return {n, redis.call('INCRBY', ARGV[2], n)}",
        "1 $s $c $s",
    )],
};

/// `$d` is the key of a JSON document, and `$f` that of a Bloom filter.
const MODULE_TYPES: Family = Family {
    key: "$d",
    commands: &[
        r#"JSON.MERGE $d . {"m$i":$v}"#,
        r#"JSON.MSET $d . {"n":$v} $d . {"n":$v}"#,
        "JSON.DEL $d .m$i",
        "JSON.GET $d",
        "JSON.MGET d0 d1 d2 d3 .",
        "RENAME $d $d",
        "BF.MADD $f $i $v",
        "BF.CARD $f",
        "COPY $f $f REPLACE",
        "DEL $d $f",
    ],
    scripts: &[],
};

/// A round keeps to few families, so that its commands conflict.
const THEMES: &[&[&Family]] = &[
    &[&REGISTERS],
    &[&REGISTERS, &STRINGS],
    &[&STRINGS],
    &[&LISTS],
    &[&LISTS, &REGISTERS],
    &[&SETS],
    &[&CHANNELS],
    &[&CHANNELS, &REGISTERS],
    &[&STRINGS, &LISTS, &SETS, &CHANNELS],
];

/// The themes whose commands conflict with simple requests.
const PIPELINE_THEMES: &[&[&Family]] = &[&[&STRINGS], &[&LISTS, &REGISTERS], &[&STRINGS, &LISTS]];

/// Every so many requests of a simple pipeline, one increments a counter that nothing else writes. Its values order the
/// pipelines, so the search grows with the sum of their lengths rather than the product.
const ACTIONS_PER_TICKET: u64 = 5;

/// Simple requests are those that each shard can run its part of alone.
const SIMPLE_ON_STRINGS: &[&str] = &[
    "INCR $s",
    "INCR $s",
    "SET $s $v GET",
    "SET $s $v GET",
    "SET $s $v",
    "GET $s",
    "MGET $s $p $s",
    "MGET s0 s1 s2 s3",
    "MSET $s $v $s $v",
    "DEL $s $s",
    "EXISTS $s $p $s",
];
const SIMPLE_ON_LISTS: &[&str] = &["RPUSH $l $v", "LPOP $l", "LRANGE $l 0 -1"];
/// They use only their declared keys, which are on one shard.
const SIMPLE_SCRIPTS: &[(&str, &str)] = &[
    (
        "local key = KEYS[1] return {redis.call('GET', key), redis.call('SET', key, ARGV[1])}",
        "1 $s $v",
    ),
    (
        "return redis.call('INCRBY', KEYS[2], redis.call('INCR', KEYS[1]))",
        "2 s0 {s0}sum",
    ),
];

const BLOCKING_POPS: &[&str] = &[
    "BLPOP $l",
    "BLPOP $l $l",
    "BRPOP $l $l $l",
    "BLMOVE $l $l LEFT RIGHT",
];
const TIMEOUTS_SECONDS: &[&str] = &["0.002", "0.02", "0.1"];

/// One name at a time, so that each request has one reply.
const SUBSCRIBES: &[&str] = &["SUBSCRIBE c0", "SUBSCRIBE c3", "PSUBSCRIBE c*"];
const UNSUBSCRIBES: &[&str] = &["UNSUBSCRIBE c0", "UNSUBSCRIBE c3", "PUNSUBSCRIBE c*"];

/// The pattern of all keyspace events.
pub const EVENTS: &str = "__keyspace@0__:*";

/// What a connection sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Anything but subscriptions.
    Commands,
    /// Only what RESP2 allows a subscriber.
    Subscriber,
    /// Both, over RESP3.
    Mixed,
}

/// Draws the requests of one round.
pub struct Generator {
    rng: Rng,
    theme: &'static [&'static Family],
    /// The indices of the keys in use.
    indices: Vec<u64>,
    has_scripts: bool,
    has_transactions: bool,
    last_value: u64,
    /// Set in a round whose requests are all timed scripts.
    timed: Option<Timed>,
}

impl Generator {
    /// For a round on so many keys of each type, from 2 to 4.
    pub fn new(seed: u64, keys: u32) -> Self {
        let mut rng = Rng::from_seed(seed);
        let first = rng.below(4);
        let indices = [0, 2, 1, 3].into_iter().map(|index| index ^ first);
        Self {
            theme: pick(&mut rng, THEMES),
            indices: indices.take(keys.max(2) as usize).collect(),
            has_scripts: rng.below(2) == 0,
            has_transactions: rng.below(3) != 0,
            last_value: 0,
            timed: None,
            rng,
        }
    }

    /// For a round in which some connections send a [`simple_pipeline`](Self::simple_pipeline).
    pub fn for_pipelines(seed: u64, keys: u32) -> Self {
        let mut generator = Self::new(seed, keys);
        generator.theme = pick(&mut generator.rng, PIPELINE_THEMES);
        generator
    }

    /// For a round on JSON documents and Bloom filters.
    pub fn for_module_types(seed: u64, keys: u32) -> Self {
        Self {
            theme: &[&MODULE_TYPES],
            ..Self::new(seed, keys)
        }
    }

    /// For a round on streams and deadlines.
    pub fn for_clocks(seed: u64, may_call_time: bool) -> Self {
        let mut generator = Self::new(seed, 2);
        (generator.theme, generator.has_transactions) = (&[&REGISTERS], false);
        generator.timed = Some(Timed::new(&mut generator.rng, may_call_time));
        generator
    }

    /// Whether the round pushes and pops.
    pub fn has_lists(&self) -> bool {
        self.theme.contains(&&LISTS)
    }

    /// The role of the next connection.
    pub fn role(&mut self) -> Role {
        match self.rng.below(4) {
            0 if self.theme.contains(&&CHANNELS) => Role::Subscriber,
            1 if self.theme.contains(&&CHANNELS) => Role::Mixed,
            _ => Role::Commands,
        }
    }

    /// What creates keys before the race.
    pub fn initial_writes(&mut self, may_push: bool) -> Vec<Request> {
        let mut writes = vec![self.fill("MSET $s $v $s $v")];
        writes.extend(self.timed.is_some().then(Timed::initial_write));
        if self.theme.contains(&&SETS) {
            writes.extend([self.fill("SADD $z 0 2 $i"), self.fill("SADD $z 1 $i")]);
        }
        if self.has_lists() && may_push {
            writes.push(self.fill("RPUSH $l $v"));
        }
        writes
    }

    /// What shows the keys after the race.
    pub fn final_reads(&mut self) -> Vec<Request> {
        if self.timed.is_some() {
            return (0..4).map(|_| self.action(false)).collect();
        }
        let mut reads = vec!["MGET s0 s1 s2 s3".to_owned(), "DBSIZE".to_owned()];
        if self.has_lists() || self.theme.contains(&&SETS) {
            reads.extend(self.indices.iter().map(|i| format!("LRANGE l{i} 0 -1")));
        }
        if self.theme.contains(&&SETS) {
            reads.extend(self.indices.iter().map(|i| format!("SORT_RO z{i}")));
        }
        if self.theme.contains(&&MODULE_TYPES) {
            reads.extend(
                self.indices
                    .iter()
                    .flat_map(|i| [format!("DUMP d{i}"), format!("DUMP f{i}")]),
            );
        }
        reads.iter().map(|read| request(read.split(' '))).collect()
    }

    /// A pop without a timeout, and a push that ends it if it is among the first `waiters` that blocked.
    pub fn endless_pop(&mut self, waiters: u32) -> (Request, Request) {
        let pop = self.blocking_pop("0");
        let values = " $v".repeat(waiters as usize);
        let push = self.fill(&format!("RPUSH {}{values}", pop[1].escape_ascii()));
        (pop, push)
    }

    /// All that one connection sends.
    pub fn session(&mut self, role: Role, actions: u32, may_block: bool) -> Vec<Request> {
        let mut requests = Vec::new();
        let mut is_subscribed = [false; SUBSCRIBES.len()];
        for action in 0..actions {
            if role != Role::Commands && (action == 0 || self.rng.below(3) == 0) {
                let which = self.rng.below(SUBSCRIBES.len() as u64) as usize;
                is_subscribed[which] ^= true;
                let verbs = if is_subscribed[which] {
                    SUBSCRIBES
                } else {
                    UNSUBSCRIBES
                };
                requests.push(self.fill(verbs[which]));
            } else if role == Role::Subscriber {
                requests.push(request(["PING"]));
            } else if self.has_transactions && self.rng.below(4) == 0 {
                self.transaction(&mut requests);
            } else {
                requests.push(self.action(may_block));
            }
        }
        // Every message is due before the last of these replies, so a lost one shows.
        for which in (0..SUBSCRIBES.len()).filter(|which| is_subscribed[*which]) {
            requests.push(self.fill(UNSUBSCRIBES[which]));
        }
        requests
    }

    /// So many simple requests, of which a transaction without `WATCH` is one.
    pub fn simple_pipeline(&mut self, actions: u64) -> Vec<Request> {
        let mut requests = Vec::new();
        for action in 1..=actions {
            if action.is_multiple_of(ACTIONS_PER_TICKET) {
                requests.push(request(["INCR", "ticket"]));
            } else if self.has_transactions && self.rng.below(8) == 0 {
                requests.push(request(["MULTI"]));
                for _ in 0..=self.rng.below(3) {
                    requests.push(self.simple_request());
                }
                requests.push(request(["EXEC"]));
            } else {
                requests.push(self.simple_request());
            }
        }
        requests
    }

    /// What a connection sends that has subscribed to all keyspace events. Its replies have exact places among them.
    pub fn event_listener(&mut self, role: Role, actions: u32) -> Vec<Request> {
        let action = |_| {
            if role == Role::Mixed {
                self.command()
            } else {
                request(["PING"])
            }
        };
        let mut requests: Vec<_> = (0..actions).map(action).collect();
        // Every event is due before this reply, so a lost one shows.
        requests.push(request(["PUNSUBSCRIBE", EVENTS]));
        requests
    }

    /// A simple request that adds so many keys to a pipeline, and no choice to the search.
    pub fn padding(&mut self, keys: usize) -> Request {
        self.fill(&format!("EXISTS $s{}", " $p".repeat(keys)))
    }

    fn simple_request(&mut self) -> Request {
        let templates = match self.rng.below(6) {
            0 if self.has_scripts => {
                let (source, arguments) = pick(&mut self.rng, SIMPLE_SCRIPTS);
                return [request(["EVAL", source]), self.fill(arguments)].concat();
            }
            1 | 2 if self.has_lists() => SIMPLE_ON_LISTS,
            _ => SIMPLE_ON_STRINGS,
        };
        let template = pick(&mut self.rng, templates);
        self.fill(template)
    }

    fn transaction(&mut self, requests: &mut Vec<Request>) {
        if self.rng.below(2) == 0 {
            let key = pick(&mut self.rng, self.theme).key;
            requests.push(self.fill(&format!("WATCH {key} {key}")));
            match self.rng.below(8) {
                0 => requests.push(request(["UNWATCH"])),
                1..=3 => requests.push(self.command()),
                _ => {}
            }
        }
        requests.push(request(["MULTI"]));
        for _ in 0..=self.rng.below(3) {
            requests.push(self.action(true));
        }
        let discards = self.rng.below(12) == 0;
        requests.push(request([if discards { "DISCARD" } else { "EXEC" }]));
    }

    fn action(&mut self, may_block: bool) -> Request {
        if let Some(timed) = &self.timed {
            self.last_value += 101;
            let index = pick(&mut self.rng, &self.indices);
            return timed.script(&mut self.rng, index, self.last_value);
        }
        match self.rng.below(4) {
            0 if self.has_scripts => self.script(),
            1 if may_block && self.has_lists() => {
                let timeout = pick(&mut self.rng, TIMEOUTS_SECONDS);
                self.blocking_pop(timeout)
            }
            _ => self.command(),
        }
    }

    fn command(&mut self) -> Request {
        let family = pick(&mut self.rng, self.theme);
        let template = pick(&mut self.rng, family.commands);
        self.fill(template)
    }

    fn blocking_pop(&mut self, timeout: &str) -> Request {
        let template = pick(&mut self.rng, BLOCKING_POPS);
        self.fill(&format!("{template} {timeout}"))
    }

    /// A script that the node may have seen with other keys, or a new one whose declared keys say nothing about its calls.
    fn script(&mut self) -> Request {
        let family = pick(&mut self.rng, self.theme);
        if !family.scripts.is_empty() && self.rng.below(2) == 0 {
            let (source, arguments) = pick(&mut self.rng, family.scripts);
            return [request(["EVAL", source]), self.fill(arguments)].concat();
        }
        let calls: Vec<_> = (0..2 + self.rng.below(2)).map(|_| self.call()).collect();
        let source = format!("return {{{}}}", calls.join(", "));
        let keys = pick(&mut self.rng, &["0", "1 $", "1 $", "2 $ $"]).replace('$', family.key);
        [request(["EVAL", &source]), self.fill(&keys)].concat()
    }

    fn call(&mut self) -> String {
        let words = self.command().join(&b"','"[..]);
        let words = String::from_utf8_lossy(&words);
        match self.rng.below(4) {
            0 => format!("redis.pcall('{words}')"),
            1 => format!("{{pcall(redis.call,'{words}')}}"),
            _ => format!("redis.call('{words}')"),
        }
    }

    fn fill(&mut self, template: &str) -> Request {
        let mut parts = template.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (placeholder, rest) = part.split_at(1);
            let filled = match placeholder {
                "v" => {
                    // Far enough apart to stay unique under `INCR`.
                    self.last_value += 101;
                    self.last_value.to_string()
                }
                "p" => format!("p{}", self.rng.below(1000)),
                "c" => pick(&mut self.rng, &["c0", "c3"]).to_owned(),
                "i" => pick(&mut self.rng, &self.indices).to_string(),
                prefix => format!("{prefix}{}", pick(&mut self.rng, &self.indices)),
            };
            text.extend([filled.as_str(), rest]);
        }
        request(text.split(' '))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::slot::SlotMap;

    #[test]
    fn the_keys_of_each_type_are_on_several_shards() {
        for (seed, shards) in (0..60).zip((2..=4).cycle()) {
            let (generator, map) = (Generator::new(seed, 1), SlotMap::new(shards));
            for prefix in ["s", "l", "z"] {
                let owner = |index| map.owner_of_key(format!("{prefix}{index}").as_bytes());
                assert_ne!(owner(generator.indices[0]), owner(generator.indices[1]));
            }
        }
    }
}
