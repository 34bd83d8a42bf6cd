//! A member's operations on files, which run one at a time.

use super::Member;
use crate::Durability;
use crate::group::placement::Intent;
use kevy_log::{DiskOperation, DiskResult, DiskTask, Journal, SmallFile, SmallFileEvent};
use kevy_proto::domain::{
    Ballot, CHANGES_FILE, ChangeTime, MAX_CHANGES_BYTES, MAX_STATE_BYTES, State,
};
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use kevy_proto::slotted;
use kevy_proto::time::Instant;

#[derive(Debug)]
pub(super) struct Files {
    state_file: SmallFile,
    /// The state that `scopes.meta` holds, or that will be written to it next.
    wanted: Option<State>,
    writing: Option<State>,
    changes_file: SmallFile,
    /// The version of the libraries and definitions that was last looked at, and their times.
    change_times: (u64, Vec<ChangeTime>),
    /// The sync of the log after which those times are written to `changes.meta`.
    changes_flush: Option<u64>,
    under_way: Option<Operation>,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Identity,
    Changes,
    State,
    Storage,
    Backlog,
}

impl Files {
    pub(super) fn new() -> Self {
        let mut state_file = SmallFile::default();
        state_file.read(SCOPE_MEMORY_FILE, slotted::most_bytes(MAX_STATE_BYTES));
        let mut changes_file = SmallFile::default();
        changes_file.read(CHANGES_FILE, MAX_CHANGES_BYTES);
        Self {
            state_file,
            changes_file,
            change_times: (0, Vec::new()),
            changes_flush: None,
            wanted: None,
            writing: None,
            under_way: None,
        }
    }
}

impl Member {
    /// Writes `scopes.meta` if the state has changed.
    pub(super) fn save(&mut self) {
        let cx = &self.cx;
        let ballots = self.scopes.iter().map(|scope| {
            let domain = cx.domain(scope.index);
            // Storing a new term tells the others that this member's position is final, so wait until writes of the old term have ended.
            let is_sealed = domain.is_term_durable() || !scope.is_closing(cx);
            let ballot = domain.unsaved().filter(|_| is_sealed).or(domain.durable());
            ballot
                .cloned()
                .unwrap_or_else(|| Ballot::lost(cx.stem(scope.index)))
        });
        let stems = |is_listed: fn(&Intent) -> bool| {
            let listed = self.scopes.iter().filter(|scope| is_listed(&scope.intent));
            listed.map(|scope| cx.stem(scope.index).clone()).collect()
        };
        let state = State {
            node: cx.own(),
            origin: self.directory.origin,
            ballots: ballots.collect(),
            wanted_back: stems(|intent| intent.wants_back),
            misplaced: stems(|intent| intent.misplaced.is_some()),
            saved: cx.storage.saved().to_vec(),
        };
        // If the directory belongs to another member, keep that member's `scopes.meta` until there is a term or vote to store.
        let may_replace =
            !self.directory.is_adopting || state.ballots.iter().any(|ballot| !ballot.is_lost());
        // Write one version at a time, so that an older term or vote never overwrites a newer one.
        if may_replace && self.files.writing.is_none() && self.files.wanted.as_ref() != Some(&state)
        {
            self.files
                .state_file
                .overwrite(SCOPE_MEMORY_FILE, state.encode());
            self.files.wanted = Some(state);
        }
    }

    /// Writes `changes.meta` if a library or a definition has changed. The log is synced first, so that the file is never ahead of it.
    pub(super) fn save_change_times(&mut self) {
        // A server's libraries must be known first, or their stored times would be dropped.
        let has_libraries = self.sharing.libraries.is_some() || self.keep_alives.is_none();
        if !(self.is_running() && has_libraries) {
            return;
        }
        let version = self.shared_version();
        if version != self.files.change_times.0 {
            let changes = self.shared_changes();
            let known = changes.iter().filter(|change| change.at > 0);
            let times: Vec<_> = known.map(ChangeTime::of).collect();
            if times != self.files.change_times.1 {
                self.files.changes_flush = Some(self.cx.flushes.request(Durability::Forced));
            }
            self.files.change_times = (version, times);
        }
        let (files, flushes) = (&mut self.files, &self.cx.flushes);
        let is_synced = |flush: &mut u64| flushes.is_done(Durability::Forced, *flush);
        if files.changes_flush.take_if(is_synced).is_some() {
            let text = ChangeTime::encode_all(&files.change_times.1);
            files.changes_file.replace(CHANGES_FILE, text);
        }
    }

    fn recall_change_times(&mut self, file: &[u8]) {
        let times = ChangeTime::decode_all(file);
        if times.is_none() && !file.is_empty() {
            tracing::warn!(
                "{CHANGES_FILE} is damaged, so the other members' function libraries and search indexes replace those that differ here"
            );
        }
        let times = times.unwrap_or_default();
        self.files.change_times.1.clone_from(&times);
        self.cx.feeds.definitions().restore(times);
    }

    /// Whether [`Member::poll_disk`] needs the journal, to read the backlog.
    pub fn wants_journal(&self) -> bool {
        self.files.under_way.is_none() && self.cx.readers.is_due()
    }

    /// The next operation on a file. One runs at a time.
    ///
    /// # Panics
    /// If the file that is wanted changes while another is being written.
    pub fn poll_disk(&mut self, now: Instant, journal: Option<&Journal>) -> Option<DiskOperation> {
        let (cx, files) = (&mut self.cx, &mut self.files);
        if files.under_way.is_some() {
            return None;
        }
        let (kind, operation) =
            if let Some(operation) = cx.identity.poll_disk(DiskTask::Scopes, now) {
                (Operation::Identity, operation)
            } else if cx.feeds.definitions().stored_library_times().is_none() {
                // The member starts to run once `scopes.meta` is read, and must know the times by then.
                (
                    Operation::Changes,
                    files.changes_file.poll(DiskTask::Scopes, now)?,
                )
            } else if let Some(operation) = files.state_file.poll(DiskTask::Scopes, now) {
                assert!(
                    files.writing.is_none() || files.writing == files.wanted,
                    "one version of the state is written at a time"
                );
                files.writing.clone_from(&files.wanted);
                (Operation::State, operation)
            } else if let Some(operation) = files.changes_file.poll(DiskTask::Scopes, now) {
                (Operation::Changes, operation)
            } else if let Some(operation) = cx.storage.poll(now) {
                (Operation::Storage, operation)
            } else {
                (Operation::Backlog, cx.readers.poll(journal?)?)
            };
        files.under_way = Some(kind);
        Some(operation)
    }

    /// Handles the result of the file operation.
    pub fn handle_disk(&mut self, result: &DiskResult, now: Instant) {
        self.set_now(now);
        self.cx.has_news = true;
        match self.files.under_way.take() {
            Some(Operation::Identity) => self.cx.identity.handle_disk(result, now),
            Some(Operation::Changes) => {
                if let Some(SmallFileEvent::Read(bytes)) =
                    self.files.changes_file.handle(result, now)
                {
                    self.recall_change_times(&bytes);
                }
            }
            Some(Operation::Storage) => self.cx.storage.handle(result, now),
            Some(Operation::Backlog) => self.cx.handle_backlog_read(result),
            Some(Operation::State) => match (
                self.files.state_file.handle(result, now),
                (self.files.writing)
                    .take_if(|_| result.is_err() || self.files.state_file.is_idle()),
            ) {
                (Some(SmallFileEvent::Read(bytes)), _) => self.recall(&bytes),
                (Some(_), Some(state)) => {
                    for (index, ballot) in state
                        .ballots
                        .into_iter()
                        .enumerate()
                        .filter(|(_, ballot)| !ballot.is_lost())
                    {
                        self.cx.group.domain_mut(index).0.handle_stored(ballot);
                    }
                }
                _ => {}
            },
            None => {}
        }
    }
}
