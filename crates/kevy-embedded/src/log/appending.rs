//! Appends a call's changes (effects) to the log, and writes them to the file.
//!
//! Writes are batched. While one caller writes, the others leave their effects in per-shard buffers (lanes),
//! and the next writer flushes all lanes with one system call. A call keeps its shards locked until its
//! effects are in the log, so buffered commits never share a shard and may be logged in any order. A
//! multi-shard call can therefore use its first shard's lane alone, with no coordination between lanes.

use super::{Gate, HELD_BYTES, Log, State, time_of_frame};
use crate::held::Held;
use crate::member::Member;
use crate::writer::Writer;
use bytes::{Bytes, BytesMut};
use kevy_log::Journal;
use kevy_member::group::Changed;
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::time::Now;
use std::sync::MutexGuard;

/// A call's changes of at least this size go directly into the log, which avoids copying them through the shard's buffer (lane).
const LONG_BYTES: usize = 64 * 1024;

/// In a cluster member, the member's state and the key prefixes (scopes) that a log entry changes. Otherwise `None`.
type Scopes<'a> = Option<(&'a Member, Changed)>;

impl Log {
    /// Logs the changes in `held` within one entry, and passes that entry to `writer` and `member` for
    /// replication. Returns the log sync that the call must wait for.
    pub(crate) fn append(
        &self,
        held: &mut Held<'_>,
        writer: Option<&Writer>,
        member: Option<&Member>,
    ) -> Gate {
        let (bytes, now) = (held.effect_bytes(), held.now);
        if bytes == 0 {
            return self.gate_without_effects(held);
        }
        let scopes = member.map(|member| (member, member.changed(held)));
        let mut state = if let Some(writer) = writer {
            // Replicas are guaranteed one entry per call, so bypass the per-shard buffers, which batch several calls into one entry.
            let (entry, mut state) = (held.entry(), self.lock());
            append_entry(&mut state.journal, now, scopes, entry.len(), |out| {
                out.extend_from_slice(&entry);
            });
            writer.append_logged(entry, state.journal.end());
            state
        } else if bytes >= LONG_BYTES {
            let mut state = self.lock();
            append_entry(&mut state.journal, now, scopes, held.entry_bytes(), |out| {
                held.push_entry(out);
            });
            state
        } else {
            self.append_through_lane(held, scopes)
        };
        for (_, shard) in held.shards() {
            let read_bytes = shard.keyspace.take_derived_bytes();
            state.journal.count_derived_bytes(read_bytes);
        }
        let end = state.journal.end();
        let gate = self.hand_to_kernel(state);
        self.note_pending(held, end);
        if let Some(writer) = writer {
            writer.handle_log_progress();
        }
        gate
    }

    /// Appends a record of a cluster member's replication state to the log buffer. The caller must call [`Log::write_appended`]
    /// afterwards.
    pub(crate) fn append_note(&self, now: Now, note: &Note) {
        self.lock()
            .journal
            .append_note(now.monotonic, time_of_frame(now), note);
    }

    /// Logs entries that were replicated from the writer of the scope `shape`, with their positions. They are logged instead of
    /// the changes that applying them recorded in `held`. The caller must call [`Log::write_appended`] afterwards.
    pub(crate) fn append_records(
        &self,
        held: &mut Held<'_>,
        writer: Option<&Writer>,
        shape: Shape,
        records: &[(Position, Bytes)],
    ) {
        let journal = &mut self.lock().journal;
        for (position, entry) in records {
            append_noted(
                journal,
                held.now,
                &Note::Records(vec![(shape, *position)]),
                entry,
            );
            if let Some(writer) = writer {
                writer.append_logged(entry.clone(), journal.end());
            }
        }
        self.note_pending(held, journal.end());
    }

    /// Writes the appended entries to the file. The next flush reports any failure.
    pub(crate) fn write_appended(&self, writer: Option<&Writer>) {
        self.hand_to_kernel(self.lock());
        if let Some(writer) = writer {
            writer.handle_log_progress();
        }
    }

    fn append_through_lane(
        &self,
        held: &mut Held<'_>,
        mut scopes: Scopes<'_>,
    ) -> MutexGuard<'_, State> {
        let now = held.now;
        let (lane, staged) = held.stage();
        let note =
            |noted: &mut Changed| scopes.iter().for_each(|(_, changed)| noted.merge(*changed));
        let (commit_group, _) = self.lanes.commit(lane, (staged, 0), |open| open, note);
        let mut state = self.lock();
        let State {
            journal, closed, ..
        } = &mut *state;
        // Move this call's commit group from the per-shard buffers to the log, unless another thread has already done so.
        if closed.commit_group() < commit_group {
            let is_collected = self.lanes.collect(closed, |noted, _| {
                if let Some((_, changed)) = &mut scopes {
                    changed.merge(std::mem::take(noted));
                }
            });
            assert!(
                is_collected && closed.commit_group() == commit_group,
                "nothing pins a commit group"
            );
            append_entry(journal, now, scopes, closed.entry_bytes(), |out| {
                closed.push_entry(out);
            });
            closed.clear();
        }
        state
    }

    /// Writes the appended entries to the file. Under `AppendFsync::Always` the log thread writes them
    /// instead, so that concurrent callers share one write and sync.
    fn hand_to_kernel(&self, mut state: MutexGuard<'_, State>) -> Gate {
        let (end, mut gate) = (state.journal.end(), Gate::default());
        while !self.is_always && state.journal.written() < end && gate.fault.is_none() {
            let now = self.clock.monotonic();
            if let Some(fault) = state.journal.fault() {
                gate.fault = Some(fault.to_string());
            } else if let Some(write) = state.journal.poll_write(now) {
                let result = state.disk.act(&write.file, write.action);
                state.journal.handle_done(write.task, result, now);
                self.publish(&state.journal);
            } else if state.journal.is_closed() {
                gate.fault = Some("the store was shut down".into());
            } else {
                // The log thread is writing or starting a new segment file. Wait for it.
                self.poke(&mut state);
                state = self.await_progress(state);
            }
        }
        if self.is_always {
            gate.awaited = end;
        } else if state.journal.held_bytes() > HELD_BYTES {
            // Unsynced bytes stay in memory, so force a sync at the limit, whatever the fsync policy is.
            state.journal.request_sync();
            self.poke(&mut state);
            gate.awaited = end;
        }
        self.wake_if_due(&mut state);
        gate
    }
}

/// Appends the entry that `push` encodes. `bytes` is an upper bound on its size.
fn append_entry(
    journal: &mut Journal,
    now: Now,
    scopes: Scopes<'_>,
    bytes: usize,
    push: impl FnOnce(&mut BytesMut),
) {
    let Some((member, changed)) = scopes else {
        return append_counted(journal, now, bytes, push);
    };
    let mut entry = BytesMut::with_capacity(bytes);
    push(&mut entry);
    member.feed(changed, |note| {
        append_noted(journal, now, note, &entry);
        entry.freeze()
    });
}

fn append_noted(journal: &mut Journal, now: Now, note: &Note, entry: &[u8]) {
    journal.append_note(now.monotonic, time_of_frame(now), note);
    append_counted(journal, now, entry.len(), |out| {
        out.extend_from_slice(entry);
    });
}

fn append_counted(journal: &mut Journal, now: Now, bytes: usize, push: impl FnOnce(&mut BytesMut)) {
    journal.count_entry();
    journal.reserve(bytes);
    journal.append(now.monotonic, time_of_frame(now), push);
}
