//! Keeps the order of writes across logs through a power loss (decision 0021).
//!
//! Before its entries a log names how far the other logs were written. Recovery drops what follows a prerequisite that is not met,
//! so such entries are durable only once the other logs are synced that far.

use super::log::Log;
use crate::base::Env;
use crate::store::Stores;
use kevy_proto::ids::ShardId;
use kevy_proto::log::push_reached;
use kevy_proto::time::Instant;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::time::Duration;

/// Prerequisites within this time are waited for together.
const STRETCH_TIME: Duration = Duration::from_millis(50);
/// With so many stretches, the last grows until somebody waits for it.
const STRETCHES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Prerequisites {
    /// By shard: the last position that this log has named.
    named: Vec<u64>,
    /// Stretches of this log whose prerequisites are not known to be synced, in order.
    unsynced: VecDeque<Stretch>,
    /// Somebody waits for this log up to here, and for so much the others have been asked to sync.
    wanted: u64,
    asked: u64,
    /// What the others have been told, and what was last seen of them.
    shown: u64,
    is_rewriting: bool,
    synced: u64,
    version: u64,
}

#[derive(Debug)]
struct Stretch {
    start: u64,
    since: Instant,
    needs: Vec<u64>,
}

impl Prerequisites {
    /// Somebody waits until the log is durable up to `position`.
    pub(super) fn want(&mut self, position: u64) {
        if !self.unsynced.is_empty() {
            self.wanted = self.wanted.max(position);
        }
    }

    /// Whether other logs have to be asked for a sync.
    pub(super) fn has_requests(&self) -> bool {
        self.asked < self.wanted
    }

    fn note_unsynced(&mut self, start: u64, now: Instant) {
        let is_full = self.unsynced.len() >= STRETCHES;
        match self.unsynced.back_mut() {
            Some(last)
                if self.wanted <= last.start && (is_full || now < last.since + STRETCH_TIME) =>
            {
                last.needs.clone_from(&self.named);
            }
            Some(_) | None => self.unsynced.push_back(Stretch {
                start,
                since: now,
                needs: self.named.clone(),
            }),
        }
    }
}

impl Log {
    /// Up to where the log and its prerequisites are synced.
    pub(super) fn durable(&self) -> u64 {
        let first = self.prerequisites.unsynced.front();
        self.journal
            .synced()
            .min(first.map_or(u64::MAX, |stretch| stretch.start))
    }

    /// What is logged next counts only with all that clients have heard of so far.
    pub(crate) fn log_prerequisites(&mut self, env: &Env, stores: &Stores) {
        if env.shards() == 1 {
            return;
        }
        let own = &mut self.prerequisites;
        own.named.resize(env.shards().into(), 0);
        let (mut news, mut is_synced) = (SmallVec::<[(ShardId, u64); 8]>::new(), true);
        for (shard, log) in env.all_shards().zip(stores.log_positions().lock().iter()) {
            if shard != self.owner && log.shown > own.named[shard.index()] {
                own.named[shard.index()] = log.shown;
                news.push((shard, log.shown));
                is_synced &= log.shown <= log.synced;
            }
        }
        if !is_synced {
            own.note_unsynced(self.journal.end(), env.now().monotonic);
        }
        if !news.is_empty() {
            self.append(env, |out| push_reached(out, &news));
        }
    }

    /// Names the prerequisites of a snapshot that has just begun, so that a repair can tell what it needs.
    pub(super) fn repeat_prerequisites(&mut self, env: &Env) {
        let named: Vec<_> = env
            .all_shards()
            .zip(self.prerequisites.named.iter().copied())
            .filter(|(shard, _)| *shard != self.owner)
            .collect();
        if !named.is_empty() {
            self.append(env, |out| push_reached(out, &named));
        }
    }

    /// To be called before anybody learns that more of the log is written.
    #[inline]
    pub(super) fn publish_shown(&mut self, env: &Env, stores: &Stores) {
        if env.shards() == 1 {
            return;
        }
        // While the policy changes, another shard may acknowledge a group whose part here is only written.
        let shown = if self.is_always() && self.unsettled.unsynced_parts() == 0 {
            self.journal.synced()
        } else {
            self.journal.written()
        };
        let is_rewriting = self.journal.written() < self.prerequisites.shown;
        if std::mem::replace(&mut self.prerequisites.is_rewriting, is_rewriting) != is_rewriting {
            stores.log_positions().lock()[self.owner.index()].rewrites += 1;
        }
        if shown > self.prerequisites.shown {
            self.prerequisites.shown = shown;
            stores.log_positions().lock()[self.owner.index()].shown = shown;
        }
    }

    /// Tells the other logs how far this one is synced and what it needs, and learns the same of them.
    #[inline]
    pub(super) fn exchange_syncs(&mut self, env: &mut Env, stores: &Stores) {
        let own = &self.prerequisites;
        if env.shards() > 1
            && (own.synced != self.journal.synced()
                || own.has_requests()
                || own.version != stores.log_positions().version())
        {
            self.exchange_news(env, stores);
        }
    }

    fn exchange_news(&mut self, env: &mut Env, stores: &Stores) {
        let (own, shared, synced) = (
            &mut self.prerequisites,
            stores.log_positions(),
            self.journal.synced(),
        );
        let mut logs = shared.lock();
        let published = &mut logs[self.owner.index()];
        if std::mem::take(&mut published.is_sync_wanted) {
            self.journal.request_sync();
        }
        if std::mem::replace(&mut own.synced, synced) != synced {
            published.synced = synced;
            published
                .waiting
                .drain(..)
                .for_each(|shard| env.wake(shard));
            shared.note_change();
        }
        let is_met = |stretch: &mut Stretch| {
            logs.iter()
                .zip(&stretch.needs)
                .all(|(log, needed)| *needed <= log.synced)
        };
        while own.unsynced.pop_front_if(is_met).is_some() {}
        let is_waiting = own
            .unsynced
            .front()
            .is_some_and(|stretch| stretch.start < synced);
        for ((shard, log), named) in env.all_shards().zip(logs.iter_mut()).zip(&own.named) {
            if *named > log.synced && is_waiting && !log.waiting.contains(&self.owner) {
                log.waiting.push(self.owner);
            }
            if *named > log.synced && own.has_requests() {
                log.is_sync_wanted = true;
                shared.note_change();
                env.wake(shard);
            }
        }
        (own.asked, own.version) = (own.wanted, shared.version());
    }
}
