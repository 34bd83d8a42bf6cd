//! Installs a snapshot from the primary. It is loaded into a second keyspace, swapped in atomically and written to disk
//! before the stream resumes.
//!
//! Reads are refused while the snapshot arrives. The old keys stay until the new ones are complete, or need their memory
//! (`unloading`). On disk they stay until the new ones are durable (`visibility`).

use super::dataset::Integrity;
use super::disk_room::{self, Arrived};
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::durability::{ReceivedSnapshot, SaveKind};
use crate::store::Replacement;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{SnapshotReader, changes_libraries};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entry, Requests};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;

/// The stages of installing a snapshot.
#[derive(Debug)]
pub(super) enum Install {
    Loading(IncomingKeys),
    /// The snapshot is loaded into separate keyspaces. It is installed once reads have stopped.
    Complete(Position, IncomingKeys),
    /// The snapshot has replaced the keys, and must be written to disk.
    InPlace(Position),
    Writing(Position),
}

/// Reads a snapshot while it arrives.
#[derive(Debug, Default)]
pub(crate) struct IncomingKeys {
    reader: SnapshotReader,
    copy: ReceivedSnapshot,
    arrived: Arrived,
    libraries: Vec<RequestBuffer>,
    /// The old keys must leave memory before more of the snapshot is read.
    lacks_memory: bool,
    /// The key count from the snapshot's last entry.
    keys: Option<u64>,
    fault: Option<String>,
}

impl IncomingKeys {
    /// Decodes a chunk, and passes its effects to `apply`. An error is kept for `verify` to report.
    pub(crate) fn take(&mut self, chunk: &[u8], stores: u16, mut apply: impl FnMut(&Requests<'_>)) {
        if self.fault.is_some() {
            return;
        }
        self.arrived.add(chunk.len());
        self.reader.leave_blocks_to(stores);
        let read = self.reader.take(chunk, |entry| {
            match entry {
                Entry::Effects(requests) => {
                    requests.for_each(|args| {
                        if changes_libraries(args) {
                            self.libraries.push(RequestBuffer::from_args(args));
                        }
                    });
                    self.copy.push(requests);
                    apply(requests);
                }
                Entry::SnapshotBegin(_) | Entry::Reached(_) => {}
                Entry::SnapshotEnd { keys } => self.keys = Some(*keys),
                Entry::Part(..)
                | Entry::Piece(_)
                | Entry::Dropped { .. }
                | Entry::Skipped { .. }
                | Entry::Position(_)
                | Entry::EarlierRunsSettled => return Err("it has an unexpected entry type".into()),
            }
            Ok(())
        });
        self.fault = read.err();
        // The primary has another shard count, so its compressed blocks had to be unpacked here. Write a new snapshot instead of saving
        // this one: it will be smaller, and load on all cores.
        if self.reader.has_expanded() {
            self.copy.give_up();
        }
    }

    fn lack_of_room(&mut self, env: &Env) -> Option<String> {
        self.arrived.lack_of_room(env, self.copy.queued_bytes())
    }

    /// Checks the snapshot after its last chunk. `loaded` is the number of keys that the stores loaded, or the command that failed.
    fn verify(&mut self, loaded: Result<u64, String>) -> Result<(), String> {
        self.fault.take().map_or(Ok(()), Err)?;
        let found = loaded.map_err(|request| format!("cannot apply the command {request}"))?;
        if self.reader.is_whole() && self.keys == Some(found) {
            Ok(())
        } else {
            Err(format!("it is incomplete after {found} keys"))
        }
    }
}

/// Puts `new` in the place of the keys of store `id`, whose latch the caller must hold.
pub(super) fn replace_keys(cx: &mut Context<'_>, id: ShardId, new: Keyspace) {
    let store = cx.stores.get(id);
    store.prepare_for_flush(cx.env.now());
    let old = std::mem::replace(&mut store.keyspace, new);
    store.loaded_keys = store.keyspace.len();
    store.keyspace.set_expiry_mode(ExpiryMode::Hide);
    store.adopt_injection(cx.env);
    cx.stores.free_keyspace(old);
    cx.clients.configure_store(cx.env, cx.stores, id);
    cx.clients.note_replaced(cx.env, cx.stores, id, |_| true);
}

impl Replication {
    /// Prepares to receive a new snapshot, and discards any earlier one. The caller must hold the latches of all stores.
    pub(crate) fn begin_install(&mut self, cx: &mut Context<'_>) {
        if let Some(copy) = self.received_snapshot() {
            copy.discard(cx.log);
        }
        self.install = Some(Box::new(Install::Loading(IncomingKeys::default())));
        self.shared.sync_memory.begin(cx);
        self.node.begin_sync();
    }

    /// Whether the snapshot arrives faster than it is written to disk, or than the old keys can make room for it.
    pub(super) fn is_install_congested(&self) -> bool {
        matches!(self.install.as_deref(), Some(Install::Loading(incoming))
            if incoming.lacks_memory || (self.reads.allows_replacement() && incoming.copy.is_congested()))
    }

    fn received_snapshot(&mut self) -> Option<&mut ReceivedSnapshot> {
        match self.install.as_deref_mut()? {
            Install::Loading(incoming) | Install::Complete(_, incoming) => Some(&mut incoming.copy),
            Install::InPlace(_) | Install::Writing(_) => None,
        }
    }

    /// Writes what has arrived of the snapshot to disk.
    pub(crate) fn write_received(&mut self, cx: &mut Context<'_>) {
        if let Some(Install::Loading(incoming)) = self.install.as_deref_mut() {
            let is_freeing = self.integrity.is_unloaded() && cx.stores.lazy_free().pending() > 0;
            incoming.lacks_memory = is_freeing || self.shared.sync_memory.is_short(cx.env);
        }
        if self.reads.allows_replacement()
            && let Some(copy) = self.received_snapshot()
        {
            copy.write(cx.env, cx.log);
        }
        if let Some(Install::Loading(incoming)) = self.install.as_deref_mut()
            && incoming.arrived.is_look_due()
            && let Some(reason) = incoming.lack_of_room(cx.env)
        {
            self.decline_snapshot(cx, reason);
        }
    }

    /// Ends the full sync for lack of room on the disk. The sink then has the install aborted.
    fn decline_snapshot(&mut self, cx: &mut Context<'_>, reason: String) {
        let until = cx.env.now().monotonic + disk_room::RETRY_AFTER;
        if let Some(sink) = self.sink_mut() {
            sink.decline_snapshot(until);
        }
        self.links.declined_until = Some(until);
        cx.log.make_room();
        if cx.env.logs_refusal(&reason) {
            tracing::error!("{reason}");
        }
        self.links.error = Some(reason);
    }

    /// Keeps the sink from connecting while its snapshot would be declined again, since each attempt interrupts reads.
    pub(super) fn wait_for_disk_room(&mut self, env: &Env) {
        let declined_until = self.links.declined_until.take();
        let until = env.now().monotonic + disk_room::RETRY_AFTER;
        // A sink with another deadline has been given another primary.
        if let Some(sink) = self.sink_mut()
            && sink.deadline() == declined_until
            && Arrived::default().lack_of_room(env, None).is_some()
        {
            sink.postpone(until);
            self.links.declined_until = Some(until);
        }
    }

    pub(crate) fn is_loading_snapshot(&self) -> bool {
        matches!(self.install.as_deref(), Some(Install::Loading(_)))
    }

    /// Lends out the decoder of the arriving snapshot, so that the caller can use it without borrowing `self`. Pass an empty placeholder
    /// as `other` to take the decoder, and call again to put it back. Returns false if no snapshot is arriving.
    pub(crate) fn swap_incoming(&mut self, other: &mut IncomingKeys) -> bool {
        let Some(Install::Loading(incoming)) = self.install.as_deref_mut() else {
            return false;
        };
        std::mem::swap(incoming, other);
        true
    }

    /// Drops an incomplete snapshot. The old keys are served again if they are in memory and consistent. The caller must hold the latches of
    /// all stores.
    pub(crate) fn abort_install(&mut self, cx: &mut Context<'_>) {
        cx.stores.drop_replacements(cx.env, Replacement::FullSync);
        if let Some(copy) = self.received_snapshot() {
            copy.discard(cx.log);
        }
        self.install = None;
        self.postpone_rollback(cx.env);
        self.end_sync();
    }

    fn end_sync(&mut self) {
        if !self.integrity.is_partially_synced() {
            self.node.end_sync();
        }
    }

    /// Refuses reads of a partially synced state until a full sync replaces it.
    pub(super) fn hide_partial_sync(&mut self) {
        self.integrity.note_partial_sync();
        self.node.begin_sync();
    }

    /// Verifies a fully received snapshot. `loaded` is the result of applying it. The caller must hold the latches of all stores.
    pub(crate) fn end_install(
        &mut self,
        cx: &mut Context<'_>,
        position: Position,
        loaded: Result<u64, String>,
    ) {
        let mut incoming = IncomingKeys::default();
        if !self.swap_incoming(&mut incoming) {
            return;
        }
        match incoming.verify(loaded) {
            Ok(()) if let Some(reason) = incoming.lack_of_room(cx.env) => {
                incoming.copy.discard(cx.log);
                self.decline_snapshot(cx, reason);
                self.abort_install(cx);
            }
            Ok(()) => self.install = Some(Box::new(Install::Complete(position, incoming))),
            Err(fault) => {
                incoming.copy.discard(cx.log);
                tracing::error!(
                    "The primary's snapshot cannot be used, and is requested again: {fault}"
                );
                if let Some(sink) = self.sink_mut() {
                    sink.refuse_snapshot(cx.env.now().monotonic);
                }
                cx.env.emit(NodeEvent::SnapshotRejected(&fault));
                self.abort_install(cx);
            }
        }
    }

    /// Whether a complete snapshot may take the place of the keys.
    pub(crate) fn is_install_due(&self) -> bool {
        self.reads.allows_replacement()
            && matches!(self.install.as_deref(), Some(Install::Complete(..)))
    }

    /// Replaces the keys with the complete snapshot. The caller must hold the latches of all stores. `changes` is their total change
    /// count.
    pub(crate) fn install(&mut self, cx: &mut Context<'_>, changes: u64) {
        let Some(Install::Complete(position, mut incoming)) =
            self.install.take().map(|install| *install)
        else {
            unreachable!("the install is due");
        };
        self.note_replacement(cx, &position);
        if self.integrity.is_unloaded() {
            self.integrity = Integrity::PartiallySynced { has_diverged: true };
        }
        // Entries that are still pending because the log was failing apply to the old keys, so they are dropped.
        self.pending.clear();
        let (mut keys, mut data_bytes) = (0, 0);
        for id in cx.env.all_shards() {
            let new = cx.stores.get(id).replacement(Replacement::FullSync).take();
            let new = *new.expect("every store has loaded");
            keys += new.len() as u64;
            data_bytes += new.used_bytes() as u64;
            replace_keys(cx, id, new);
        }
        let is_copied = incoming.copy.complete(cx.env, cx.log, keys, data_bytes);
        self.install = Some(Box::new(if is_copied {
            cx.log.note_saving(cx.env, SaveKind::Rewrite, changes);
            Install::Writing(position)
        } else {
            cx.log.abandon_saving();
            Install::InPlace(position)
        }));
        tracing::info!(
            keys,
            saved_as_received = is_copied,
            "The primary's snapshot is loaded"
        );
        cx.scripts.replace_libraries(&incoming.libraries);
        cx.env.emit(NodeEvent::SnapshotInstalled);
        cx.clients.invalidate_all_caches(cx.env);
    }

    /// Whether the caller must now save the installed keys to disk. If so, the state advances to `Install::Writing`.
    pub(crate) fn poll_installed(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(install) = self.install.as_deref_mut()
            && let Install::InPlace(position) = install
            && cx.log.may_save_full_sync(cx.env)
        {
            *install = Install::Writing(position.clone());
            return true;
        }
        false
    }

    /// Called when the writing of a snapshot file has ended, successfully if `is_adopted`. If it saved the keys of a full sync,
    /// replication resumes on success, and the save is retried on failure.
    pub(crate) fn install_written(&mut self, env: &Env, is_adopted: bool) {
        let Some(Install::Writing(position)) = self.install.as_deref() else {
            return;
        };
        let position = position.clone();
        if !is_adopted {
            self.install = Some(Box::new(Install::InPlace(position)));
            return;
        }
        self.install = None;
        self.source.adopt(position.history, position.offset, true);
        self.note_copy(env.elects());
        self.integrity = Integrity::Intact;
        if let Some(sink) = self.sink_mut() {
            // Report the snapshot as installed, but not yet as durable. It is usable after a crash only together with its replication
            // position, which is logged later, before reads resume.
            sink.installed(env.now().monotonic);
        }
        self.restart_marks(position.offset);
        self.end_sync();
    }
}
