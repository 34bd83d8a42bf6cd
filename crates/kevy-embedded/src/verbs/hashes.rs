//! Commands for hashes and their fields. [`super`] expands this table into methods.

macro_rules! hashes {
    ($emit:ident) => {
        $emit! {
            /// Sets fields of a hash. Returns how many are new.
            fn hset(key: &[u8], pairs: &[(&[u8], &[u8])]) -> usize {
                with_pairs(Call::new("HSET").arg(key), pairs)
            }
            /// The value of a field.
            fn hget(key: &[u8], field: &[u8]) -> Option<Vec<u8>> {
                Call::new("HGET").arg(key).arg(field)
            }
            /// Returns the values of `fields` in the same order, with `None` for a missing field.
            fn hmget(key: &[u8], fields: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
                Call::new("HMGET").arg(key).args(fields)
            }
            /// Removes fields. Returns the number removed.
            fn hdel(key: &[u8], fields: &[&[u8]]) -> usize {
                Call::new("HDEL").arg(key).args(fields)
            }
            /// Whether the hash has the field.
            fn hexists(key: &[u8], field: &[u8]) -> bool {
                Call::new("HEXISTS").arg(key).arg(field)
            }
            /// How many fields the hash has.
            fn hlen(key: &[u8]) -> usize {
                Call::new("HLEN").arg(key)
            }
            /// Adds `by` to the integer of a field. Returns the new value.
            fn hincr_by(key: &[u8], field: &[u8], by: i64) -> i64 {
                Call::new("HINCRBY").arg(key).arg(field).number(by)
            }
            /// All fields with their values, in arbitrary order.
            fn hgetall(key: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
                Call::new("HGETALL").arg(key)
            }
            /// All fields, in arbitrary order.
            fn hkeys(key: &[u8]) -> Vec<Vec<u8>> {
                Call::new("HKEYS").arg(key)
            }
            /// All values, in arbitrary order.
            fn hvals(key: &[u8]) -> Vec<Vec<u8>> {
                Call::new("HVALS").arg(key)
            }
            /// One step of an iteration over the fields of a hash.
            fn hscan(key: &[u8], cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<(Vec<u8>, Vec<u8>)> {
                scan_arguments(Call::new("HSCAN").arg(key).arg(cursor.to_string()), pattern, count)
            }
            /// Makes fields expire after `ttl`, rounded down to seconds (0 removes them). Returns a code for each
            /// field: 1 if the expiry was set, 2 if the field was removed, 0 if refused, -2 if there is no such field.
            fn hexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::new("HEXPIRE").arg(key).arg(ttl.as_secs().to_string()), fields)
            }
            /// As `hexpire`, in milliseconds.
            fn hpexpire(key: &[u8], ttl: Duration, fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::new("HPEXPIRE").arg(key).arg(ttl.as_millis().to_string()), fields)
            }
            /// Removes the expiry of fields. Returns a code for each field: 1 if removed, -1 if it had no
            /// expiry, -2 if there is no such field.
            fn hpersist(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::new("HPERSIST").arg(key), fields)
            }
            /// Returns each field's remaining time to live in seconds, -1 if it has no expiry, or -2 if it does not exist.
            fn httl(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::new("HTTL").arg(key), fields)
            }
            /// As `httl`, in milliseconds.
            fn hpttl(key: &[u8], fields: &[&[u8]]) -> Vec<i64> {
                with_fields(Call::new("HPTTL").arg(key), fields)
            }
            /// Sets a field unless it exists. Returns whether it was set.
            fn hsetnx(key: &[u8], field: &[u8], value: &[u8]) -> bool {
                Call::new("HSETNX").arg(key).arg(field).arg(value)
            }
            /// Adds `by` to the number of a field. Returns the new value.
            fn hincr_by_float(key: &[u8], field: &[u8], by: f64) -> f64 {
                Call::new("HINCRBYFLOAT").arg(key).arg(field).float(by)
            }
        }
    };
}

pub(super) use hashes;
