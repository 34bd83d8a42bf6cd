//! The verbs: typed methods that every kind of client has, each written once.
//!
//! The tables below hold a verb's arguments, its command, and the type of its value. A client expands them into methods
//! of its own that hand the command to its `call`: to one connection, to the shard that owns the key, or to a replica.
//! So a verb cannot mean different things to different clients.

use crate::Call;
pub use kevy_proto::resp::options::Aggregate;
use kevy_proto::resp::options::Words;

impl Words for Call {
    fn word(self, word: &[u8]) -> Self {
        self.arg(word)
    }
}

pub(crate) fn with_keys(call: Call, pairs: &[(&[u8], &[u8])]) -> Call {
    let pairs = pairs.iter();
    pairs.fold(call, |call, (key, value)| call.key(key).arg(value))
}

/// Expands every verb of the tables into blocking methods that hand it to `self.call`.
macro_rules! blocking_verbs {
    ($($(#[$attribute:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $value:ty { $call:expr })*) => {
        $(
            $(#[$attribute])*
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            pub fn $name(&mut self, $($arg: $type),*) -> $crate::KevyResult<$value> {
                self.call(&$call)
            }
        )*
    };
}

/// As `blocking_verbs`, for methods to `.await`.
#[cfg(feature = "tokio")]
macro_rules! async_verbs {
    ($($(#[$attribute:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $value:ty { $call:expr })*) => {
        $(
            $(#[$attribute])*
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            pub async fn $name(&mut self, $($arg: $type),*) -> $crate::KevyResult<$value> {
                self.call(&$call).await
            }
        )*
    };
}

/// The verbs that one shard answers, whatever their keys.
macro_rules! for_each_verb {
    ($emit:ident) => {
        $emit! {
            /// Asks for a sign of life.
            #[doc = verb_example!("ping()")]
            fn ping() -> () {
                Call::read("PING")
            }
            /// Publishes a message; gives how many subscribers it reached.
            #[doc = verb_example!("publish(b\"news\", b\"hello\")")]
            fn publish(channel: &[u8], message: &[u8]) -> usize {
                Call::write("PUBLISH").channel(channel).arg(message)
            }
            /// How many keys there are, on all shards.
            #[doc = verb_example!("dbsize()")]
            fn dbsize() -> usize {
                Call::read("DBSIZE")
            }
            /// Removes every key of all shards.
            #[doc = verb_example!("flushall()")]
            fn flushall() -> () {
                Call::write("FLUSHALL")
            }
            /// The keys that match a glob pattern, on all shards. Blocks the server while it looks: prefer `scan`.
            #[doc = verb_example!("keys(b\"user:*\")")]
            fn keys(pattern: &[u8]) -> Vec<Vec<u8>> {
                Call::read("KEYS").arg(pattern)
            }
            /// Any key, or `None` if there is none.
            #[doc = verb_example!("randomkey()")]
            fn randomkey() -> Option<Vec<u8>> {
                Call::read("RANDOMKEY")
            }
            /// One step of an iteration over the keys of all shards. Start with cursor 0, and stop when it is 0 again.
            #[doc = verb_example!("scan(0, Some(b\"user:*\"), Some(100))")]
            fn scan(cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<Vec<u8>> {
                scan_arguments(Call::read("SCAN").arg(cursor.to_string()), pattern, count)
            }
            /// The type of the value: `string`, `hash`, `list`, `set`, `zset`, `stream`, or `none`.
            #[doc = verb_example!("type_of(b\"user:1\")")]
            fn type_of(key: &[u8]) -> String {
                Call::read("TYPE").key(key)
            }
            // Strings.
            /// The string at `key`.
            #[doc = verb_example!("get(b\"name\")")]
            fn get(key: &[u8]) -> Option<Vec<u8>> {
                Call::read("GET").key(key)
            }
            /// Sets a string, and drops its expiry.
            #[doc = verb_example!("set(b\"name\", b\"Alice\")")]
            fn set(key: &[u8], value: &[u8]) -> () {
                Call::write("SET").key(key).arg(value)
            }
            /// Sets a string that lives for `ttl`, in steps of a millisecond.
            #[doc = verb_example!("set_with_ttl(b\"session\", b\"alice\", std::time::Duration::from_secs(60))")]
            fn set_with_ttl(key: &[u8], value: &[u8], ttl: Duration) -> () {
                Call::write("SET").key(key).arg(value).arg("PX").milliseconds(ttl)
            }
            /// Sets a string unless there is a value; gives whether it did.
            #[doc = verb_example!("set_nx(b\"lock\", b\"me\")")]
            fn set_nx(key: &[u8], value: &[u8]) -> bool {
                Call::write("SETNX").key(key).arg(value)
            }
            /// Gives the string and removes it.
            #[doc = verb_example!("getdel(b\"token\")")]
            fn getdel(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("GETDEL").key(key)
            }
            /// Appends to a string; gives its new length in bytes.
            #[doc = verb_example!("append(b\"log\", b\"started; \")")]
            fn append(key: &[u8], value: &[u8]) -> usize {
                Call::write("APPEND").key(key).arg(value)
            }
            /// The length of a string in bytes; 0 if there is none.
            #[doc = verb_example!("strlen(b\"name\")")]
            fn strlen(key: &[u8]) -> usize {
                Call::read("STRLEN").key(key)
            }
            /// Adds 1 to the integer at `key`; gives the sum.
            #[doc = verb_example!("incr(b\"visits\")")]
            fn incr(key: &[u8]) -> i64 {
                Call::write("INCR").key(key)
            }
            /// Adds `by` to the integer at `key`; gives the sum.
            #[doc = verb_example!("incr_by(b\"visits\", 10)")]
            fn incr_by(key: &[u8], by: i64) -> i64 {
                Call::write("INCRBY").key(key).number(by)
            }
            /// Adds `by` to the number at `key`; gives the sum.
            #[doc = verb_example!("incr_by_float(b\"balance\", 2.5)")]
            fn incr_by_float(key: &[u8], by: f64) -> f64 {
                Call::write("INCRBYFLOAT").key(key).float(by)
            }
            // Expiry.
            /// Lets the key live for `ttl` from now, in steps of a millisecond; gives whether there is such a key.
            #[doc = verb_example!("expire(b\"session\", std::time::Duration::from_secs(60))")]
            fn expire(key: &[u8], ttl: Duration) -> bool {
                Call::write("PEXPIRE").key(key).milliseconds(ttl)
            }
            /// Drops the key's expiry; gives whether it had one.
            #[doc = verb_example!("persist(b\"session\")")]
            fn persist(key: &[u8]) -> bool {
                Call::write("PERSIST").key(key)
            }
            /// How long the key lives yet, in milliseconds; -1 without an expiry, -2 without a key.
            #[doc = verb_example!("ttl_ms(b\"session\")")]
            fn ttl_ms(key: &[u8]) -> i64 {
                Call::read("PTTL").key(key)
            }
            // Hashes.
            /// Sets fields of a hash; gives how many are new.
            #[doc = verb_example!("hset(b\"user:1\", &[(b\"name\", b\"Alice\"), (b\"city\", b\"Turin\")])")]
            fn hset(key: &[u8], pairs: &[(&[u8], &[u8])]) -> usize {
                with_pairs(Call::write("HSET").key(key), pairs)
            }
            /// The value of a field.
            #[doc = verb_example!("hget(b\"user:1\", b\"name\")")]
            fn hget(key: &[u8], field: &[u8]) -> Option<Vec<u8>> {
                Call::read("HGET").key(key).arg(field)
            }
            /// The values of fields, in their order.
            #[doc = verb_example!("hmget(b\"user:1\", &[b\"name\", b\"city\"])")]
            fn hmget(key: &[u8], fields: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::read("HMGET").key(key).args(fields)
            }
            /// Removes fields; gives how many there were.
            #[doc = verb_example!("hdel(b\"user:1\", &[b\"city\"])")]
            fn hdel(key: &[u8], fields: &[&[u8]]) -> usize {
                Call::write("HDEL").key(key).args(fields)
            }
            /// Whether the hash has the field.
            #[doc = verb_example!("hexists(b\"user:1\", b\"city\")")]
            fn hexists(key: &[u8], field: &[u8]) -> bool {
                Call::read("HEXISTS").key(key).arg(field)
            }
            /// How many fields the hash has.
            #[doc = verb_example!("hlen(b\"user:1\")")]
            fn hlen(key: &[u8]) -> usize {
                Call::read("HLEN").key(key)
            }
            /// Adds `by` to the integer of a field; gives the sum.
            #[doc = verb_example!("hincr_by(b\"user:1\", b\"visits\", 1)")]
            fn hincr_by(key: &[u8], field: &[u8], by: i64) -> i64 {
                Call::write("HINCRBY").key(key).arg(field).number(by)
            }
            /// All fields with their values, in no order.
            #[doc = verb_example!("hgetall(b\"user:1\")")]
            fn hgetall(key: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
                Call::read("HGETALL").key(key)
            }
            /// All fields, in no order.
            #[doc = verb_example!("hkeys(b\"user:1\")")]
            fn hkeys(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("HKEYS").key(key)
            }
            /// All values, in no order.
            #[doc = verb_example!("hvals(b\"user:1\")")]
            fn hvals(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("HVALS").key(key)
            }
            /// One step of an iteration over the fields of a hash.
            #[doc = verb_example!("hscan(b\"user:1\", 0, None, Some(100))")]
            fn hscan(key: &[u8], cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<(Vec<u8>, Vec<u8>)> {
                scan_arguments(Call::read("HSCAN").key(key).arg(cursor.to_string()), pattern, count)
            }
            /// Lets fields live for `ttl`, in whole seconds (0 removes them). For each: 1 done, 2 removed, 0 refused, -2 no
            /// such field.
            #[doc = verb_example!("hexpire(b\"user:1\", std::time::Duration::from_secs(60), &[b\"token\"])")]
            fn hexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HEXPIRE").key(key).arg(ttl.as_secs().to_string()), fields)
            }
            /// As `hexpire`, in milliseconds.
            #[doc = verb_example!("hpexpire(b\"user:1\", std::time::Duration::from_millis(1500), &[b\"token\"])")]
            fn hpexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HPEXPIRE").key(key).arg(ttl.as_millis().to_string()), fields)
            }
            /// Drops the expiry of fields. For each: 1 done, -1 it had none, -2 no such field.
            #[doc = verb_example!("hpersist(b\"user:1\", &[b\"token\"])")]
            fn hpersist(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HPERSIST").key(key), fields)
            }
            /// How long fields live yet, in seconds; -1 without an expiry, -2 without a field.
            #[doc = verb_example!("httl(b\"user:1\", &[b\"token\"])")]
            fn httl(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::read("HTTL").key(key), fields)
            }
            /// As `httl`, in milliseconds.
            #[doc = verb_example!("hpttl(b\"user:1\", &[b\"token\"])")]
            fn hpttl(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::read("HPTTL").key(key), fields)
            }
            // Lists.
            /// Puts elements before a list, one after the other; gives its new length.
            #[doc = verb_example!("lpush(b\"queue\", &[b\"first\", b\"second\"])")]
            fn lpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::write("LPUSH").key(key).args(elements)
            }
            /// Puts elements after a list; gives its new length.
            #[doc = verb_example!("rpush(b\"queue\", &[b\"first\", b\"second\"])")]
            fn rpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::write("RPUSH").key(key).args(elements)
            }
            /// Takes the first element.
            #[doc = verb_example!("lpop(b\"queue\")")]
            fn lpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("LPOP").key(key)
            }
            /// Takes the last element.
            #[doc = verb_example!("rpop(b\"queue\")")]
            fn rpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("RPOP").key(key)
            }
            /// The length of a list.
            #[doc = verb_example!("llen(b\"queue\")")]
            fn llen(key: &[u8]) -> usize {
                Call::read("LLEN").key(key)
            }
            /// The element at `index`; negative ones count from the end.
            #[doc = verb_example!("lindex(b\"queue\", -1)")]
            fn lindex(key: &[u8], index: i64) -> Option<Vec<u8>> {
                Call::read("LINDEX").key(key).number(index)
            }
            /// The elements from `start` to `stop`, both included; negative ones count from the end.
            #[doc = verb_example!("lrange(b\"queue\", 0, 9)")]
            fn lrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::read("LRANGE").key(key).number(start).number(stop)
            }
            /// Keeps the elements from `start` to `stop` only.
            #[doc = verb_example!("ltrim(b\"queue\", 0, 99)")]
            fn ltrim(key: &[u8], start: i64, stop: i64) -> () {
                Call::write("LTRIM").key(key).number(start).number(stop)
            }
            /// Takes the first element of the first list that has one, and waits for one; `None` waits for ever, a `timeout`
            /// of 0 is refused. Gives the key and the element.
            #[doc = verb_example!("blpop(&[b\"urgent\", b\"queue\"], Some(std::time::Duration::from_secs(5)))")]
            fn blpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::write("BLPOP").keys(keys).blocking_for(timeout)
            }
            /// As `blpop`, from the end.
            #[doc = verb_example!("brpop(&[b\"urgent\", b\"queue\"], None)")]
            fn brpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::write("BRPOP").keys(keys).blocking_for(timeout)
            }
            // Sets.
            /// Adds members to a set; gives how many are new.
            #[doc = verb_example!("sadd(b\"tags\", &[b\"red\", b\"blue\"])")]
            fn sadd(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("SADD").key(key).args(members)
            }
            /// Removes members; gives how many there were.
            #[doc = verb_example!("srem(b\"tags\", &[b\"red\"])")]
            fn srem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("SREM").key(key).args(members)
            }
            /// All members, in no order.
            #[doc = verb_example!("smembers(b\"tags\")")]
            fn smembers(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("SMEMBERS").key(key)
            }
            /// How many members the set has.
            #[doc = verb_example!("scard(b\"tags\")")]
            fn scard(key: &[u8]) -> usize {
                Call::read("SCARD").key(key)
            }
            /// Whether it is a member.
            #[doc = verb_example!("sismember(b\"tags\", b\"red\")")]
            fn sismember(key: &[u8], member: &[u8]) -> bool {
                Call::read("SISMEMBER").key(key).arg(member)
            }
            /// Takes a random member.
            #[doc = verb_example!("spop(b\"tags\")")]
            fn spop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("SPOP").key(key)
            }
            /// What all the sets hold. Goes to the shard of the first key.
            #[doc = verb_example!("sinter(&[b\"{tags}:1\", b\"{tags}:2\"])")]
            fn sinter(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::read("SINTER").keys(keys)
            }
            /// What any of the sets holds. Goes to the shard of the first key.
            #[doc = verb_example!("sunion(&[b\"{tags}:1\", b\"{tags}:2\"])")]
            fn sunion(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::read("SUNION").keys(keys)
            }
            /// What the first set holds and no other does. Goes to the shard of the first key.
            #[doc = verb_example!("sdiff(&[b\"{tags}:1\", b\"{tags}:2\"])")]
            fn sdiff(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::read("SDIFF").keys(keys)
            }
            /// One step of an iteration over the members of a set.
            #[doc = verb_example!("sscan(b\"tags\", 0, Some(b\"r*\"), None)")]
            fn sscan(key: &[u8], cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<Vec<u8>> {
                scan_arguments(Call::read("SSCAN").key(key).arg(cursor.to_string()), pattern, count)
            }
            // Sorted sets.
            /// Adds members with their scores, or changes their scores; gives how many are new.
            #[doc = verb_example!("zadd(b\"best\", &[(17.5, b\"alice\"), (11.0, b\"bob\")])")]
            fn zadd(key: &[u8], members: &[(f64, &[u8])]) -> usize {
                with_scores(Call::write("ZADD").key(key), members)
            }
            /// Removes members; gives how many there were.
            #[doc = verb_example!("zrem(b\"best\", &[b\"bob\"])")]
            fn zrem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("ZREM").key(key).args(members)
            }
            /// The score of a member.
            #[doc = verb_example!("zscore(b\"best\", b\"alice\")")]
            fn zscore(key: &[u8], member: &[u8]) -> Option<f64> {
                Call::read("ZSCORE").key(key).arg(member)
            }
            /// Adds `by` to the score of a member; gives the sum.
            #[doc = verb_example!("zincr_by(b\"best\", 1.5, b\"alice\")")]
            fn zincr_by(key: &[u8], by: f64, member: &[u8]) -> f64 {
                Call::write("ZINCRBY").key(key).float(by).arg(member)
            }
            /// How many members come before it.
            #[doc = verb_example!("zrank(b\"best\", b\"alice\")")]
            fn zrank(key: &[u8], member: &[u8]) -> Option<usize> {
                Call::read("ZRANK").key(key).arg(member)
            }
            /// How many members the sorted set has.
            #[doc = verb_example!("zcard(b\"best\")")]
            fn zcard(key: &[u8]) -> usize {
                Call::read("ZCARD").key(key)
            }
            /// How many members have a score from `min` to `max`, both included.
            #[doc = verb_example!("zcount(b\"best\", 10.0, f64::INFINITY)")]
            fn zcount(key: &[u8], min: f64, max: f64) -> usize {
                Call::read("ZCOUNT").key(key).float(min).float(max)
            }
            /// The members from rank `start` to `stop`, both included; negative ones count from the end.
            #[doc = verb_example!("zrange(b\"best\", 0, 9)")]
            fn zrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::read("ZRANGE").key(key).number(start).number(stop)
            }
            /// As `zrange`, with their scores.
            #[doc = verb_example!("zrange_with_scores(b\"best\", 0, 9)")]
            fn zrange_with_scores(key: &[u8], start: i64, stop: i64) -> Vec<(Vec<u8>, f64)> {
                Call::read("ZRANGE").key(key).number(start).number(stop).arg("WITHSCORES")
            }
            /// Takes the member with the least score; empty if there is none.
            #[doc = verb_example!("zpopmin(b\"best\")")]
            fn zpopmin(key: &[u8]) -> Vec<(Vec<u8>, f64)> {
                Call::write("ZPOPMIN").key(key).count(1)
            }
            /// Takes the member with the least score of the first sorted set that has one, and waits as `blpop` does. Gives
            /// the key, the member and its score.
            #[doc = verb_example!("bzpopmin(&[b\"best\"], Some(std::time::Duration::from_secs(5)))")]
            fn bzpopmin(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::write("BZPOPMIN").keys(keys).blocking_for(timeout)
            }
            /// As `bzpopmin`, with the greatest score.
            #[doc = verb_example!("bzpopmax(&[b\"best\"], None)")]
            fn bzpopmax(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::write("BZPOPMAX").keys(keys).blocking_for(timeout)
            }
            /// Stores what all the sorted sets hold, scores summed; gives how many members that is.
            #[doc = verb_example!("zinterstore(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"])")]
            fn zinterstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::write("ZINTERSTORE").key(destination).count(keys.len()).keys(keys)
            }
            /// As `zinterstore`, each set's scores times its weight (none: 1), and joined as `aggregate` says.
            #[doc = verb_example!("zinterstore_with(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"], &[1.0, 0.5], kevy_client::Aggregate::Sum)")]
            fn zinterstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::write("ZINTERSTORE").key(destination).count(keys.len()).keys(keys), weights, aggregate)
            }
            /// Stores what any of the sorted sets holds, scores summed; gives how many members that is.
            #[doc = verb_example!("zunionstore(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"])")]
            fn zunionstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::write("ZUNIONSTORE").key(destination).count(keys.len()).keys(keys)
            }
            /// As `zunionstore`, each set's scores times its weight (none: 1), and joined as `aggregate` says.
            #[doc = verb_example!("zunionstore_with(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"], &[1.0, 0.5], kevy_client::Aggregate::Max)")]
            fn zunionstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::write("ZUNIONSTORE").key(destination).count(keys.len()).keys(keys), weights, aggregate)
            }
            /// How many members all the sorted sets hold; stops counting at `limit`.
            #[doc = verb_example!("zintercard(&[b\"{best}:1\", b\"{best}:2\"], Some(100))")]
            fn zintercard(keys: &[&[u8]], limit: Option<usize>) -> usize {
                with_limit(Call::read("ZINTERCARD").count(keys.len()).keys(keys), limit)
            }
        }
    };
}

/// The verbs over several keys that a cluster's client may split.
macro_rules! for_each_verb_of_many_keys {
    ($emit:ident) => {
        $emit! {
            /// Removes keys; gives how many there were.
            #[doc = verb_example!("del(&[b\"a\", b\"b\"])")]
            fn del(keys: &[&[u8]]) -> usize {
                Call::write("DEL").keys(keys)
            }
            /// How many of the keys exist; one that is named twice counts twice.
            #[doc = verb_example!("exists(&[b\"a\", b\"b\"])")]
            fn exists(keys: &[&[u8]]) -> usize {
                Call::read("EXISTS").keys(keys)
            }
            /// The strings at keys, in their order; `None` for what is no string.
            #[doc = verb_example!("mget(&[b\"a\", b\"b\"])")]
            fn mget(keys: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::read("MGET").keys(keys)
            }
            /// Sets strings, all at once.
            #[doc = verb_example!("mset(&[(b\"a\", b\"1\"), (b\"b\", b\"2\")])")]
            fn mset(pairs: &[(&[u8], &[u8])]) -> () {
                with_keys(Call::write("MSET"), pairs)
            }
        }
    };
}

#[cfg(feature = "tokio")]
pub(crate) use async_verbs;
pub(crate) use {blocking_verbs, for_each_verb, for_each_verb_of_many_keys};

/// The items that the tables of verbs refer to.
pub(crate) mod prelude {
    pub(crate) use crate::{Call, Page};
    pub(crate) use kevy_proto::resp::options::{
        Aggregate, scan_arguments, with_fields, with_limit, with_pairs, with_scores, with_weights,
    };
    pub(crate) use std::time::Duration;
}
