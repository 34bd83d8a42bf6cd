//! From the shards that a call holds into the log, and on to the kernel.
//!
//! While one caller writes, the others leave their effects in the lanes, and the next one writes all of these with one system call.
//! A call keeps its shards until its effects are in the log. So the commits in the lanes never share a shard, and may be logged in
//! any order: a whole call fits into the lane of its first shard, without pins or barriers.

use super::{Gate, HELD_BYTES, Log, State, time_of_frame};
use crate::held::Held;
use crate::writer::Writer;
use bytes::BytesMut;
use kevy_proto::time::Now;
use std::sync::MutexGuard;

/// From this length on the effects of a call are not copied through a lane.
const LONG_BYTES: usize = 64 * 1024;

impl Log {
    /// Logs what was done under the locks in one entry, which `writer` gets too. Returns what the call has to wait for.
    pub(crate) fn append(&self, held: &mut Held<'_>, writer: Option<&Writer>) -> Gate {
        let (bytes, now) = (held.effect_bytes(), held.now);
        if bytes == 0 {
            return self.gate_without_effects(held);
        }
        let mut state = if let Some(writer) = writer {
            // Readers of the stream are promised an entry for each call, which the lanes would merge.
            let entry = held.entry();
            let state = self.append_alone(now, entry.len(), |out| out.extend_from_slice(&entry));
            writer.append_logged(entry, state.journal.end());
            state
        } else if bytes >= LONG_BYTES {
            self.append_alone(now, held.entry_bytes(), |out| held.push_entry(out))
        } else {
            self.append_through_lane(held)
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

    fn append_alone(
        &self,
        now: Now,
        bytes: usize,
        push: impl FnOnce(&mut BytesMut),
    ) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.journal.reserve(bytes);
        state
            .journal
            .append(now.monotonic, time_of_frame(now), push);
        state
    }

    fn append_through_lane(&self, held: &mut Held<'_>) -> MutexGuard<'_, State> {
        let now = held.now;
        let (lane, staged) = held.stage();
        let (epoch, _) = self.lanes.commit(lane, (staged, 0), |open| open, |()| {});
        let mut state = self.lock();
        let State {
            journal, closed, ..
        } = &mut *state;
        if closed.epoch() < epoch {
            let is_collected = self.lanes.collect(closed, |(), _| {});
            assert!(
                is_collected && closed.epoch() == epoch,
                "nothing pins an epoch"
            );
            journal.append(now.monotonic, time_of_frame(now), |out| {
                closed.push_entry(out);
            });
            closed.clear();
        }
        state
    }

    /// Writes what was appended. Under `Always` the worker does, for all callers that share a sync.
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
                // The worker is writing, or begins a new segment.
                self.poke(&mut state);
                state = self.await_progress(state);
            }
        }
        if self.is_always {
            gate.awaited = end;
        } else if state.journal.held_bytes() > HELD_BYTES {
            // Unsynced bytes stay in memory, so their limit holds under any policy.
            state.journal.request_sync();
            self.poke(&mut state);
            gate.awaited = end;
        }
        self.wake_if_due(&mut state);
        gate
    }
}
