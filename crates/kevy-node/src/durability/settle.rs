//! From a store's log buffer into the log, and on until it is *stable*: no crash can undo it (decision 0008).

mod progress;

use super::{Durability, UNSYNCED_PARTS};
use crate::exec::key_of;
use crate::message::Message;
use crate::settings::AppendFsync;
use crate::shard::Shard;
use crate::store::Records;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Requests, TransactionPart, push_encoded_effects, push_encoded_part};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Under `everysec` nothing is acknowledged while a commit of this age is not stable. That bounds what a power loss costs.
const POWER_LOSS_WINDOW: Duration = Duration::from_secs(2);
/// Commits within this time count as one for that.
const AGE_RESOLUTION: Duration = Duration::from_millis(50);

/// A commit group, for one participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The transaction.
    pub id: TransactionId,
    /// When it took place.
    pub epoch: u64,
    /// Transactions of the same coordinator before this number are durable at all of their participants.
    pub settled_below: u64,
    /// The shards that log a part, if there are several.
    pub participants: Arc<[ShardId]>,
    /// Unused: always false.
    pub acknowledge: bool,
    /// Unused: always false.
    pub is_isolated: bool,
}

impl Commit {
    /// What each participant logs of it, if there are several.
    pub(crate) fn part(&self) -> Option<TransactionPart> {
        (self.participants.len() > 1).then(|| TransactionPart {
            id: self.id,
            settled_below: self.settled_below,
            participants: self.participants.to_vec(),
            epoch: self.epoch,
            is_isolated: false,
        })
    }
}

/// What of one log is not stable yet.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    /// Parts of commit groups that are not settled, in order.
    parts: VecDeque<LoggedPart>,
    /// How many of them the ledger knows to be durable.
    durable_parts: usize,
    /// How many it knows to be written.
    written_parts: usize,
    /// The first group that is not written everywhere.
    written_below: u64,
    /// Under `everysec`: since when the log up to each position has waited to become stable.
    ages: VecDeque<(Instant, u64)>,
    /// Commits of the store that replies still wait for, each with the end of the log behind it.
    commits: VecDeque<(u64, u64)>,
    /// The keys that those commits changed, by the end of the log behind them.
    keys: VecDeque<(u64, ChangedKeys)>,
    /// The keys of what is being logged.
    new_keys: ChangedKeys,
    /// The stable position and the end of the log for which the store was last told its unstable keys.
    told_keys: Option<(u64, u64)>,
    /// Messages to send once the log is stable up to a position, in order.
    messages: VecDeque<(u64, ShardId, Message)>,
    /// Empty between uses.
    spare: Records,
}

#[derive(Clone, Copy, Debug)]
struct LoggedPart {
    group: u64,
    start: u64,
    end: u64,
}

#[derive(Debug, Default)]
struct ChangedKeys {
    keys: RequestBuffer,
    is_all: bool,
    /// Effects whose keys are looked for only if a log fails.
    unread: Records,
}

impl ChangedKeys {
    fn add(&mut self, effects: &Requests<'_>) {
        effects.for_each(|effect| match key_of(effect) {
            Some(key) => self.keys.push(key),
            None => self.is_all = true,
        });
    }

    fn read_all(&mut self) {
        for (_, effects) in std::mem::take(&mut self.unread).iter() {
            self.add(&effects);
        }
    }
}

impl Unsettled {
    /// How many parts wait for a sync of this log.
    pub(super) fn unsynced_parts(&self) -> usize {
        self.parts.len() - self.durable_parts
    }
}

impl Durability {
    /// Up to where the log survives a crash: it is durable, and behind no group that recovery could find incomplete.
    pub(crate) fn stable(&self) -> u64 {
        let first = self
            .unsettled
            .parts
            .front()
            .map_or(u64::MAX, |part| part.start);
        self.journal.synced().min(first)
    }

    /// Up to where the log survives what `appendfsync` promises to survive: a power loss, or only a kill of the process.
    pub(crate) fn safe(&self) -> u64 {
        if self.is_always() {
            self.stable()
        } else {
            self.written()
        }
    }

    /// Up to where the log survives a kill: the kernel has it, and every part of the groups before.
    pub(crate) fn written(&self) -> u64 {
        let Unsettled {
            parts,
            written_below,
            ..
        } = &self.unsettled;
        let first = parts.get(parts.partition_point(|part| part.group < *written_below));
        self.journal
            .written()
            .min(first.map_or(u64::MAX, |part| part.start))
    }

    /// Whether syncs are so far behind that replies have to wait for them.
    fn is_sync_overdue(&self, now: Instant) -> bool {
        self.fsync == AppendFsync::Everysec
            && self
                .unsettled
                .ages
                .front()
                .is_some_and(|(since, _)| *since + POWER_LOSS_WINDOW <= now)
    }

    /// What is logged next concerns every key.
    pub(crate) fn note_all_keys(&mut self) {
        self.unsettled.new_keys.is_all = true;
    }

    /// Notes the keys of effects that are logged without the log buffer.
    pub(crate) fn note_keys(&mut self, effects: &Requests<'_>) {
        self.unsettled.new_keys.add(effects);
    }
}

impl Shard {
    /// When the log buffer is to be collected.
    pub(crate) fn collection_deadline(&self) -> Option<Instant> {
        let durability = self.durability.as_ref()?;
        if !self
            .shared
            .status(self.id)
            .has_unlogged
            .load(Ordering::Acquire)
        {
            return None;
        }
        // Under `always` nothing behind an unsettled group can be acknowledged. Its participants begin their next sync together.
        (!durability.is_always() || durability.unsettled.parts.is_empty())
            .then_some(self.now.monotonic)
    }

    /// Logs what units have committed to this shard's store. Once a turn.
    pub(crate) fn collect_log(&mut self) {
        if self
            .collection_deadline()
            .is_some_and(|due| due <= self.now.monotonic)
        {
            self.latch_alone(self.id);
            self.collect_latched(self.id);
        }
    }

    /// Empties the log buffer of a latched store, releases it, and logs what was in it.
    pub(super) fn collect_latched(&mut self, owner: ShardId) {
        let taken = self.take_buffered(owner);
        self.latches.release();
        self.log_records(taken);
    }

    /// As [`Shard::collect_log`], under the latch.
    pub(crate) fn log_buffered(&mut self) {
        let taken = self.take_buffered(self.id);
        self.log_records(taken);
    }

    /// The records of the log buffer, and the number of its last commit.
    fn take_buffered(&mut self, owner: ShardId) -> Option<(Records, u64)> {
        let log = &mut self.latches.get(owner).log;
        let durability = self.durability.as_mut().filter(|_| !log.is_empty())?;
        let mut records = std::mem::take(&mut durability.unsettled.spare);
        log.swap(&mut records);

        self.shared
            .status(owner)
            .has_unlogged
            .store(false, Ordering::Release);
        self.shared.backpressure.note(records.len_bytes(), 0);
        Some((records, log.sequence()))
    }

    fn log_records(&mut self, taken: Option<(Records, u64)>) {
        let Some((records, sequence)) = taken else {
            return;
        };
        for (group, effects) in records.iter() {
            let commit =
                group.map(|group| self.commit_of_group(group, self.shared.ledger.seal(group)));
            self.log_effects(commit.as_ref(), &effects);
        }
        if let Some(durability) = &mut self.durability {
            durability.unsettled.new_keys.unread = records;
        }
        self.note_logged(sequence);
    }

    /// Logs one entry of a primary: a part of `commit`, or plain effects.
    fn log_effects(&mut self, commit: Option<&Commit>, effects: &Requests<'_>) {
        let Some(part) = commit.and_then(Commit::part) else {
            return self.log_counted(|out| push_encoded_effects(out, effects));
        };
        self.log_part(&part, |shard| {
            shard.log_counted(|out| push_encoded_part(out, &part, effects));
        });
        if let Some(replication) = &mut self.replication {
            replication.note_open(&part);
        }
    }

    /// Logs what the owner itself has done to its store for `commit`.
    pub(crate) fn log_commit(&mut self, commit: &Commit, effects: &Requests<'_>) {
        self.own_store();
        if let Some(durability) = &mut self.durability {
            durability.note_keys(effects);
        }
        self.log_effects(Some(commit), effects);
        self.note_logged_directly();
    }

    /// Lets `append` log this shard's part of a group. What is logged from now on stands and falls with the group.
    pub(crate) fn log_part(&mut self, part: &TransactionPart, append: impl FnOnce(&mut Self)) {
        debug_assert!(part.epoch > self.epoch, "a log has its parts in order");
        self.epoch = part.epoch;
        let start = self
            .durability
            .as_ref()
            .map_or(0, |durability| durability.journal.end());
        append(self);
        let Some(durability) = &mut self.durability else {
            return;
        };
        durability.journal.note_part(part);
        let (group, end) = (part.id.sequence, durability.journal.end());
        durability
            .unsettled
            .parts
            .push_back(LoggedPart { group, start, end });
        if durability.unsettled.unsynced_parts() > UNSYNCED_PARTS {
            durability.journal.request_sync();
        }
    }

    /// The owner has logged something without the log buffer, and still holds the latch: readers depend on it, too.
    pub(crate) fn note_logged_directly(&mut self) {
        let log = &mut self.latches.get(self.id).log;
        log.advance();
        let sequence = log.sequence();
        self.note_logged(sequence);
    }

    fn note_logged(&mut self, sequence: u64) {
        if let Some(durability) = &mut self.durability {
            let (end, unsettled) = (durability.journal.end(), &mut durability.unsettled);
            unsettled.commits.push_back((sequence, end));
            unsettled
                .keys
                .push_back((end, std::mem::take(&mut unsettled.new_keys)));
            if durability.fsync == AppendFsync::Everysec {
                match unsettled.ages.back_mut() {
                    Some((since, last)) if self.now.monotonic < *since + AGE_RESOLUTION => {
                        *last = end;
                    }
                    Some(_) | None => unsettled.ages.push_back((self.now.monotonic, end)),
                }
            }
        }
    }

    /// Begins a commit for the owners `writers`, whose stores admit no unit. Each of them must log its part.
    pub(crate) fn commit_of(&mut self, writers: Vec<ShardId>) -> Option<Commit> {
        let group = match writers.len() {
            _ if self.durability.is_none() => return None,
            0 => return None,
            1 => 0,
            _ => self.shared.ledger.add_sealed(writers.clone()),
        };
        Some(self.commit_of_group(group, writers))
    }

    fn commit_of_group(&self, group: u64, participants: Vec<ShardId>) -> Commit {
        Commit {
            id: TransactionId {
                coordinator: ShardId(0),
                sequence: group,
            },
            epoch: self.epoch_base + 1 + group,
            settled_below: self.shared.ledger.settled_below(),
            participants: participants.into(),
            acknowledge: false,
            is_isolated: false,
        }
    }
}
