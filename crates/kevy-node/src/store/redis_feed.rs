//! While this server has Redis or Valkey replicas, each store also buffers its commits as commands. A *cut* collects
//! the buffers of all stores at one consistent point, into one transaction of the [`Feed`] (decision 0027).

mod tap;

pub(super) use tap::Tap;

use super::{Store, Stores};
use crate::base::Env;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::pacing::Pacer;
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;
use kevy_replicate::psync::{Feed, Lags, ReplicaReport};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// The most bytes of one store's commands, or of published messages, that may wait to enter the stream. They pile up during a slow script.
const UNCUT_BYTES: usize = 2 << 30;
const TOO_MUCH: &str = "more than 2 GiB were written at once";
/// Values that are resent whole delay the next cut, so that they take at most this many bytes per microsecond. Further writes to them
/// then share one resend.
const RESENT_BYTES_PER_MICROSECOND: usize = 32;
/// The stream is kept in memory, so a disconnected replica gets at most the memory limit divided by the first number, or else the second.
const AWAY_BYTES: (u64, u64) = (16, 1 << 20);

/// The process-wide replication stream for Redis replicas.
#[derive(Debug, Default)]
pub(crate) struct RedisFeed {
    /// Incremented whenever the stream for Redis replicas starts or ends, so it is odd while the stream exists.
    generation: AtomicU64,
    /// Whether some writes are not in the stream yet. The shard that sets this flag must collect them from all stores.
    has_news: AtomicBool,
    open: Mutex<Option<OpenFeed>>,
}

#[derive(Debug)]
pub(crate) struct OpenFeed {
    pub(crate) feed: Feed,
    /// The latest commit group with a write in the stream. Replicas get the stream only once it is safely logged.
    pub(crate) commit_group: u64,
    /// The shards that have served a Redis replica. They are woken when the stream grows.
    readers: Vec<ShardId>,
    pacer: Pacer,
    /// No cut begins before this time, because values were resent.
    rests_until: Instant,
}

impl RedisFeed {
    /// The number that distinguishes this stream for Redis replicas from earlier and later ones.
    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.generation() % 2 == 1
    }

    /// Locks the stream for Redis replicas. Returns `None` if it has been closed or reopened since `generation`.
    pub(crate) fn lock(&self, generation: u64) -> Option<MappedMutexGuard<'_, OpenFeed>> {
        let guard = self.open.lock();
        MutexGuard::try_map(guard, |open| {
            open.as_mut().filter(|_| self.generation() == generation)
        })
        .ok()
    }

    pub(crate) fn lock_current(&self) -> Option<MappedMutexGuard<'_, OpenFeed>> {
        self.is_open().then(|| self.lock(self.generation()))?
    }

    /// Ends the stream. Its replicas are disconnected, and need a full sync.
    pub(crate) fn close(&self, why: &str) {
        self.close_if(why, |_| true);
    }

    fn close_if(&self, why: &str, is_over: impl FnOnce(&mut OpenFeed) -> bool) {
        let mut open = self.open.lock();
        if open.take_if(is_over).is_some() {
            self.generation.fetch_add(1, SeqCst);
            tracing::info!("The stream for replicas of Redis has ended: {why}");
        }
    }

    /// The replicas that are connected.
    pub(crate) fn replicas(&self, now: Instant) -> Vec<ReplicaReport> {
        let open = self.lock_current();
        open.map(|open| open.feed.reports(self.has_news.load(SeqCst), now))
            .unwrap_or_default()
    }

    /// The memory that the stream takes.
    pub(crate) fn kept_bytes(&self) -> u64 {
        let kept = self.lock_current().map(|open| open.feed.kept());
        kept.map_or(0, |kept| kept.end - kept.start)
    }

    /// Runs the timers of the stream for Redis replicas, and closes the stream once no replica could resume from it.
    pub(crate) fn handle_time(&self, env: &mut Env) {
        self.close_if("no replica could continue it", |open| {
            if open.feed.handle_time(lags(env), env.now().monotonic) {
                open.wake_readers(env);
            }
            open.feed.is_unused()
        });
    }

    /// Flags that writes wait to enter the stream. Returns true only for the caller that set the flag.
    fn note_news(&self) -> bool {
        !self.has_news.load(Relaxed) && !self.has_news.swap(true, SeqCst)
    }
}

fn lags(env: &Env) -> Lags {
    let settings = env.settings();
    let hard_bytes = settings
        .server
        .client_output_buffer_limit
        .replica
        .hard_bytes;
    let connected = if hard_bytes == 0 {
        u64::MAX
    } else {
        hard_bytes
    };
    let affordable = (env.memory_limit_bytes())
        .map_or(u64::MAX, |limit| (limit / AWAY_BYTES.0).max(AWAY_BYTES.1));
    Lags::new(
        connected,
        settings.replication.replication_buffer_size.min(affordable),
    )
    .away_for(env.erasure_period().unwrap_or(Duration::MAX))
}

impl OpenFeed {
    pub(crate) fn add_reader(&mut self, shard: ShardId) {
        if !self.readers.contains(&shard) {
            self.readers.push(shard);
        }
    }

    fn wake_readers(&self, env: &mut Env) {
        let own = env.id();
        self.readers
            .iter()
            .filter(|id| **id != own)
            .for_each(|id| env.wake(*id));
    }
}

impl Store {
    fn set_tap(&mut self, tap: Option<Tap>) {
        self.tap = tap.map(Box::new);
        self.choose_effect_forms();
    }
}

impl Stores {
    #[inline]
    pub(crate) fn redis_feed(&self) -> &RedisFeed {
        &self.shared.redis_feed
    }

    /// Brings the stream for Redis replicas up to date with all stores, or opens one if there is none.
    /// Returns its generation. All stores must be latched, with no uncommitted writes or queued batches.
    pub(crate) fn open_redis_feed(
        &mut self,
        env: &mut Env,
        join: impl FnOnce(&mut OpenFeed),
    ) -> u64 {
        if self.begin_redis_cut(env) {
            env.all_shards().for_each(|id| self.cut_for_redis(env, id));
        }
        let shared = std::sync::Arc::clone(&self.shared);
        let (feed, now) = (&shared.redis_feed, env.now());
        // Hold the lock until the replica is registered, or another shard could close the new stream as unused.
        let mut open = feed.open.lock();
        if open.is_none() {
            let generation = feed.generation.fetch_add(1, SeqCst) + 1;
            debug_assert!(
                feed.is_open(),
                "the generation is odd while the feed is open"
            );
            feed.has_news.store(false, SeqCst);
            for id in env.all_shards() {
                self.get(id).set_tap(Some(Tap::new(generation, now)));
            }
        }
        join(open.get_or_insert_with(|| OpenFeed {
            feed: Feed::new(env.shards(), env.rng(), now.monotonic),
            commit_group: 0,
            readers: Vec::new(),
            pacer: Pacer::default(),
            rests_until: Instant::default(),
        }));
        feed.generation()
    }

    /// Copies a latched store's buffered writes for the Redis replicas, just before they are committed.
    #[inline(never)]
    pub(super) fn tap_staged(&mut self, id: ShardId) {
        let (generation, first_barrier) = (self.redis_feed().generation(), self.first_barrier());
        let store = self.get(id);
        if store
            .tap
            .as_ref()
            .is_some_and(|tap| tap.generation != generation)
        {
            store.set_tap(None);
        }
        let (Some(tap), true) = (&mut store.tap, store.log.has_staged()) else {
            return;
        };
        tap.take_commit(&store.log.staged, first_barrier);
        if tap.segment.len_bytes() > UNCUT_BYTES {
            store.set_tap(None);
            self.redis_feed().close(TOO_MUCH);
        } else {
            self.note_redis_news();
        }
    }

    fn note_redis_news(&mut self) {
        if self.redis_feed().note_news() {
            self.redis_cut_at = self
                .shared
                .redis_feed
                .lock_current()
                .map(|open| open.pacer.ready_at().max(open.rests_until));
        }
    }

    /// Forwards a `PUBLISH` or an `SPUBLISH` to the Redis replicas.
    #[inline]
    pub(crate) fn publish_to_redis(&mut self, request: Args<'_>) {
        let Some(mut open) = self.shared.redis_feed.lock_current() else {
            return;
        };
        let waiting_bytes = open
            .feed
            .publish(&[request.at(0), request.at(1), request.at(2)]);
        drop(open);
        if waiting_bytes > UNCUT_BYTES {
            self.redis_feed().close(TOO_MUCH);
        }
        self.note_redis_news();
    }

    /// When this shard must next move all stores' buffered commits to the stream for Redis replicas.
    #[inline]
    pub(crate) fn redis_cut_deadline(&self) -> Option<Instant> {
        self.redis_cut_at
    }

    pub(crate) fn postpone_redis_cut(&mut self, until: Instant) {
        self.redis_cut_at = self.redis_cut_at.map(|_| until);
    }

    /// Starts collecting all stores' buffered commits into the stream for Redis replicas. Returns false if the stream is
    /// closed. The caller must hold the global lock, and then call [`Stores::cut_for_redis`] for every store.
    pub(crate) fn begin_redis_cut(&mut self, env: &Env) -> bool {
        self.redis_cut_at = None;
        let Some(mut open) = self.shared.redis_feed.lock_current() else {
            return false;
        };
        open.pacer.note_send(env.now().monotonic);
        open.feed.begin_cut();
        self.shared.redis_feed.has_news.store(false, SeqCst);
        true
    }

    /// Moves a store's buffered writes to the stream for Redis replicas. The caller must hold the store's latch, so no commit is missed.
    pub(crate) fn cut_for_redis(&mut self, env: &mut Env, id: ShardId) {
        let store = self.get(id);
        let (commit, Some(tap)) = (store.log.shown.last(), &mut store.tap) else {
            return;
        };
        debug_assert!(!store.log.has_staged(), "a cut lies between commits");
        let resent_bytes = tap.resend_stale(&mut store.keyspace);
        let segment = &mut tap.segment;
        mutant!(env, UnevenCut if id.0 == 1 && env.rng().below(2) == 0,
            segment = &mut kevy_replicate::psync::Segment::default());
        let (generation, segment) = (tap.generation, segment.take());
        let feed = self.redis_feed();
        let Some(mut open) = feed.lock(generation) else {
            return;
        };
        open.commit_group = open.commit_group.max(commit);
        let rest = Duration::from_micros((resent_bytes / RESENT_BYTES_PER_MICROSECOND) as u64);
        open.rests_until = open.rests_until.max(env.now().monotonic) + rest;
        match open
            .feed
            .add_segment(id.index(), segment, env.now().monotonic)
        {
            Ok(false) => {}
            Ok(true) => {
                open.wake_readers(env);
                drop(open);
                feed.handle_time(env);
            }
            Err(why) => {
                drop(open);
                feed.close(why);
            }
        }
    }
}
