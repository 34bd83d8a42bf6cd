//! Backpressure from replicas on a staged rename. A value is read faster than they apply it, and would overflow the backlog.

use crate::store::StreamProgress;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// How many recent pieces the replicas may lack. A replica applies in one turn all that it lacks when the rename arrives.
const RECENT_PIECES: usize = 8;
/// For how long a piece is recent. So a distant or lagging replica slows a rename down to 40 pieces a second, and no further.
const RECENT_TIME: Duration = Duration::from_millis(200);
/// For how long an unacknowledged piece may stop a rename that has filled its part of the backlog.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// The pieces of one session that some replica lacks.
#[derive(Debug, Default)]
pub(in crate::exec) struct ReplicaWindow {
    /// Bounded by half of a backlog's bytes.
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// A replica was too slow, and is no longer waited for.
    is_given_up: bool,
}

#[derive(Debug)]
struct Piece {
    store: ShardId,
    /// The end of the store's stream when the piece was made. The piece itself comes a few entries later.
    offset: u64,
    bytes: usize,
    at: Instant,
}

impl ReplicaWindow {
    /// Notes a piece for `store`, whose stream has come as far as `progress`.
    pub(in crate::exec) fn push(
        &mut self,
        store: ShardId,
        progress: StreamProgress,
        bytes: usize,
        now: Instant,
    ) {
        if !self.is_given_up {
            self.bytes += bytes;
            self.pieces.push_back(Piece {
                store,
                offset: progress.last,
                bytes,
                at: now,
            });
        }
    }

    /// Whether the next piece must wait. `backlog_bytes` is the size of one shard's backlog.
    pub(in crate::exec) fn poll_full(
        &mut self,
        progress: impl Fn(ShardId) -> StreamProgress,
        backlog_bytes: usize,
        now: Instant,
    ) -> bool {
        let is_applied = |piece: &mut Piece| piece.offset <= progress(piece.store).slowest;
        while let Some(piece) = self.pieces.pop_front_if(is_applied) {
            self.bytes -= piece.bytes;
        }
        if self.bytes > backlog_bytes / 2 {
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

    /// Makes up to 100 pieces of 10 bytes at `millis`, for a backlog of 400 bytes. Returns how many the window has admitted.
    fn admitted(window: &mut ReplicaWindow, progress: &mut StreamProgress, millis: u64) -> usize {
        let now = Instant::default() + Duration::from_millis(millis);
        let admit = |_: &usize| {
            let is_full = window.poll_full(|_| *progress, 400, now);
            if !is_full {
                progress.last += 1;
                window.push(ShardId(0), *progress, 10, now);
            }
            !is_full
        };
        (0..100).take_while(admit).count()
    }

    #[test]
    fn pieces_follow_the_acknowledgements() {
        let (mut window, mut progress) = (ReplicaWindow::default(), StreamProgress::default());
        assert_eq!(admitted(&mut window, &mut progress, 0), 8);
        progress.slowest = 3;
        assert_eq!(admitted(&mut window, &mut progress, 1), 3);
        // The last replica has left.
        progress.slowest = u64::MAX;
        assert_eq!(admitted(&mut window, &mut progress, 2), 100);
    }

    #[test]
    fn a_silent_replica_gets_half_a_backlog_and_is_then_given_up() {
        let (mut window, mut progress) = (ReplicaWindow::default(), StreamProgress::default());
        let times = [0, 199, 200, 400, 600, 9_999, 10_000];
        let counts = times.map(|millis| admitted(&mut window, &mut progress, millis));
        assert_eq!(counts, [8, 0, 8, 5, 0, 0, 100]);
        assert!(window.pieces.is_empty());
    }
}
