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
use kevy_log::{SnapshotReader, changes_libraries};
use kevy_proto::log::{Entry, SurveyedRun};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_replicate::{Contained, OwnRequests, Share, TransactionKey};

/// A snapshot that comes, or takes its place.
#[derive(Debug)]
pub(super) struct Install {
    /// What has come so far.
    keyspace: Keyspace,
    reader: SnapshotReader,
    /// Which of its keys are this shard's, if it is of all.
    share: Option<Share>,
    /// What it says of transactions.
    run: SurveyedRun,
    others: Vec<(kevy_proto::ids::ShardId, u64)>,
    /// Libraries of functions that come with it.
    libraries: Vec<RequestBuffer>,
    /// How many keys it said it has, at its end.
    keys: Option<u64>,
    fault: Option<String>,
    step: Step,
}

#[derive(Clone, Debug)]
enum Step {
    /// It comes.
    Loading,
    /// It is complete: readers have to know that nothing is shown.
    Complete(Position),
    /// A place in the queue of locks was taken.
    Queued(Position),
    /// It is in place, and to be written.
    InPlace(Position),
    /// It is being written.
    Writing(Position),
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
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let share = share(env);
        self.install = Some(Box::new(Install {
            keyspace,
            reader: SnapshotReader::default(),
            share,
            run: SurveyedRun::default(),
            others: Vec::new(),
            libraries: Vec::new(),
            keys: None,
            fault: None,
            step: Step::Loading,
        }));
        self.tell_node(NodeMessage::Syncing);
    }

    /// More of it.
    pub(super) fn take_chunk(&mut self, env: &Env, chunk: &[u8]) {
        let Some(install) = &mut self.install else {
            return;
        };
        let mut reader = std::mem::take(&mut install.reader);
        let now = env.now();
        let read = reader.take(chunk, |entry| install.take(entry, now));
        install.reader = reader;
        if install.fault.is_none() {
            install.fault = read.err();
        }
    }

    /// It will not be completed: what is here stays, and is shown again if it may be.
    pub(super) fn abort_install(&mut self) {
        self.install = None;
        if !self.is_mixture {
            self.tell_node(NodeMessage::SyncEnded);
        }
    }

    /// Nobody sees what is here before it is replaced as a whole.
    pub(super) fn hide_mixture(&mut self) {
        self.is_mixture = true;
        self.tell_node(NodeMessage::Syncing);
    }

    /// All of it has come.
    pub(super) fn end_install(&mut self, env: &Env, position: Position) {
        let now = env.now().monotonic;
        let Some(install) = &mut self.install else {
            return;
        };
        install.step = Step::Complete(position);
        let keys = install.keyspace.len() as u64;
        // Of a stream that tells of all keys only a share is here.
        let is_all = install.keys == Some(keys);
        let is_share = install.share.is_some() && install.keys >= Some(keys);
        let is_whole = install.reader.is_whole() && (is_all || is_share);
        if !is_whole && install.fault.is_none() {
            install.fault = Some(format!("it is incomplete after {keys} keys"));
        }
        if let Some(fault) = install.fault.clone() {
            tracing::error!(
                shard = env.id().0,
                "the primary's snapshot cannot be used: {fault}"
            );
            if let Some(sink) = self.sink_mut() {
                sink.refuse_snapshot(now);
            }
            env.emit(NodeEvent::SnapshotRejected(&fault));
            self.abort_install();
        }
    }

    /// Takes the next step to put a complete snapshot in place.
    pub(crate) fn go_on_installing(&mut self, cx: &mut Context<'_>) {
        let is_hidden = self.is_hidden_everywhere;
        let Some(install) = &mut self.install else {
            return;
        };
        match &install.step {
            Step::Complete(position) if is_hidden => {
                install.step = Step::Queued(position.clone());
                self.events.push(Event::Claim(Waiting::Install));
            }
            Step::InPlace(_) => self.write_installed(cx),
            Step::Loading | Step::Complete(_) | Step::Queued(_) | Step::Writing(_) => {}
        }
    }

    /// Nobody has locks: the new keys take the place of the old ones.
    pub(crate) fn install_granted(&mut self, cx: &mut Context<'_>) {
        let Some(install) = &mut self.install else {
            return;
        };
        let Step::Queued(position) = &install.step else {
            return;
        };
        install.step = Step::InPlace(position.clone());
        let store = cx.stores.own();
        store.prepare_for_flush(cx.env.now());
        std::mem::swap(&mut store.keyspace, &mut install.keyspace);
        // What waited because the log could not be written, or for locks, is of the old keys.
        self.pending.clear();
        // The old keys may be many: their memory is given back here, once, while nobody is served.
        install.keyspace = Keyspace::with_partition(0, Partition { index: 0, count: 1 });
        tracing::info!(
            shard = cx.env.id().0,
            keys = store.keyspace.len(),
            "the primary's snapshot is in place"
        );
        let libraries = std::mem::take(&mut install.libraries);
        cx.scripts.replace_libraries(&libraries);
        cx.env.emit(NodeEvent::SnapshotInstalled);
        cx.log.abandon_saving();
        cx.stores.own().keyspace.set_expiry_mode(ExpiryMode::Hide);
        cx.clients.configure_store(cx.env, cx.stores, cx.env.id());
        cx.clients.note_emptied(cx.stores, cx.env.id());
        cx.clients.invalidate_all_caches(cx.env);
        self.write_installed(cx);
    }

    /// Begins to write the new state, once files can be written.
    fn write_installed(&mut self, cx: &mut Context<'_>) {
        if let Some(install) = &mut self.install
            && let Step::InPlace(position) = &install.step
            && cx.log.may_save_full_sync(cx.env)
        {
            install.step = Step::Writing(position.clone());
            self.events.push(Event::SaveInstalled);
        }
    }

    /// A snapshot file was adopted, or failed: if it was of the new state, the stream goes on, or it is written once more.
    pub(crate) fn install_written(&mut self, env: &Env, is_adopted: bool) {
        let now = env.now().monotonic;
        let Some(mut install) = self.install.take() else {
            return;
        };
        let Step::Writing(position) = install.step.clone() else {
            self.install = Some(install);
            return;
        };
        if !is_adopted {
            install.step = Step::InPlace(position);
            self.install = Some(install);
            return;
        }
        let Position { history, offset } = position.clone();
        let tip = history.tip().map(|tip| tip.id);
        self.source.adopt(history, offset, true);
        self.is_mixture = false;
        self.is_diverged = false;
        if let Some(sink) = self.sink_mut() {
            // It is durable once its position is, which is written when the state is shown.
            sink.installed(now);
        }
        self.restart_marks(offset);
        let contained = contained(&install, &position);
        self.tell_node(NodeMessage::Contained(contained, tip));
        self.tell_node(NodeMessage::Position(position));
        self.tell_node(NodeMessage::SyncEnded);
    }
}

/// What the snapshot says of transactions, by their names in its branch.
fn contained(install: &Install, position: &Position) -> Contained {
    if let Some(share) = install.share {
        return share.contained(position);
    }
    let Some(tip) = position.history.tip() else {
        return Contained::default();
    };
    let settled = install.run.settled_below.iter();
    let open = install.run.open.iter();
    Contained {
        settled_below: settled
            .map(|(shard, below)| (tip.id, *shard, *below))
            .collect(),
        parts: open
            .map(|(id, participants)| {
                let key = TransactionKey {
                    history: tip.id,
                    id: *id,
                };
                (key, participants.clone())
            })
            .collect(),
        others: install.others.clone(),
    }
}

impl Install {
    fn take(&mut self, entry: &Entry<'_>, now: kevy_proto::time::Now) -> Result<(), String> {
        match entry {
            Entry::Effects(requests) => {
                let own = self.share.map(|share| share.own(requests));
                let requests = own.as_ref().map_or(*requests, OwnRequests::requests);
                requests.for_each(|args| {
                    if changes_libraries(args) {
                        self.libraries.push(RequestBuffer::from_args(args));
                    }
                });
                kevy_log::replay(&mut self.keyspace, now, &requests)
                    .map_err(|request| format!("it holds {request}, which cannot be carried out"))
            }
            Entry::SnapshotBegin(runs) => {
                self.run = runs.first().cloned().unwrap_or_default();
                Ok(())
            }
            Entry::Reached(others) => {
                self.others.clone_from(others);
                Ok(())
            }
            Entry::SnapshotEnd { keys } => {
                self.keys = Some(*keys);
                Ok(())
            }
            Entry::Part(..)
            | Entry::Piece(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::Position(_)
            | Entry::EarlierRunsSettled => Err("it holds what no snapshot holds".into()),
        }
    }
}
