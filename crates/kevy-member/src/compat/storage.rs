//! A member's files: `scopes.meta`, replaced as a whole, and `unreplicated-<number>.resp`. One operation runs at a time.

use bytes::Bytes;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask};
use kevy_proto::scope::{SCOPE_MEMORY_FILE, ScopeState};
use kevy_proto::time::{Instant, UnixMillis};
use std::collections::VecDeque;
use std::time::Duration;

/// After an operation has failed it is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Storage {
    /// The newest version of `scopes.meta` that is not durable. It goes before everything else.
    state: Option<(u64, Bytes)>,
    /// Operations on other files, each until it has succeeded. A follower waits for its own, but for a cut, so there are six for each scope at most.
    queue: VecDeque<(String, DiskAction)>,
    /// How many of those were asked for, and how many are done.
    asked: u64,
    done: u64,
    under_way: Option<Operation>,
    rests_until: Option<Instant>,
    last_file_number: i64,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    State(u64),
    Queued,
}

impl Storage {
    pub(crate) fn persist(&mut self, version: u64, state: &ScopeState) {
        self.state = Some((version, state.encode().into()));
    }

    /// A name for another file of unreplicated keys.
    pub(crate) fn new_file(&mut self, now: UnixMillis) -> String {
        self.last_file_number = now.0.max(self.last_file_number + 1);
        format!("unreplicated-{}.resp", self.last_file_number)
    }

    /// Writes and syncs. Returns a number for [`Storage::is_done`].
    pub(crate) fn write(&mut self, file: &str, offset: u64, bytes: Bytes) -> u64 {
        self.ask(
            file,
            [DiskAction::Write { offset, bytes }, DiskAction::Sync],
        )
    }

    /// Takes back what was written from `length` on. An empty file is removed.
    pub(crate) fn cut(&mut self, file: &str, length: u64) {
        // Operations come in pairs, and a pair is repeated if either fails.
        let actions = if length == 0 {
            [DiskAction::Remove, DiskAction::Remove]
        } else {
            [DiskAction::Cut { length }, DiskAction::Sync]
        };
        self.ask(file, actions);
    }

    fn ask(&mut self, file: &str, actions: [DiskAction; 2]) -> u64 {
        for action in actions {
            self.queue.push_back((file.to_owned(), action));
            self.asked += 1;
        }
        self.asked
    }

    pub(crate) fn is_done(&self, number: u64) -> bool {
        number <= self.done
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.rests_until
    }

    pub(crate) fn poll(&mut self, now: Instant) -> Option<DiskOperation> {
        self.rests_until.take_if(|until| *until <= now);
        if self.under_way.is_some() || self.rests_until.is_some() {
            return None;
        }
        let (operation, (file, action)) = match &self.state {
            Some((version, bytes)) => (
                Operation::State(*version),
                (
                    SCOPE_MEMORY_FILE.to_owned(),
                    DiskAction::Replace(bytes.clone()),
                ),
            ),
            // A write stays in the queue until its sync has succeeded.
            None => (
                Operation::Queued,
                self.queue.get(self.done as usize % 2)?.clone(),
            ),
        };
        self.under_way = Some(operation);
        Some(DiskOperation {
            task: DiskTask::Scopes,
            file: file.into(),
            action,
        })
    }

    /// Returns the version of `scopes.meta` that has become durable.
    pub(crate) fn handle_done(&mut self, result: &DiskResult, now: Instant) -> Option<u64> {
        match (self.under_way.take()?, result) {
            (Operation::State(version), Ok(_)) => {
                self.state.take_if(|(newest, _)| *newest == version);
                return Some(version);
            }
            (Operation::Queued, Ok(_)) => {
                self.done += 1;
                if self.done.is_multiple_of(2) {
                    self.queue.drain(..2);
                }
                return None;
            }
            (Operation::State(_), Err(fault)) => tracing::error!(
                "{SCOPE_MEMORY_FILE} cannot be written, so no scope can change its writer: {fault}. Check the disk and its free space"
            ),
            (Operation::Queued, Err(fault)) => {
                tracing::error!(
                    "{} cannot be written, so a resync has to wait: {fault}. Check the disk and its free space",
                    self.queue[0].0
                );
                // After a failed sync nobody knows what the file holds: write again.
                self.done -= self.done % 2;
            }
        }
        self.rests_until = Some(now + TRY_AGAIN_AFTER);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::election::NodeId;
    use kevy_proto::scope::ScopeMemory;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn failure() -> DiskResult {
        Err(std::io::Error::other("broken").into())
    }

    #[test]
    fn a_write_whose_sync_failed_is_repeated() {
        let mut storage = Storage::default();
        let number = storage.write("file", 0, Bytes::from_static(b"keys"));
        for (second, synced) in [(0, failure()), (1, Ok(Bytes::new()))] {
            assert!(!storage.is_done(number));
            let write = storage.poll(at(second)).unwrap();
            assert!(matches!(write.action, DiskAction::Write { offset: 0, .. }));
            assert!(storage.poll(at(second)).is_none(), "one at a time");
            storage.handle_done(&Ok(Bytes::new()), at(second));
            assert_eq!(storage.poll(at(second)).unwrap().action, DiskAction::Sync);
            storage.handle_done(&synced, at(second));
            assert!(storage.poll(at(second)).is_none());
        }
        assert!(storage.is_done(number));
    }

    #[test]
    fn only_the_newest_state_is_written_again() {
        let mut storage = Storage::default();
        let state = ScopeState {
            memory: ScopeMemory::empty(NodeId::new("a").unwrap()),
            prefixes: 0,
            copies: Vec::new(),
        };
        storage.persist(1, &state);
        assert!(storage.poll(at(0)).is_some());
        storage.persist(2, &state);
        assert_eq!(storage.handle_done(&failure(), at(0)), None);
        assert_eq!(storage.deadline(), Some(at(1)));
        assert!(storage.poll(at(1)).is_some());
        assert_eq!(storage.handle_done(&Ok(Bytes::new()), at(1)), Some(2));
        assert!(storage.poll(at(1)).is_none());
    }
}
