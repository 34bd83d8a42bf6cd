//! A snapshot from the primary: built beside the keys, put in their place at once, written to disk, and only then gone on from.
//!
//! While it comes, nobody reads: a replica that is to be replaced is nobody's state. The old keys stay until the new ones are
//! complete. On disk they stay until all shards are consistent again (`visibility`).

use super::config::share;
use super::events::Event;
use super::node::NodeMessage;
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::store::Waiting;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::{ExpiryMode, Partition};
use kevy_log::{IncomingSnapshot, ReceivedSnapshot};

use kevy_proto::replication::Position;

use kevy_replicate::{Contained, Sink};

/// A snapshot that comes, or takes its place.
#[derive(Debug)]
pub(super) enum Install {
    Loading(IncomingSnapshot),
    Received(ReceivedSnapshot, Position, Step),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Readers have to know that nothing is shown.
    Complete,
    /// A claim on the store is queued.
    Queued,
    /// It is in place, and to be written.
    InPlace,
    Writing,
}

impl Replication {
    /// A snapshot begins.
    pub(super) fn begin_install(&mut self, env: &mut Env) {
        let partition = Partition {
            index: env.id().0,
            count: env.shards(),
        };
        let seed = env.rng().next_u64();
        let mut keyspace = Keyspace::with_partition(seed, partition);
        crate::store::track_access(&mut keyspace, env.settings(), env.eviction());
        self.install = Some(Box::new(Install::Loading(IncomingSnapshot::new(keyspace))));
        self.tell_node(NodeMessage::Syncing);
    }

    /// More of it.
    pub(super) fn take_chunk(&mut self, env: &Env, chunk: &[u8]) {
        if let Some(Install::Loading(incoming)) = self.install.as_deref_mut() {
            let takes_all = share(env).is_none();
            incoming.take(chunk, env.now(), |key| {
                takes_all || env.map().owner_of_key(key) == env.id()
            });
        }
    }

    /// It will not be completed: what is here stays, and is shown again if it may be.
    pub(super) fn abort_install(&mut self, env: &Env) {
        self.install = None;
        self.end_sync(env);
    }

    /// An elected member stays hidden until it leads: its other shards may be anywhere in their fetches.
    fn end_sync(&mut self, env: &Env) {
        if !self.is_partially_synced && !self.fetches_without_cuts(env) {
            self.tell_node(NodeMessage::SyncEnded);
        }
    }

    /// Nobody sees what is here before it is replaced as a whole.
    pub(super) fn hide_partial_sync(&mut self) {
        self.is_partially_synced = true;
        self.tell_node(NodeMessage::Syncing);
    }

    /// All of it has come.
    pub(super) fn end_install(&mut self, env: &Env, position: Position) {
        let is_loading = |install: &mut Box<Install>| matches!(**install, Install::Loading(_));
        let Some(Install::Loading(incoming)) =
            self.install.take_if(is_loading).map(|install| *install)
        else {
            return;
        };
        match incoming.finish() {
            Ok(received) => {
                self.install = Some(Box::new(Install::Received(
                    received,
                    position,
                    Step::Complete,
                )));
            }
            Err(fault) => {
                tracing::error!(
                    shard = env.id().0,
                    "The primary's snapshot cannot be used, and is requested again: {fault}"
                );
                if let Some(sink) = self.sink_mut() {
                    sink.refuse_snapshot(env.now().monotonic);
                }
                env.emit(NodeEvent::SnapshotRejected(&fault));
                self.abort_install(env);
            }
        }
    }

    /// Takes the next step to put a complete snapshot in place.
    pub(crate) fn go_on_installing(&mut self, cx: &mut Context<'_>) {
        match self.install.as_deref_mut() {
            Some(Install::Received(_, _, step @ Step::Complete)) if self.is_hidden_everywhere => {
                *step = Step::Queued;
                self.events.push(Event::Claim(Waiting::Install));
            }
            Some(Install::Received(_, _, step @ Step::InPlace))
                if cx.log.may_save_full_sync(cx.env) =>
            {
                *step = Step::Writing;
                self.events.push(Event::SaveInstalled);
            }
            Some(_) | None => {}
        }
    }

    /// Nobody has locks: the new keys take the place of the old ones.
    pub(crate) fn install_granted(&mut self, cx: &mut Context<'_>) {
        if let Some(Install::Received(_, position, Step::Queued)) = self.install.as_deref() {
            self.note_replacement(cx, position);
        }
        let Some(Install::Received(received, _, step @ Step::Queued)) = self.install.as_deref_mut()
        else {
            return;
        };
        *step = Step::InPlace;
        let store = cx.stores.own();
        store.prepare_for_flush(cx.env.now());
        std::mem::swap(&mut store.keyspace, &mut received.keyspace);
        store.synced_keys = Some(store.keyspace.len());
        // What waited because the log could not be written, or for locks, is of the old keys.
        self.pending.clear();
        let old = std::mem::replace(&mut received.keyspace, Keyspace::new(0));
        cx.stores.free_keyspace(old);
        tracing::info!(
            shard = cx.env.id().0,
            keys = cx.stores.own().keyspace.len(),
            "The primary's snapshot is loaded"
        );
        cx.scripts.replace_libraries(&received.libraries);
        cx.env.emit(NodeEvent::SnapshotInstalled);
        cx.log.abandon_saving();
        cx.stores.own().keyspace.set_expiry_mode(ExpiryMode::Hide);
        cx.clients.configure_store(cx.env, cx.stores, cx.env.id());
        cx.stores.own().adopt_injection(cx.env);
        cx.clients
            .note_replaced(cx.env, cx.stores, cx.env.id(), |_| true);
        cx.clients.invalidate_all_caches(cx.env);
        self.go_on_installing(cx);
    }

    /// A snapshot file was adopted, or failed: if it was of the new state, the stream goes on, or it is written once more.
    pub(crate) fn install_written(&mut self, env: &Env, is_adopted: bool) {
        let now = env.now().monotonic;
        let Some(Install::Received(received, position, step @ Step::Writing)) =
            self.install.as_deref_mut()
        else {
            return;
        };
        if !is_adopted {
            *step = Step::InPlace;
            return;
        }
        let (run, reached, position) = (
            std::mem::take(&mut received.run),
            std::mem::take(&mut received.reached),
            position.clone(),
        );
        self.install = None;
        let Position { history, offset } = position.clone();
        let tip = history.tip().map(|tip| tip.id);
        self.source.adopt(history, offset, true);
        self.is_partially_synced = false;
        self.is_diverged = false;
        if let Some(sink) = self.sink_mut() {
            // It is durable once its position is, which is written when the state is shown.
            sink.installed(now);
        }
        self.restart_marks(offset);
        let contained = match share(env) {
            Some(share) => share.contained(&position),
            None if self.sink().is_some_and(Sink::has_cuts) => Contained::before_cut(),
            None => Contained::of_snapshot(tip, run, reached),
        };
        self.tell_node(NodeMessage::Contained(contained, tip));
        self.tell_node(NodeMessage::Position(position));
        self.end_sync(env);
    }
}
