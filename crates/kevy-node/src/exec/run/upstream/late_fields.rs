//! Fields of hashes whose deadline has just passed when an `HPERSIST` arrives from the primary.
//!
//! Redis skips the expired fields of an `HPERSIST`, but propagates the whole request. The stream does not tell whether a field had
//! expired there, or whether the request has only arrived late. So such fields are left out at first. The primary normally removes
//! an expired one soon. If it has not, perhaps because it is paused, it is asked for the field.

use super::BYTES_PER_TURN;
use crate::replication::{FieldName, Replication};
use crate::shard::Shard;
use kevy_engine::redis_aof::newer;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::UnixMillis;
use std::collections::VecDeque;

/// How many bytes of requests wait for a decision. Further requests are applied whole.
const WAITING_BYTES: usize = 16 * 1024 * 1024;

/// The requests of which fields were left out, the oldest first.
#[derive(Debug, Default)]
pub(super) struct LateFields {
    waiting: VecDeque<Deferred>,
    waiting_bytes: usize,
    /// The primary is asked for the fields of these requests.
    asked: Vec<Deferred>,
    /// The request at work consists of fields that were left out.
    is_applying: bool,
}

#[derive(Clone, Debug)]
struct Deferred {
    arrival: UnixMillis,
    database: u32,
    request: RequestBuffer,
}

impl LateFields {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.asked.is_empty()
    }
}

impl Deferred {
    fn fields(&self) -> impl Iterator<Item = FieldName<'_>> {
        let (args, database) = (self.request.args(), self.database);
        newer::field_names(args).iter().map(move |name| FieldName {
            database,
            key: args.at(1),
            name,
        })
    }
}

impl Shard {
    /// An `HPERSIST` without the fields that had probably expired at the primary, if it has any.
    pub(super) fn without_late_fields(
        &mut self,
        name: &str,
        args: Args<'_>,
    ) -> Option<RequestBuffer> {
        let late = &self.exec.upstream.late_fields;
        if name != "hpersist" || late.is_applying || late.waiting_bytes >= WAITING_BYTES {
            return None;
        }
        let shortened = self.edit_key(args, newer::without_expired_fields)?;
        let deferred = Deferred {
            arrival: self.env.now().unix,
            database: self.exec.upstream.database,
            request: RequestBuffer::from_args(args),
        };
        let late = &mut self.exec.upstream.late_fields;
        late.waiting_bytes += deferred.request.len_bytes();
        late.waiting.push_back(deferred);
        Some(shortened)
    }

    /// Whether [`Self::settle_late_fields`] has something to do.
    pub(super) fn has_due_late_fields(&self) -> bool {
        if self.exec.upstream.late_fields.asked.is_empty() {
            return self.is_oldest_late_field_due();
        }
        !(self.replication.as_deref()).is_some_and(Replication::is_looking_fields_up)
    }

    /// Whether the primary has had the time to remove the fields of the oldest request, or its stream has ended for a cut-over.
    fn is_oldest_late_field_due(&self) -> bool {
        let (late, replication) = (&self.exec.upstream.late_fields, self.replication.as_deref());
        late.waiting.front().is_some_and(|oldest| {
            self.env.now().unix.0 - oldest.arrival.0 > newer::FIELD_REMOVAL_MS
                || replication.is_some_and(Replication::has_drained_redis_stream)
        })
    }

    /// Applies the primary's answer, and asks for the next fields. Returns the bytes of the requests that it has looked at.
    pub(super) fn settle_late_fields(&mut self) -> usize {
        if !self.has_due_late_fields() {
            return 0;
        }
        self.apply_field_lookup();
        let (mut asked, mut spent_bytes) = (Vec::new(), 0);
        while spent_bytes < BYTES_PER_TURN
            && self.is_oldest_late_field_due()
            && let Some(deferred) = self.exec.upstream.late_fields.waiting.pop_front()
        {
            self.exec.upstream.late_fields.waiting_bytes -= deferred.request.len_bytes();
            spent_bytes += deferred.request.len_bytes();
            if let Some(request) = self.rest_of(&deferred) {
                asked.push(Deferred {
                    request,
                    ..deferred
                });
            }
        }
        if let Some(replication) = &mut self.replication
            && !asked.is_empty()
        {
            replication.look_fields_up(&mut self.env, asked.iter().flat_map(Deferred::fields));
        }
        self.exec.upstream.late_fields.asked = asked;
        spent_bytes
    }

    fn apply_field_lookup(&mut self) {
        let answer = self
            .replication
            .as_deref_mut()
            .and_then(Replication::take_field_lookup);
        let mut exists = answer.into_iter().flatten();
        for deferred in std::mem::take(&mut self.exec.upstream.late_fields.asked) {
            // Without an answer a field is kept: to revive one does less harm than to lose one.
            let is_alive = |_: &[u8]| exists.next().unwrap_or(true);
            if let Some(request) = newer::with_fields(deferred.request.args(), is_alive) {
                self.apply_rest(&Deferred {
                    request,
                    ..deferred
                });
            }
        }
    }

    /// Applies what was left out for a key that the next request takes elsewhere, where nobody would ask for its fields. If they had
    /// expired, the primary removes them there.
    pub(super) fn keep_late_fields_that_move(&mut self, name: &str, args: Args<'_>) {
        let late = &self.exec.upstream.late_fields;
        if late.is_empty() || !matches!(name, "rename" | "renamenx" | "move" | "copy" | "swapdb") {
            return;
        }
        let moves = |it: &&Deferred| name == "swapdb" || it.request.args().at(1) == args.at(1);
        let all = late.asked.iter().chain(&late.waiting);
        let moving: Vec<Deferred> = all.filter(moves).cloned().collect();
        let selection = self.exec.unit.selection;
        for deferred in &moving {
            self.apply_rest(deferred);
        }
        self.exec.unit.selection = selection;
    }

    /// The request with the fields that were left out of it, and that the primary has neither removed nor changed since.
    fn rest_of(&mut self, deferred: &Deferred) -> Option<RequestBuffer> {
        let args = deferred.request.args();
        let store = self.stores.get(self.env.map().owner_of_key(args.at(1)));
        newer::with_fields_due_by(store.database(deferred.database), deferred.arrival, args)
    }

    fn apply_rest(&mut self, deferred: &Deferred) {
        let Some(rest) = self.rest_of(deferred) else {
            return;
        };
        let selected = std::mem::replace(&mut self.exec.upstream.database, deferred.database);
        self.exec.upstream.late_fields.is_applying = true;
        let applied = self.apply_requests(&[rest]);
        debug_assert_eq!(applied, Ok(()), "the key holds a hash");
        self.exec.upstream.late_fields.is_applying = false;
        self.exec.upstream.database = selected;
    }
}
