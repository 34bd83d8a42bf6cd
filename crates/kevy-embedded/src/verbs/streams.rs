//! Commands for streams and their groups. [`super`] expands this table into methods.

macro_rules! streams {
    ($emit:ident) => {
        $emit! {
            /// Adds an entry. Returns its id.
            fn xadd(key: &[u8], fields: &[(&[u8], &[u8])]) -> String {
                with_pairs(Call::new("XADD").arg(key).arg("*"), fields)
            }
            /// Adds an entry with the given id, which must be greater than all earlier ids of the stream.
            fn xadd_with_id(key: &[u8], id: &str, fields: &[(&[u8], &[u8])]) -> String {
                with_pairs(Call::new("XADD").arg(key).arg(id), fields)
            }
            /// How many entries the stream has.
            fn xlen(key: &[u8]) -> usize {
                Call::new("XLEN").arg(key)
            }
            /// The entries from `start` to `end`, both included (`-` and `+` are the ends), at most `count`.
            fn xrange(key: &[u8], start: &str, end: &str, count: Option<usize>) -> Vec<StreamEntry> {
                with_count(Call::new("XRANGE").arg(key).arg(start).arg(end), count)
            }
            /// Like `xrange`, but in reverse order.
            fn xrevrange(key: &[u8], end: &str, start: &str, count: Option<usize>) -> Vec<StreamEntry> {
                with_count(Call::new("XREVRANGE").arg(key).arg(end).arg(start), count)
            }
            /// Removes entries. Returns the number removed.
            fn xdel(key: &[u8], ids: &[&str]) -> usize {
                with_ids(Call::new("XDEL").arg(key), ids)
            }
            /// Trims the stream to its newest `length` entries. Returns the number removed.
            fn xtrim(key: &[u8], length: usize) -> usize {
                Call::new("XTRIM").arg(key).arg("MAXLEN").count(length)
            }
            /// The entries after the given id of each stream, at most `count` of each.
            fn xread(streams: &[(&[u8], &str)], count: Option<usize>) -> Option<Vec<(Vec<u8>, Vec<StreamEntry>)>> {
                with_streams(with_count(Call::new("XREAD"), count), streams)
            }
            /// Creates a consumer group that starts after the entry `id` (`$` for the last entry). Creates the stream if it is missing.
            fn xgroup_create(key: &[u8], group: &str, id: &str) -> () {
                Call::new("XGROUP").arg("CREATE").arg(key).arg(group).arg(id).arg("MKSTREAM")
            }
            /// Removes a group. Returns whether there was one.
            fn xgroup_destroy(key: &[u8], group: &str) -> bool {
                Call::new("XGROUP").arg("DESTROY").arg(key).arg(group)
            }
            /// Reads entries as a consumer of a group. The id `>` reads new entries, and any other id reads
            /// the consumer's pending entries after it.
            fn xreadgroup(group: &str, consumer: &str, streams: &[(&[u8], &str)], count: Option<usize>) -> Option<Vec<(Vec<u8>, Vec<StreamEntry>)>> {
                with_streams(with_count(Call::new("XREADGROUP").arg("GROUP").arg(group).arg(consumer), count), streams)
            }
            /// Acknowledges entries for a group. Returns how many of them were pending.
            fn xack(key: &[u8], group: &str, ids: &[&str]) -> usize {
                with_ids(Call::new("XACK").arg(key).arg(group), ids)
            }
            /// Transfers the pending entries in `ids` to `consumer`, if they have been idle for at least `idle`.
            fn xclaim(key: &[u8], group: &str, consumer: &str, idle: Duration, ids: &[&str]) -> Vec<StreamEntry> {
                with_ids(Call::new("XCLAIM").arg(key).arg(group).arg(consumer).arg(idle.as_millis().to_string()), ids)
            }
        }
    };
}

pub(super) use streams;
