//! Lets a replica recompute a large value as a job, where its primary has logged the command instead of the value (`DERIVE`).
//!
//! The stream waits for the job, but readers do not. They see the keys as they were before the entry.

use super::{JobKind, Length};
use crate::base::NodeEvent;
use crate::exec::Unit;
use crate::jobs::speculation::{Speculation, Terms};
use crate::jobs::{Owner, Stage};
use crate::shard::Shard;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::Effect;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{DERIVE, split_effect};
use kevy_proto::resp::{Args, RequestBuffer, RespVersion};
use kevy_replicate::Incoming;

impl Shard {
    /// How many of the primary's `entries` can be applied now. It starts a job for the first entry if that needs one.
    pub(crate) fn count_ready_entries(&mut self, entries: &[Incoming]) -> usize {
        match self.jobs.stage(Owner::Replica) {
            Some(Stage::Computed(_)) => return 1,
            Some(Stage::Waiting | Stage::Admitted | Stage::Reading(_) | Stage::Speculating(_)) => {
                return 0;
            }
            None if self.jobs.threshold(&self.env).is_none() => return entries.len(),
            None => {}
        }
        let may_derive =
            |entry: &Incoming| memchr::memmem::find(entry.requests().bytes(), DERIVE).is_some();
        match entries.iter().position(may_derive) {
            None => entries.len(),
            // The entries before it may change its inputs, so they are applied first.
            Some(count @ 1..) => count,
            Some(0) => {
                let is_ready = self.try_latch_all() && !self.start_replay(&entries[0]);
                self.stores.release();
                usize::from(is_ready)
            }
        }
    }

    /// Starts a job for the first long `DERIVE` of an entry. Returns whether it has one. All stores must be latched.
    fn start_replay(&mut self, entry: &Incoming) -> bool {
        let mut speculation = None;
        entry.requests().for_each(|effect| {
            if speculation.is_none() && split_effect(effect).1.at(0) == DERIVE {
                speculation = self.prepare_replay(effect);
            }
        });
        let Some(speculation) = speculation else {
            return false;
        };
        self.jobs
            .start_speculation(&self.env, Owner::Replica, speculation);
        true
    }

    fn prepare_replay(&mut self, effect: Args<'_>) -> Option<Box<Speculation>> {
        let Effect {
            database,
            command,
            args,
        } = Effect::parse(effect).ok()?;
        let (found, unit) = (self.commands.find(args).ok()?, &mut Unit::default());
        unit.selection.database = database;
        if self.commands.traits(found.index).job != JobKind::Write
            || !matches!(self.assess(unit, found, args, None), Length::Long(_))
        {
            return None;
        }
        // Expiry is off during a replay: a key that existed when the effect was made must still exist.
        let set_mode = |shard: &mut Self, id, mode| {
            let keyspace = &mut shard.stores.get(id).keyspace;
            let before = keyspace.expiry_mode();
            keyspace.set_expiry_mode(mode);
            (id, before)
        };
        let modes: Vec<_> = self
            .env
            .all_shards()
            .map(|id| set_mode(self, id, ExpiryMode::Ignore))
            .collect();
        let scratch = self.share_values(database, command, args);
        modes
            .into_iter()
            .for_each(|(id, mode)| _ = set_mode(self, id, mode));
        let terms = Terms {
            command,
            request: RequestBuffer::from_args(args),
            version: RespVersion::V2,
            now: self.env.now(),
            limit_bytes: usize::MAX,
            script: None,
            conflicts: 0,
        };
        Some(Speculation::new(
            terms,
            scratch?,
            self.stores.effects().detached(),
        ))
    }

    #[inline]
    pub(in crate::exec) fn has_replayed(&self) -> bool {
        !self.jobs.is_idle() && self.jobs.result(Owner::Replica).is_some()
    }

    /// Applies `effect` from the replica's result, if that is its result. Store `id` must hold all of its keys for the time being.
    #[cold]
    pub(in crate::exec) fn apply_replayed(&mut self, id: ShardId, effect: Args<'_>) -> bool {
        let (Some(result), Ok(parsed)) = (self.jobs.result(Owner::Replica), Effect::parse(effect))
        else {
            return false;
        };
        let (store, now, inputs) = (self.stores.get(id), self.env.now(), result.inputs());
        let is_valid = result.is_for(parsed.args)
            && result
                .outcome()
                .is_ok_and(|outcome| outcome.error.is_none())
            && inputs.database() == parsed.database
            && !store.keyspace.has_stagings()
            && inputs
                .keys()
                .all(|(database, key)| inputs.is_current(store.database(database), key, now));
        if !is_valid {
            return false;
        }
        let keys: Vec<_> = inputs
            .keys()
            .map(|(database, key)| (database, key.to_vec()))
            .collect();
        let mut result = self
            .jobs
            .take_result(Owner::Replica)
            .expect("it was just there");
        let (store, effects) = self.stores.with_effects(id);
        store
            .database(parsed.database)
            .take_label(split_effect(effect).1);
        for (database, key) in keys {
            result
                .scratch()
                .carry_over(store.database(database), &key, now);
        }
        result
            .scratch()
            .report_to(store.database(parsed.database), true);
        result.conclude(effects);
        self.discard_result(Some(result));
        self.env.emit(NodeEvent::JobReplayed);
        true
    }

    /// Drops the replica's job, because its entry is applied or gone.
    #[inline]
    pub(crate) fn end_replay(&mut self) {
        if !self.jobs.is_idle() {
            let result = self.jobs.cancel(&mut self.env, Owner::Replica);
            self.discard_result(result);
        }
    }
}
