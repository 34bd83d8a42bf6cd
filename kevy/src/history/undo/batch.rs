//! One attempt to write a batch of keys.
//!
//! The keys that get their old values are watched first. Then the log is read to its end, which shows each write from before the `WATCH`.
//! A later write makes the transaction fail, and the batch is tried again. So no write that was made since the mistake is overwritten
//! unseen. A key that is merged is not watched, since it may be written all the time.

use super::merge::Step;
use super::moves::Key;
use super::target::Action;
use super::transaction::{Pipeline, Request, reads_of_value, request, save, scripts};
use super::writing::{Mode, PATIENCE, Writing};
use crate::endpoint::{Refusal, unexpected};
use crate::history::Outcome;
use kevy_proto::resp::Reply;
use std::time::{Duration, Instant};

const LAG_POLL: Duration = Duration::from_millis(2);

/// Some groups of keys in one scope.
#[derive(Clone, Copy)]
pub(super) struct Batch<'a, 'k> {
    pub(super) mode: Mode<'a>,
    pub(super) scope: usize,
    pub(super) groups: &'a [&'k [Key]],
    /// Each group needs no more memory afterwards than it does now, so a full server may be told to take it.
    pub(super) frees_memory: bool,
}

pub(super) enum Attempt {
    Done,
    /// A key was written meanwhile, so nothing has changed.
    Aborted,
    /// Steps of merges have run, and the log must show whether they need more.
    Merged,
}

/// What a transaction does to one key.
struct Write<'k> {
    key: &'k Key,
    change: Change,
    requests: Vec<Request>,
    /// The key's value is saved first.
    is_saved: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Restore,
    /// The key had no old value.
    Remove,
    /// The old value has expired since, so the key is removed.
    Expire,
    Merge,
}

/// The groups that need no further memory, and the others.
type ByGrowth<'k> = (Vec<&'k [Key]>, Vec<&'k [Key]>);

impl Writing<'_> {
    /// Watches the keys that are to be restored if the mode is guarded, and reads the log until it has all earlier writes of the batch.
    fn catch_up(&mut self, batch: Batch<'_, '_>) -> Outcome<()> {
        let (keys, mut pipeline) = (
            self.remaining(batch.mode, batch.groups),
            Pipeline::default(),
        );
        for keys in keys.chunk_by(|(one, _), (next, _)| one.0 == next.0) {
            let is_watched = |action| batch.mode == Mode::Guarded && action == Action::Restore;
            // The reply to a read waits until the earlier writes of its keys are in the log.
            let requests = [&b"WATCH"[..], b"EXISTS"].map(|name| {
                let named = keys
                    .iter()
                    .filter(|(_, action)| name == b"EXISTS" || is_watched(*action));
                request(
                    &[name]
                        .into_iter()
                        .chain(named.map(|(key, _)| &*key.1))
                        .collect::<Vec<_>>(),
                )
            });
            pipeline.push(
                keys[0].0.0,
                requests
                    .into_iter()
                    .filter(|words| words.len() > 1)
                    .collect(),
            );
        }
        let writer = self.writers.of(batch.scope)?;
        pipeline.run(&mut writer.client)?;
        let (mark, began) = (writer.mark()?, Instant::now());
        loop {
            let origin = mark
                .needs_info()
                .then(|| self.history.remote.info())
                .transpose()?;
            self.history.read(&mut self.targets)?;
            if mark.is_reached(origin.as_ref(), self.history.tail.state())
                || self.remaining(batch.mode, batch.groups).is_empty()
            {
                return Ok(());
            } else if began.elapsed() > PATIENCE {
                return Err(format!("{} does not follow their writer, so its history cannot show whether they were written again. Use the writer's history, or --replace", self.flags.server).into());
            }
            std::thread::sleep(LAG_POLL);
        }
    }

    /// Tries to write a batch. `has_failed` says that an earlier attempt may have done so without a reply.
    pub(super) fn attempt(&mut self, batch: Batch<'_, '_>, has_failed: bool) -> Outcome<Attempt> {
        if self.remaining(batch.mode, batch.groups).is_empty() {
            return Ok(Attempt::Done);
        } else if batch.mode == Mode::Guarded {
            self.catch_up(batch)?;
        } else if batch.mode == Mode::Replace && has_failed {
            // The log only spares the keys from being saved and written twice, so a history that lags is no obstacle.
            _ = self.catch_up(batch);
        }
        self.fail_large_values(batch)?;
        self.clock = self
            .flags
            .clock(&mut self.writers.of(batch.scope)?.client)?;
        let keys = self.remaining(batch.mode, batch.groups).into_iter();
        let writes: Vec<_> = keys
            .filter_map(|(key, action)| match action {
                Action::Merge => self.prepare_merge(batch, key),
                Action::Restore | Action::Stay | Action::Hold | Action::Nothing => {
                    Some(self.prepare_restore(batch, key))
                }
            })
            .collect();
        self.execute(batch, writes)
    }

    fn fail_large_values(&mut self, batch: Batch<'_, '_>) -> Outcome<()> {
        let limit = self.writers.of(batch.scope)?.longest_value_bytes;
        // The server itself refuses a copy that is too large.
        for group in batch
            .groups
            .iter()
            .filter(|_| !matches!(batch.mode, Mode::Copy(_)))
        {
            let keys = self.remaining(batch.mode, &[group]).into_iter();
            let mut restored = keys.filter(|(_, action)| *action == Action::Restore);
            if restored.any(|(key, _)| {
                self.targets
                    .get(key)
                    .old
                    .as_ref()
                    .is_some_and(|old| old.len_bytes() > limit)
            }) {
                self.fail(batch.mode, &[group], "their values are larger than proto-max-bulk-len. Raise that and client-query-buffer-limit");
            }
        }
        Ok(())
    }

    fn prepare_restore<'k>(&mut self, batch: Batch<'_, '_>, key: &'k Key) -> Write<'k> {
        let (target, name) = (self.targets.get(key), batch.mode.name_of(&key.1));
        let is_copy = matches!(batch.mode, Mode::Copy(_));
        let (change, requests) = match target.old.as_ref().map(|old| old.revive(self.clock)) {
            Some(Some(value)) => {
                let deadline = value.deadline.to_string();
                let words = [
                    b"RESTORE",
                    &name[..],
                    deadline.as_bytes(),
                    &value.payload,
                    b"ABSTTL",
                    b"REPLACE",
                ];
                let words = request(&words[..words.len() - usize::from(is_copy)]);
                if batch.frees_memory {
                    (
                        Change::Restore,
                        scripts(&name, "", &[Step::always(words)], true),
                    )
                } else {
                    (Change::Restore, vec![words])
                }
            }
            Some(None) if is_copy => (Change::Expire, Vec::new()),
            Some(None) => (Change::Expire, vec![request(&[b"DEL", &name])]),
            None => (Change::Remove, vec![request(&[b"DEL", &name])]),
        };
        // Without the guard, a key that the log has as absent may have been written just now.
        let is_saved = batch.mode == Mode::Replace || (!is_copy && target.may_exist);
        Write {
            key,
            change,
            requests,
            is_saved,
        }
    }

    /// Returns `None` and finishes the key if its merge needs no further step.
    fn prepare_merge<'k>(&mut self, batch: Batch<'_, '_>, key: &'k Key) -> Option<Write<'k>> {
        let (plan, kind) = self.targets.plan_merge(key, self.clock);
        let target = self.targets.get(key);
        if plan.steps.is_empty() {
            target.finish();
            self.tally.merged += u64::from(target.is_sent);
            if !plan.conflicts.is_empty() {
                self.tally.conflicts.insert(key.clone(), plan.conflicts);
            }
            return None;
        }
        Some(Write {
            key,
            change: Change::Merge,
            requests: scripts(&key.1, kind, &plan.steps, batch.frees_memory || !plan.adds),
            is_saved: plan.replaces && !target.is_sent,
        })
    }

    fn execute(&mut self, batch: Batch<'_, '_>, mut writes: Vec<Write<'_>>) -> Outcome<Attempt> {
        let client = &mut self.writers.of(batch.scope)?.client;
        // The values are saved before the transaction, whose reply may get lost.
        let mut reads = Pipeline::default();
        let places: Vec<_> = (writes.iter())
            .map(|it| {
                if it.is_saved {
                    reads.push(it.key.0, reads_of_value(it.key))
                } else {
                    0..0
                }
            })
            .collect();
        let before = reads.run(client)?;
        for (write, place) in writes.iter().zip(&places) {
            save(&mut self.saved, write.key, &before[place.clone()]);
        }
        self.saved.sync()?;

        let (mut transaction, mut ranges) = (Pipeline::default(), Vec::new());
        for write in &mut writes {
            // Nothing keeps a key that is not watched from changing after it was saved, so it is read again.
            let again = (batch.mode == Mode::Replace)
                .then(|| transaction.push(write.key.0, reads_of_value(write.key)));
            ranges.push((
                again,
                transaction.push(write.key.0, std::mem::take(&mut write.requests)),
            ));
        }
        let outcome = transaction.run_atomically(client);
        let is_refused = outcome.as_ref().map_or_else(
            |error| Refusal::code_of(&**error).is_some(),
            Option::is_none,
        );
        if is_refused {
            self.saved.take_back()?;
        } else {
            self.saved.keep();
            writes
                .iter()
                .for_each(|write| self.targets.get(write.key).is_sent = true);
        }
        let Some(replies) = outcome? else {
            return Ok(Attempt::Aborted);
        };
        let reply = |range| replies.get(range).ok_or("the reply to EXEC is too short");
        for ((write, (again, range)), place) in writes.iter().zip(ranges).zip(places) {
            if let Some(again) = again
                .map(reply)
                .transpose()?
                .filter(|again| **again != before[place])
            {
                save(&mut self.saved, write.key, again);
            }
            self.note_replies(batch.mode, write, reply(range)?);
        }
        self.saved.sync()?;
        self.saved.keep();
        let has_merged = writes.iter().any(|write| write.change == Change::Merge);
        Ok(if has_merged {
            Attempt::Merged
        } else {
            Attempt::Done
        })
    }

    fn note_replies(&mut self, mode: Mode<'_>, write: &Write<'_>, replies: &[Reply]) {
        if let Some(Reply::Error(text)) = replies.iter().find(|it| matches!(it, Reply::Error(_))) {
            let error = unexpected(text);
            if Refusal::code_of(&error) == Some("BUSYKEY") {
                self.tally.taken += 1;
            } else {
                self.fail_key(mode, write.key, &error.to_string());
            }
            return;
        }
        self.tally.expired += u64::from(write.change == Change::Expire);
        match (mode, write.change) {
            (_, Change::Merge) => return,
            (Mode::Copy(_), change) => {
                return self.tally.copied += u64::from(change == Change::Restore);
            }
            (_, Change::Restore) => self.tally.restored += 1,
            (_, Change::Remove | Change::Expire) => {
                self.tally.removed += u64::from(replies == [Reply::Integer(1)]);
            }
        }
        self.targets.get(write.key).finish();
    }

    /// Divides the groups of a batch by whether they would take more memory than they do now.
    pub(super) fn split_by_growth<'k>(&mut self, batch: Batch<'_, 'k>) -> Outcome<ByGrowth<'k>> {
        let (mut pipeline, mut groups) = (Pipeline::default(), Vec::new());
        for group in batch.groups {
            let (mut needed_bytes, mut places) = (0_usize, Vec::new());
            for (key, action) in self.remaining(batch.mode, &[group]) {
                let old_bytes = self
                    .targets
                    .get(key)
                    .old
                    .as_ref()
                    .map_or(0, |old| old.memory_bytes);
                if action == Action::Restore {
                    places.push(
                        pipeline
                            .push(key.0, vec![request(&[b"MEMORY", b"USAGE", &key.1])])
                            .start,
                    );
                    needed_bytes = needed_bytes.saturating_add(old_bytes);
                } else if self.targets.plan_merge(key, self.clock).0.adds {
                    needed_bytes = usize::MAX;
                }
            }
            groups.push((*group, needed_bytes, places));
        }
        let replies = pipeline.run(&mut self.writers.of(batch.scope)?.client)?;
        let (mut shrinking, mut growing) = ByGrowth::default();
        for (group, needed_bytes, places) in groups {
            let used = |at: usize| {
                if let Reply::Integer(bytes) = replies[at] {
                    bytes as usize
                } else {
                    0
                }
            };
            let is_shrinking = needed_bytes <= places.into_iter().map(used).sum();
            if is_shrinking {
                &mut shrinking
            } else {
                &mut growing
            }
            .push(group);
        }
        Ok((shrinking, growing))
    }
}
