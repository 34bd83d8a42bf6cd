//! Which requests go into a batch.

use super::collect::Kind;
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::BATCH_KEYS;
use crate::exec::Unit;
use crate::exec::admit::admission::Allowed;
use crate::exec::jobs::JobKind;
use crate::exec::parse::command_table::{Class, Found};
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::metrics::Route;
use crate::scripting::Confinement;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::executor::is_whole;
use kevy_engine::types::ModuleType;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoder};

/// The fewest pipelined requests that are worth batching. A shorter pipeline is quicker to run
/// directly.
pub(super) const FEWEST_REQUESTS: usize = 8;
/// A longer request is not batched, since copying it costs as much as running it.
pub(super) const LONGEST_REQUEST_BYTES: usize = 16 * 1024;

impl Shard {
    /// Whether the session's requests may go into a batch.
    #[inline]
    pub(in crate::exec) fn may_batch(&self, session: &Session) -> bool {
        self.shards() > 1 && self.restrictions(session).allows_batch()
    }

    /// Batches the leading decoded requests of `window`, if that is worthwhile. Returns the offset in `input` where they end.
    #[inline]
    pub(in crate::exec) fn batch_window(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
    ) -> Option<usize> {
        if let count @ 1.. = self.worth_batching(session, window, input) {
            return Some(self.collect((session, decoder), window, input, count, Kind::Ordered));
        }
        window
            .first()
            .filter(|first| first.traits.class == Class::Script)?;
        self.delegate_scripts((session, decoder), window, input)
    }

    /// How many of the newly decoded requests, counted from the first, are better run in a batch.
    #[inline]
    fn worth_batching(&mut self, session: &Session, window: &mut Window, input: &[u8]) -> usize {
        let is_forced = self.env.forces_batch()
            || (self.env.tuning().always_batches_for_compute_only
                && self.begins_with_compute_only(window));
        let filling = self.exec.batches.filling_requests;
        let shortest = match filling {
            // Cap the required pipeline length: only `BATCH_KEYS` requests are decoded in advance, so a longer one could never be seen.
            Some(requests) => requests.min(BATCH_KEYS),
            None if self.is_gathering() => 1,
            None => FEWEST_REQUESTS,
        };
        if window.len() < shortest && !is_forced {
            return 0;
        }
        // With one active shard, a batch does not run in parallel. It then pays off only for writes, which each store commits
        // together.
        if self.env.spread().active_shards == 1
            && !is_forced
            && !(0..window.len()).any(|at| window.get(at).traits.may_write)
        {
            return 0;
        }
        let fewest = match window.len() {
            _ if is_forced => 1,
            // This shard holds the global lock, and would have to release it for a batch. That pays off only if all decoded requests can
            // be batched.
            all if self.stores.has_global_lock() => all.max(FEWEST_REQUESTS),
            all if self.is_gathering() || filling.is_some() => all.min(FEWEST_REQUESTS),
            _ => FEWEST_REQUESTS,
        };
        let own = self.env.id();
        let is_own_port = session.peer.door == ConnectionKind::Shard(own) && !is_forced;
        if window.len() < fewest || is_own_port {
            return 0;
        }
        let restrictions = self.restrictions(session);
        if !restrictions.allows_batch() {
            self.exec.batches.route = restrictions.reason(session);
            return 0;
        }
        let count = self.select_requests(session, window, input);
        let is_own = |at| window.get(at).store == Some(own);
        if count < fewest || (!is_forced && (0..count).all(is_own)) {
            return 0;
        }
        count
    }

    fn begins_with_compute_only(&self, window: &Window) -> bool {
        let store = window.single_store(0);
        store.is_some_and(|store| store.0 >= self.env.settings().accepting_shards())
    }

    /// A batch cannot wait for room for a job, nor hold invalidations back until the job is done.
    #[inline]
    fn excludes_jobs(&self, tracks: bool) -> bool {
        self.jobs.is_full() || (tracks && self.jobs.threshold(&self.env).is_some())
    }

    /// Counts the leading decoded requests that can run in a batch, and records the store of each single-store request.
    pub(in crate::exec) fn select_requests(
        &mut self,
        session: &Session,
        window: &mut Window,
        input: &[u8],
    ) -> usize {
        self.exec.batches.script_version = self.scripts.version();
        let has_scopes = self.env.has_scopes();
        let checks_keys = matches!(session.peer.door, ConnectionKind::Shard(_))
            || (has_scopes && self.may_forward(session));
        // A tracking client's writes are not batched, because their invalidations must be interleaved with its replies.
        let (allowed, tracks) = (self.allowed(), session.tracking.is_some());
        let takes_any_read = allowed.includes(false) && !checks_keys;
        let takes_any_write = takes_any_read
            && allowed == Allowed::Writes
            && !tracks
            && !self.stores.ordered_keys().any();
        // Under `maxmemory`, a batch's growth is estimated from its size in bytes. So requests that may allocate far more are excluded.
        let is_limited = self.env.settings().server.maxmemory > 0;
        let excludes_jobs = self.excludes_jobs(tracks);
        let is_excluded = |request: &Decoded| excludes_jobs && request.traits.job == JobKind::Read;
        let takes_any_key =
            |request: &Decoded| takes_any_write || (takes_any_read && !request.traits.may_write);
        let is_plain = |request: &Decoded| {
            request.traits.class == Class::OneKey
                && takes_any_key(request)
                && !(is_long(request)
                    || is_excluded(request)
                    || (is_limited && request.traits.may_amplify))
        };
        let mut plain = (0..window.len())
            .take_while(|at| is_plain(window.get(*at)))
            .count();
        if has_scopes {
            plain = self.count_admitted_by_scopes(window, input, plain);
        }
        let (mut count, mut is_in_multi) = (plain, false);
        for at in plain..window.len() {
            let (request, args) = (*window.get(at), window.args(at, input));
            let writes = request.traits.may_write;
            let obstacle = match request.traits.class {
                _ if is_plain(&request) && !has_scopes => None,
                _ if is_long(&request) => Some(Route::Cheaper),
                _ if is_excluded(&request) => Some(Route::Command),
                _ if is_limited && amplifies(&request, args) => Some(Route::Memory),
                Class::Multi if is_watching(session) => Some(Route::Session),
                Class::Multi if !is_in_multi => {
                    is_in_multi = true;
                    None
                }
                // An empty transaction is not batched, since no store would reply to it.
                Class::Exec if is_in_multi && at > count + 1 => {
                    is_in_multi = false;
                    None
                }
                Class::Multi | Class::Exec | Class::Other => Some(Route::Command),
                _ if writes && tracks => Some(Route::Session),
                _ if !allowed.includes(writes) || !is_whole(request.command().keys, args) => {
                    Some(Route::Refused)
                }
                _ if !((takes_any_key(&request) && !has_scopes)
                    || self.admits_keys(session, request.command(), args, writes)) =>
                {
                    Some(Route::Key)
                }
                Class::OneKey | Class::Split(_) => None,
                Class::Together if self.locate_request(window, at, input) => None,
                Class::Together => Some(Route::Command),
                Class::Script => self.obstacle_of_script(window, (at, is_in_multi), input),
            };
            if let Some(obstacle) = obstacle {
                self.exec.batches.route = obstacle;
                break;
            } else if !is_in_multi {
                count = at + 1;
            }
        }
        debug_assert!(self.general_route_admits(window, 0..count, input));
        count
    }

    /// How many of the first `count` requests, which have one key each, precede the first that its scope refuses.
    #[inline(never)]
    fn count_admitted_by_scopes(&self, window: &Window, input: &[u8], count: usize) -> usize {
        let is_admitted = |at: &usize| {
            self.scope_admits(
                window.args(*at, input).at(1),
                window.get(*at).traits.may_write,
            )
        };
        (0..count).take_while(is_admitted).count()
    }

    fn obstacle_of_script(
        &mut self,
        window: &mut Window,
        (at, is_in_multi): (usize, bool),
        input: &[u8],
    ) -> Option<Route> {
        let analysis = self
            .scripts
            .analysis(window.get(at).command(), window.args(at, input));
        if analysis.confinement != Confinement::Keys || !self.locate_request(window, at, input) {
            return Some(Route::Script);
        }
        if !is_in_multi && self.is_slow_script(window.get(at).command(), window.args(at, input)) {
            return Some(Route::Script);
        }
        // Do not batch a script that may hit `maxmemory`. The stores run a batch in parallel, so they could not return `OOM` for exactly
        // the requests after a large allocation, or refuse a transaction as a whole.
        ((analysis.may_amplify || is_in_multi) && self.may_run_out_of_memory())
            .then_some(Route::Memory)
    }

    /// Whether the keys allow batching: none is redirected, forwarded or refused by its scope, and no written key has a
    /// blocked client that needs cross-store locks.
    fn admits_keys(
        &mut self,
        session: &Session,
        command: &Command,
        args: Args<'_>,
        writes: bool,
    ) -> bool {
        self.exec.batches.positions.clear();
        command
            .keys
            .positions(args, &mut self.exec.batches.positions);
        let forwarding = self.scopes.as_ref().filter(|_| self.may_forward(session));
        self.exec.batches.positions.iter().all(|at| {
            let key = args.at(*at);
!matches!(session.peer.door, ConnectionKind::Shard(door) if door != self.env.map().owner_of_key(key))
                && self.scope_admits(key, writes)
                && forwarding.is_none_or(|scoping| scoping.foreign_writer(&[key]).is_none())
                && !(writes && self.stores.ordered_keys().has_key(key))
        })
    }

    /// Records the one store that holds all keys of a request. Returns false if there is no such store.
    fn locate_request(&mut self, window: &mut Window, at: usize, input: &[u8]) -> bool {
        let (request, args) = (window.get(at), window.args(at, input));
        let command = request.command();
        let (positions, map) = (&mut self.exec.batches.positions, self.env.map());
        positions.clear();
        command.keys.positions(args, positions);
        let mut stores = positions.iter().map(|at| map.owner_of_key(args.at(*at)));
        let store = stores
            .next()
            .filter(|first| stores.all(|other| other == *first));
        store.inspect(|store| window.locate(at, *store)).is_some()
    }

    /// Whether passing a slow command to the shard that owns store `id` would spare other clients of this shard the wait.
    pub(in crate::exec) fn spares_clients(&self, id: ShardId) -> bool {
        id != self.env.id() && self.clients.connected() > 1
    }

    /// Whether a command may take long on a key of another shard's store, whose latch the caller must hold. Running it here would hold up
    /// both shards.
    #[inline]
    pub(in crate::exec) fn may_be_slow_on(
        &mut self,
        unit: &Unit,
        id: ShardId,
        found: Found,
        key: &[u8],
    ) -> bool {
        self.metrics.grows_with_values(found.index)
            && self.spares_clients(id)
            && self.is_large(unit, id, key)
    }

    /// Locks store `id` so that a request can run on this shard at once. Returns false if it is locked already, or other shards' requests
    /// are queued for it.
    #[inline]
    pub(in crate::exec) fn try_latch_idle(&mut self, id: ShardId) -> bool {
        (id == self.env.id() || self.shared.queues.len(id) == 0)
            && !self.env.is_contended(&[id])
            && self.stores.try_latch(id)
    }
}

/// Whether a request may allocate far more than its own length.
fn amplifies(request: &Decoded, args: Args<'_>) -> bool {
    request.traits.may_amplify
        && !(request.traits.class == Class::OneKey && ModuleType::has_bounded_growth(args))
}

#[inline]
fn is_long(request: &Decoded) -> bool {
    request.end - request.start > LONGEST_REQUEST_BYTES
}

fn is_watching(session: &Session) -> bool {
    !session.watched.is_empty() || session.has_failed_watch
}
