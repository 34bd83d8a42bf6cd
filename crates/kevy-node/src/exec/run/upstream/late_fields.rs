//! A replicated TTL change for a hash field that may have expired is deferred in [`LateFields`]. This module asks the
//! primary whether those fields still exist, and applies its answers.

use crate::exec::Unit;
use crate::replication::Replication;
use crate::shard::Shard;
use kevy_engine::redis_aof::late_fields::{FieldId, LateFields, Screened};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::{Instant, UnixMillis};
use std::time::Duration;

/// A replicated TTL change for a hash field that may have expired is deferred. This is how long to wait before asking the primary whether
/// the field exists, since its active expiry normally removes the field meanwhile. The answer is delayed equally, so that the stream
/// first delivers any earlier renames.
const LOOKUP_DELAY: Duration = Duration::from_millis(100);
/// The delay after a failed lookup, and the interval for rechecking the fields that the primary reported missing.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The size limit of one request that asks the primary whether hash fields exist, as the sum of
/// [`FieldId::bytes`].
const LOOKUP_BYTES: usize = 512 * 1024;
/// If the primary cannot be asked whether a hash field has expired, the field counts as alive once the primary has not deleted it for
/// this long.
const REMOVAL_MS: i64 = 2000;

/// The deferred changes to field deadlines, and the query that asks the primary about those fields.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    fields: LateFields,
    /// The hash fields that the primary is currently being asked about.
    asked: Vec<FieldId>,
    next_at: Option<Instant>,
    /// Whether the running request was produced by [`LateFields`], and so must not be deferred again.
    is_applying: bool,
}

impl Lookups {
    /// Whether the primary has yet to confirm that some hash fields still exist. Promoting this replica has to wait for that.
    pub(super) fn is_pending(&self) -> bool {
        self.fields.has_unconfirmed()
    }
}

impl Shard {
    /// Applies an `HPERSIST` or `HPEXPIREAT`, deferring the changes that could revive an expired field. Returns false,
    /// and applies nothing, if none is deferred.
    pub(super) fn apply_without_late_fields(
        &mut self,
        unit: &mut Unit,
        name: &str,
        args: Args<'_>,
    ) -> bool {
        if !matches!(name, "hpersist" | "hpexpireat") || self.exec.upstream.late.is_applying {
            return false;
        }
        // Read the clock again: the cached time may be from before the primary ran the request.
        let arrival = UnixMillis(self.env.read_unix_micros() / 1000);
        let (database, now) = (self.exec.upstream.database, self.env.now());
        let store = self.stores.get(self.env.map().owner_of_key(args.at(1)));
        let late = &mut self.exec.upstream.late;
        let was_pending = late.is_pending();
        match (late.fields).screen(store.database(database), database, arrival, args) {
            Screened::Whole => false,
            Screened::Unchecked => {
                self.report_ambiguity(name, args.at(1));
                false
            }
            Screened::Replaced(requests) => {
                if !was_pending {
                    late.next_at = Some(now.monotonic + LOOKUP_DELAY);
                }
                self.apply_deadlines(unit, database, &requests);
                true
            }
        }
    }

    /// Updates the deferred TTL changes of hash fields after a replicated command has overwritten those fields or moved their hash.
    pub(super) fn track_late_fields(&mut self, name: &str, args: Args<'_>) {
        if self.exec.upstream.late.fields.is_empty() {
            return;
        }
        let database = self.exec.upstream.database;
        if let Some(to) = self.destination_of(name, args) {
            (self.exec.upstream.late.fields).copy_key((database, args.at(1)), to);
        }
        match name {
            "hsetex" => (self.exec.upstream.late.fields).overwrite_fields(database, args),
            "restore" => (self.exec.upstream.late.fields).overwrite_key((database, args.at(1))),
            "swapdb" => {
                let [one, other] =
                    [1, 2].map(|at| self.database_in(args.at(at)).unwrap_or(database));
                self.exec.upstream.late.fields.swap_databases(one, other);
            }
            _ => {}
        }
    }

    /// Whether it is time to ask the primary about hash fields with deferred TTL changes, or to apply its answer.
    pub(super) fn has_due_late_fields(&self) -> bool {
        let late = &self.exec.upstream.late;
        let Some(replication) = self.replication.as_deref() else {
            return false;
        };
        !replication.is_looking_fields_up()
            && (late
                .next_at
                .is_some_and(|at| at <= self.env.now().monotonic)
                || late.is_pending() && replication.has_drained_redis_stream())
    }

    /// Applies the primary's answer on whether hash fields with deferred TTL changes still exist, or asks about the next ones. Returns
    /// the number of bytes processed.
    pub(super) fn settle_late_fields(&mut self, unit: &mut Unit) -> usize {
        if !self.has_due_late_fields() {
            return 0;
        }
        let asked = std::mem::take(&mut self.exec.upstream.late.asked);
        let (spent_bytes, delay) = if asked.is_empty() {
            let bytes = self.look_late_fields_up();
            let has_asked = !self.exec.upstream.late.asked.is_empty();
            (
                bytes,
                if has_asked {
                    LOOKUP_DELAY
                } else {
                    Duration::ZERO
                },
            )
        } else {
            let bytes = asked.iter().map(FieldId::bytes).sum();
            let delay = self.apply_field_lookup(unit, &asked, bytes >= LOOKUP_BYTES);
            (bytes, delay)
        };
        let late = &mut self.exec.upstream.late;
        let delay = if late.is_pending() {
            delay
        } else {
            RETRY_DELAY
        };
        late.next_at = (!late.fields.is_empty()).then(|| self.env.now().monotonic + delay);
        spent_bytes
    }

    /// Asks the primary whether the first unconfirmed fields exist. If there are none, rechecks locally the fields that
    /// it reported missing.
    fn look_late_fields_up(&mut self) -> usize {
        let (late, mut spent_bytes) = (&self.exec.upstream.late, 0);
        let is_sweep = !late.is_pending();
        let mut fields: Vec<FieldId> = if is_sweep {
            late.fields.denied().cloned().collect()
        } else {
            let has_room = |field: &&FieldId| {
                let has_room = spent_bytes < LOOKUP_BYTES;
                spent_bytes += field.bytes();
                has_room
            };
            let all = late.fields.unconfirmed().map(|(field, _)| field);
            all.take_while(has_room).cloned().collect()
        };
        fields.retain(|field| {
            let store = self.stores.get(self.env.map().owner_of_key(&field.key));
            (self.exec.upstream.late.fields).revalidate(store.database(field.database), field)
        });
        if !is_sweep
            && !fields.is_empty()
            && let Some(replication) = &mut self.replication
        {
            replication.look_fields_up(&mut self.env, &fields);
            let late = &mut self.exec.upstream.late;
            for field in &fields {
                late.fields.note_asked(field);
            }
            late.asked = fields;
        }
        spent_bytes
    }

    /// Applies the primary's answer on which fields exist. Returns the delay until the next lookup.
    fn apply_field_lookup(
        &mut self,
        unit: &mut Unit,
        asked: &[FieldId],
        was_full: bool,
    ) -> Duration {
        let replication = self.replication.as_deref_mut();
        match replication.and_then(Replication::take_field_lookup) {
            Some(Ok(answers)) => {
                for (field, exists) in asked.iter().zip(answers) {
                    if !self.exec.upstream.late.fields.awaits_answer(field) {
                        continue;
                    }
                    if exists {
                        self.confirm_late_field(unit, field);
                    } else {
                        self.exec.upstream.late.fields.deny(field);
                    }
                }
                if was_full {
                    Duration::ZERO
                } else {
                    LOOKUP_DELAY
                }
            }
            Some(Err(reason)) => {
                self.keep_unanswered_fields(unit, &reason);
                RETRY_DELAY
            }
            None => RETRY_DELAY,
        }
    }

    /// Keeps the hash fields about which the primary could not be asked, once it has had time to delete them or this node is promoted.
    /// Reviving an expired field does less harm than losing a live one.
    fn keep_unanswered_fields(&mut self, unit: &mut Unit, reason: &str) {
        let is_last =
            (self.replication.as_deref()).is_some_and(Replication::has_drained_redis_stream);
        let now = self.env.now().unix;
        let all = self.exec.upstream.late.fields.unconfirmed();
        let overdue = all.filter(|(_, arrival)| is_last || now.0 - arrival.0 > REMOVAL_MS);
        let mut kept: Vec<FieldId> = overdue.map(|(field, _)| field.clone()).collect();
        kept.retain(|field| self.confirm_late_field(unit, field));
        for field in &kept {
            self.report_ambiguity("hpersist/hexpire", &field.key);
        }
        if !kept.is_empty() {
            tracing::warn!(
                fields = kept.len(),
                "Cannot ask the primary whether fields of hashes had expired before their deadlines were changed, so they are kept: {reason}. Check with kevy compare"
            );
        }
    }

    /// Applies the deferred TTL change of a field that counts as alive. Returns whether its deadline was changed.
    fn confirm_late_field(&mut self, unit: &mut Unit, field: &FieldId) -> bool {
        let store = self.stores.get(self.env.map().owner_of_key(&field.key));
        let request =
            (self.exec.upstream.late.fields).confirm(store.database(field.database), field);
        self.apply_deadlines(unit, field.database, request.as_slice());
        request.is_some()
    }

    fn apply_deadlines(&mut self, unit: &mut Unit, database: u32, requests: &[RequestBuffer]) {
        let selected = std::mem::replace(&mut self.exec.upstream.database, database);
        self.exec.upstream.late.is_applying = true;
        let applied = self.apply_requests(unit, requests);
        debug_assert_eq!(applied, Ok(()), "the key holds a hash");
        self.exec.upstream.late.is_applying = false;
        self.exec.upstream.database = selected;
    }
}
