//! Declines a full sync whose snapshot does not fit on the disk beside the old copy.
//!
//! The keys must not be replaced in memory unless they can then be saved, since the replica would have no copy that it could serve. So
//! the free space is checked while the snapshot arrives, and at its end.

use crate::base::Env;
use std::time::Duration;

/// How often a replica that lacks the room looks whether it has it now.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(2);
/// For so long, no snapshot is taken unless the disk has more room than the last one needed. After that it is tried again, because the
/// primary's data may have shrunk.
const REMEMBERED_MS: i64 = 15 * 60 * 1000;
/// The free space is read again when this much more has arrived.
const LOOK_BYTES: u64 = 1 << 20;
/// The most of a snapshot that the journal has taken and not written yet.
const BUFFERED_BYTES: u64 = 4 << 20;

/// How much of a snapshot has arrived.
#[derive(Debug, Default)]
pub(super) struct Arrived {
    bytes: u64,
    next_look: u64,
}

impl Arrived {
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    pub(super) fn is_look_due(&self) -> bool {
        self.bytes >= self.next_look
    }

    /// Why the snapshot must be declined, if it must. `queued_bytes` is what waits for its file, and `None` if it has no file.
    pub(super) fn lack_of_room(&mut self, env: &Env, queued_bytes: Option<u64>) -> Option<String> {
        self.next_look = self.bytes + LOOK_BYTES;
        let (process, now) = (&env.config().process, env.now().unix.0);
        let free_bytes = process.free_bytes?(&env.settings().server.dir)?;
        // A snapshot that this server writes itself may be a little larger than the primary's.
        let whole_bytes = self.bytes + self.bytes / 8;
        let unwritten_bytes = queued_bytes.map_or(whole_bytes, |queued| {
            self.bytes.min(queued + BUFFERED_BYTES)
        });
        let mut declined = process.declined_snapshot.lock();
        declined.take_if(|(_, at)| now.abs_diff(*at) > REMEMBERED_MS.unsigned_abs());
        if unwritten_bytes > free_bytes {
            *declined = Some((whole_bytes, now));
        } else if queued_bytes.is_some() || declined.is_none_or(|(bytes, _)| bytes <= free_bytes) {
            return None;
        }
        let (needed_bytes, _) = (*declined)?;
        Some(format!(
            "The disk has no room for the primary's snapshot, which needs at least {} MB beside this replica's copy. The replica keeps that copy, and can be promoted. Free some space",
            needed_bytes.div_ceil(1 << 20)
        ))
    }
}
