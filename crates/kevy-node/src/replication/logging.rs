//! Maps the log to the replication stream. Each log entry is one stream entry, and a logged position gives the starting offset.

use super::backlog::tail_bytes;
use super::dataset::Reads;
use super::messages::NodeMessage;
use super::pacing::SEND_BYTES;
use super::{Context, Replication, Role};
use crate::base::Env;
use crate::durability::{Appended, Log};
use kevy_proto::replication::Position;
use std::collections::VecDeque;

/// Maps log positions that are not durable yet to stream offsets.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Pairs of log position and stream offset, in increasing order.
    waiting: VecDeque<(u64, u64)>,
    /// The last entry that is durable.
    durable: u64,
    /// The log marks its replication position as unknown, so no entry may be acknowledged as durable: its offset would be lost in a
    /// crash.
    is_void: bool,
    /// An entry was logged in this event-loop iteration, so later ones can share its element of `waiting`.
    has_entry_of_turn: bool,
}

impl Marks {
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Records that stream entry `offset` ends at log position `end`. Only the last entry of each event-loop iteration (turn) is kept,
    /// since they all become durable together.
    fn note(&mut self, end: u64, offset: u64, is_new_turn: bool) {
        if self.is_void {
            return;
        }
        if let Some(last) = self.waiting.back_mut()
            && !is_new_turn
        {
            *last = (end, offset);
        } else {
            self.waiting.push_back((end, offset));
        }
    }

    /// Notes that the log is durable up to `synced`. Returns the last durable entry, if that has
    /// advanced.
    fn settle(&mut self, synced: u64) -> Option<u64> {
        let mut news = None;
        while let Some((_, offset)) = self.waiting.pop_front_if(|(end, _)| *end <= synced) {
            news = Some(offset);
        }
        self.durable = news.unwrap_or(self.durable);
        news
    }

    /// The offset of the last entry that ends at or before log `position`, which must not precede the durable end of the log.
    fn offset_at(&self, position: u64) -> u64 {
        let count = self.waiting.partition_point(|(end, _)| *end <= position);
        count
            .checked_sub(1)
            .map_or(self.durable, |last| self.waiting[last].1)
    }

    /// Forgets the recorded log positions after the data was replaced. The new data is durable up to stream offset `durable`.
    fn restart(&mut self, durable: u64) {
        self.waiting.clear();
        self.durable = durable;
    }

    /// Records that a replication position was logged, ending at `end`. `offset` is `None` if the position is unknown. Earlier data counts
    /// as durable only together with a position, because a snapshot without one is useless after a crash.
    fn note_position(&mut self, end: u64, offset: Option<u64>) {
        self.is_void = offset.is_none();
        match offset {
            Some(offset) => self.waiting.push_back((end, offset)),
            None => self.waiting.clear(),
        }
    }
}

impl Replication {
    /// Moves newly logged entries into the replication stream. Other shards also append, so this must be called first
    /// whenever the log is locked.
    pub(crate) fn stream_appended(&mut self, log: &mut Log) {
        self.note_logged(log);
        while let Some(Appended { entry, end }) = log.poll_appended() {
            debug_assert!(
                !self.is_replica() || self.follows_redis(),
                "a replica of a kevy writes nothing itself"
            );
            let offset = self.source.append(entry);
            let is_new_turn = !std::mem::replace(&mut self.marks.has_entry_of_turn, true);
            self.marks.note(end, offset, is_new_turn);
        }
        log.set_stream_offset(self.source.last_offset());
    }

    /// Notes that the log now ends with entry `offset` of the primary's stream.
    pub(super) fn mark_applied(&mut self, log: &Log, offset: u64) {
        let end = log.end();
        let is_new_turn = !std::mem::replace(&mut self.marks.has_entry_of_turn, true);
        self.marks.note(end, offset, is_new_turn);
    }

    /// Tells the replication state machines which offsets have become durable.
    pub(super) fn note_durable_offsets(&mut self, cx: &mut Context<'_>, has_waits: bool) {
        self.marks.has_entry_of_turn = false;
        let (log, now) = (&mut *cx.log, cx.env.now().monotonic);
        let news = self.marks.settle(log.stable());
        let awaits_replicas = cx.env.min_replicas() > 0;
        let is_paced =
            self.source.has_links() && !(self.is_replica() || awaits_replicas || has_waits);
        // Replicas outside the group are sent nothing that the primary could lose in a restart.
        let safe = (self.safe_offset(log), log.safe());
        // Entries are delayed briefly so that several share a send. Cap the delayed bytes well below the in-memory backlog, so that they
        // need not be read back from disk.
        let most_bytes = if is_paced {
            SEND_BYTES.min(tail_bytes(cx.env) as u64 / 4)
        } else {
            0
        };
        let sendable = self.pacing.release(safe, most_bytes, now);
        log.set_has_readers(
            awaits_replicas || (self.source.has_links() && self.pacing.deadline().is_none()),
        );
        match &mut self.role {
            Role::Primary => {
                self.source.set_sendable(sendable);
                // Members that replies wait for get each batch once it is written, which is when its sync begins.
                let written = self.marks.offset_at(log.written());
                (self.source).set_sendable_to_members(if awaits_replicas { written } else { 0 });
                // A cut-over from a Redis waits for a majority, whatever the minimum is.
                let for_cut_over = self
                    .redis
                    .as_ref()
                    .map_or(0, |_| cx.env.majority_followers());
                let awaited = cx.env.min_replicas().max(for_cut_over);
                (self.source).set_synced_replicas(if log.is_always() { awaited } else { 0 });
            }
            Role::Replica(_) if self.redis.is_some() => {}
            Role::Replica(following) => {
                self.source.set_sendable(u64::MAX);
                // A primary that waits for the sync has no use for an earlier acknowledgement.
                let acknowledged = if following.sink.is_asked_to_sync() {
                    log.request_sync();
                    log.stable()
                } else {
                    log.written()
                };
                following
                    .sink
                    .limit_acks(self.marks.offset_at(acknowledged));
                if let Some(offset) = news {
                    following.sink.durable(offset);
                }
            }
        }
    }

    /// The last entry that is as durable here as `appendfsync` requires.
    pub(super) fn safe_offset(&self, log: &Log) -> u64 {
        self.marks.offset_at(log.safe())
    }

    /// Logs the current replication position.
    pub(super) fn log_position(&mut self, env: &Env, log: &mut Log) {
        self.stream_appended(log);
        let known = self.stored_position();
        let offset = known.as_ref().map(|position| position.offset);
        let position = known.unwrap_or_else(Position::doubtful);

        log.append_position(env, &position);
        // Sync now, because a partial resync after a crash needs the position.
        log.request_sync();
        let end = log.end();
        self.marks.note_position(end, offset);
    }

    /// Marks the replication position as unknown in the log, until the data is consistent again.
    pub(super) fn log_unknown_position(&mut self, cx: &mut Context<'_>) {
        if !self.marks.is_void {
            self.log_position(cx.env, cx.log);
        }
    }

    /// Makes the replica's current data durable: logs its replication position and syncs the log. `NodeMessage::Settled` reports when
    /// that is done. No snapshot may replace the keys meanwhile.
    pub(super) fn settle_state(&mut self, cx: &mut Context<'_>) {
        if self.reads.allows_replacement() {
            self.reads = Reads::Refused;
        }
        self.log_position(cx.env, cx.log);

        self.settling_at = Some(cx.log.end());
        cx.log.request_sync();
        self.tell_settled(cx);
    }

    /// Lets the full sync take its next step (`NodeMessage::Settled`) once the data and its replication position are durable.
    pub(super) fn tell_settled(&mut self, cx: &mut Context<'_>) {
        let synced = cx.log.stable();
        if self.settling_at.is_some_and(|at| at <= synced) && self.leave_old_files(cx.env, cx.log) {
            self.settling_at = None;
            self.image = Some(cx.log.pin());
            self.tell_node(NodeMessage::Settled);
        }
    }

    /// Resets the map of log positions to offsets after the data was replaced. The new data is durable at `offset`.
    pub(super) fn restart_marks(&mut self, offset: u64) {
        self.marks.restart(offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_durable_offset_advances_as_the_log_is_synced() {
        let mut marks = Marks::default();
        marks.note_position(10, Some(3));
        marks.note(20, 4, true);
        marks.note(30, 5, false);
        assert_eq!(marks.settle(9), None);
        assert_eq!(marks.settle(29), Some(3));
        assert_eq!(marks.settle(30), Some(5));
    }

    /// Otherwise a replica could acknowledge a snapshot as durable, and lose its position in a
    /// crash.
    #[test]
    fn no_offset_counts_as_durable_after_a_full_sync_until_the_replication_position_is_on_disk() {
        let mut marks = Marks::default();
        marks.note(10, 1, true);
        // A full sync marks the position as unknown and writes a snapshot. Then entries follow.
        marks.note_position(20, None);
        marks.restart(7);
        marks.note(30, 8, true);
        assert_eq!(
            marks.settle(30),
            None,
            "nobody knows whose entries these are"
        );
        marks.note_position(40, Some(8));
        marks.note(50, 9, true);
        assert_eq!(marks.settle(39), None);
        assert_eq!(marks.settle(40), Some(8));
        assert_eq!(marks.settle(50), Some(9));
    }
}
