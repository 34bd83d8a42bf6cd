//! The typed command methods ("verbs") that all clients share.
//!
//! Each row of the tables below defines a method's arguments, its command and its return type. A client expands the rows into
//! methods that pass the command to its own `call`, which routes it. So a method means the same on every client.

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

/// Expands the rows of a command table into blocking methods that use `self.call`.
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

/// Like `blocking_verbs`, but expands the rows into async methods.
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

/// The table of commands that are always sent to one shard, even if they have several keys.
macro_rules! for_each_verb {
    ($emit:ident) => {
        $emit! {
            /// Checks that the server responds.
            #[doc = verb_example!("ping()")]
            fn ping() -> () {
                Call::read("PING")
            }
            /// Publishes a message. Returns how many subscribers it reached.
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
            /// Returns the keys on all shards that match a glob pattern. This blocks the server, so prefer `scan`.
            #[doc = verb_example!("keys(b\"user:*\")")]
            fn keys(pattern: &[u8]) -> Vec<Vec<u8>> {
                Call::read("KEYS").arg(pattern)
            }
            /// Returns a random key, or `None` if there are no keys.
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
            /// Sets a string that expires after `ttl`, with millisecond precision.
            #[doc = verb_example!("set_with_ttl(b\"session\", b\"alice\", std::time::Duration::from_secs(60))")]
            fn set_with_ttl(key: &[u8], value: &[u8], ttl: Duration) -> () {
                Call::write("SET").key(key).arg(value).arg("PX").milliseconds(ttl)
            }
            /// Sets a string unless the key exists. Returns whether it was set.
            #[doc = verb_example!("set_nx(b\"lock\", b\"me\")")]
            fn set_nx(key: &[u8], value: &[u8]) -> bool {
                Call::write("SETNX").key(key).arg(value)
            }
            /// Removes the string at `key`, and returns it.
            #[doc = verb_example!("getdel(b\"token\")")]
            fn getdel(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("GETDEL").key(key)
            }
            /// Appends to a string. Returns its new length in bytes.
            #[doc = verb_example!("append(b\"log\", b\"started; \")")]
            fn append(key: &[u8], value: &[u8]) -> usize {
                Call::write("APPEND").key(key).arg(value)
            }
            /// The length of a string in bytes; 0 if there is none.
            #[doc = verb_example!("strlen(b\"name\")")]
            fn strlen(key: &[u8]) -> usize {
                Call::read("STRLEN").key(key)
            }
            /// Adds 1 to the integer at `key`. Returns the new value.
            #[doc = verb_example!("incr(b\"visits\")")]
            fn incr(key: &[u8]) -> i64 {
                Call::write("INCR").key(key)
            }
            /// Adds `by` to the integer at `key`. Returns the new value.
            #[doc = verb_example!("incr_by(b\"visits\", 10)")]
            fn incr_by(key: &[u8], by: i64) -> i64 {
                Call::write("INCRBY").key(key).number(by)
            }
            /// Adds `by` to the number at `key`. Returns the new value.
            #[doc = verb_example!("incr_by_float(b\"balance\", 2.5)")]
            fn incr_by_float(key: &[u8], by: f64) -> f64 {
                Call::write("INCRBYFLOAT").key(key).float(by)
            }
            // Expiry.
            /// Makes the key expire after `ttl`, with millisecond precision. Returns whether the key exists.
            #[doc = verb_example!("expire(b\"session\", std::time::Duration::from_secs(60))")]
            fn expire(key: &[u8], ttl: Duration) -> bool {
                Call::write("PEXPIRE").key(key).milliseconds(ttl)
            }
            /// Drops the key's expiry. Returns whether it had one.
            #[doc = verb_example!("persist(b\"session\")")]
            fn persist(key: &[u8]) -> bool {
                Call::write("PERSIST").key(key)
            }
            /// Returns the key's remaining time to live in milliseconds, -1 if it has no expiry, or -2 if it does not exist.
            #[doc = verb_example!("ttl_ms(b\"session\")")]
            fn ttl_ms(key: &[u8]) -> i64 {
                Call::read("PTTL").key(key)
            }
            // Hashes.
            /// Sets fields of a hash. Returns how many are new.
            #[doc = verb_example!("hset(b\"user:1\", &[(b\"name\", b\"Alice\"), (b\"city\", b\"Turin\")])")]
            fn hset(key: &[u8], pairs: &[(&[u8], &[u8])]) -> usize {
                with_pairs(Call::write("HSET").key(key), pairs)
            }
            /// The value of a field.
            #[doc = verb_example!("hget(b\"user:1\", b\"name\")")]
            fn hget(key: &[u8], field: &[u8]) -> Option<Vec<u8>> {
                Call::read("HGET").key(key).arg(field)
            }
            /// Returns the values of `fields` in the same order, with `None` for a missing field.
            #[doc = verb_example!("hmget(b\"user:1\", &[b\"name\", b\"city\"])")]
            fn hmget(key: &[u8], fields: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::read("HMGET").key(key).args(fields)
            }
            /// Removes fields. Returns the number removed.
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
            /// Adds `by` to the integer of a field. Returns the new value.
            #[doc = verb_example!("hincr_by(b\"user:1\", b\"visits\", 1)")]
            fn hincr_by(key: &[u8], field: &[u8], by: i64) -> i64 {
                Call::write("HINCRBY").key(key).arg(field).number(by)
            }
            /// All fields with their values, in arbitrary order.
            #[doc = verb_example!("hgetall(b\"user:1\")")]
            fn hgetall(key: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
                Call::read("HGETALL").key(key)
            }
            /// All fields, in arbitrary order.
            #[doc = verb_example!("hkeys(b\"user:1\")")]
            fn hkeys(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("HKEYS").key(key)
            }
            /// All values, in arbitrary order.
            #[doc = verb_example!("hvals(b\"user:1\")")]
            fn hvals(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("HVALS").key(key)
            }
            /// One step of an iteration over the fields of a hash.
            #[doc = verb_example!("hscan(b\"user:1\", 0, None, Some(100))")]
            fn hscan(key: &[u8], cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<(Vec<u8>, Vec<u8>)> {
                scan_arguments(Call::read("HSCAN").key(key).arg(cursor.to_string()), pattern, count)
            }
            /// Makes fields expire after `ttl`, rounded down to seconds (0 removes them). Returns a code for each
            /// field: 1 if the expiry was set, 2 if the field was removed, 0 if refused, -2 if there is no such field.
            #[doc = verb_example!("hexpire(b\"user:1\", std::time::Duration::from_secs(60), &[b\"token\"])")]
            fn hexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HEXPIRE").key(key).arg(ttl.as_secs().to_string()), fields)
            }
            /// As `hexpire`, in milliseconds.
            #[doc = verb_example!("hpexpire(b\"user:1\", std::time::Duration::from_millis(1500), &[b\"token\"])")]
            fn hpexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HPEXPIRE").key(key).arg(ttl.as_millis().to_string()), fields)
            }
            /// Removes the expiry of fields. Returns a code for each field: 1 if removed, -1 if it had no
            /// expiry, -2 if there is no such field.
            #[doc = verb_example!("hpersist(b\"user:1\", &[b\"token\"])")]
            fn hpersist(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::write("HPERSIST").key(key), fields)
            }
            /// Returns each field's remaining time to live in seconds, -1 if it has no expiry, or -2 if it does not exist.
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
            /// Pushes the elements onto the head of a list, one by one. Returns the new length.
            #[doc = verb_example!("lpush(b\"queue\", &[b\"first\", b\"second\"])")]
            fn lpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::write("LPUSH").key(key).args(elements)
            }
            /// Appends the elements to a list. Returns the new length.
            #[doc = verb_example!("rpush(b\"queue\", &[b\"first\", b\"second\"])")]
            fn rpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::write("RPUSH").key(key).args(elements)
            }
            /// Removes and returns the first element.
            #[doc = verb_example!("lpop(b\"queue\")")]
            fn lpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("LPOP").key(key)
            }
            /// Removes and returns the last element.
            #[doc = verb_example!("rpop(b\"queue\")")]
            fn rpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("RPOP").key(key)
            }
            /// The length of a list.
            #[doc = verb_example!("llen(b\"queue\")")]
            fn llen(key: &[u8]) -> usize {
                Call::read("LLEN").key(key)
            }
            /// The element at `index`; negative indices count from the end.
            #[doc = verb_example!("lindex(b\"queue\", -1)")]
            fn lindex(key: &[u8], index: i64) -> Option<Vec<u8>> {
                Call::read("LINDEX").key(key).number(index)
            }
            /// The elements from `start` to `stop`, both included; negative indices count from the end.
            #[doc = verb_example!("lrange(b\"queue\", 0, 9)")]
            fn lrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::read("LRANGE").key(key).number(start).number(stop)
            }
            /// Keeps the elements from `start` to `stop` only.
            #[doc = verb_example!("ltrim(b\"queue\", 0, 99)")]
            fn ltrim(key: &[u8], start: i64, stop: i64) -> () {
                Call::write("LTRIM").key(key).number(start).number(stop)
            }
            /// Pops the head of the first non-empty list, and blocks while all are empty. Returns the key and
            /// the element. A `timeout` of `None` waits forever, and a zero `timeout` is an error.
            #[doc = verb_example!("blpop(&[b\"urgent\", b\"queue\"], Some(std::time::Duration::from_secs(5)))")]
            fn blpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::write("BLPOP").keys(keys).blocking_for(timeout)
            }
            /// Like `blpop`, but pops the last element.
            #[doc = verb_example!("brpop(&[b\"urgent\", b\"queue\"], None)")]
            fn brpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::write("BRPOP").keys(keys).blocking_for(timeout)
            }
            // Sets.
            /// Adds members to a set. Returns how many are new.
            #[doc = verb_example!("sadd(b\"tags\", &[b\"red\", b\"blue\"])")]
            fn sadd(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("SADD").key(key).args(members)
            }
            /// Removes members. Returns the number removed.
            #[doc = verb_example!("srem(b\"tags\", &[b\"red\"])")]
            fn srem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("SREM").key(key).args(members)
            }
            /// All members, in arbitrary order.
            #[doc = verb_example!("smembers(b\"tags\")")]
            fn smembers(key: &[u8]) -> Vec<Vec<u8>> {
                Call::read("SMEMBERS").key(key)
            }
            /// How many members the set has.
            #[doc = verb_example!("scard(b\"tags\")")]
            fn scard(key: &[u8]) -> usize {
                Call::read("SCARD").key(key)
            }
            /// Whether the set contains `member`.
            #[doc = verb_example!("sismember(b\"tags\", b\"red\")")]
            fn sismember(key: &[u8], member: &[u8]) -> bool {
                Call::read("SISMEMBER").key(key).arg(member)
            }
            /// Removes and returns a random member.
            #[doc = verb_example!("spop(b\"tags\")")]
            fn spop(key: &[u8]) -> Option<Vec<u8>> {
                Call::write("SPOP").key(key)
            }
            /// Returns the intersection of the sets. The command goes to the first key's shard.
            #[doc = verb_example!("sinter(&[b\"{tags}:1\", b\"{tags}:2\"])")]
            fn sinter(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::read("SINTER").keys(keys)
            }
            /// Returns the union of the sets. The command goes to the first key's shard.
            #[doc = verb_example!("sunion(&[b\"{tags}:1\", b\"{tags}:2\"])")]
            fn sunion(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::read("SUNION").keys(keys)
            }
            /// Returns the members of the first set that are in none of the others. The command goes to the first key's shard.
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
            /// Adds members with their scores, or changes their scores. Returns how many are new.
            #[doc = verb_example!("zadd(b\"best\", &[(17.5, b\"alice\"), (11.0, b\"bob\")])")]
            fn zadd(key: &[u8], members: &[(f64, &[u8])]) -> usize {
                with_scores(Call::write("ZADD").key(key), members)
            }
            /// Removes members. Returns the number removed.
            #[doc = verb_example!("zrem(b\"best\", &[b\"bob\"])")]
            fn zrem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::write("ZREM").key(key).args(members)
            }
            /// The score of a member.
            #[doc = verb_example!("zscore(b\"best\", b\"alice\")")]
            fn zscore(key: &[u8], member: &[u8]) -> Option<f64> {
                Call::read("ZSCORE").key(key).arg(member)
            }
            /// Adds `by` to the score of a member. Returns the new value.
            #[doc = verb_example!("zincr_by(b\"best\", 1.5, b\"alice\")")]
            fn zincr_by(key: &[u8], by: f64, member: &[u8]) -> f64 {
                Call::write("ZINCRBY").key(key).float(by).arg(member)
            }
            /// Returns the member's rank by ascending score, counted from 0.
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
            /// The members from rank `start` to `stop`, both included; negative indices count from the end.
            #[doc = verb_example!("zrange(b\"best\", 0, 9)")]
            fn zrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::read("ZRANGE").key(key).number(start).number(stop)
            }
            /// As `zrange`, with their scores.
            #[doc = verb_example!("zrange_with_scores(b\"best\", 0, 9)")]
            fn zrange_with_scores(key: &[u8], start: i64, stop: i64) -> Vec<(Vec<u8>, f64)> {
                Call::read("ZRANGE").key(key).number(start).number(stop).arg("WITHSCORES")
            }
            /// Removes and returns the member with the lowest score. The result is empty if the key does not exist.
            #[doc = verb_example!("zpopmin(b\"best\")")]
            fn zpopmin(key: &[u8]) -> Vec<(Vec<u8>, f64)> {
                Call::write("ZPOPMIN").key(key).count(1)
            }
            /// Pops the member with the lowest score from the first non-empty sorted set, and blocks like
            /// `blpop`. Returns the key, the member and its score.
            #[doc = verb_example!("bzpopmin(&[b\"best\"], Some(std::time::Duration::from_secs(5)))")]
            fn bzpopmin(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::write("BZPOPMIN").keys(keys).blocking_for(timeout)
            }
            /// As `bzpopmin`, with the greatest score.
            #[doc = verb_example!("bzpopmax(&[b\"best\"], None)")]
            fn bzpopmax(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::write("BZPOPMAX").keys(keys).blocking_for(timeout)
            }
            /// Stores the intersection of the sorted sets, with summed scores. Returns its size.
            #[doc = verb_example!("zinterstore(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"])")]
            fn zinterstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::write("ZINTERSTORE").key(destination).count(keys.len()).keys(keys)
            }
            /// Like `zinterstore`, but multiplies each set's scores by its weight (1 if `weights` is empty),
            /// and combines them with `aggregate`.
            #[doc = verb_example!("zinterstore_with(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"], &[1.0, 0.5], kevy_client::Aggregate::Sum)")]
            fn zinterstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::write("ZINTERSTORE").key(destination).count(keys.len()).keys(keys), weights, aggregate)
            }
            /// Stores the union of the sorted sets, with summed scores. Returns its size.
            #[doc = verb_example!("zunionstore(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"])")]
            fn zunionstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::write("ZUNIONSTORE").key(destination).count(keys.len()).keys(keys)
            }
            /// Like `zunionstore`, but multiplies each set's scores by its weight (1 if `weights` is empty),
            /// and combines them with `aggregate`.
            #[doc = verb_example!("zunionstore_with(b\"{best}\", &[b\"{best}:1\", b\"{best}:2\"], &[1.0, 0.5], kevy_client::Aggregate::Max)")]
            fn zunionstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::write("ZUNIONSTORE").key(destination).count(keys.len()).keys(keys), weights, aggregate)
            }
            /// Returns the size of the intersection of the sorted sets. Counting stops at `limit`.
            #[doc = verb_example!("zintercard(&[b\"{best}:1\", b\"{best}:2\"], Some(100))")]
            fn zintercard(keys: &[&[u8]], limit: Option<usize>) -> usize {
                with_limit(Call::read("ZINTERCARD").count(keys.len()).keys(keys), limit)
            }
        }
    };
}

/// The table of multi-key commands that the cluster client implements itself, because it may split them by key.
macro_rules! for_each_verb_of_many_keys {
    ($emit:ident) => {
        $emit! {
            /// Removes keys. Returns the number removed.
            #[doc = verb_example!("del(&[b\"a\", b\"b\"])")]
            fn del(keys: &[&[u8]]) -> usize {
                Call::write("DEL").keys(keys)
            }
            /// Returns how many of the keys exist. A key that is given twice counts twice.
            #[doc = verb_example!("exists(&[b\"a\", b\"b\"])")]
            fn exists(keys: &[&[u8]]) -> usize {
                Call::read("EXISTS").keys(keys)
            }
            /// Returns the values of the keys in order, with `None` for a key that is missing or not a string.
            #[doc = verb_example!("mget(&[b\"a\", b\"b\"])")]
            fn mget(keys: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::read("MGET").keys(keys)
            }
            /// Sets several keys atomically.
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

/// The items that the expanded command tables refer to.
pub(crate) mod prelude {
    pub(crate) use crate::{Call, Page};
    pub(crate) use kevy_proto::resp::options::{
        Aggregate, scan_arguments, with_fields, with_limit, with_pairs, with_scores, with_weights,
    };
    pub(crate) use std::time::Duration;
}
