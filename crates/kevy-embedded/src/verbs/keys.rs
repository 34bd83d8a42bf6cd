//! Commands for keys of any type. [`super`] expands this table into methods.

macro_rules! keys {
    ($emit:ident) => {
        $emit! {
            /// How many keys there are.
            fn dbsize() -> usize {
                Call::new("DBSIZE")
            }
            /// Removes every key. A member of a group refuses that unless it writes all scopes; `FLUSHALL LOCAL` empties its own.
            fn flushall() -> () {
                Call::new("FLUSHALL")
            }
            /// Returns the keys that match a glob pattern. This locks all shards, so prefer `scan`.
            fn keys(pattern: &[u8]) -> Vec<Vec<u8>> {
                Call::new("KEYS").arg(pattern)
            }
            /// Returns a random key, or `None` if there are no keys.
            fn randomkey() -> Option<Vec<u8>> {
                Call::new("RANDOMKEY")
            }
            /// One step of an iteration over the keys. Start with cursor 0, and stop when it is 0 again.
            fn scan(cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<Vec<u8>> {
                scan_arguments(Call::new("SCAN").arg(cursor.to_string()), pattern, count)
            }
            /// The type of the value: `string`, `hash`, `list`, `set`, `zset`, `stream`, or `none`.
            fn type_of(key: &[u8]) -> String {
                Call::new("TYPE").arg(key)
            }
            /// Removes keys. Returns the number removed.
            fn del(keys: &[&[u8]]) -> usize {
                Call::new("DEL").args(keys)
            }
            /// Returns how many of the keys exist. A key that is given twice counts twice.
            fn exists(keys: &[&[u8]]) -> usize {
                Call::new("EXISTS").args(keys)
            }
            /// Copies the value at `from` to `to`, unless `to` exists. Returns whether it was copied.
            fn copy(from: &[u8], to: &[u8]) -> bool {
                Call::new("COPY").arg(from).arg(to)
            }
            /// Like `copy`, but overwrites any value at `to`.
            fn copy_replace(from: &[u8], to: &[u8]) -> bool {
                Call::new("COPY").arg(from).arg(to).arg("REPLACE")
            }
            /// Renames the key `from` to `to`, overwriting any value at `to`.
            fn rename(from: &[u8], to: &[u8]) -> () {
                Call::new("RENAME").arg(from).arg(to)
            }
            /// Like `rename`, unless `to` exists. Returns whether the key was renamed.
            fn renamenx(from: &[u8], to: &[u8]) -> bool {
                Call::new("RENAMENX").arg(from).arg(to)
            }
            /// As `del`.
            fn unlink(keys: &[&[u8]]) -> usize {
                Call::new("UNLINK").args(keys)
            }
            /// Marks the keys as recently used. Returns how many of them exist.
            fn touch(keys: &[&[u8]]) -> usize {
                Call::new("TOUCH").args(keys)
            }
        }
    };
}

pub(super) use keys;
