//! A label names the keyspace event that replicas publish for the logged writes before it: `EVENT key count name`.
//!
//! Writes are logged in canonical form, so `INCR` arrives as `SET` and its event name would be lost. A label changes no key, and only
//! replicas that ask for labels get them.

use super::{
    Entries, Entry, Requests, push_encoded_effects, push_encoded_part, push_request, split_effect,
};
use crate::resp::Args;
use bytes::BytesMut;

/// The command name of a log entry that only names a keyspace notification.
pub const LABEL: &[u8] = b"EVENT";

/// The names of the labels that end each step of loading a Redis's snapshot, and its last step. A restore must not stop between them.
pub const LOAD_LABELS: [&[u8]; 2] = [b"loading", b"loaded"];

/// The names of the labels that every server logs after an expiry, an eviction and a `RESTORE`, so that `kevy undo` can tell those from
/// other writes.
pub const CAUSE_LABELS: [&str; 3] = ["expired", "evicted", "restore"];

/// Whether a logged command is an `EVENT` label, which names a keyspace notification and changes no key.
#[inline]
pub fn is_label(effect: Args<'_>) -> bool {
    split_effect(effect).1.at(0) == LABEL
}

/// Re-encodes a log entry without its `EVENT` labels. Returns `None` if it has no labels.
pub fn without_labels(entry: &[u8]) -> Option<BytesMut> {
    let entry = Entries::of(entry).next()?.ok()?;
    let (Entry::Effects(requests) | Entry::Part(_, requests)) = &entry else {
        return None;
    };
    let mut labels = 0;
    requests.for_each(|effect| labels += u64::from(is_label(effect)));
    if labels == 0 {
        return None;
    }
    let (mut kept, mut out) = (BytesMut::new(), BytesMut::new());
    requests.for_each(|effect| {
        if !is_label(effect) {
            push_request(&mut kept, effect);
        }
    });
    let kept = Requests::encoded(requests.len() - labels, &kept);
    if let Entry::Part(part, _) = &entry {
        push_encoded_part(&mut out, part, &kept);
    } else {
        push_encoded_effects(&mut out, &kept);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::push_effects;
    use crate::resp::RequestBuffer;
    use alloc::vec::Vec;

    fn entry(lines: &[&str]) -> BytesMut {
        let effects: Vec<_> = lines
            .iter()
            .map(|line| RequestBuffer::from_slices(line.split(' ').map(str::as_bytes)))
            .collect();
        let mut out = BytesMut::new();
        push_effects(&mut out, effects.iter().map(RequestBuffer::args));
        out
    }

    /// An event label is a logged `EVENT` command that tells replicas which keyspace notification to publish.
    #[test]
    fn removing_event_labels_keeps_all_other_commands() {
        let plain = entry(&["SET EVENT 1", "@3 DEL k"]);
        assert_eq!(without_labels(&plain), None);
        let labelled = entry(&[
            "SET EVENT 1",
            "EVENT EVENT 1 incrby",
            "@3 DEL k",
            "@3 EVENT k 1 move_from",
        ]);
        assert_eq!(without_labels(&labelled), Some(plain));
    }
}
