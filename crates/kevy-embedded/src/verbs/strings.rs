//! Commands for strings, their bits, and `HyperLogLog`s. [`super`] expands this table into methods.

macro_rules! strings {
    ($emit:ident) => {
        $emit! {
            /// Sets a string, and drops its expiry.
            fn set(key: &[u8], value: &[u8]) -> () {
                Call::new("SET").arg(key).arg(value)
            }
            /// Sets a string that expires after `ttl`, with millisecond precision.
            fn set_with_ttl(key: &[u8], value: &[u8], ttl: Duration) -> () {
                Call::new("SET").arg(key).arg(value).arg("PX").milliseconds(ttl)
            }
            /// Sets a string unless the key exists. Returns whether it was set.
            fn set_nx(key: &[u8], value: &[u8]) -> bool {
                Call::new("SETNX").arg(key).arg(value)
            }
            /// Removes the string at `key`, and returns it.
            fn getdel(key: &[u8]) -> Option<Vec<u8>> {
                Call::new("GETDEL").arg(key)
            }
            /// Appends to a string. Returns its new length in bytes.
            fn append(key: &[u8], value: &[u8]) -> usize {
                Call::new("APPEND").arg(key).arg(value)
            }
            /// The length of a string in bytes; 0 if there is none.
            fn strlen(key: &[u8]) -> usize {
                Call::new("STRLEN").arg(key)
            }
            /// Adds 1 to the integer at `key`. Returns the new value.
            fn incr(key: &[u8]) -> i64 {
                Call::new("INCR").arg(key)
            }
            /// Adds `by` to the integer at `key`. Returns the new value.
            fn incr_by(key: &[u8], by: i64) -> i64 {
                Call::new("INCRBY").arg(key).number(by)
            }
            /// Adds `by` to the number at `key`. Returns the new value.
            fn incr_by_float(key: &[u8], by: f64) -> f64 {
                Call::new("INCRBYFLOAT").arg(key).float(by)
            }
            /// Returns the values of the keys in order, with `None` for a key that is missing or not a string.
            fn mget(keys: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::new("MGET").args(keys)
            }
            /// Sets several keys atomically.
            fn mset(pairs: &[(&[u8], &[u8])]) -> () {
                with_pairs(Call::new("MSET"), pairs)
            }
            /// Sets several keys atomically, unless any of them exists. Returns whether they were set.
            fn msetnx(pairs: &[(&[u8], &[u8])]) -> bool {
                with_pairs(Call::new("MSETNX"), pairs)
            }
            /// Sets a string, and returns the previous value.
            fn getset(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
                Call::new("SET").arg(key).arg(value).arg("GET")
            }
            /// Returns the string, and makes it expire after `ttl`. `None` removes its expiry.
            fn getex(key: &[u8], ttl: Option<Duration>) -> Option<Vec<u8>> {
                match ttl { Some(ttl) => Call::new("GETEX").arg(key).arg("PX").milliseconds(ttl), None => Call::new("GETEX").arg(key).arg("PERSIST") }
            }
            /// The bytes from `start` to `end`, both included; negative indices count from the end.
            fn getrange(key: &[u8], start: i64, end: i64) -> Vec<u8> {
                Call::new("GETRANGE").arg(key).number(start).number(end)
            }
            /// Overwrites bytes from `offset` on. Returns the new length in bytes.
            fn setrange(key: &[u8], offset: usize, value: &[u8]) -> usize {
                Call::new("SETRANGE").arg(key).count(offset).arg(value)
            }
            /// Subtracts 1 from the integer at `key`. Returns the new value.
            fn decr(key: &[u8]) -> i64 {
                Call::new("DECR").arg(key)
            }
            /// Sets the bit at `offset`, and returns its previous value.
            fn setbit(key: &[u8], offset: usize, bit: bool) -> bool {
                Call::new("SETBIT").arg(key).count(offset).number(i64::from(bit))
            }
            /// The bit at `offset`.
            fn getbit(key: &[u8], offset: usize) -> bool {
                Call::new("GETBIT").arg(key).count(offset)
            }
            /// How many bits are set.
            fn bitcount(key: &[u8]) -> usize {
                Call::new("BITCOUNT").arg(key)
            }
            /// Returns the position of the first bit that equals `bit`, or -1 if there is none.
            fn bitpos(key: &[u8], bit: bool) -> i64 {
                Call::new("BITPOS").arg(key).number(i64::from(bit))
            }
            /// Adds elements to a `HyperLogLog`. Returns whether its estimate may have changed.
            fn pfadd(key: &[u8], elements: &[&[u8]]) -> bool {
                Call::new("PFADD").arg(key).args(elements)
            }
            /// Estimates the number of distinct elements in the union of the `HyperLogLog`s.
            fn pfcount(keys: &[&[u8]]) -> usize {
                Call::new("PFCOUNT").args(keys)
            }
        }
    };
}

pub(super) use strings;
