//! What `--growth` fills a server with, and the requests that it then measures.
//!
//! Words are separated by spaces, `_` in a word is a space, and requests are separated by `;`. `#` is a number: it counts the items
//! of a filling, and the calls of a probe. `%` is the same, modulo the smaller number of items.

/// One thing of which a server holds N or 10 N.
pub(super) struct Load {
    pub(super) name: &'static str,
    /// N.
    pub(super) count: usize,
    /// Sent once.
    pub(super) first: &'static str,
    /// Sent for each item.
    pub(super) item: &'static str,
    pub(super) holder: Holder,
    /// Each leaves the server about as full as it was.
    pub(super) probes: &'static [&'static str],
}

/// Who sends the items.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// One connection, which then stays silent.
    One,
    /// A connection each.
    Each,
    /// A connection each, which gets no reply.
    Blocked,
    /// A connection each, which repeats its last request whenever a probe has served it.
    Served,
}

const LOAD: Load = Load {
    name: "",
    count: 10_000,
    first: "",
    item: "",
    holder: Holder::One,
    probes: &[],
};
const CONNECTIONS: Load = Load {
    count: 200,
    holder: Holder::Each,
    ..LOAD
};
const WAITERS: Load = Load {
    holder: Holder::Blocked,
    ..CONNECTIONS
};

#[rustfmt::skip]
pub(super) const LOADS: &[Load] = &[
    Load { name: "keys", item: "SET k# 1;SET e# 1 EX 9000", probes: &[
        "GET k%", "SET k% 1", "INCR k%", "SET n 1;DEL n", "MGET k% e%", "MSET k% 1 e0 1", "EXPIRE e% 9#", "TTL e%", "RENAME k1 n;RENAME n k1",
        "COPY k% n REPLACE", "DUMP k%", "OBJECT ENCODING k%", "MOVE k1 1;SELECT 1;MOVE k1 0;SELECT 0", "SWAPDB 0 1;SWAPDB 0 1",
        "SELECT 1;SET n 1;FLUSHDB;SELECT 0", "RANDOMKEY", "SCAN 0", "SCAN 0 MATCH none", "KEYS none*", "DBSIZE", "INFO", "MEMORY STATS",
        "MEMORY USAGE k%", "WATCH k%;MULTI;SET k% 1;EXEC", "EVAL return_redis.call('get',KEYS[1]) 1 k%",
    ], ..LOAD },
    Load { name: "databases", count: 1, item: "SELECT #;SET k 1 EX 9000", probes: &["SET k 1", "SELECT 1;GET k;SELECT 0", "INFO keyspace"], ..LOAD },
    Load { name: "string", item: "APPEND s 0123456789012345678901234567890123456789", probes: &[
        "APPEND s x", "STRLEN s", "GETRANGE s 10 20", "SETRANGE s % x", "SETBIT s % 1", "GETBIT s %", "BITFIELD s INCRBY u8 % 1", "BITCOUNT s",
        "BITCOUNT s 0 9", "BITPOS s 1", "EXPIRE s 9#", "RENAME s n;RENAME n s", "MEMORY USAGE s",
    ], ..LOAD },
    Load { name: "list", item: "RPUSH l v#", probes: &[
        "RPUSH l x;LPOP l", "LMOVE l l LEFT RIGHT", "LLEN l", "LINDEX l %", "LINDEX l -1", "LSET l % x", "LRANGE l 0 9", "LRANGE l -10 -1",
        "LPUSH l y;LREM l 1 y", "LPUSH l y;LTRIM l 1 -1", "LPUSH l y;LINSERT l AFTER y z;LPOP l 2", "LPOS l none", "MEMORY USAGE l",
    ], ..LOAD },
    Load { name: "hash", item: "HSET h f# 1", probes: &[
        "HGET h f%", "HSET h n 1;HDEL h n", "HINCRBY h f% 1", "HLEN h", "HRANDFIELD h", "HRANDFIELD h 5", "HSCAN h 0", "MEMORY USAGE h",
        "HEXPIRE h 9# FIELDS 1 f%", "HTTL h FIELDS 1 f%",
    ], ..LOAD },
    Load { name: "expiring fields", item: "HSET h f# 1;HEXPIRE h 900# FIELDS 1 f#", probes: &[
        "HGET h f%", "HLEN h", "HRANDFIELD h", "HRANDFIELD h 5", "HSCAN h 0", "HPERSIST h FIELDS 1 f%;HEXPIRE h 9# FIELDS 1 f%",
    ], ..LOAD },
    Load { name: "set", first: "SADD {s}small m1 m2 other", item: "SADD {s} m#", probes: &[
        "SISMEMBER {s} m%", "SADD {s} n;SREM {s} n", "SPOP {s};SADD {s} n#", "SPOP {s} 2;SADD {s} o# p#", "SRANDMEMBER {s} 5", "SCARD {s}",
        "SSCAN {s} 0", "SINTER {s} {s}small", "SINTERCARD 2 {s} {s} LIMIT 5", "SDIFF {s}small {s}", "SINTERSTORE n {s} {s}small",
        "SMOVE {s} n m1;SMOVE n {s} m1", "MEMORY USAGE {s}",
    ], ..LOAD },
    Load { name: "sorted set", first: "ZADD small 1 m1 2 other", item: "ZADD z # m#;ZADD lex 0 m#", probes: &[
        "ZSCORE z m%", "ZINCRBY z 1 m%", "ZADD z # n;ZREM z n", "ZRANK z m%", "ZCOUNT z -inf +inf", "ZLEXCOUNT lex - +", "ZRANGE z % % WITHSCORES",
        "ZRANGE z % +inf BYSCORE LIMIT 0 5", "ZRANGE z +inf -inf BYSCORE REV LIMIT 0 5", "ZRANGE lex [m% + BYLEX LIMIT 0 5", "ZPOPMIN z;ZADD z 0 n#",
        "ZADD z -5 n;ZREMRANGEBYSCORE z -inf -1", "ZADD z -5 n;ZREMRANGEBYRANK z 0 0", "ZRANDMEMBER z 5", "ZSCAN z 0", "ZINTER 2 z small",
        "ZINTERCARD 2 z z LIMIT 5", "ZDIFF 2 small z", "ZRANGESTORE n z 0 4", "MEMORY USAGE z",
    ], ..LOAD },
    Load { name: "places", item: "GEOADD g 1.#1 4#e-5 m#", probes: &[
        "GEOPOS g m%", "GEODIST g m1 m%", "GEOSEARCH g FROMLONLAT 50 50 BYRADIUS 1 km", "GEOSEARCH g FROMMEMBER m1 BYRADIUS 900 km COUNT 3 ANY",
    ], ..LOAD },
    Load { name: "hyperloglog", item: "PFADD p m#", probes: &["PFADD p n#", "PFCOUNT p", "PFADD p o#;PFCOUNT p"], ..LOAD },
    Load { name: "stream", first: "XGROUP CREATE s g 0 MKSTREAM", item: "XADD s #-1 f v;XREADGROUP GROUP g c STREAMS s >", probes: &[
        "XLEN s", "XRANGE s % + COUNT 5", "XREVRANGE s + - COUNT 5", "XREAD COUNT 5 STREAMS s %", "XPENDING s g", "XPENDING s g % + 5",
        "XCLAIM s g d 0 %-1", "XAUTOCLAIM s g d 0 % COUNT 5", "XREADGROUP GROUP g c COUNT 5 STREAMS s %", "XREADGROUP GROUP g d COUNT 5 CLAIM 0 STREAMS s >",
        "XINFO STREAM s", "XINFO STREAM s FULL", "XINFO GROUPS s", "XINFO CONSUMERS s g", "MEMORY USAGE s", "XTRIM s MAXLEN 9999999",
        "XADD s * f v;XREADGROUP GROUP g c STREAMS s >;XACK s g #-1", "XADD s MINID 0 * f v;XDEL s #-1",
    ], ..LOAD },
    Load { name: "consumers", count: 1000, first: "XGROUP CREATE s g 0 MKSTREAM", item: "XADD s #-1 f v;XREADGROUP GROUP g c# STREAMS s >", probes: &[
        "XADD s * f v;XREADGROUP GROUP g c% STREAMS s >", "XPENDING s g - + 5 c%", "XGROUP CREATECONSUMER s g n;XGROUP DELCONSUMER s g n", "XINFO GROUPS s",
    ], ..LOAD },
    Load { name: "groups", count: 100, item: "XGROUP CREATE s g# 0 MKSTREAM", probes: &[
        "XADD s MAXLEN 5 * f v", "XADD s MAXLEN 5 * f v;XREADGROUP GROUP g% c NOACK STREAMS s >", "XGROUP CREATE s n 0;XGROUP DESTROY s n", "XINFO STREAM s",
    ], ..LOAD },
    Load { name: "clients", item: "PING", probes: &[
        "PING", "SET k 1", "INFO", "INFO clients", "CLIENT INFO", "CLIENT LIST ID 1", "CLIENT KILL ID 9999999", "CLIENT UNBLOCK 9999999", "CONFIG SET hz 10",
        "MEMORY STATS", "SLOWLOG GET", "LATENCY LATEST", "ROLE", "FLUSHALL", "PUBLISH c m",
    ], ..CONNECTIONS },
    Load { name: "watchers", item: "WATCH k", probes: &["SET k 1", "WATCH k;UNWATCH", "WATCH k;MULTI;SET k 1;EXEC", "INFO clients"], ..CONNECTIONS },
    Load { name: "watched keys", count: 400, item: "WATCH k#", probes: &["SET k% 1", "WATCH n;UNWATCH", "INFO clients"], ..LOAD },
    Load { name: "list waiters", item: "BLPOP l 0", probes: &["SET k 1", "SET l 1;DEL l", "MULTI;RPUSH l x;DEL l;EXEC", "INFO clients"], ..WAITERS },
    Load { name: "awaited keys", item: "BLPOP l# 0", probes: &["RPUSH n x;LPOP n", "INFO clients", "FLUSHALL"], ..WAITERS },
    Load { name: "stream readers", first: "XADD s 1 f v;XGROUP CREATE s g 0", item: "XREAD BLOCK 0 STREAMS s $", probes: &[
        "XCLAIM s g c 0 1 FORCE;XACK s g 1", "XGROUP SETID s g 0", "INFO clients",
    ], ..WAITERS },
    Load { name: "blocked consumers", first: "XADD s 1 f v;XGROUP CREATE s g $", item: "XREADGROUP GROUP g c# BLOCK 0 STREAMS s >", probes: &[
        "XCLAIM s g c 0 1 FORCE;XACK s g 1", "MULTI;XADD s * f v;XGROUP SETID s g $;EXEC", "INFO clients",
    ], ..WAITERS },
    Load { name: "channels", item: "SUBSCRIBE c#", probes: &["PUBLISH none m", "PUBSUB NUMSUB c%", "PUBSUB NUMPAT", "PUBSUB CHANNELS none*", "INFO", "ROLE", "MEMORY STATS"], ..LOAD },
    Load { name: "shard channels", item: "SSUBSCRIBE c#", probes: &["SPUBLISH none m", "PUBSUB SHARDNUMSUB c%", "INFO"], ..LOAD },
    Load { name: "patterns", count: 1000, item: "PSUBSCRIBE c#:*", probes: &["PUBLISH none m", "SPUBLISH none m", "PUBSUB NUMPAT", "SET k 1", "INFO"], ..LOAD },
    Load { name: "subscribers", item: "SUBSCRIBE c", probes: &["PUBLISH none m", "PUBSUB NUMSUB c", "INFO"], ..CONNECTIONS },
    Load { name: "tracked keys", first: "CLIENT TRACKING ON", item: "GET k#", probes: &["SET n 1", "INFO", "CLIENT TRACKING ON;GET n;CLIENT TRACKING OFF"], ..LOAD },
    Load { name: "tracked prefixes", item: "CLIENT TRACKING ON BCAST PREFIX p#:", probes: &[
        "SET k 1", "INFO", "CLIENT TRACKING ON BCAST PREFIX n;CLIENT TRACKING OFF",
    ], ..CONNECTIONS },
    Load { name: "prefix listeners", count: 10, item: "CLIENT TRACKING ON BCAST PREFIX p", probes: &[
        "SET p# 1", "MSET pa# 1 pb# 1 pc# 1 pd# 1;UNLINK pa# pb# pc# pd#",
    ], ..CONNECTIONS },
    Load { name: "blocked groups", count: 50, item: "XGROUP CREATE s g# $ MKSTREAM;XREADGROUP GROUP g# c NOACK BLOCK 0 STREAMS s >", holder: Holder::Served, probes: &[
        "XADD s MAXLEN 100 * f v",
    ], ..LOAD },
    Load { name: "dense hyperloglogs", count: 3, item: "PFADD p# a# b# c#;PFDEBUG TODENSE p#", probes: &[
        "PFCOUNT p0 p1 p2 p3 p4 p5 p6 p7 p8 p9 p10 p11 p12 p13 p14 p15 p16 p17 p18 p19 p20 p21 p22 p23 p24 p25 p26 p27 p28 p29",
        "PFMERGE n p0 p1 p2 p3 p4 p5 p6 p7 p8 p9 p10 p11 p12 p13 p14 p15 p16 p17 p18 p19 p20 p21 p22 p23 p24 p25 p26 p27 p28 p29",
    ], ..LOAD },
    Load { name: "full tracking table", first: "CLIENT TRACKING ON;CONFIG SET tracking-table-max-keys 100000", item: "GET k#", probes: &[
        "CLIENT TRACKING ON;GET n#", "SET k# 1",
    ], ..LOAD },
    Load { name: "scripts", count: 1000, item: "SCRIPT LOAD return_#", probes: &[
        "EVAL return_% 0", "EVAL return_-# 0", "SCRIPT LOAD return_%", "SCRIPT EXISTS none", "INFO memory",
    ], ..LOAD },
    Load { name: "libraries", count: 100, item: "FUNCTION LOAD !lua_name=l#\nredis.register\\function('f#',_function()_return_1_end)", probes: &[
        "FCALL f% 0", "FUNCTION STATS", "FUNCTION LIST LIBRARYNAME none", "INFO memory",
        "FUNCTION LOAD REPLACE !lua_name=n\nredis.register\\function('n',_function()_return_#_end);FCALL n 0",
    ], ..LOAD },
];

/// The requests of a text, encoded, and how many they are. `!` stands for `#!`, and a backslash for `_`.
pub(super) fn encode_all(
    text: &str,
    (number, modulus): (usize, usize),
    out: &mut Vec<u8>,
) -> usize {
    let (whole, rest) = (number.to_string(), (number % modulus).to_string());
    let text = text
        .replace('#', &whole)
        .replace('%', &rest)
        .replace('!', "#!");
    let requests = text.split(';').filter(|request| !request.is_empty());
    let encode = |request: &str| {
        let words = request
            .split(' ')
            .map(|word| word.replace('_', " ").replace('\\', "_"));
        let words: Vec<_> = words.collect();
        out.extend(crate::control::encode(words.iter().map(String::as_bytes)));
    };
    requests.map(encode).count()
}
