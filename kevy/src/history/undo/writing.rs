//! Writes the old values to the servers, a batch of keys at a time.
//!
//! The keys of a batch are watched first. Then the log is read to its end, which shows each write from before the `WATCH`. A later write
//! makes the transaction fail, and the batch is tried again. So no write that was made since the mistake is overwritten unseen.

use super::old_value::{Clock, OldValue};
use super::saved::Saved;
use super::targets::{Fate, Target, Targets};
use super::writers::Writers;
use super::{History, Undo};
use crate::client::{Server, items};
use crate::endpoint::unexpected;
use crate::history::Outcome;
use crate::history::change::Word;
use kevy_proto::resp::Reply;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The size of a batch, which is one transaction. Other clients wait for it, and it waits for a sync of the log.
const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 1024 * 1024;
/// How long a writer may be absent, or the origin may lag behind it. That outlasts a failover.
const PATIENCE: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_millis(250);
const LAG_POLL: Duration = Duration::from_millis(2);
const TELL_EVERY: Duration = Duration::from_secs(1);

/// How keys are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode<'a> {
    /// Only if they were not written again.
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
    pub(super) copied: u64,
    /// The copies that were not made, because a key of that name exists.
    pub(super) taken: u64,
    /// The keys whose old value has expired since.
    pub(super) expired: u64,
    pub(super) definitions: u64,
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
}

/// Some keys of one database and one scope.
#[derive(Clone, Copy)]
struct Batch<'a> {
    mode: Mode<'a>,
    database: u32,
    scope: usize,
    keys: &'a [Box<[u8]>],
}

/// What a transaction does to one key.
struct Write<'a> {
    key: &'a [u8],
    /// The transaction first reads the key's deadline and value.
    is_saved: bool,
    is_restored: bool,
    has_expired: bool,
}

impl Mode<'_> {
    pub(super) fn applies_to(self, target: &Target) -> bool {
        match self {
            Self::Guarded => target.fate == Fate::Pending,
            Self::Replace => matches!(target.fate, Fate::Pending | Fate::Written),
            Self::Copy(_) => target.fate == Fate::Written && target.old.is_some(),
        }
    }

    pub(super) fn saves(self, target: &Target) -> bool {
        // Without the guard, a key that the log has as absent may have been written just now.
        self == Self::Replace || (self == Self::Guarded && target.may_exist)
    }

    fn name_of(self, key: &[u8]) -> Vec<u8> {
        match self {
            Self::Copy(prefix) => [prefix, key].concat(),
            Self::Guarded | Self::Replace => key.to_vec(),
        }
    }
}

/// Whether another attempt can help. A refusal for lack of memory or of disk space lasts until the operator acts.
fn may_pass(error: &str) -> bool {
    !["replied: OOM", "replied: MISCONF", "replied: ERR"]
        .iter()
        .any(|code| error.contains(code))
}

impl Writing<'_> {
    /// Calls `attempt` until it succeeds, or has failed for too long. The connections are made anew after each failure.
    fn persist<T>(
        &mut self,
        scope: usize,
        mut attempt: impl FnMut(&mut Self) -> Outcome<T>,
    ) -> Result<T, String> {
        let mut failed_at = None;
        loop {
            let error = match attempt(self) {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error.to_string(),
            };
            self.writers.forget(scope);
            self.history.reconnect();
            if failed_at.get_or_insert_with(Instant::now).elapsed() > PATIENCE || !may_pass(&error)
            {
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
        let left = (definitions.differing().into_iter())
            .filter(|(_, is_written)| *is_written && !self.flags.replace);
        let left = left.map(|(name, _)| name.to_string()).collect();
        for reversal in definitions.reverse(self.flags.replace) {
            if let Some(replaced) = &reversal.replaced {
                self.saved.open()?;
                self.saved
                    .push(0, &replaced.args().iter().collect::<Vec<_>>());
                self.saved.sync()?;
            }
            let outcome = reversal.requests.iter().try_for_each(|request| {
                let words: Vec<_> = request.args().iter().collect();
                self.persist(0, |writing| {
                    let client = &mut writing.writers.of(0)?.client;
                    client.call(&[b"SELECT", b"0"])?;
                    Ok(client.call(&words).map(drop)?)
                })
            });
            match outcome {
                Ok(()) => self.tally.definitions += 1,
                Err(error) => self
                    .tally
                    .failures
                    .entry(error)
                    .or_default()
                    .push(reversal.name.to_string()),
            }
        }
        Ok(left)
    }

    /// Writes all keys that `mode` applies to. A scope whose writer fails does not keep the others from being written.
    pub(super) fn write_keys(&mut self, mode: Mode<'_>) -> Outcome<()> {
        let mut queues: BTreeMap<_, VecDeque<Box<[u8]>>> = BTreeMap::new();
        let (mut total, mut done, mut told_at) = (0, 0, Instant::now());
        for ((database, key), target) in self
            .targets
            .iter()
            .filter(|(_, target)| mode.applies_to(target))
        {
            if mode.saves(target) {
                self.saved.open()?;
            }
            let scope = self.writers.scope_of(&mode.name_of(key));
            queues
                .entry((scope, database))
                .or_default()
                .push_back(key.into());
            total += 1;
        }
        let (mut broken, mut most_keys) = (BTreeMap::new(), BATCH_KEYS);
        for ((scope, database), mut queue) in queues {
            while !queue.is_empty() {
                let mut bytes = 0;
                let fitting = queue.iter().take(most_keys).take_while(|key| {
                    let old = self
                        .targets
                        .get((database, key))
                        .and_then(|target| target.old.as_ref());
                    bytes += key.len() + old.map_or(0, OldValue::len_bytes);
                    bytes <= BATCH_BYTES
                });
                let count = fitting.count().max(1);
                let batch = Batch {
                    mode,
                    database,
                    scope,
                    keys: &queue.make_contiguous()[..count],
                };
                let outcome = match broken.get(&scope).cloned() {
                    Some(error) => Err(error),
                    None => self.persist(scope, |writing| writing.write_batch(batch)),
                };
                self.saved.sync()?;
                match outcome {
                    Ok(true) => (most_keys, done) = (BATCH_KEYS.min(2 * most_keys), done + count),
                    // A smaller batch is less likely to have a key that is written meanwhile.
                    Ok(false) => {
                        most_keys = count.div_ceil(2);
                        continue;
                    }
                    Err(error) => {
                        batch
                            .keys
                            .iter()
                            .for_each(|key| self.fail(batch, key, &error));
                        broken.insert(scope, error);
                    }
                }
                for key in queue.drain(..count) {
                    // The log shows what a transaction has restored whose reply was lost.
                    let target = self.targets.get((database, &key)).expect("it is a target");
                    self.tally.restored +=
                        u64::from(target.fate == Fate::Undone && target.old.is_some());
                }
                if told_at.elapsed() >= TELL_EVERY {
                    told_at = Instant::now();
                    eprintln!("undo: writing: {done} of {total} keys");
                }
            }
        }
        Ok(())
    }

    fn fail(&mut self, batch: Batch<'_>, key: &[u8], reason: &str) {
        let target = self.targets.get((batch.database, key));
        if let Some(target) = target.filter(|target| batch.mode.applies_to(target)) {
            if !matches!(batch.mode, Mode::Copy(_)) {
                target.fate = Fate::Finished;
            }
            let name = format!("db{} {}", batch.database, Word(&batch.mode.name_of(key)));
            self.tally
                .failures
                .entry(reason.into())
                .or_default()
                .push(name);
        }
    }

    /// The keys of a batch that are still to be written.
    fn remaining<'k>(&mut self, batch: Batch<'k>) -> Vec<&'k [u8]> {
        let is_left = |key: &&[u8]| {
            (self.targets.get((batch.database, key)))
                .is_some_and(|target| batch.mode.applies_to(target))
        };
        batch
            .keys
            .iter()
            .map(|key| &**key)
            .filter(is_left)
            .collect()
    }

    /// Watches the keys of a batch, and reads the log until it has all that was written to them before.
    fn guard(&mut self, batch: Batch<'_>) -> Outcome<()> {
        let keys = self.remaining(batch);
        let writer = self.writers.of(batch.scope)?;
        // The reply to a read waits until the earlier writes of its keys are in the log.
        for command in [&b"WATCH"[..], b"EXISTS"] {
            writer.client.call(&[&[command], &keys[..]].concat())?;
        }
        let (mark, began) = (writer.mark()?, Instant::now());
        loop {
            let origin = mark
                .needs_info()
                .then(|| self.history.remote.info())
                .transpose()?;
            self.history.read(&mut self.targets)?;
            if mark.is_reached(origin.as_ref(), self.history.tail.state())
                || self.remaining(batch).is_empty()
            {
                return Ok(());
            } else if began.elapsed() > PATIENCE {
                return Err(format!("{} does not follow their writer, so its history cannot show whether they were written again. Use the writer's history, or --replace", self.flags.server).into());
            }
            std::thread::sleep(LAG_POLL);
        }
    }

    /// Returns false if a key was written during the attempt, which then has changed nothing.
    fn write_batch(&mut self, batch: Batch<'_>) -> Outcome<bool> {
        if self.remaining(batch).is_empty() {
            return Ok(true);
        }
        let client = &mut self.writers.of(batch.scope)?.client;
        client.call(&[b"SELECT", batch.database.to_string().as_bytes()])?;
        if batch.mode == Mode::Guarded {
            self.guard(batch)?;
        }
        let limit = self.writers.of(batch.scope)?.longest_value_bytes;
        for key in self.remaining(batch) {
            let old = self
                .targets
                .get((batch.database, key))
                .and_then(|target| target.old.as_ref());
            if old.is_some_and(|old| old.len_bytes() > limit) {
                self.fail(batch, key, "their values are larger than proto-max-bulk-len. Raise that and client-query-buffer-limit");
            }
        }
        let keys = self.remaining(batch);
        let client = &mut self.writers.of(batch.scope)?.client;
        let clock = self.flags.clock(client)?;
        client.send(&[b"MULTI"]);
        let mut writes = Vec::new();
        for key in keys {
            let target = self
                .targets
                .get((batch.database, key))
                .expect("it is a target");
            writes.push(queue_write(client, batch.mode, key, target, clock));
        }
        let count = writes
            .iter()
            .map(|write| 1 + 2 * usize::from(write.is_saved))
            .sum();
        let Some(replies) = execute(client, count)? else {
            return Ok(false);
        };
        let mut replies = items(&replies).iter();
        for write in &writes {
            let mut next = || replies.next().ok_or("the reply to EXEC is too short");
            let replaced = if write.is_saved {
                Some((next()?, next()?))
            } else {
                None
            };
            self.note_reply(batch, write, replaced, next()?);
        }
        Ok(true)
    }

    fn note_reply(
        &mut self,
        batch: Batch<'_>,
        write: &Write<'_>,
        replaced: Option<(&Reply, &Reply)>,
        reply: &Reply,
    ) {
        if matches!(reply, Reply::Error(error) if error.starts_with(b"BUSYKEY")) {
            self.tally.taken += 1;
            return;
        } else if let Reply::Error(error) = reply {
            return self.fail(batch, write.key, &unexpected(error).to_string());
        }
        if let Some((Reply::Integer(deadline), Reply::Bulk(payload))) = replaced {
            let deadline = deadline.max(&0).to_string();
            self.saved.push(
                batch.database,
                &[
                    b"RESTORE",
                    write.key,
                    deadline.as_bytes(),
                    payload,
                    b"ABSTTL",
                    b"REPLACE",
                ],
            );
        }
        self.tally.expired += u64::from(write.has_expired);
        if let Mode::Copy(_) = batch.mode {
            self.tally.copied += u64::from(write.is_restored);
        } else {
            self.tally.restored += u64::from(write.is_restored);
            self.tally.removed += u64::from(*reply == Reply::Integer(1));
            self.targets
                .get((batch.database, write.key))
                .expect("it is a target")
                .fate = Fate::Finished;
        }
    }
}

/// Sends the commands of a transaction for one key.
fn queue_write<'k>(
    client: &mut Server,
    mode: Mode<'_>,
    key: &'k [u8],
    target: &Target,
    clock: Clock,
) -> Write<'k> {
    let revived = target.old.as_ref().and_then(|old| old.revive(clock));
    let (name, is_copy) = (mode.name_of(key), matches!(mode, Mode::Copy(_)));
    let is_saved = mode.saves(target);
    if is_saved {
        client.send(&[b"PEXPIRETIME", key]);
        client.send(&[b"DUMP", key]);
    }
    match &revived {
        Some(value) => {
            let deadline = value.deadline.to_string();
            let words = [
                b"RESTORE",
                &name[..],
                deadline.as_bytes(),
                &value.payload,
                b"ABSTTL",
                b"REPLACE",
            ];
            client.send(&words[..words.len() - usize::from(is_copy)]);
        }
        None if is_copy => client.send(&[b"PING"]),
        None => client.send(&[b"DEL", key]),
    }
    Write {
        key,
        is_saved,
        is_restored: revived.is_some(),
        has_expired: target.old.is_some() && revived.is_none(),
    }
}

/// Ends a transaction of `count` commands. Returns `None` if a watched key has changed.
fn execute(client: &mut Server, count: usize) -> Outcome<Option<Reply>> {
    client.send(&[b"EXEC"]);
    client.flush()?;
    let mut last = Reply::Null;
    for _ in 0..count + 2 {
        last = client.read()?;
        if let Reply::Error(error) = &last {
            return Err(client.fault(unexpected(error)).into());
        }
    }
    Ok(matches!(last, Reply::Array(_)).then_some(last))
}
