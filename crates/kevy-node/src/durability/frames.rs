//! Moves commits from the per-store buffers (lanes) into the log, and tracks when their replies may be sent (decision 0021).
//!
//! Any shard may do this, under the log's lock. Each closed commit group becomes one entry,
//! which is atomic on disk and on replicas.

use super::Event;
use super::log::{Appended, Log};
use super::replicated::Replicated;
use crate::base::{Caller, Env, NodeEvent, Reply};
use crate::store::{COMMIT_BUFFERS, Stores};
use bytes::{Bytes, BytesMut};
use kevy_config::AppendFsync;
use kevy_log::DiskFault;
use kevy_log::clients::ClientTable;
use kevy_log::commit_groups::Closed;
use kevy_member::group::{Changed, Written};
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, Requests, push_encoded_effects};
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Under `everysec` nothing is acknowledged while a commit of this age is not durable. That bounds what a power loss costs.
const POWER_LOSS_WINDOW: Duration = Duration::from_secs(2);
/// Once a write has waited this long for its sync under `always`, or for followers, new writes wait before they run. Their clients could
/// otherwise time out, and never learn what they have taken from a queue.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// To enforce these limits, the log remembers when each unsynced commit was made. Commits
/// within this interval share one timestamp.
const AGE_RESOLUTION: Duration = Duration::from_millis(50);

/// The commit groups that are in the log, but not yet durable or replicated enough for their replies to be sent.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    /// The last commit group that is in the log.
    logged: u64,
    /// The last commit group during which an entry bypassed the stores' commit buffers. Replies wait for that commit group, so it
    /// must be completed even if the buffers are empty.
    forced: u64,
    /// The commit groups whose replies still wait, oldest first. Backpressure from the log and from replicas bounds them.
    commit_groups: VecDeque<LoggedCommitGroup>,
    /// Unless `appendfsync` is `no`: since when the log up to each position has waited to become durable.
    ages: VecDeque<(Instant, u64)>,
    /// Callers to answer once the log is durable up to their position, in order.
    callers: VecDeque<(u64, Caller)>,
    /// The buffers of the last commit group, kept for the next one.
    spare: Closed,
    /// Acknowledgements are held because a sync is overdue.
    is_overdue: bool,
    /// New writes wait before they run, because a sync or the followers are overdue.
    holds_writes: bool,
    /// Where the last entry ends that this node has originated. Later ones came from a node that answers for their durability.
    own_end: u64,
}

#[derive(Debug)]
struct LoggedCommitGroup {
    commit_group: u64,
    /// The log position after this commit group's entry.
    end: u64,
}

impl Unsettled {
    pub(super) fn check(&self, end: u64) {
        assert!(
            self.commit_groups
                .iter()
                .is_sorted_by_key(|logged| (logged.commit_group, logged.end))
        );
        let last = self.commit_groups.back();
        assert!(last.is_none_or(|last| last.end <= end && last.commit_group <= self.logged));
    }

    pub(super) fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    pub(super) fn logged(&self) -> u64 {
        self.logged
    }
}

impl Log {
    /// The position up to which the log survives a power loss.
    pub(crate) fn stable(&self) -> u64 {
        self.journal.synced()
    }

    /// The position up to which the log survives a kill of the process.
    pub(crate) fn written(&self) -> u64 {
        self.journal.written()
    }

    /// The position up to which the log is as durable as `appendfsync` requires.
    pub(crate) fn safe(&self) -> u64 {
        if self.is_always() {
            self.stable()
        } else {
            self.written()
        }
    }

    /// Moves all buffered commits into the log. Returns false if they must wait for a batch of requests that is still running and belongs
    /// in the same log entry. The shard that finishes the batch then calls this again.
    pub(crate) fn collect(&mut self, env: &Env, stores: &Stores) -> bool {
        let wanted = stores.lanes().open();
        while self.unsettled.logged < wanted
            && (stores.lanes().has_commits() || self.unsettled.logged < self.unsettled.forced)
        {
            let mut closed = std::mem::take(&mut self.unsettled.spare);
            let mut changed = Changed::default();
            if !stores.collect(&mut closed, &mut changed) {
                self.unsettled.spare = closed;
                return false;
            }
            self.log_closed(env, stores, closed, changed);
        }
        true
    }

    /// Whether all writes committed so far, up to `commit_group`, are in the log.
    pub(crate) fn has_logged(&self, stores: &Stores, commit_group: u64) -> bool {
        self.unsettled.logged >= commit_group || !stores.lanes().has_commits()
    }

    fn log_closed(&mut self, env: &Env, stores: &Stores, mut closed: Closed, scopes: Changed) {
        let (commit_group, is_own) = (closed.commit_group(), !closed.is_empty());
        if is_own {
            self.mark_segment(env);
            let streams = stores.feeds().map(|feeds| feeds.streams(scopes));
            closed.name_clients(self.client_table(stores), streams.unwrap_or_default());
        }
        if let Some(feeds) = stores.feeds().filter(|_| !closed.is_empty()) {
            let mut entry = Bytes::new();
            let (written, wakes) = feeds.log(scopes, |note| {
                self.append_note(env, note);
                entry = self.append_closed(env, &mut closed);
                env.emit(NodeEvent::Logged(note, &entry));
                (entry.clone(), self.backlog_offset())
            });
            self.wakes_member |= wakes;
            self.stream(env, entry, written);
        } else if (self.is_streamed || closed.is_long()) && !closed.is_empty() {
            let entry = self.append_closed(env, &mut closed);
            self.stream(env, entry, Written::default());
        } else if !closed.is_empty() {
            // Replication does not need the entry, so it is encoded straight into the log's buffer.
            self.begin_entry(closed.entry_bytes());
            self.append(env, |out| closed.push_entry(out));
        }
        closed.keep_at_most(env.kept_buffer_bytes(COMMIT_BUFFERS));
        closed.clear();
        self.unsettled.spare = closed;
        let (end, now, unsettled) = (self.end(), env.now().monotonic, &mut self.unsettled);
        unsettled.logged = commit_group;
        unsettled
            .commit_groups
            .push_back(LoggedCommitGroup { commit_group, end });
        if is_own {
            unsettled.own_end = end;
        }
        if self.fsync == AppendFsync::Everysec || (self.fsync == AppendFsync::Always && is_own) {
            // Commits that are close in time share one timestamp, which keeps this queue short.
            match unsettled.ages.back_mut() {
                Some((since, last)) if now < *since + AGE_RESOLUTION => *last = end,
                Some(_) | None => unsettled.ages.push_back((now, end)),
            }
        }
    }

    /// The table of clients, prepared for the next entry.
    #[inline]
    fn client_table(&mut self, stores: &Stores) -> &mut ClientTable {
        if stores.feeds().is_some_and(|it| it.poll_new_followers()) {
            self.clients.end_window();
        }
        (self.clients).advance(self.journal.open_segment_start(), self.journal.end());
        &mut self.clients
    }

    /// Appends the writes of a closed commit group to the log as one entry, and returns that entry.
    fn append_closed(&mut self, env: &Env, closed: &mut Closed) -> Bytes {
        if let Some(long) = closed.take_long() {
            self.journal.count_entry();
            return self.journal.append_long(Self::time_of_frame(env), long);
        }
        let mut entry = BytesMut::with_capacity(closed.entry_bytes());
        closed.push_entry(&mut entry);
        self.append_entry(env, &entry);
        entry.freeze()
    }

    /// Counts a new entry, and reserves `bytes` for it in the log's buffer.
    fn begin_entry(&mut self, bytes: usize) {
        self.journal.count_entry();
        self.journal.reserve(bytes);
    }

    fn append_entry(&mut self, env: &Env, entry: &[u8]) {
        self.begin_entry(entry.len());
        self.append(env, |out| out.extend_from_slice(entry));
    }

    /// Queues the entry that was just logged for shard 0, which sends it to the replicas.
    fn stream(&mut self, env: &Env, entry: Bytes, written: Written) {
        if self.is_streamed {
            let end = self.end();
            self.stream_offset += 1;
            self.appended_bytes += entry.len();
            self.appended.push_back(Appended { entry, end });
            self.await_replicas(env, written);
        }
    }

    /// Logs each entry from the primary as one local entry, so that recovery can find the replication offset
    /// by counting. Returns the commit group that reads of the changed keys must wait for.
    pub(crate) fn log_received<'a>(
        &mut self,
        env: &Env,
        stores: &Stores,
        entries: impl Iterator<Item = (&'a Bytes, Requests<'a>)>,
    ) -> u64 {
        for (payload, requests) in entries {
            self.mark_segment(env);
            if let Some(entry) = self.client_table(stores).complete(&requests) {
                self.append_entry(env, &entry);
            } else {
                self.begin_entry(payload.len());
                self.append(env, |out| push_encoded_effects(out, &requests));
            }
        }
        self.hasten_received();
        self.close_with_direct(env, stores)
    }

    /// Logs the no-op entry with which an elected primary begins. Returns the commit group that reads of any key must wait for.
    pub(crate) fn log_opening(&mut self, env: &Env, stores: &Stores) -> u64 {
        let mut entry = BytesMut::new();
        push_encoded_effects(&mut entry, &Requests::none());
        self.mark_segment(env);
        self.append_entry(env, &entry);
        self.stream(env, entry.freeze(), Written::default());
        self.unsettled.own_end = self.end();
        self.close_with_direct(env, stores)
    }

    /// Logs replicated writes to a scope (a key prefix with its own writer). Returns the commit group that must be
    /// durable before their keys are read, and the backlog offset of the last.
    pub(crate) fn log_records(
        &mut self,
        env: &Env,
        stores: &Stores,
        shape: Shape,
        records: &[(Position, Bytes)],
    ) -> (u64, Option<u64>) {
        for (position, entry) in records {
            self.append_note(env, &Note::Records(vec![(shape, *position)]));
            let completed = match Entries::of(entry).next() {
                Some(Ok(Entry::Effects(requests))) => self.client_table(stores).complete(&requests),
                _ => None,
            };
            let entry = completed.map_or_else(|| entry.clone(), BytesMut::freeze);
            self.append_entry(env, &entry);
            self.stream(env, entry, Written::default());
        }
        self.hasten_received();
        let offset = self.backlog_offset();
        (self.close_with_direct(env, stores), offset)
    }

    /// Under `always`, writes and syncs received entries without waiting for more. Their sender has gathered them already.
    fn hasten_received(&mut self) {
        if self.is_always() {
            self.request_sync();
        }
    }

    fn close_with_direct(&mut self, env: &Env, stores: &Stores) -> u64 {
        self.unsettled.forced = stores.lanes().open();
        self.collect(env, stores);
        self.unsettled.forced
    }

    /// Answers `caller` once everything that is logged so far is durable.
    pub(crate) fn tell_once_stable(&mut self, caller: Caller) {
        self.request_sync();
        self.unsettled.callers.push_back((self.end(), caller));
        self.answer_callers(self.stable());
    }

    #[inline]
    pub(super) fn has_callers(&self) -> bool {
        !self.unsettled.callers.is_empty()
    }

    /// Answers the callers that wait for a log position up to `position`.
    #[inline]
    pub(super) fn answer_callers(&mut self, position: u64) {
        while let Some((_, caller)) = self
            .unsettled
            .callers
            .pop_front_if(|(at, _)| *at <= position)
        {
            self.events.push(Event::Reply(caller, Reply::Done));
        }
    }

    /// Publishes the last commit group that is durable and replicated enough for its replies to be sent, and wakes the waiting shards.
    pub(crate) fn settle(&mut self, env: &mut Env, stores: &Stores) {
        if std::mem::take(&mut self.wakes_member) {
            env.wake(ShardId(0));
        }
        let stable = self.stable();
        while self
            .unsettled
            .ages
            .pop_front_if(|(_, end)| *end <= stable)
            .is_some()
        {}
        // Requests that wait for a sync were sent to shard 0, so only shard 0 may answer them.
        if env.id().0 == 0 {
            self.answer_callers(stable);
        }
        let (settled, unsettled) = (self.settled(env), &mut self.unsettled);
        let mut last = None;
        while let Some(logged) = unsettled
            .commit_groups
            .pop_front_if(|logged| logged.end <= settled)
        {
            last = Some(logged.commit_group);
        }
        if let Some(commit_group) = last {
            stores
                .watermark()
                .settle(commit_group, |shard| env.wake(shard));
        }
        if self.fault().is_some() {
            self.give_up_if_full(env, stores);
        }
    }

    /// The log position up to which replies may be sent.
    fn settled(&mut self, env: &Env) -> u64 {
        let is_older = |since: Option<Instant>, limit| {
            since.is_some_and(|since| since + limit <= env.now().monotonic)
        };
        let unsynced = self.unsettled.ages.front().map(|(since, _)| *since);
        let is_overdue =
            self.fsync == AppendFsync::Everysec && is_older(unsynced, POWER_LOSS_WINDOW);
        self.unsettled.holds_writes = is_overdue
            || (self.is_always() && is_older(unsynced, OVERDUE_AFTER))
            || is_older(
                self.replicated.as_ref().and_then(Replicated::oldest),
                OVERDUE_AFTER,
            );
        let is_holding = is_overdue && !self.unsettled.commit_groups.is_empty();
        if !std::mem::replace(&mut self.unsettled.is_overdue, is_holding) && is_holding {
            self.syncs.count_delay();
        }
        let replicated = self.replicated.as_ref().map(Replicated::settled);
        // Once a sync is overdue, only durable writes are acknowledged. That bounds the loss from a power failure.
        let here = if is_overdue {
            self.stable()
        } else if self.unsettled.own_end <= self.stable() {
            // Reads of received entries do not wait for this node's sync.
            self.written()
        } else {
            self.safe()
        };
        mutant!(env, ReplyBeforeSync if !is_overdue, here = self.written());
        mutant!(env, ReplyBeforeWrite if !is_overdue && !self.is_always() && replicated.is_none(),
            here = u64::MAX);
        replicated.map_or(here, |replicated| replicated.min(here))
    }

    /// A full disk may stay full for hours, so the pending writes are never acknowledged, which disconnects their clients.
    #[cold]
    fn give_up_if_full(&self, env: &mut Env, stores: &Stores) {
        if let Some(last) = self.unsettled.commit_groups.back()
            && self.fault().is_some_and(DiskFault::is_lack_of_room)
            && !stores.watermark().is_given_up(last.commit_group)
        {
            (stores.watermark()).give_up(last.commit_group, |shard| env.wake(shard));
        }
    }
}
