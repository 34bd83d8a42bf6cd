//! A snapshot from the primary: built beside the keys, put in their place at once, written to disk, and only then gone on from.
//!
//! While it comes, nobody reads: a replica that is to be replaced is nobody's state. The old keys stay until the new ones are
//! complete. On disk they stay until all shards are consistent again (`visibility`).

use super::{NodeMessage, Replication};
use crate::durability::SaveKind;
use crate::events::NodeEvent;
use crate::exec::Waiting;
use crate::log::{SnapshotReader, changes_libraries};
use crate::shard::Shard;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::{ExpiryMode, Partition};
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

impl Shard {
    /// A snapshot begins.
    pub(super) fn begin_install(&mut self) {
        let partition = Partition {
            index: self.id.0,
            count: self.shards(),
        };
        let seed = self.rng.next_u64();
        let mut keyspace = Keyspace::with_partition(seed, partition);
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let share = self.share();
        if let Some(replication) = &mut self.replication {
            replication.install = Some(Box::new(Install {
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
        }
        self.tell_node(NodeMessage::Syncing);
    }

    /// More of it.
    pub(super) fn take_chunk(&mut self, chunk: &[u8]) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(install) = &mut replication.install else {
            return;
        };
        let mut reader = std::mem::take(&mut install.reader);
        let now = self.now;
        let read = reader.take(chunk, |entry| install.take(entry, now));
        install.reader = reader;
        if install.fault.is_none() {
            install.fault = read.err();
        }
    }

    /// It will not be completed: what is here stays, and is shown again if it may be.
    pub(super) fn abort_install(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        replication.install = None;
        if !replication.is_mixture {
            self.tell_node(NodeMessage::SyncEnded);
        }
    }

    /// Nobody sees what is here before it is replaced as a whole.
    pub(super) fn hide_mixture(&mut self) {
        if let Some(replication) = &mut self.replication {
            replication.is_mixture = true;
        }
        self.tell_node(NodeMessage::Syncing);
    }

    /// All of it has come.
    pub(super) fn end_install(&mut self, position: Position) {
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(install) = &mut replication.install else {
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
                shard = self.id.0,
                "the primary's snapshot cannot be used: {fault}"
            );
            if let Some(sink) = replication.sink_mut() {
                sink.refuse_snapshot(now);
            }
            self.emit(NodeEvent::SnapshotRejected(&fault));
            self.abort_install();
        }
    }

    /// Takes the next step to put a complete snapshot in place.
    pub(super) fn go_on_installing(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let is_hidden = replication.is_hidden_everywhere;
        let Some(install) = &mut replication.install else {
            return;
        };
        match &install.step {
            Step::Complete(position) if is_hidden => {
                install.step = Step::Queued(position.clone());
                self.claim(Waiting::Install);
            }
            Step::InPlace(_) => self.write_installed(),
            Step::Loading | Step::Complete(_) | Step::Queued(_) | Step::Writing(_) => {}
        }
    }

    /// Nobody has locks: the new keys take the place of the old ones.
    pub(crate) fn install_granted(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(install) = &mut replication.install else {
            return;
        };
        let Step::Queued(position) = &install.step else {
            return;
        };
        install.step = Step::InPlace(position.clone());
        let store = self.latches.get(self.id);
        store.prepare_for_flush(self.now);
        std::mem::swap(&mut store.keyspace, &mut install.keyspace);
        // What waited because the log could not be written, or for locks, is of the old keys.
        replication.pending.clear();
        // The old keys may be many: their memory is given back here, once, while nobody is served.
        install.keyspace = Keyspace::with_partition(0, Partition { index: 0, count: 1 });
        tracing::info!(
            shard = self.id.0,
            keys = store.keyspace.len(),
            "the primary's snapshot is in place"
        );
        let libraries = std::mem::take(&mut install.libraries);
        self.replace_libraries(&libraries);
        self.emit(NodeEvent::SnapshotInstalled);
        self.abandon_saving();
        self.restore_expiry_mode();
        self.configure_store(self.id);
        self.note_emptied(self.id);
        self.invalidate_all_caches();
        self.write_installed();
    }

    /// Begins to write the new state, once files can be written.
    fn write_installed(&mut self) {
        let Some(durability) = &self.durability else {
            return;
        };
        let journal = &durability.journal;
        if !journal.may_begin_snapshot() || !journal.allows_full_sync_snapshot(self.now.monotonic) {
            return;
        }
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(install) = &mut replication.install else {
            return;
        };
        if let Step::InPlace(position) = &install.step {
            install.step = Step::Writing(position.clone());
            // It is known only together with those of the other shards: when the state is shown.
            self.begin_saving(SaveKind::Rewrite, Some(&Position::doubtful()));
        }
    }

    /// A snapshot file was adopted, or failed: if it was of the new state, the stream goes on, or it is written once more.
    pub(crate) fn install_written(&mut self, is_adopted: bool) {
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(mut install) = replication.install.take() else {
            return;
        };
        let Step::Writing(position) = install.step.clone() else {
            replication.install = Some(install);
            return;
        };
        if !is_adopted {
            install.step = Step::InPlace(position);
            replication.install = Some(install);
            return;
        }
        let Position { history, offset } = position.clone();
        let tip = history.tip().map(|tip| tip.id);
        replication.source.adopt(history, offset, true);
        replication.is_mixture = false;
        replication.is_diverged = false;
        if let Some(sink) = replication.sink_mut() {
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

impl Replication {
    /// Whether a snapshot of the primary comes, or takes its place.
    pub(crate) fn is_installing(&self) -> bool {
        self.install.is_some()
    }
}
