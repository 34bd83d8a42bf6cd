//! Translates one store's commits into commands that Redis 7.0 runs with the same result.

use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::types::{ModuleType, StaleKeys};
use kevy_engine::value::hash::LATEST_DEADLINE_MS;
use kevy_engine::{Effects, Keyspace};
use kevy_log::commit_groups::Records;
use kevy_log::{Effect, Replayer};
use kevy_proto::log::{derived_request, is_label, key_of_effect, split_effect};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::Now;
use kevy_replicate::psync::Segment;

/// One store's commits that have not been moved to the stream for Redis replicas yet.
#[derive(Debug)]
pub(in crate::store) struct Tap {
    pub(super) generation: u64,
    pub(super) segment: Segment,
    stale: StaleKeys,
    /// The time with which `take_restored` runs a `RESTORE` on a scratch keyspace. The call needs
    /// one, but its result does not depend on it.
    now: Now,
}

/// The database and the command of an effect. A derived effect yields the client's request.
fn request_of(effect: Args<'_>) -> (u32, Args<'_>) {
    let (database, command) = split_effect(effect);
    (database, derived_request(command).unwrap_or(command))
}

/// Turns the effect `XNACK key group FAIL IDS 1 id RETRYCOUNT count ..` into a claim by the consumer with the empty name, which has been
/// idle since 1970.
fn claim_for_nobody(nack: Args<'_>) -> RequestBuffer {
    let [key, group, id, count] = [1, 2, 6, 8].map(|at| nack.at(at));
    let head: [&[u8]; 6] = [b"XCLAIM", key, group, b"", b"0", id];
    let tail: [&[u8]; 6] = [b"TIME", b"0", b"RETRYCOUNT", count, b"FORCE", b"JUSTID"];
    RequestBuffer::from_slices(head.into_iter().chain(tail))
}

impl Tap {
    pub(super) fn new(generation: u64, now: Now) -> Self {
        Self {
            generation,
            segment: Segment::default(),
            stale: StaleKeys::default(),
            now,
        }
    }

    /// Takes the writes of one commit. `first_barrier` makes the numbers of those that involve several stores unique in the process.
    pub(super) fn take_commit(&mut self, staged: &Records, first_barrier: u64) {
        staged.for_each(|barrier, effect| match (barrier, effect) {
            (None, Some(effect)) => self.take(effect),
            (_, Some(effect)) if key_of_effect(effect).is_none() => self.take(effect),
            // The effect reads or renames keys of other stores, and so must keep its place among their writes.
            (Some(number), effect) => {
                let command = effect.map(request_of);
                self.segment.push_ordered(first_barrier + number, command);
            }
            (None, None) => unreachable!("only a barrier can lack its effect"),
        });
    }

    fn take(&mut self, effect: Args<'_>) {
        let (database, command) = request_of(effect);
        if key_of_effect(effect).is_none() {
            // Do not send changes of search indexes. The replica got no indexes in its RDB file, and a Redis without the search module
            // would discard the whole transaction.
            if !kevy_proto::log::changes_indexes(command) {
                self.stale.admit(database, command);
                self.segment.push_barrier(database, command);
            }
        } else if command.at(0) == b"RESTORE" {
            self.take_restored(effect);
        } else if command.at(0) == b"HPERSIST" {
            self.take_persisted(database, command);
        } else if !is_label(command) {
            self.push(database, command);
        }
    }

    fn push(&mut self, database: u32, command: Args<'_>) {
        match command.at(0) {
            // Redis 7.0 and Valkey have no idempotent producers.
            b"XCFGSET" | b"XIDMPRECORD" => return,
            b"XNACK" => return self.push(database, claim_for_nobody(command).args()),
            _ => {}
        }
        if let Some(needed) = ModuleType::of_command(command.at(0)) {
            self.segment.need_modules(needed.bit());
        }
        if self.stale.admit(database, command) {
            self.segment.push(database, command);
        }
    }

    /// Adds the values that the replicas need whole, and returns their size. `keyspace` must have no uncommitted writes.
    pub(super) fn resend_stale(&mut self, keyspace: &mut Keyspace) -> usize {
        if self.stale.is_empty() {
            return 0;
        }
        let mut effects = Effects::on();
        self.stale.resend(keyspace, &mut effects);
        for (database, command) in effects.iter().map(split_effect) {
            self.segment.push(database, command);
        }
        effects.encoded().bytes().len()
    }

    /// Sends an `HPEXPIREAT` with the latest possible time before an `HPERSIST`. A Redis replica ignores `HPERSIST` for fields that have
    /// expired by its own clock, so a lagging one would lose them. It does apply `HPEXPIREAT` to such fields.
    #[cold]
    fn take_persisted(&mut self, database: u32, command: Args<'_>) {
        let latest = LATEST_DEADLINE_MS.to_string();
        let head = [b"HPEXPIREAT", command.at(1), latest.as_bytes()];
        let postponing = RequestBuffer::from_slices(head.into_iter().chain(command.skip(2).iter()));
        self.segment.push(database, postponing.args());
        self.segment.push(database, command);
    }

    /// Translates a `RESTORE` into the commands that build the value, because the replica may not support the payload's RDB version.
    #[cold]
    fn take_restored(&mut self, effect: Args<'_>) {
        let (mut scratch, mut effects) = (Keyspace::new(0), Effects::on());
        scratch.set_expiry_mode(ExpiryMode::Ignore);
        let restore = |effect| {
            Replayer::default().apply_effect(&mut scratch, &mut Effects::off(), effect, self.now)
        };
        Effect::parse(effect)
            .and_then(restore)
            .expect("an effect can be replayed");
        let (database, command) = split_effect(effect);
        if let Some(entry) = scratch.held(command.at(1)) {
            entry.emit_effects(&mut effects);
        }
        effects
            .iter()
            .for_each(|command| self.push(database, command));
    }
}
