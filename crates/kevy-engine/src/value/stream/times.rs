//! Persists the seen and active times of stream consumers. The commands that rebuild a stream omit both, and RDB version 10 has only the
//! seen time.

use super::{Consumer, Stream};
use crate::keyspace::{Entry, Value};
use crate::number::parse_i64;
use crate::value::{Collection, EncodingLimits};
use crate::{Effects, Keyspace};
use alloc::vec::Vec;
use kevy_proto::resp::Args;
use kevy_proto::time::Now;

/// The name of the `CONSUMER key group name seen active` record, which stores a consumer's times after its stream in a snapshot file.
const CONSUMER: &[u8] = b"CONSUMER";
/// The label of the [`active_times`] data. In an RDB file it names an auxiliary field before the
/// key; in a `DUMP` payload it follows the value. Redis ignores both.
pub(crate) const ACTIVE_TIMES: &[u8] = b"kevy-active";
const NEVER: i64 = -1;

fn consumers(entry: &Entry) -> impl Iterator<Item = (&[u8], &Consumer)> {
    let stream = match entry {
        Entry::Object(object) => object.collection::<Stream>(),
        Entry::String(_) => None,
    };
    let groups = stream.into_iter().flat_map(Stream::groups);
    groups.flat_map(|(name, group)| group.consumers().map(move |consumer| (name, consumer)))
}

/// Emits a `CONSUMER` record with the seen and active times of each consumer of `entry`, which the
/// snapshot stores under `key`.
#[inline]
pub(crate) fn emit(entry: &Entry, key: &[u8], effects: &mut Effects) {
    for (group, consumer) in consumers(entry) {
        let [mut seen, mut active] = [itoa::Buffer::new(); 2];
        let seen = seen.format(consumer.seen_ms).as_bytes();
        let active = active
            .format(consumer.active_ms.unwrap_or(NEVER))
            .as_bytes();
        effects.emit(&[CONSUMER, key, group, consumer.name(), seen, active]);
    }
}

impl Keyspace {
    /// Applies `request` if it is a snapshot's `CONSUMER` record, which holds a consumer's seen and
    /// active times. Returns whether it was.
    #[inline]
    pub fn restore_consumer(&mut self, request: Args<'_>, now: Now) -> bool {
        if request.len() != 6 || request.at(0) != CONSUMER {
            return false;
        }
        let (Some(seen_ms), Some(active_ms)) = (parse_i64(request.at(4)), parse_i64(request.at(5)))
        else {
            return false;
        };
        // A missing group or consumer is ignored. A snapshot reads the times only after it has written all of a large
        // stream, so it may name a consumer that was created after the snapshot began.
        let restore = |stream: &mut Stream, _: &EncodingLimits| {
            stream.edit_group(request.at(2), |_, group| {
                group.set_times(
                    request.at(3),
                    seen_ms,
                    (active_ms != NEVER).then_some(active_ms),
                );
            })
        };
        self.edit(request.at(1), now, &mut Effects::off(), restore)
            .is_ok()
    }
}

/// Encodes each stream consumer's active time in eight bytes. Returns `None` if loading would infer the same times from the seen times.
#[inline]
pub(crate) fn active_times(entry: &Entry) -> Option<Vec<u8>> {
    let is_assumed = |consumer: &Consumer| {
        consumer.active_ms == (consumer.pending_len() > 0).then_some(consumer.seen_ms)
    };
    let all = || consumers(entry).map(|(_, consumer)| consumer);
    let times = || all().flat_map(|consumer| consumer.active_ms.unwrap_or(NEVER).to_le_bytes());
    (!all().all(is_assumed)).then(|| times().collect())
}

/// Restores the times that [`active_times`] encoded, if `value` is a stream with the matching
/// number of consumers.
pub(crate) fn restore_active_times(value: &mut Value, times: &[u8]) {
    let Some(stream) = Stream::view_mut(value) else {
        return;
    };
    let groups = stream.groups().flat_map(|(name, group)| {
        let named =
            move |consumer: &Consumer| (name.to_vec(), consumer.name().to_vec(), consumer.seen_ms);
        group.consumers().map(named)
    });
    let (all, (times, _)) = (groups.collect::<Vec<_>>(), times.as_chunks());
    if all.len() != times.len() {
        return;
    }
    for ((group, name, seen_ms), time) in all.into_iter().zip(times) {
        let active_ms = Some(i64::from_le_bytes(*time)).filter(|at_ms| *at_ms >= 0);
        stream.edit_group(&group, |_, group| {
            group.set_times(&name, seen_ms, active_ms);
        });
    }
}
