//! Handles replicated changes to the deadline of a hash field that has already expired on this
//! replica. This module's API may change.
//!
//! The primary skips expired fields, but propagates the whole request: Redis an `HPERSIST`, and Valkey an `HPEXPIREAT` too. Its stream
//! does not tell whether a field had expired there, or whether the request has only arrived late. Such a field therefore keeps its
//! deadline, and the change waits in [`LateFields`] until the primary removes the field or confirms that it exists.

use crate::Keyspace;
use crate::commands::DeadlineChange;
use crate::value::Hash;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::UnixMillis;

/// The assumed bound on how far the primary's clock is ahead of this replica's. A hash field that expires here within
/// this time may already have expired on the primary.
const CLOCK_SKEW_MS: i64 = 50;
/// The memory limit for deferred deadline changes.
const MOST_BYTES: usize = 16 * 1024 * 1024;
/// The memory charged for each deferred change, in addition to its key and field name.
const OVERHEAD_BYTES: usize = 128;

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldId {
    /// The number of the database.
    pub database: u32,
    /// The key of the hash.
    pub key: Vec<u8>,
    /// The name of the field.
    pub name: Vec<u8>,
}

/// A change of a field's deadline, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
struct Change {
    /// The field's deadline on this replica. If a later replicated write changes it or deletes the
    /// field, this change is obsolete.
    held: i64,
    /// The new deadline, which applies if the field had not expired on the primary.
    wanted: Option<i64>,
    arrival: UnixMillis,
    /// Whether this replica has asked the primary if the hash field exists. It is cleared when the answer would no
    /// longer apply, for example after the key is renamed.
    is_asked: bool,
}

type Changes = BTreeMap<FieldId, Change>;

/// The deferred changes to field deadlines, which await the primary's confirmation.
#[derive(Debug, Default)]
pub struct LateFields {
    unconfirmed: Changes,
    /// Changes to fields that the primary reported as missing. They are kept until replication
    /// deletes the field, because the answer may be ahead of the replication stream: the key may
    /// only have been renamed.
    denied: Changes,
    bytes: usize,
}

/// How a replica must apply a replicated change of field deadlines.
#[derive(Debug)]
pub enum Screened {
    /// The request is applied unchanged.
    Whole,
    /// The request is applied unchanged, although it may revive an expired field, because the
    /// memory limit for deferred changes is reached.
    Unchecked,
    /// These requests are applied in its place.
    Replaced(Vec<RequestBuffer>),
}

impl FieldId {
    fn new(database: u32, key: &[u8], name: &[u8]) -> Self {
        Self {
            database,
            key: key.to_vec(),
            name: name.to_vec(),
        }
    }

    /// The memory charged for a deferred change to this field.
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.key.len() + self.name.len()
    }
}

impl Change {
    fn is_current(&self, keyspace: &Keyspace, field: &FieldId) -> bool {
        let found = hash_at(keyspace, &field.key).and_then(|hash| hash.get(&field.name, i64::MIN));
        found.is_some_and(|found| found.deadline == Some(self.held))
    }
}

impl LateFields {
    /// Whether any deadline change is deferred until the primary confirms that its field exists.
    pub fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Whether no change of a field deadline is deferred, including changes to fields that the primary reported as missing.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Defers the deadline changes in a replicated request that could revive an expired field, and
    /// returns what to apply now. `keyspace` must own the request's key.
    pub fn screen(
        &mut self,
        keyspace: &Keyspace,
        database: u32,
        now: UnixMillis,
        args: Args<'_>,
    ) -> Screened {
        let Some(change) = DeadlineChange::parse(args) else {
            return Screened::Whole;
        };
        let key = args.at(1);
        let Some(hash) = hash_at(keyspace, key) else {
            return Screened::Whole;
        };
        // Drop any deferred change to these fields that a later write has superseded. A deferred change counts as valid
        // while its field has the same deadline, so this request could otherwise revive it by restoring that deadline.
        if !self.is_empty() {
            for name in change.names.iter() {
                self.revalidate(keyspace, &FieldId::new(database, key, name));
            }
        }
        let held_of = |name| Some((name, hash.get(name, i64::MIN)?.deadline));
        let fields = change.names.iter().filter_map(held_of);
        let is_due = |held: &i64| *held < now.0 + CLOCK_SKEW_MS;
        if !fields
            .clone()
            .any(|(_, held)| held.is_some_and(|at| is_due(&at)))
        {
            return Screened::Whole;
        }

        // Find the latest deadline among the named fields. The primary propagates a request only if one of its fields
        // was unexpired, so the field with that deadline can be changed without asking the primary. A field whose
        // deadline is absent or still unconfirmed counts as `i64::MAX`.
        let waiting_for = |late: &Self, name| late.change_of(&FieldId::new(database, key, name));
        let latest = fields.clone().map(|(name, held)| match held {
            Some(at) if waiting_for(self, name).is_none() => at,
            Some(_) | None => i64::MAX,
        });
        let latest = latest.max().unwrap_or(i64::MAX);
        let late = |held: Option<i64>| held.filter(|at| is_due(at) && *at < latest);
        if fields.clone().all(|(_, held)| late(held).is_none()) {
            return Screened::Whole;
        } else if self.bytes >= MOST_BYTES {
            return Screened::Unchecked;
        }

        let mut requests = Vec::new();
        for (name, held) in fields {
            let earlier = waiting_for(self, name);
            let wanted = change.applied_to(earlier.map_or(held, |it| it.wanted));
            match late(held) {
                _ if earlier.is_none() && wanted == held => {}
                Some(held) => {
                    let arrival = earlier.map_or(now, |it| it.arrival);
                    let change = Change {
                        held,
                        wanted,
                        arrival,
                        is_asked: earlier.is_some_and(|it| {
                            it.is_asked && it.wanted.is_none_or(|at| !is_due(&at))
                        }),
                    };
                    self.insert(FieldId::new(database, key, name), change);
                }
                None => requests.push(request_for(key, name, wanted)),
            }
        }
        Screened::Replaced(requests)
    }

    /// The fields that await the primary's confirmation, each with the time at which its change
    /// arrived.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (&FieldId, UnixMillis)> {
        (self.unconfirmed.iter()).map(|(field, change)| (field, change.arrival))
    }

    /// The fields that the primary reported as missing, but that replication has not deleted yet.
    pub fn denied(&self) -> impl Iterator<Item = &FieldId> {
        self.denied.keys()
    }

    /// Drops a field's deferred change if a later replicated write has superseded it. Returns
    /// whether the change is still pending.
    pub fn revalidate(&mut self, keyspace: &Keyspace, field: &FieldId) -> bool {
        let is_current = self
            .change_of(field)
            .is_some_and(|it| it.is_current(keyspace, field));
        if !is_current {
            self.remove(field);
        }
        is_current
    }

    /// Records that the primary has been asked whether the field exists.
    pub fn note_asked(&mut self, field: &FieldId) {
        if let Some(change) = self.unconfirmed.get_mut(field) {
            change.is_asked = true;
        }
    }

    /// Whether the query sent to the primary still applies to the field's deferred change.
    pub fn awaits_answer(&self, field: &FieldId) -> bool {
        self.unconfirmed.get(field).is_some_and(|it| it.is_asked)
    }

    /// Handles the primary's answer that the field exists. Returns the request that applies the
    /// deferred deadline, unless a later write has superseded it.
    pub fn confirm(&mut self, keyspace: &Keyspace, field: &FieldId) -> Option<RequestBuffer> {
        let change = self.remove(field)?;
        (change.is_current(keyspace, field))
            .then(|| request_for(&field.key, &field.name, change.wanted))
    }

    /// Handles the primary's answer that the field does not exist.
    pub fn deny(&mut self, field: &FieldId) {
        self.denied.extend(self.unconfirmed.remove_entry(field));
    }

    /// Drops the deferred changes of the fields that an `HSETEX` without `KEEPTTL` has set, even if
    /// their deadlines stayed the same.
    pub fn overwrite_fields(&mut self, database: u32, args: Args<'_>) {
        let options = args
            .iter()
            .skip(2)
            .take_while(|word| !word.eq_ignore_ascii_case(b"FIELDS"));
        if !options
            .clone()
            .any(|word| word.eq_ignore_ascii_case(b"KEEPTTL"))
        {
            for name in args.iter().skip(options.count() + 4).step_by(2) {
                self.remove(&FieldId::new(database, args.at(1), name));
            }
        }
    }

    /// Drops the deferred changes of a key whose value was replaced. `place` is its database and
    /// name.
    pub fn overwrite_key(&mut self, place: (u32, &[u8])) {
        for (field, _) in self.changes_of(place) {
            self.remove(&field);
        }
    }

    /// Copies the deferred changes of a hash that was copied or moved. `from` and `to` are each a
    /// database and a key. After a move, `revalidate` drops the source's changes.
    pub fn copy_key(&mut self, from: (u32, &[u8]), to: (u32, &[u8])) {
        let copies = self.changes_of(from);
        self.overwrite_key(to);
        for (field, mut change) in copies {
            change.is_asked = false;
            self.insert(FieldId::new(to.0, to.1, &field.name), change);
        }
    }

    /// Updates the deferred changes after a `SWAPDB`. The primary must be queried again for the
    /// affected fields.
    pub fn swap_databases(&mut self, one: u32, other: u32) {
        let is_swapped = |it: &FieldId, _: &mut Change| [one, other].contains(&it.database);
        let mut swapped: Vec<_> = self.denied.extract_if(.., is_swapped).collect();
        swapped.extend(self.unconfirmed.extract_if(.., is_swapped));
        for (mut field, mut change) in swapped {
            change.is_asked = false;
            field.database = if field.database == one { other } else { one };
            self.unconfirmed.insert(field, change);
        }
    }

    fn change_of(&self, field: &FieldId) -> Option<Change> {
        self.unconfirmed
            .get(field)
            .or(self.denied.get(field))
            .copied()
    }

    fn changes_of(&self, (database, key): (u32, &[u8])) -> Vec<(FieldId, Change)> {
        let first = FieldId::new(database, key, b"");
        let is_of_key = |(it, _): &(&FieldId, &Change)| it.database == database && it.key == key;
        [&self.unconfirmed, &self.denied]
            .into_iter()
            .flat_map(|changes| changes.range(&first..).take_while(is_of_key))
            .map(|(field, change)| (field.clone(), *change))
            .collect()
    }

    fn insert(&mut self, field: FieldId, change: Change) {
        self.remove(&field);
        self.bytes += field.bytes();
        self.unconfirmed.insert(field, change);
    }

    fn remove(&mut self, field: &FieldId) -> Option<Change> {
        let change = (self.unconfirmed.remove(field)).or_else(|| self.denied.remove(field))?;
        self.bytes -= field.bytes();
        Some(change)
    }
}

fn hash_at<'a>(keyspace: &'a Keyspace, key: &[u8]) -> Option<&'a Hash> {
    keyspace.held(key)?.as_hash()
}

fn request_for(key: &[u8], name: &[u8], deadline: Option<i64>) -> RequestBuffer {
    match deadline.as_ref().map(i64::to_string) {
        None => RequestBuffer::from_slices([b"HPERSIST", key, b"FIELDS", b"1", name]),
        Some(at) => {
            RequestBuffer::from_slices([b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", name])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effects;
    use crate::value::EncodingLimits;
    use crate::value::hash::Field;
    use alloc::string::String;
    use kevy_proto::time::Now;

    /// A replica whose clock reads 10 s, with hashes whose fields are named after their deadlines
    /// in milliseconds.
    struct Follower {
        keyspace: Keyspace,
        late: LateFields,
    }

    impl Follower {
        fn new() -> Self {
            let mut follower = Self {
                keyspace: Keyspace::new(0),
                late: LateFields::default(),
            };
            for (key, at) in ["h", "moved"]
                .into_iter()
                .flat_map(|key| [1, 9_990, 9_999, 10_050, 50_000].map(|at| (key, at)))
            {
                follower.set(key, &at.to_string(), Some(at));
            }
            follower.set("h", "lasting", None);
            follower
        }

        fn set(&mut self, key: &str, name: &str, deadline: Option<i64>) {
            let field = Field {
                name: name.as_bytes(),
                value: b"v",
                deadline,
            };
            let set = |hash: &mut Hash, limits: &EncodingLimits| hash.set(field, 0, limits);
            let (now, mut effects) = (Now::default(), Effects::on());
            (self
                .keyspace
                .edit_or_create(key.as_bytes(), now, &mut effects, set))
            .unwrap();
        }

        /// Passes a replicated request to `LateFields::screen`, and describes the part that is applied immediately.
        fn receive(&mut self, line: &str) -> String {
            let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
            match self
                .late
                .screen(&self.keyspace, 0, UnixMillis(10_000), request.args())
            {
                Screened::Whole => "whole".into(),
                Screened::Unchecked => "unchecked".into(),
                Screened::Replaced(requests) => text(&requests),
            }
        }

        /// Confirms all deferred changes, and returns the resulting requests as text.
        fn confirm_all(&mut self) -> String {
            let fields: Vec<FieldId> = self.late.unconfirmed().map(|it| it.0.clone()).collect();
            let confirm = |field| self.late.confirm(&self.keyspace, field);
            text(&fields.iter().filter_map(confirm).collect::<Vec<_>>())
        }
    }

    fn text(requests: &[RequestBuffer]) -> String {
        let line = |request: &RequestBuffer| {
            let words: Vec<_> = request.args().iter().map(String::from_utf8_lossy).collect();
            words.join(" ")
        };
        requests.iter().map(line).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn a_replicated_hash_command_is_applied_at_once_unless_the_primary_may_have_skipped_an_expired_field()
     {
        let mut follower = Follower::new();
        for line in [
            "HPERSIST h FIELDS 1 1",
            "HPERSIST h FIELDS 2 1 missing",
            "HPERSIST h FIELDS 3 10050 50000 lasting",
            "HPEXPIREAT h 60000 FIELDS 1 9999",
            "HDEL h 1 50000",
        ] {
            assert_eq!(follower.receive(line), "whole", "{line}");
        }
        assert!(follower.late.is_empty());
    }

    #[test]
    fn a_replica_defers_hpersist_of_an_expired_field_until_the_primary_confirms_that_the_field_exists()
     {
        let mut follower = Follower::new();
        assert_eq!(
            follower.receive("HPERSIST h FIELDS 3 1 9990 9999"),
            "HPERSIST h FIELDS 1 9999"
        );
        assert_eq!(
            follower.confirm_all(),
            "HPERSIST h FIELDS 1 1; HPERSIST h FIELDS 1 9990"
        );
        assert!(follower.late.is_empty());
    }

    /// A replica defers a TTL change of a possibly expired hash field until it has asked the primary whether the field exists.
    #[test]
    fn hpexpireat_xx_lt_and_gt_compare_with_the_deferred_expiry_time_of_a_field() {
        let mut follower = Follower::new();
        assert_eq!(
            follower.receive("HPEXPIREAT h 70000 XX FIELDS 3 1 50000 lasting"),
            "HPEXPIREAT h 70000 FIELDS 1 50000"
        );
        assert_eq!(follower.receive("HPEXPIREAT h 60000 FIELDS 1 1 LT"), "");
        assert_eq!(
            follower.receive("HPEXPIREAT h 20000 GT FIELDS 2 1 9999"),
            ""
        );
        assert_eq!(
            follower.confirm_all(),
            "HPEXPIREAT h 60000 FIELDS 1 1; HPEXPIREAT h 20000 FIELDS 1 9999"
        );
    }

    /// A replica defers a TTL change of a possibly expired hash field until it has asked the primary whether the field exists.
    #[test]
    fn overwriting_a_hash_field_cancels_its_deferred_hpexpireat() {
        let mut follower = Follower::new();
        follower.receive("HPEXPIREAT h 70000 FIELDS 2 1 lasting");
        follower.set("h", "1", None);
        assert_eq!(follower.confirm_all(), "");
        assert!(follower.late.is_empty());
    }

    /// A replica defers a TTL change of a possibly expired hash field until it has asked the primary whether the field exists.
    #[test]
    fn overwriting_a_field_cancels_its_deferred_hpersist_even_if_it_gets_the_same_expiry_time_again()
     {
        let mut follower = Follower::new();
        follower.receive("HPERSIST h FIELDS 3 1 9990 50000");
        follower.set("h", "1", None);
        assert_eq!(follower.receive("HPEXPIREAT h 1 FIELDS 1 1"), "whole");
        follower.set("h", "1", Some(1));
        let words = "HSETEX h PXAT 9990 FIELDS 1 9990 v".split(' ');
        let request = RequestBuffer::from_slices(words.map(str::as_bytes));
        follower.late.overwrite_fields(0, request.args());
        assert_eq!(follower.confirm_all(), "");
    }

    /// A replica defers a TTL change of a possibly expired hash field until it has asked the primary whether the field exists.
    #[test]
    fn a_field_query_to_the_primary_becomes_obsolete_when_the_hash_is_replaced() {
        let (mut follower, field) = (Follower::new(), FieldId::new(0, b"h", b"1"));
        for key in ["h", "moved"] {
            follower.receive(&alloc::format!("HPERSIST {key} FIELDS 2 1 50000"));
            follower
                .late
                .note_asked(&FieldId::new(0, key.as_bytes(), b"1"));
        }
        follower.receive("HPEXPIREAT h 70000 FIELDS 1 1");
        assert!(follower.late.awaits_answer(&field));
        follower.late.copy_key((0, b"moved"), (0, b"h"));
        assert!(!follower.late.awaits_answer(&field));
    }

    /// A replica defers a TTL change of a possibly expired hash field until it has asked the primary whether the field exists.
    #[test]
    fn a_field_missing_on_the_primary_is_queried_again_after_its_hash_moves() {
        let mut follower = Follower::new();
        follower.receive("HPERSIST h FIELDS 2 1 50000");
        follower.late.deny(&FieldId::new(0, b"h", b"1"));
        assert!(!follower.late.has_unconfirmed());
        follower.late.copy_key((0, b"h"), (3, b"moved"));
        follower.late.swap_databases(3, 5);
        let asked: Vec<_> = follower.late.unconfirmed().map(|it| it.0).collect();
        assert_eq!(asked, [&FieldId::new(5, b"moved", b"1")]);
        assert_eq!(follower.confirm_all(), "HPERSIST moved FIELDS 1 1");
    }
}
