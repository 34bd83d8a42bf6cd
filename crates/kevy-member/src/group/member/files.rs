//! A member's operations on files, which run one at a time.

use super::Member;
use crate::group::placement::Intent;
use kevy_log::{DiskOperation, DiskResult, DiskTask, Journal, SmallFile, SmallFileEvent};
use kevy_proto::domain::{Ballot, MAX_STATE_BYTES, State};
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use kevy_proto::time::Instant;

#[derive(Debug)]
pub(super) struct Files {
    state_file: SmallFile,
    /// The state that `scopes.meta` holds, or that will be written to it next.
    wanted: Option<State>,
    writing: Option<State>,
    under_way: Option<Operation>,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Identity,
    State,
    Storage,
    Backlog,
}

impl Files {
    pub(super) fn new() -> Self {
        let mut state_file = SmallFile::default();
        state_file.read(SCOPE_MEMORY_FILE, MAX_STATE_BYTES);
        Self {
            state_file,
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
                .replace(SCOPE_MEMORY_FILE, state.encode());
            self.files.wanted = Some(state);
        }
    }

    /// Whether [`Member::poll_disk`] needs the journal, to read the backlog.
    pub fn wants_journal(&self) -> bool {
        self.files.under_way.is_none() && self.cx.readers.is_due()
    }

    /// The next operation on a file. One runs at a time.
    pub fn poll_disk(&mut self, now: Instant, journal: Option<&Journal>) -> Option<DiskOperation> {
        let (cx, files) = (&mut self.cx, &mut self.files);
        if files.under_way.is_some() {
            return None;
        }
        let (kind, operation) =
            if let Some(operation) = cx.identity.poll_disk(DiskTask::Scopes, now) {
                (Operation::Identity, operation)
            } else if let Some(operation) = files.state_file.poll(DiskTask::Scopes, now) {
                assert!(
                    files.writing.is_none(),
                    "one version of the state is written at a time"
                );
                files.writing.clone_from(&files.wanted);
                (Operation::State, operation)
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
            Some(Operation::Storage) => self.cx.storage.handle(result, now),
            Some(Operation::Backlog) => self.cx.handle_backlog_read(result),
            Some(Operation::State) => match (
                self.files.state_file.handle(result, now),
                self.files.writing.take(),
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
