//! What a key held before the mistake.

use super::merge::Type;
use crate::history::change::Change;
use crate::import::Import;
use bytes::BytesMut;
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{Entry, ExpiryMode};
use kevy_engine::rdb::payload;
use kevy_engine::{Context, Effects, Keyspace};
use kevy_log::{Effect, Replayer};
use kevy_proto::resp::{
    Args, Encoder, ErrorReply, Reply, ReplyDecoder, RequestBuffer, RespVersion,
};
use kevy_proto::time::Now;
use std::borrow::Cow;
use std::sync::LazyLock;

/// The name under which a single value is examined.
pub(super) const KEY: &[u8] = b"";

/// The time for all replays. As in a recovery, no delivery time of a stream may be later.
pub(super) static NOW: LazyLock<Now> = LazyLock::new(|| Import::opener().now);

pub(super) struct OldValue {
    /// The value as `DUMP` gives it.
    payload: Vec<u8>,
    deadline: Option<i64>,
    has_field_deadlines: bool,
    pub(super) memory_bytes: usize,
    /// It has a type that can be merged.
    pub(super) is_collection: bool,
}

/// The time of writing, and what becomes of the deadlines that have passed by then. Both are in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: i64,
    pub(super) extension: Option<i64>,
}

/// The arguments of the `RESTORE` that brings a value back. A deadline of 0 stands for none.
pub(super) struct Revived<'a> {
    pub(super) payload: Cow<'a, [u8]>,
    pub(super) deadline: i64,
}

/// A keyspace for a replay, in which nothing expires.
pub(super) fn scratch_keyspace(seed: u64) -> Keyspace {
    let mut keyspace = Keyspace::new(seed);
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    keyspace
}

pub(super) fn apply(keyspace: &mut Keyspace, effect: Args<'_>) -> Result<(), ErrorReply> {
    Replayer::default().apply_effect(keyspace, &mut Effects::off(), Effect::parse(effect)?, *NOW)
}

/// Runs a read in `keyspace`, and returns its reply.
pub(super) fn query(keyspace: &mut Keyspace, database: u32, words: &[&[u8]]) -> Reply {
    let (request, mut reply) = (
        RequestBuffer::from_slices(words.iter().copied()),
        BytesMut::new(),
    );
    let effect = Effect::parse(request.args()).expect("the command is known");
    let encoder = Encoder::new(&mut reply, RespVersion::V2);
    let ran = keyspace.in_database(database, |keyspace| {
        Context::new(keyspace, encoder, &mut Effects::off(), *NOW).run(effect.command, effect.args)
    });
    let decoded = ran
        .ok()
        .and_then(|()| ReplyDecoder::new().decode(&reply).ok()?);
    decoded.map_or(Reply::Null, |(reply, _)| reply)
}

/// Applies a command that is known to succeed.
pub(super) fn run(keyspace: &mut Keyspace, words: &[&[u8]]) {
    apply(
        keyspace,
        RequestBuffer::from_slices(words.iter().copied()).args(),
    )
    .expect("the command suits the value");
}

impl Clock {
    /// What a deadline becomes. `None` if it has passed, and is not extended.
    pub(super) fn revive(self, deadline: i64) -> Option<i64> {
        if deadline > self.now {
            return Some(deadline);
        }
        Some(self.now.saturating_add(self.extension?))
    }
}

impl OldValue {
    /// A keyspace with just this value, under the name [`KEY`].
    pub(super) fn load(&self) -> Keyspace {
        let mut keyspace = load(&self.payload);
        if let Some(at) = self.deadline {
            run(
                &mut keyspace,
                &[b"PEXPIREAT", KEY, at.to_string().as_bytes()],
            );
        }
        keyspace
    }

    /// The value of `entry` at `time`. `None` if it had expired by then.
    pub(super) fn of(entry: &Entry, time: u64) -> Option<Self> {
        let (time, deadline) = (time as i64, entry.deadline().map(|at| at.0));
        if deadline.is_some_and(|at| at < time) {
            return None;
        }
        let mut fields = entry
            .as_hash()
            .into_iter()
            .flat_map(|hash| hash.fields(time));
        Some(Self {
            payload: payload::of(entry, time)?,
            deadline,
            memory_bytes: entry.memory_bytes(),
            is_collection: Type::named(entry.type_name()).is_some(),
            has_field_deadlines: fields.any(|field| field.deadline.is_some()),
        })
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.payload.len()
    }

    /// `None` if the value would have expired by now anyway.
    pub(super) fn revive(&self, clock: Clock) -> Option<Revived<'_>> {
        let extended = clock
            .extension
            .map(|extension| clock.now.saturating_add(extension));
        let deadline = self.deadline.map_or(Some(0), |at| clock.revive(at))?;
        if !self.has_field_deadlines {
            return Some(Revived {
                payload: (&self.payload).into(),
                deadline,
            });
        }
        let mut keyspace = load(&self.payload);
        if let Some(at) = extended.map(|at| at.to_string()) {
            let fields = keyspace.held(KEY)?.as_hash()?.fields(i64::MIN);
            let passed = fields.filter(|field| field.deadline.is_some_and(|at| at <= clock.now));
            for name in passed.map(|field| field.name.to_vec()).collect::<Vec<_>>() {
                let words = [b"HPEXPIREAT", KEY, at.as_bytes(), b"FIELDS", b"1", &name];
                _ = apply(&mut keyspace, RequestBuffer::from_slices(words).args());
            }
        }
        let payload = payload::of(keyspace.held(KEY)?, clock.now)?.into();
        Some(Revived { payload, deadline })
    }

    pub(super) fn has_expired(&self, time: u64) -> bool {
        self.deadline.is_some_and(|at| at <= time as i64)
    }

    /// Whether a logged `RESTORE` of `key` has brought this value back, apart from the fields that had expired by a time.
    pub(super) fn is_restored_by(&self, change: Change<'_>, key: &[u8], expired_by: u64) -> bool {
        let mut restored = scratch_keyspace(0);
        _ = apply(&mut restored, change.effect);
        let Some(theirs) = restored.held(key).and_then(|entry| Self::of(entry, 0)) else {
            return false;
        };
        // Equal values can have their elements in another order.
        let digest = |value: &Self| {
            let live = payload::of(load(&value.payload).held(KEY)?, expired_by as i64)?;
            Some(Digest::of_value(load(&live).held(KEY)?, Now::default()))
        };
        // A deadline that had passed was extended.
        (self.has_expired(change.time) || theirs.deadline == self.deadline)
            && (theirs.payload == self.payload || digest(&theirs) == digest(self))
    }
}

/// A keyspace with just this value.
pub(super) fn load(payload: &[u8]) -> Keyspace {
    let mut keyspace = scratch_keyspace(0);
    run(&mut keyspace, &[b"RESTORE", KEY, b"0", payload]);
    keyspace
}
