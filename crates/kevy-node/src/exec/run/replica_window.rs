//! Flow control for a large rename, whose value is logged in chunks (pieces). Chunks are produced faster than replicas
//! and scope followers apply them, and would overflow the backlog.

use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// How many recent chunks of a large renamed value the replicas may lack. It is small because a replica applies all remaining chunks in
/// one go when the rename arrives.
const RECENT_PIECES: usize = 8;
/// How long a chunk counts as recent. So a distant or lagging replica slows a rename down to 40 chunks a second, and no further.
const RECENT_TIME: Duration = Duration::from_millis(200);
/// How long a rename waits for an acknowledgement once its chunks fill half of the backlog.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// The chunks of one session's large values that some replica has not applied yet.
#[derive(Debug)]
pub(in crate::exec) struct ReplicaWindow<P> {
    /// The unacknowledged chunks, which add up to at most half of the backlog's size.
    pieces: VecDeque<Piece<P>>,
    bytes: usize,
    /// A replica was too slow, and is no longer waited for.
    is_given_up: bool,
}

#[derive(Debug)]
struct Piece<P> {
    position: P,
    bytes: usize,
    at: Instant,
}

impl<P> ReplicaWindow<P> {
    pub(in crate::exec) fn new() -> Self {
        Self {
            pieces: VecDeque::new(),
            bytes: 0,
            is_given_up: false,
        }
    }

    /// Records a logged chunk with its position in the replication streams.
    pub(in crate::exec) fn push(&mut self, position: P, bytes: usize, now: Instant) {
        if !self.is_given_up {
            self.bytes += bytes;
            self.pieces.push_back(Piece {
                position,
                bytes,
                at: now,
            });
        }
    }

    /// Whether the next chunk of a large value must wait for the replicas to catch up. `backlog_bytes` is the size of the backlog.
    pub(in crate::exec) fn poll_full(
        &mut self,
        is_applied: impl Fn(&P) -> bool,
        backlog_bytes: usize,
        now: Instant,
    ) -> bool {
        while let Some(piece) = self
            .pieces
            .pop_front_if(|piece| is_applied(&piece.position))
        {
            self.bytes -= piece.bytes;
        }
        if self.bytes > backlog_bytes / 2 {
            debug_assert!(
                !self.is_given_up,
                "a window that has given up counts no bytes"
            );
            if self.pieces[0].at + REPLICA_TIMEOUT <= now {
                (self.pieces, self.bytes, self.is_given_up) = (VecDeque::new(), 0, true);
            }
            return !self.is_given_up;
        }
        let first = self.pieces.len().checked_sub(RECENT_PIECES);
        first.is_some_and(|first| now < self.pieces[first].at + RECENT_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StreamProgress;

    /// Makes up to 100 pieces of 10 bytes at `millis`, for a backlog of 400 bytes. Returns how many the window has admitted.
    fn admitted(
        window: &mut ReplicaWindow<u64>,
        progress: &mut StreamProgress,
        millis: u64,
    ) -> usize {
        let now = Instant::default() + Duration::from_millis(millis);
        let admit = |_: &usize| {
            let is_full = window.poll_full(|offset| *offset <= progress.slowest, 400, now);
            if !is_full {
                progress.last += 1;
                window.push(progress.last, 10, now);
            }
            !is_full
        };
        (0..100).take_while(admit).count()
    }

    /// `RENAME` logs a large value in chunks, and `admitted` counts how many it may log at the given millisecond.
    #[test]
    fn each_chunk_that_the_slowest_replica_acknowledges_lets_a_rename_log_one_more() {
        let (mut window, mut progress) = (ReplicaWindow::new(), StreamProgress::default());
        assert_eq!(admitted(&mut window, &mut progress, 0), 8);
        progress.slowest = 3;
        assert_eq!(admitted(&mut window, &mut progress, 1), 3);
        // The last replica has left.
        progress.slowest = u64::MAX;
        assert_eq!(admitted(&mut window, &mut progress, 2), 100);
    }

    /// `RENAME` logs a large value in chunks, and `admitted` counts how many it may log at the given millisecond.
    #[test]
    fn a_large_rename_pauses_at_half_the_backlog_until_a_silent_replica_times_out() {
        let (mut window, mut progress) = (ReplicaWindow::new(), StreamProgress::default());
        let times = [0, 199, 200, 400, 600, 9_999, 10_000];
        let counts = times.map(|millis| admitted(&mut window, &mut progress, millis));
        assert_eq!(counts, [8, 0, 8, 5, 0, 0, 100]);
        assert!(window.pieces.is_empty());
    }
}
