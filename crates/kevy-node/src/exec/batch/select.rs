//! Which requests go into a batch.

use super::collect::Kind;
use crate::base::Door;
use crate::clients::Session;
use crate::exec::admit::admission::Allowed;
use crate::exec::parse::command_table::{Class, Found};
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::scripting::Confinement;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::executor::is_whole;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoder};
use kevy_proto::slot::slot_of;

/// A shorter pipeline is quicker to run directly.
pub(super) const FEWEST_REQUESTS: usize = 8;
/// A longer request runs where it has arrived: copying it costs as much as running it.
pub(super) const LONGEST_REQUEST_BYTES: usize = 16 * 1024;

impl Shard {
    /// Whether the session's requests may go into a batch.
    #[inline]
    pub(in crate::exec) fn may_batch(&self, session: &Session) -> bool {
        session.may_batch
            && self.shards() > 1
            && self.is_usual(session)
            && !self.is_order_observed()
    }

    /// Whether somebody is told of commands as they run, and so would see that parts run side by side.
    pub(super) fn is_order_observed(&self) -> bool {
        self.clients.observes_order(&self.env)
            || self.env.settings().monitoring.slowlog_log_slower_than == 0
    }

    /// Puts the requests at the front of a new window into a batch, if that pays. Returns where they end in `input`.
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

    /// How many requests at the front of a new window are better run in a batch.
    #[inline]
    fn worth_batching(&mut self, session: &Session, window: &mut Window, input: &[u8]) -> usize {
        // Simulated pipelines are too short to reach a compute-only shard otherwise.
        let is_forced = self.env.forces_batch()
            || (self.env.is_simulated() && self.begins_with_compute_only(window));
        if window.len() < FEWEST_REQUESTS && !is_forced && !self.is_gathering() {
            return 0;
        }
        // With one active shard no part runs on another core, and only writes gain by a batch: each store commits them together.
        if self.env.spread().active_shards == 1
            && !is_forced
            && !(0..window.len()).any(|at| window.get(at).traits.may_write)
        {
            return 0;
        }
        let fewest = match window.len() {
            _ if is_forced => 1,
            // Giving the latches up would cost more than a few requests gain.
            all if self.stores.has_permit() => all.max(FEWEST_REQUESTS),
            all if self.is_gathering() => all.min(FEWEST_REQUESTS),
            _ => FEWEST_REQUESTS,
        };
        let own = self.env.id();
        let is_own_port = session.peer.door == Door::Shard(own) && !is_forced;
        if window.len() < fewest || is_own_port || !self.may_batch(session) {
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

    /// How many requests at the front of the window can run in a batch. Finds the store of each that has only one.
    pub(in crate::exec) fn select_requests(
        &mut self,
        session: &Session,
        window: &mut Window,
        input: &[u8],
    ) -> usize {
        let allowed = self.allowed();
        let checks_keys = matches!(session.peer.door, Door::Shard(_))
            || self.env.has_scopes()
            || self.stores.ordered_slots().any();
        // Under `maxmemory` a batch is admitted by its length.
        let is_limited = self.env.settings().server.maxmemory > 0;
        let is_small = |request: &Decoded| {
            request.end - request.start <= LONGEST_REQUEST_BYTES
                && !(is_limited && request.traits.may_amplify)
        };
        let is_plain = |request: &Decoded| {
            request.traits.class == Class::OneKey
                && is_small(request)
                && allowed == Allowed::Writes
                && !checks_keys
        };
        let plain = (0..window.len())
            .take_while(|at| is_plain(window.get(*at)))
            .count();
        let (mut count, mut is_in_multi) = (plain, false);
        for at in plain..window.len() {
            let request = *window.get(at);
            let is_selected = match request.traits.class {
                _ if is_plain(&request) => true,
                _ if !is_small(&request) => false,
                Class::Multi => {
                    !std::mem::replace(&mut is_in_multi, true)
                        && session.watched.is_empty()
                        && !session.has_failed_watch
                }
                // An empty transaction would have no part to wait for.
                Class::Exec => std::mem::take(&mut is_in_multi) && at > count + 1,
                Class::Other => false,
                Class::OneKey | Class::Together | Class::Script | Class::Split(_) => {
                    let (command, args) = (request.command(), window.args(at, input));
                    allowed.includes(request.traits.may_write)
                        && is_whole(command.keys, args)
                        && (!checks_keys
                            || self.admits_keys(session, command, args, request.traits.may_write))
                        && self.locate_request(window, at, input)
                }
            };
            if !is_selected {
                break;
            } else if !is_in_multi {
                count = at + 1;
            }
        }
        count
    }

    /// Whether no key is redirected, refused by its scope, or awaited by a client that a part cannot serve.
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
        self.exec.batches.positions.iter().all(|at| {
            let (key, slot) = (args.at(*at), slot_of(args.at(*at)));
            let owner = self.env.map().owner(slot);
            !matches!(session.peer.door, Door::Shard(door) if door != owner)
                && self.scope_admits(key, writes)
                && !(writes && self.stores.ordered_slots().contains(slot))
        })
    }

    /// False if the request needs keys of several stores together.
    fn locate_request(&mut self, window: &mut Window, at: usize, input: &[u8]) -> bool {
        let (request, args) = (window.get(at), window.args(at, input));
        let command = request.command();
        if matches!(request.traits.class, Class::OneKey | Class::Split(_)) {
            return true;
        }
        // A script can allocate any amount, and parts could not refuse what follows it in the order of the pipeline.
        if request.traits.class == Class::Script
            && (self.may_run_out_of_memory()
                || self.scripts.analysis(command, args).confinement != Confinement::Keys)
        {
            return false;
        }
        let (positions, map) = (&mut self.exec.batches.positions, self.env.map());
        positions.clear();
        command.keys.positions(args, positions);
        let mut stores = positions.iter().map(|at| map.owner_of_key(args.at(*at)));
        let store = stores
            .next()
            .filter(|first| stores.all(|other| other == *first));
        store.inspect(|store| window.locate(at, *store)).is_some()
    }

    /// Whether other clients of this shard gain if the owner of a store runs a slow command.
    pub(in crate::exec) fn spares_clients(&self, id: ShardId) -> bool {
        id != self.env.id() && self.clients.connected() > 1
    }

    /// Whether a command may take long on a key of another shard's store, which is latched. Running it here would hold up two shards.
    #[inline]
    pub(in crate::exec) fn may_be_slow_on(
        &mut self,
        id: ShardId,
        found: Found,
        key: &[u8],
    ) -> bool {
        self.metrics.grows_with_values(found.index)
            && self.spares_clients(id)
            && self.is_large(id, key)
    }

    /// Latches a store for a request to run here and now, unless it would have to wait or do another shard's work first.
    #[inline]
    pub(in crate::exec) fn try_latch_idle(&mut self, id: ShardId) -> bool {
        (id == self.env.id() || self.shared.queues.len(id) == 0)
            && !self.env.is_contended(&[id])
            && self.stores.try_latch(id)
    }
}
