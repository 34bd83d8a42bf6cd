//! A snapshot from the primary: built beside the keys, put in their place at once, written to disk, and only then gone on from.
//!
//! While it comes, nobody reads: a replica that is to be replaced is nobody's state. The old keys stay until the new ones are
//! complete. On disk they stay until the new ones are durable (`visibility`).

use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::store::Replacement;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{SnapshotReader, changes_libraries};
use kevy_proto::log::{Entry, Requests};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;

/// A snapshot that comes, or takes its place.
#[derive(Debug)]
pub(super) enum Install {
    Loading(IncomingKeys),
    /// All of it is in the stores' replacements, with these function libraries. Readers have to know that nothing is shown.
    Complete(Position, Vec<RequestBuffer>),
    /// It is in place, and to be written.
    InPlace(Position),
    Writing(Position),
}

/// Reads a snapshot while it arrives.
#[derive(Debug, Default)]
pub(crate) struct IncomingKeys {
    reader: SnapshotReader,
    libraries: Vec<RequestBuffer>,
    /// The key count in its last entry.
    keys: Option<u64>,
    fault: Option<String>,
}

impl IncomingKeys {
    /// Hands the effects in the next chunk to `apply`. A fault is reported at the end.
    pub(crate) fn take(&mut self, chunk: &[u8], stores: u16, mut apply: impl FnMut(&Requests<'_>)) {
        if self.fault.is_some() {
            return;
        }
        self.reader.leave_blocks_to(stores);
        let read = self.reader.take(chunk, |entry| {
            match entry {
                Entry::Effects(requests) => {
                    requests.for_each(|args| {
                        if changes_libraries(args) {
                            self.libraries.push(RequestBuffer::from_args(args));
                        }
                    });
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
    }

    /// The last chunk has arrived, and the stores have `loaded` so many keys, or could not apply a request. Returns the libraries.
    fn finish(self, loaded: Result<u64, String>) -> Result<Vec<RequestBuffer>, String> {
        self.fault.map_or(Ok(()), Err)?;
        let found = loaded.map_err(|request| format!("cannot apply the command {request}"))?;
        if self.reader.is_whole() && self.keys == Some(found) {
            Ok(self.libraries)
        } else {
            Err(format!("it is incomplete after {found} keys"))
        }
    }
}

impl Replication {
    /// A snapshot begins.
    pub(crate) fn begin_install(&mut self) {
        self.install = Some(Box::new(Install::Loading(IncomingKeys::default())));
        self.node.begin_sync();
    }

    pub(crate) fn is_loading_snapshot(&self) -> bool {
        matches!(self.install.as_deref(), Some(Install::Loading(_)))
    }

    /// Exchanges the reader of the snapshot, so that its keys can be loaded into all stores. False if none is arriving.
    pub(crate) fn swap_incoming(&mut self, other: &mut IncomingKeys) -> bool {
        let Some(Install::Loading(incoming)) = self.install.as_deref_mut() else {
            return false;
        };
        std::mem::swap(incoming, other);
        true
    }

    /// It will not be completed: what is here stays, and is shown again if it may be. All stores are latched.
    pub(crate) fn abort_install(&mut self, cx: &mut Context<'_>) {
        cx.stores.drop_replacements(cx.env, Replacement::FullSync);
        self.install = None;
        self.end_sync();
    }

    fn end_sync(&mut self) {
        if !self.is_partially_synced {
            self.node.end_sync();
        }
    }

    /// Nobody sees what is here before it is replaced as a whole.
    pub(super) fn hide_partial_sync(&mut self) {
        self.is_partially_synced = true;
        self.node.begin_sync();
    }

    /// All of it has come, and `loaded` is what the stores have made of it. They are latched.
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
        match incoming.finish(loaded) {
            Ok(libraries) => self.install = Some(Box::new(Install::Complete(position, libraries))),
            Err(fault) => {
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
        self.is_hidden_everywhere && matches!(self.install.as_deref(), Some(Install::Complete(..)))
    }

    /// Does that. All stores are latched.
    pub(crate) fn install(&mut self, cx: &mut Context<'_>) {
        let Some(Install::Complete(position, libraries)) = self.install.take().map(|of| *of) else {
            unreachable!("the install is due");
        };
        self.note_replacement(cx, &position);
        self.install = Some(Box::new(Install::InPlace(position)));
        // What has waited because the log could not be written is of the old keys.
        self.pending.clear();
        cx.log.abandon_saving();
        let mut keys = 0;
        for id in cx.env.all_shards() {
            let store = cx.stores.get(id);
            let new = store.replacement(Replacement::FullSync).take();
            store.prepare_for_flush(cx.env.now());
            let old = std::mem::replace(&mut store.keyspace, *new.expect("every store has loaded"));
            store.loaded_keys = store.keyspace.len();
            keys += store.keyspace.len();
            store.keyspace.set_expiry_mode(ExpiryMode::Hide);
            store.adopt_injection(cx.env);
            cx.stores.free_keyspace(old);
            cx.clients.configure_store(cx.env, cx.stores, id);
            cx.clients.note_replaced(cx.env, cx.stores, id, |_| true);
        }
        tracing::info!(keys, "The primary's snapshot is loaded");
        cx.scripts.replace_libraries(&libraries);
        cx.env.emit(NodeEvent::SnapshotInstalled);
        cx.clients.invalidate_all_caches(cx.env);
    }

    /// Whether the keys that were put in place are to be written now. They then count as being written.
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

    /// A snapshot file was adopted, or failed: if it was of the new state, the stream goes on, or it is written once more.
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
        (self.is_partially_synced, self.is_diverged) = (false, false);
        if let Some(sink) = self.sink_mut() {
            // It is durable once its position is, which is written when the state is shown.
            sink.installed(env.now().monotonic);
        }
        self.restart_marks(position.offset);
        self.end_sync();
    }
}
