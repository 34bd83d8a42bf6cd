//! Writes the old values to the servers, a batch of keys at a time, and tries again after a failure.

use super::batch::{Attempt, Batch};
use super::moves::Key;
use super::old_value::{Clock, OldValue};
use super::saved::Saved;
use super::target::{Action, Fate};
use super::targets::Targets;
use super::transaction::{Pipeline, request};
use super::writers::Writers;
use super::{History, Undo};
use crate::endpoint::{Refusal, unexpected};
use crate::history::Outcome;
use crate::history::change::Word;
use kevy_proto::resp::Reply;
use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::time::{Duration, Instant};

/// The size of a batch, which is one transaction. Other clients wait for it, and it waits for a sync of the log.
const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 1024 * 1024;
/// How long a writer may be absent, or the origin may lag behind it. That outlasts a failover.
pub(super) const PATIENCE: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(1);
/// How often a batch may send steps of its merges. Each round only corrects what the application has written during the one before.
const MOST_ROUNDS: u32 = 20;
/// The codes of the refusals that last until the operator acts.
const LASTING: [&str; 3] = ["OOM", "MISCONF", "ERR"];

/// How keys are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode<'a> {
    /// Only if they were not written again, or else by a merge.
    Guarded,
    Replace,
    /// Under this prefix, if no key has that name.
    Copy(&'a [u8]),
}

/// What a run has done.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) restored: u64,
    pub(super) removed: u64,
    pub(super) merged: u64,
    pub(super) copied: u64,
    /// The copies that were not made, because a key of that name exists.
    pub(super) taken: u64,
    /// The keys whose old value has expired since.
    pub(super) expired: u64,
    pub(super) definitions: u64,
    /// The elements of merged keys that keep a later value.
    pub(super) conflicts: BTreeMap<Key, Vec<bytes::Bytes>>,
    /// The names of what could not be written, by reason.
    pub(super) failures: BTreeMap<String, Vec<String>>,
}

pub(super) struct Writing<'a> {
    pub(super) flags: &'a Undo,
    pub(super) history: History<'a>,
    pub(super) targets: Targets<'a>,
    pub(super) writers: Writers<'a>,
    pub(super) saved: Saved,
    pub(super) tally: Tally,
    /// The time that a writer has told last.
    pub(super) clock: Clock,
}

impl Mode<'_> {
    pub(super) fn name_of(self, key: &[u8]) -> Vec<u8> {
        match self {
            Self::Copy(prefix) => [prefix, key].concat(),
            Self::Guarded | Self::Replace => key.to_vec(),
        }
    }
}

fn is_full(error: &(dyn Error + 'static)) -> bool {
    Refusal::code_of(error) == Some("OOM")
}

impl Writing<'_> {
    /// Calls `attempt` until it succeeds, or has failed for too long. It is told whether it has failed before. The connections are made
    /// anew after each failure.
    fn persist<T>(
        &mut self,
        scope: usize,
        mut attempt: impl FnMut(&mut Self, bool) -> Outcome<T>,
    ) -> Outcome<T> {
        let mut failed_at = None;
        loop {
            let error = match attempt(self, failed_at.is_some()) {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            self.writers.forget(scope);
            self.history.reconnect();
            let is_lasting = Refusal::code_of(&*error).is_some_and(|code| LASTING.contains(&code));
            if failed_at.get_or_insert_with(Instant::now).elapsed() > PATIENCE || is_lasting {
                return Err(error);
            }
            std::thread::sleep(RETRY_AFTER);
        }
    }

    /// Returns the definitions that stay as they are, because they were changed again.
    pub(super) fn write_definitions(&mut self) -> Outcome<Vec<String>> {
        self.history.read(&mut self.targets)?;
        let Some(definitions) = self.targets.definitions.take() else {
            return Ok(Vec::new());
        };
        let (reversals, left) = definitions.reverse(self.flags.replace);
        for reversal in reversals {
            for (name, replaced) in &reversal.replaced {
                self.saved.push(
                    None,
                    name.to_string().as_bytes(),
                    &replaced.args().iter().collect::<Vec<_>>(),
                );
            }
            self.saved.sync()?;
            self.saved.keep();
            let outcome = self.persist(0, |writing, _| {
                let mut pipeline = Pipeline::default();
                let requests = reversal
                    .requests
                    .iter()
                    .map(|it| request(&it.args().iter().collect::<Vec<_>>()));
                pipeline.push(0, requests.collect());
                let replies = pipeline
                    .run_atomically(&mut writing.writers.of(0)?.client)?
                    .unwrap_or_default();
                // A removal fails only if an attempt whose reply was lost has made it.
                let error = replies
                    .iter()
                    .skip(reversal.removals)
                    .find(|it| matches!(it, Reply::Error(_)));
                match error {
                    Some(Reply::Error(text)) => Err(unexpected(text).into()),
                    _ => Ok(()),
                }
            });
            match outcome {
                Ok(()) => self.tally.definitions += reversal.names.len() as u64,
                Err(error) => (self.tally.failures.entry(error.to_string()).or_default())
                    .extend(reversal.names.iter().map(ToString::to_string)),
            }
        }
        Ok(left.iter().map(ToString::to_string).collect())
    }

    /// The keys of these groups that are still to be written.
    pub(super) fn remaining<'k>(
        &mut self,
        mode: Mode<'_>,
        groups: &[&'k [Key]],
    ) -> Vec<(&'k Key, Action)> {
        if let Mode::Copy(_) = mode {
            return groups
                .iter()
                .map(|group| (&group[0], Action::Restore))
                .collect();
        }
        let actions = groups.iter().flat_map(|group| {
            self.targets
                .actions(group, mode == Mode::Replace, self.clock)
        });
        actions
            .filter(|(_, action)| matches!(action, Action::Restore | Action::Merge))
            .collect()
    }

    /// Writes all groups, and those again that were held back by a key which the application has deleted meanwhile.
    pub(super) fn write_all(&mut self, mode: Mode<'_>, groups: &[Vec<Key>]) -> Outcome<()> {
        let groups: Vec<_> = groups.iter().map(Vec::as_slice).collect();
        for _ in 0..MOST_ROUNDS {
            self.write_keys(mode, groups.iter().copied())?;
            self.writers.sync()?;
            // The rest of the log also has the last evictions. Nothing depends on it, so a failure does not matter.
            _ = self.history.read(&mut self.targets);
            if self.remaining(mode, &groups).is_empty() {
                return Ok(());
            }
        }
        self.fail(
            mode,
            &groups,
            "keys that they were moved to are written and deleted all the time",
        );
        Ok(())
    }

    /// Writes the keys of `groups`. A scope whose writer fails does not keep the others from being written.
    pub(super) fn write_keys<'k>(
        &mut self,
        mode: Mode<'_>,
        groups: impl Iterator<Item = &'k [Key]>,
    ) -> Outcome<()> {
        let mut queues: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        for group in groups {
            let keys = self.remaining(mode, &[group]);
            let Some(((database, first), _)) = keys.first() else {
                continue;
            };
            // A file that cannot be created is reported before anything is written.
            if !matches!(mode, Mode::Copy(_))
                && keys
                    .iter()
                    .any(|(key, _)| mode == Mode::Replace || self.targets.get(key).may_exist)
            {
                self.saved.open()?;
            }
            // Removals come first and in batches of their own, since a full server takes nothing else.
            let restores = keys
                .iter()
                .any(|(key, _)| self.targets.get(key).old.is_some());
            let scope = self.writers.scope_of(&mode.name_of(first));
            queues
                .entry((restores, scope, *database))
                .or_default()
                .push_back(group);
        }
        let (mut broken, mut growing) = (BTreeMap::new(), Vec::new());
        for ((_, scope, _), queue) in queues {
            growing.push((
                scope,
                self.write_queue(mode, scope, queue, &mut broken, true),
            ));
        }
        // The other writes may have made room for those that a full server has refused.
        for (scope, queue) in growing {
            self.write_queue(mode, scope, queue, &mut broken, false);
        }
        Ok(())
    }

    /// Writes groups of one scope. If the server is full and `may_postpone` is set, returns those that need memory. `broken` has the
    /// scopes whose writers have failed, with the reason.
    fn write_queue<'k>(
        &mut self,
        mode: Mode<'_>,
        scope: usize,
        mut queue: VecDeque<&'k [Key]>,
        broken: &mut BTreeMap<usize, String>,
        may_postpone: bool,
    ) -> VecDeque<&'k [Key]> {
        let (mut postponed, mut most_groups, mut told_at) =
            (VecDeque::new(), BATCH_KEYS, Instant::now());
        while !queue.is_empty() {
            let mut bytes = 0;
            let fitting = queue.iter().take(most_groups).take_while(|group| {
                for key in **group {
                    bytes += key.1.len()
                        + self
                            .targets
                            .get(key)
                            .old
                            .as_ref()
                            .map_or(0, OldValue::len_bytes);
                }
                bytes <= BATCH_BYTES
            });
            let count = fitting.count().max(1);
            let batch = Batch {
                mode,
                scope,
                groups: &queue.make_contiguous()[..count],
                frees_memory: false,
            };
            let mut outcome = broken.get(&scope).map_or_else(
                || self.write_batch(batch),
                |error| Err(error.clone().into()),
            );
            if may_postpone
                && !matches!(mode, Mode::Copy(_))
                && outcome.as_ref().is_err_and(|it| is_full(&**it))
            {
                outcome = self.write_shrinking(batch, &mut postponed);
            }
            match outcome {
                Ok(true) => most_groups = BATCH_KEYS.min(2 * most_groups),
                // A smaller batch is less likely to have a key that is written meanwhile.
                Ok(false) => {
                    most_groups = count.div_ceil(2);
                    continue;
                }
                Err(error) => {
                    self.fail(mode, batch.groups, &error.to_string());
                    if !is_full(&*error) {
                        broken.insert(scope, error.to_string());
                    }
                }
            }
            for key in queue.drain(..count).flatten() {
                // The log shows what a transaction has done whose reply was lost.
                let target = self.targets.get(key);
                if target.fate == Fate::Undone && std::mem::take(&mut target.is_sent) {
                    *if target.old.is_some() {
                        &mut self.tally.restored
                    } else {
                        &mut self.tally.removed
                    } += 1;
                }
            }
            if told_at.elapsed() >= TELL_EVERY {
                told_at = Instant::now();
                eprintln!(
                    "undo: writing: {} keys are done",
                    self.tally.restored
                        + self.tally.removed
                        + self.tally.merged
                        + self.tally.copied
                );
            }
        }
        postponed
    }

    /// Writes the groups of a batch that need no further memory, and adds the others to `postponed`.
    fn write_shrinking<'k>(
        &mut self,
        batch: Batch<'_, 'k>,
        postponed: &mut VecDeque<&'k [Key]>,
    ) -> Outcome<bool> {
        let (shrinking, growing) =
            self.persist(batch.scope, |writing, _| writing.split_by_growth(batch))?;
        let is_written = self.write_batch(Batch {
            groups: &shrinking,
            frees_memory: true,
            ..batch
        })?;
        postponed.extend(growing.into_iter().filter(|_| is_written));
        Ok(is_written)
    }

    /// Returns false if a key was written during an attempt, which then has changed nothing.
    fn write_batch(&mut self, batch: Batch<'_, '_>) -> Outcome<bool> {
        for _ in 0..MOST_ROUNDS {
            match self.persist(batch.scope, |writing, has_failed| {
                writing.attempt(batch, has_failed)
            })? {
                Attempt::Done => return Ok(true),
                Attempt::Aborted => return Ok(false),
                Attempt::Merged => {}
            }
        }
        self.fail(
            batch.mode,
            batch.groups,
            "their merges have not come to an end",
        );
        Ok(true)
    }

    /// Gives up the keys of `groups` that are still to be written.
    pub(super) fn fail(&mut self, mode: Mode<'_>, groups: &[&[Key]], reason: &str) {
        for (key, _) in self.remaining(mode, groups) {
            self.fail_key(mode, key, reason);
        }
    }

    pub(super) fn fail_key(&mut self, mode: Mode<'_>, key: &Key, reason: &str) {
        if !matches!(mode, Mode::Copy(_)) {
            self.targets.get(key).finish();
        }
        let name = format!("db{} {}", key.0, Word(&mode.name_of(&key.1)));
        self.tally
            .failures
            .entry(reason.into())
            .or_default()
            .push(name);
    }
}
