//! From a store's log buffer into the log, and on until it is *stable*: no crash can undo it (decision 0008).

mod progress;

use super::log::{Appended, Log};
use crate::base::{Caller, Env};
use crate::store::{Recorded, Records, Stores, key_of};
use bytes::BytesMut;
use kevy_config::AppendFsync;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{
    RequestList, Requests, TransactionPart, push_encoded_effects, push_encoded_part,
};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Instant;
use kevy_replicate::Incoming;
use std::collections::VecDeque;
use std::sync::Arc;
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

/// About what the position of another log takes in an entry.
const PREREQUISITE_BYTES: usize = 10;

/// Room for what precedes the effects of an entry, and for what a part has beyond that.
const ENTRY_HEAD_BYTES: usize = 4;
const PART_HEAD_BYTES: usize = 20;
/// How many parts may be unsynced before a sync is asked for, whatever the policy says.
const UNSYNCED_PARTS: usize = 4096;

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
    /// Who is answered once the log is stable up to a position, in order.
    callers: VecDeque<(u64, Caller)>,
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
    unread_entries: Vec<Incoming>,
}

impl ChangedKeys {
    fn add(&mut self, effects: &Requests<'_>) {
        effects.for_each(|effect| match key_of(effect) {
            Some(key) => self.keys.push(key),
            None => self.is_all = true,
        });
    }

    fn read_all(&mut self) {
        for entry in std::mem::take(&mut self.unread_entries) {
            self.add(&entry.requests());
        }
        for (_, effects) in std::mem::take(&mut self.unread).iter() {
            self.add(&effects);
        }
    }
}

impl Unsettled {
    pub(super) fn check(&self, end: u64) {
        assert!(self.durable_parts <= self.written_parts && self.written_parts <= self.parts.len());
        assert!(
            self.parts
                .iter()
                .is_sorted_by_key(|part| (part.group, part.end))
        );
        assert!(
            self.commits.iter().is_sorted() && self.commits.back().is_none_or(|(_, at)| *at <= end)
        );
    }

    /// Under `everysec`: the time of the oldest commits that a power loss could undo, and where they end.
    pub(super) fn oldest(&self) -> Option<(Instant, u64)> {
        self.ages.front().copied()
    }

    /// The log survives a power loss up to `position`.
    #[inline]
    pub(super) fn forget_ages(&mut self, position: u64) {
        while self
            .ages
            .pop_front_if(|(_, end)| *end <= position)
            .is_some()
        {}
    }

    /// How many parts wait for a sync of this log.
    pub(super) fn unsynced_parts(&self) -> usize {
        self.parts.len() - self.durable_parts
    }
}

impl Log {
    /// Up to where the log survives a crash: it is durable, and behind no group that recovery could find incomplete.
    pub(crate) fn stable(&self) -> u64 {
        let first = self
            .unsettled
            .parts
            .front()
            .map_or(u64::MAX, |part| part.start);
        self.durable().min(first)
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

    /// The same for entries of the primary.
    pub(crate) fn note_entries(&mut self, entries: Vec<Incoming>) {
        self.unsettled.new_keys.unread_entries = entries;
    }

    /// Whether the log buffer is to be collected now.
    pub(crate) fn is_collection_due(&self, stores: &Stores) -> bool {
        // Under `always` nothing behind an unsettled group can be acknowledged. Its participants begin their next sync together.
        stores.has_unlogged() && (!self.is_always() || self.unsettled.parts.is_empty())
    }

    /// Empties the log buffer of a latched store, releases it, and logs what was in it.
    pub(crate) fn collect_latched(&mut self, env: &Env, stores: &mut Stores, owner: ShardId) {
        let taken = self.take_buffered(stores, owner);
        stores.release();
        self.log_records(env, stores, taken);
    }

    /// Logs what units have committed to this shard's store, and keeps its latch.
    pub(crate) fn log_buffered(&mut self, env: &Env, stores: &mut Stores) {
        let taken = self.take_buffered(stores, env.id());
        self.log_records(env, stores, taken);
    }

    /// The records of the log buffer, and the number of its last commit.
    fn take_buffered(&mut self, stores: &mut Stores, owner: ShardId) -> Option<(Records, u64)> {
        if stores.get(owner).log.is_empty() {
            return None;
        }
        let mut records = std::mem::take(&mut self.unsettled.spare);
        let sequence = stores.take_commits(owner, &mut records);
        let written = &mut stores.get(owner).written;
        self.await_followers_of(written);
        written.clear();
        Some((records, sequence))
    }

    fn log_records(&mut self, env: &Env, stores: &Stores, taken: Option<(Records, u64)>) {
        let Some((mut records, sequence)) = taken else {
            return;
        };
        let has_entries = records.has_entries();
        if has_entries {
            self.journal.reserve(
                records.entry_bytes() + PREREQUISITE_BYTES * usize::from(env.shards() - 1),
            );
            self.log_prerequisites(env, stores);
        }
        for recorded in records.hand_out() {
            match recorded {
                Recorded::Shared(group, effects) => {
                    let commit = group.map(|group| {
                        self.commit_of_group(stores, group, stores.ledger().seal(group))
                    });
                    self.log_effects(env, commit.as_ref(), &effects);
                }
                Recorded::Long(effects) => self.log_long(effects),
                Recorded::Cut(number) => self.appended.push_back(Appended::Cut(number)),
            }
        }
        if has_entries {
            self.unsettled.new_keys.unread = records;
            self.note_logged(env, sequence);
        } else {
            records.clear();
            self.unsettled.spare = records;
        }
    }

    /// Logs and streams plain effects from their own buffer.
    fn log_long(&mut self, effects: RequestList) {
        self.note_keys(&effects.requests());
        let entry = self.journal.append_long(self.commit_epoch, effects);
        if self.is_streamed {
            let (end, part) = (self.end(), None);
            self.appended
                .push_back(Appended::Entry { entry, end, part });
        }
    }

    /// Logs one entry of a primary: a part of `commit`, or plain effects.
    fn log_effects(&mut self, env: &Env, commit: Option<&Commit>, effects: &Requests<'_>) {
        let bytes = effects.bytes().len() + ENTRY_HEAD_BYTES;
        match commit.and_then(Commit::part) {
            Some(part) => self.log_part(&part, |log| {
                log.log_counted(
                    env,
                    Some(&part),
                    bytes + PART_HEAD_BYTES + part.participants.len(),
                    |out| {
                        push_encoded_part(out, &part, effects);
                    },
                );
            }),
            None => self.log_counted(env, None, bytes, |out| push_encoded_effects(out, effects)),
        }
    }

    /// Logs an entry that replication counts. What `push` appends is streamed as it is.
    fn log_counted(
        &mut self,
        env: &Env,
        part: Option<&TransactionPart>,
        expected_bytes: usize,
        push: impl FnOnce(&mut BytesMut),
    ) {
        if !self.is_streamed {
            return self.append(env, push);
        }
        let mut entry = BytesMut::with_capacity(expected_bytes);
        push(&mut entry);
        self.append(env, |out| out.extend_from_slice(&entry));
        self.appended.push_back(Appended::Entry {
            entry: entry.freeze(),
            end: self.end(),
            part: part.cloned(),
        });
    }

    /// Logs what the owner itself has done to its store for `commit`.
    pub(crate) fn log_commit(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        commit: &Commit,
        effects: &Requests<'_>,
    ) {
        self.note_keys(effects);
        self.log_effects(env, Some(commit), effects);
        self.note_logged_directly(env, stores);
    }

    /// Lets `append` log this shard's part of a group. What is logged from now on stands and falls with the group.
    pub(crate) fn log_part(&mut self, part: &TransactionPart, append: impl FnOnce(&mut Self)) {
        debug_assert!(
            part.epoch > self.commit_epoch,
            "a log has its parts in order"
        );
        self.commit_epoch = part.epoch;
        let start = self.journal.end();
        append(self);
        self.journal.note_part(part);
        let (group, end) = (part.id.sequence, self.journal.end());
        self.unsettled
            .parts
            .push_back(LoggedPart { group, start, end });
        if self.unsettled.unsynced_parts() > UNSYNCED_PARTS {
            self.request_sync();
        }
    }

    /// The owner has logged something without the log buffer, and still holds the latch: readers depend on it, too.
    pub(crate) fn note_logged_directly(&mut self, env: &Env, stores: &mut Stores) {
        let buffer = &mut stores.own().log;
        buffer.advance();
        let sequence = buffer.sequence();
        self.note_logged(env, sequence);
    }

    fn note_logged(&mut self, env: &Env, sequence: u64) {
        let (end, unsettled) = (self.journal.end(), &mut self.unsettled);
        unsettled.commits.push_back((sequence, end));
        unsettled
            .keys
            .push_back((end, std::mem::take(&mut unsettled.new_keys)));
        if self.fsync == AppendFsync::Everysec {
            match unsettled.ages.back_mut() {
                Some((since, last)) if env.now().monotonic < *since + AGE_RESOLUTION => {
                    *last = end;
                }
                Some(_) | None => unsettled.ages.push_back((env.now().monotonic, end)),
            }
        }
    }

    /// Begins a commit for the owners `writers`, whose stores admit no unit. Each of them must log its part.
    pub(crate) fn commit_of(&mut self, stores: &Stores, writers: Vec<ShardId>) -> Option<Commit> {
        let group = match writers.len() {
            0 => return None,
            1 => 0,
            _ => stores.ledger().add_sealed(writers.clone()),
        };
        Some(self.commit_of_group(stores, group, writers))
    }

    fn commit_of_group(&self, stores: &Stores, group: u64, participants: Vec<ShardId>) -> Commit {
        Commit {
            id: TransactionId {
                coordinator: ShardId(0),
                sequence: group,
            },
            epoch: self.first_epoch + 1 + group,
            settled_below: stores.ledger().settled_below(),
            participants: participants.into(),
            acknowledge: false,
            is_isolated: false,
        }
    }
}
