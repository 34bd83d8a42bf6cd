//! Blocking commands. Transactions lack these methods, since they would wait forever while holding their locks.

macro_rules! blocking {
    ($emit:ident) => {
        $emit! {
            /// Pops the head of the first non-empty list, and blocks while all are empty. Returns the key and
            /// the element. A `timeout` of `None` waits forever, and a zero `timeout` is an error.
            fn blpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::new("BLPOP").args(keys).blocking_for(timeout)
            }
            /// Like `blpop`, but pops the last element.
            fn brpop(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>)> {
                Call::new("BRPOP").args(keys).blocking_for(timeout)
            }
            /// Pops the member with the lowest score from the first non-empty sorted set, and blocks like
            /// `blpop`. Returns the key, the member and its score.
            fn bzpopmin(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::new("BZPOPMIN").args(keys).blocking_for(timeout)
            }
            /// As `bzpopmin`, with the greatest score.
            fn bzpopmax(keys: &[&[u8]], timeout: Option<Duration>) -> Option<(Vec<u8>, Vec<u8>, f64)> {
                Call::new("BZPOPMAX").args(keys).blocking_for(timeout)
            }
            /// Like `xread`, but blocks until an entry arrives. The id `$` means the stream's current last
            /// entry. A `timeout` of `None` waits forever.
            fn xread_blocking(streams: &[(&[u8], &str)], count: Option<usize>, timeout: Option<Duration>) -> Option<Vec<(Vec<u8>, Vec<StreamEntry>)>> {
                with_streams(with_count(Call::new("XREAD"), count).block(timeout), streams)
            }
            /// Like `xreadgroup`, but blocks until an entry arrives. A `timeout` of `None` waits forever.
            fn xreadgroup_blocking(group: &str, consumer: &str, streams: &[(&[u8], &str)], count: Option<usize>, timeout: Option<Duration>) -> Option<Vec<(Vec<u8>, Vec<StreamEntry>)>> {
                with_streams(with_count(Call::new("XREADGROUP").arg("GROUP").arg(group).arg(consumer), count).block(timeout), streams)
            }
        }
    };
}

pub(super) use blocking;
