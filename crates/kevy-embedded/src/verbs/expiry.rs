//! Commands for key expiry. [`super`] expands this table into methods.

macro_rules! expiry {
    ($emit:ident) => {
        $emit! {
            /// Makes the key expire after `ttl`, with millisecond precision. Returns whether the key exists.
            fn expire(key: &[u8], ttl: Duration) -> bool {
                Call::new("PEXPIRE").arg(key).milliseconds(ttl)
            }
            /// Drops the key's expiry. Returns whether it had one.
            fn persist(key: &[u8]) -> bool {
                Call::new("PERSIST").arg(key)
            }
            /// Returns the key's remaining time to live in milliseconds, -1 if it has no expiry, or -2 if it does not exist.
            fn ttl_ms(key: &[u8]) -> i64 {
                Call::new("PTTL").arg(key)
            }
            /// Makes the key expire at the Unix time `unix_ms`, in milliseconds. Returns whether the key exists.
            fn pexpireat(key: &[u8], unix_ms: i64) -> bool {
                Call::new("PEXPIREAT").arg(key).number(unix_ms)
            }
        }
    };
}

pub(super) use expiry;
