//! Yields the effects of a frame's entries, and records what the other entries say about the log.

use super::Loader;
use crate::{LoadFault, LoadReason};
use kevy_proto::domain::Copies;
use kevy_proto::log::{Entry, EntryFault, FileKind, Frame, Item, Requests};
use kevy_proto::time::UnixMillis;

impl Loader {
    /// Lets each shard decompress its own keys: if the snapshot was written with `stores` shards, its blocks are yielded still
    /// compressed. [`route`](crate::routing::route) then finds each block's shard, and [`replay`](crate::replay()) decompresses it.
    pub fn leave_blocks_to(&mut self, stores: u16) {
        self.stores = stores;
    }

    /// The replication state of each scope, as recorded in the loaded files.
    pub fn copies(&self) -> Option<&Copies> {
        self.notes.copies.as_ref()
    }

    /// Loads `frame`, whose encoded form is `bytes`.
    pub(super) fn load_frame(
        &mut self,
        frame: &Frame<'_>,
        bytes: &[u8],
        kind: FileKind,
        apply: &mut impl FnMut(Requests<'_>),
    ) -> Result<(), LoadFault> {
        let in_log = kind == FileKind::Log;
        if in_log {
            self.index_frame(frame.position);
        }
        if self.at + 1 == self.files.len() {
            self.note_unsynced(frame, bytes);
        }
        self.read_items(frame, |loader, item| match item {
            Item::Entry(entry) => loader.load_entry(frame, &entry, in_log, apply),
            Item::Note(note) => {
                loader.closing_entries = 0;
                loader.notes.take_note(note);
                Ok(())
            }
        })
    }

    /// Calls `take` with each item of `frame`, after joining the entries that span several frames.
    pub(super) fn read_items(
        &mut self,
        frame: &Frame<'_>,
        mut take: impl FnMut(&mut Self, Item<'_>) -> Result<(), EntryFault>,
    ) -> Result<(), LoadFault> {
        let mut joiner = std::mem::take(&mut self.reader.joiner);
        joiner.stores = self.stores;
        let read = joiner.read_items(frame.entries, |item| take(self, item));
        self.reader.joiner = joiner;
        read.map_err(|fault| self.fault(self.reader.offset, LoadReason::Entry(fault)))
    }

    fn load_entry(
        &mut self,
        frame: &Frame<'_>,
        entry: &Entry<'_>,
        in_log: bool,
        apply: &mut impl FnMut(Requests<'_>),
    ) -> Result<(), EntryFault> {
        let is_skipped = in_log && self.recovery.is_skipped(frame, entry)?;
        self.closing_entries = if in_log && matches!(entry, Entry::EarlierRunsSettled) {
            self.closing_entries.saturating_add(1)
        } else {
            0
        };
        self.index_entry(entry, in_log, is_skipped);
        if in_log && matches!(entry, Entry::Effects(_) | Entry::Part(..)) {
            self.notes.count_entry();
            let time = UnixMillis(frame.time().cast_signed());
            self.first_write.get_or_insert((frame.position, time));
        }
        match entry {
            Entry::Position(position) if !is_skipped => {
                self.counting.restart(position);
            }
            Entry::Effects(requests) => {
                self.counting.count(in_log, is_skipped, false);
                if !is_skipped {
                    apply(*requests);
                }
            }
            Entry::Part(part, requests) => {
                let is_dropped = self.recovery.is_dropped(self.run, part.id);
                self.counting.count(in_log, is_skipped, is_dropped);
                if !is_skipped && !is_dropped {
                    apply(*requests);
                }
            }
            Entry::SnapshotEnd { keys } => self.reader.keys = Some(*keys),
            Entry::Position(_)
            | Entry::Reached(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::EarlierRunsSettled
            | Entry::SnapshotBegin(_)
            | Entry::Piece(_) => {}
        }
        Ok(())
    }
}
