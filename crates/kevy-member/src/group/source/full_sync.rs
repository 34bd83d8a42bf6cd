//! A full sync scans the keys while writes continue. Before each step it sends the writes so far, except those to keys that the scan has
//! not reached, which are read later with these writes applied. So the follower's data is exact when the scan ends.
//!
//! A large value is sent in chunks, as it was at one offset. Later records wait until it has been sent.
//!
//! A large `RENAME` is logged in chunks under a temporary *staging* key, which no scan finds. A full sync cancels the
//! stagings in progress, and sends all effects of later ones.
//!
//! `SWAPDB` would move keys past the scan's cursor, so flushes and swaps are logged key by key during a full sync.

use crate::LinkId;
use crate::group::backlog::Gone;
use crate::group::context::{CHUNK_BYTES, Context, frame_bytes};
use crate::keys::{Cursor, Keys, Name, entries_of, push_entry};
use bytes::{Bytes, BytesMut};
use kevy_elect::mark;
use kevy_elect::scope::ScopeIndex;
use kevy_engine::Effects;
use kevy_engine::keyspace::{Transfer, TransferProgress, is_staging_key, key_of_staged_rename};
use kevy_proto::domain::Frame;
use kevy_proto::log::{Requests, is_label, push_effects, push_selected_effects};
use kevy_proto::mutant;

/// The maximum number of attempts to send one key in chunks. A value that keeps being replaced is then sent whole.
const ATTEMPTS: u32 = 3;

#[derive(Debug)]
pub(super) struct FullSync {
    link: LinkId,
    scope: ScopeIndex,
    cursor: Cursor,
    /// Whether the receiver accepts large values in chunks.
    has_pieces: bool,
    has_cancelled_stagings: bool,
    large: LargeKeys,
    keys: u64,
    bytes: u64,
}

/// The large values that the scan has found but not sent yet.
#[derive(Debug, Default)]
struct LargeKeys {
    /// The keys to send. The scan stops at the first large value, so there are several only if they share a position of the scan cursor.
    keys: Vec<Name>,
    /// The transfer of the last of `keys`.
    transfer: Option<Transfer>,
    attempts: u32,
}

impl FullSync {
    pub(super) fn new(link: LinkId, scope: ScopeIndex, has_pieces: bool) -> Self {
        Self {
            link,
            scope,
            cursor: Cursor::default(),
            has_pieces,
            has_cancelled_stagings: false,
            large: LargeKeys::default(),
            keys: 0,
            bytes: 0,
        }
    }

    /// The number of keys and bytes sent so far.
    pub(super) fn copied(&self) -> (u64, u64) {
        (self.keys, self.bytes)
    }

    /// Whether flow control allows another step.
    pub(super) fn has_window(&self, cx: &Context) -> bool {
        cx.has_window(self.link, self.kept_bytes(cx))
    }

    /// A lower bound of the backlog that is kept for the follower. It grows with each chunk sent, so a small
    /// `replication_buffer_size` slows only the start of a sync.
    fn kept_bytes(&self, cx: &Context) -> usize {
        let sent = self.bytes as usize / CHUNK_BYTES * CHUNK_BYTES;
        cx.policy.backlog_bytes.saturating_add(sent)
    }

    /// Cancels the renames that are being logged in chunks. Returns the offset after which log entries must be sent.
    fn begin(&self, cx: &Context, keys: &mut Keys<'_>) -> u64 {
        mutant!(cx.config, KeepStagingsInSync => return cx.copy(self.scope).end());
        keys.cancel_stagings();
        // No key was sent yet, so skip the writes logged so far: the scan will read their results.
        cx.copy(self.scope).end()
    }

    /// Sends the next part of the full sync. The stores must be locked. `sent` is the offset of the last log entry that was sent or
    /// skipped. Returns whether the sync is complete.
    pub(super) fn step(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        sent: &mut u64,
    ) -> Result<bool, Gone> {
        if !std::mem::replace(&mut self.has_cancelled_stagings, true) {
            *sent = self.begin(cx, keys);
        } else if let Some(transfer) = self.large.transfer.take() {
            self.send_piece(cx, keys, transfer, Effects::on());
        } else if !self.send_records(cx, keys, sent)? {
            return Ok(false);
        } else if let Some(key) = self.large.keys.last().cloned() {
            self.begin_large(cx, keys, &key);
        } else if !self.cursor.is_at_end() {
            let most_bytes = frame_bytes(self.kept_bytes(cx));
            let (entries, count) = keys.read(
                &mut self.cursor,
                most_bytes,
                self.has_pieces.then_some(&mut self.large.keys),
            );
            self.keys += count;
            self.send_keys(cx, entries);
        }
        Ok(self.cursor.is_at_end()
            && self.large.keys.is_empty()
            && *sent == cx.copy(self.scope).end())
    }

    /// Sends the new writes to keys that the follower already has. Returns whether the scan may continue.
    fn send_records(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        sent: &mut u64,
    ) -> Result<bool, Gone> {
        // Send these writes with the full flow control window, not the smaller one that paces the key scan. Otherwise they could lag for
        // ever, and the scan, which waits for them, would starve.
        let has_window = |cx: &Context| cx.links.has_window(self.link, usize::MAX);
        while has_window(cx)
            && let records @ [.., (last, _)] = &cx.read_records(self.scope, self.link, *sent)?[..]
        {
            mark!(full_sync_sends_writes_beyond_the_scan_window if !self.has_window(cx));
            let mut entries = BytesMut::new();
            records
                .iter()
                .flat_map(|(_, entry)| entries_of(entry))
                .for_each(|requests| self.select_effects(keys, &requests, &mut entries));
            *sent = last.offset;
            mutant!(cx.config, SkipRecordsInSync => continue);
            cx.links.send(self.link, &Frame::Changes(entries.freeze()));
        }
        Ok(*sent == cx.copy(self.scope).end() && has_window(cx))
    }

    /// Appends to `entries` the writes to keys that were already sent, and to the temporary keys of a large `RENAME`.
    fn select_effects(&self, keys: &mut Keys<'_>, requests: &Requests<'_>, entries: &mut BytesMut) {
        let mut was_sent =
            |key: &Name| self.cursor.has_passed(keys.stores, key) && !self.large.keys.contains(key);
        let mut unused = Effects::on();
        push_selected_effects(entries, requests, |effect| {
            let name =
                Name::of_effect(effect).expect("scoped effects are suspended during a full sync");
            match key_of_staged_rename(effect) {
                _ if is_label(effect) => false,
                // A large `RENAME` moves the value from a temporary key to a name that the scan has not reached. The scan will send it,
                // so the follower only has to delete the temporary key.
                Some(to) if !was_sent(&Name::new(name.database, to)) => {
                    unused.in_database(name.database, |effects| effects.emit(&[b"DEL", &name.key]));
                    false
                }
                Some(_) | None => is_staging_key(&name.key) || was_sent(&name),
            }
        });
        if !unused.is_empty() {
            push_effects(entries, unused.iter());
        }
    }

    fn send_keys(&mut self, cx: &mut Context, entries: BytesMut) {
        self.bytes += entries.len() as u64;
        if !entries.is_empty() {
            cx.links.send(self.link, &Frame::Keys(entries.freeze()));
        }
    }

    /// Starts sending a key that was large when the scan found it: in chunks if possible, and otherwise whole.
    fn begin_large(&mut self, cx: &mut Context, keys: &mut Keys<'_>, name: &Name) {
        let (keyspace, key) = (keys.keyspace_of(name), &*name.key);
        let (mut effects, mut entries) = (name.effects(), BytesMut::new());
        self.large.attempts += 1;
        if self.large.attempts <= ATTEMPTS
            && keyspace.has_pieces(key)
            && let Some(transfer) = keyspace.begin_transfer(key, &mut effects)
        {
            let mut deletion = name.effects();
            deletion.emit(&[b"DEL", key]);
            push_effects(&mut entries, deletion.iter());
            self.send_keys(cx, entries);
            return self.send_piece(cx, keys, transfer, effects);
        }
        if let Some(entry) = keyspace.held(key) {
            push_entry(&mut entries, entry, &mut effects);
            self.keys += 1;
        }
        self.send_keys(cx, entries);
        self.large.pop();
    }

    /// Sends the commands in `effects`, followed by the next chunk of a large value.
    fn send_piece(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        mut transfer: Transfer,
        mut effects: Effects,
    ) {
        let progress = keys
            .keyspace_of(&Name::of_transfer(&transfer))
            .advance_transfer(&mut transfer, &mut effects);
        match progress {
            TransferProgress::Running => transfer.emit_hiding(&mut effects),
            TransferProgress::Complete => {
                mutant!(cx.config, SkipLastPiece => effects.clear());
                transfer.emit_deadline(&mut effects);
                self.keys += 1;
                self.large.pop();
            }
            // The chunked read of the value was invalidated, so the follower must delete the chunks that it has. The key stays in
            // `large.keys`, so its pending writes are skipped, and it is sent again.
            TransferProgress::Lost => effects.in_database(transfer.database(), |effects| {
                effects.emit(&[b"DEL", transfer.key()]);
            }),
        }
        let mut entries = BytesMut::new();
        push_effects(&mut entries, effects.iter());
        self.bytes += entries.len() as u64;
        cx.links.send(self.link, &Frame::Changes(entries.freeze()));
        if progress == TransferProgress::Running {
            self.large.transfer = Some(transfer);
        } else {
            cx.links.send(self.link, &Frame::Changes(Bytes::new()));
        }
    }
}

impl LargeKeys {
    /// Removes the last key, which has been sent.
    fn pop(&mut self) {
        self.keys.pop();
        self.attempts = 0;
    }
}
