//! Moves to this member: frames are checked by the shards whose keys they bring, written to a file, and put in place together
//! when the source has committed.
//!
//! ```text
//! items   -> each shard checks its own -> appended to scope.stage -> +OK
//! seal    -> scope.stage is durable    -> scopes.meta says so     -> +OK
//! commit  -> scope.stage is read back to the shards -> locks on all of them, in order -> put in place
//!         -> logged as one transaction -> durable -> scopes.meta says so -> scope.stage is removed
//! ```
//!
//! After a crash the last line begins anew: it leads to the same.

use super::Event;
use super::applying::Applying;
use super::control::Control;
use super::steps::ScopeMessage;
use super::storage::{File, STAGE_FILE, Storage};
use crate::base::{Caller, Env};
use crate::store::Store;
use bytes::{Bytes, BytesMut};
use kevy_engine::Effects;
use kevy_engine::keyspace::{Detached, Entry, ExpiryMode, Value};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer, RespVersion};
use kevy_proto::scope::{IngestFrame, Item, MoveId, decode_ingest, put_item};
use kevy_proto::time::Now;
use kevy_scope::{Ingest, ScopeIndex, Ticket};
use std::collections::BTreeMap;

/// What the file begins with, also if there are no keys.
pub(super) const STAGE_HEAD: &[u8] = b"kevy-stage-1\n";
/// What stands before a frame in the file: its length.
pub(super) const LENGTH_BYTES: usize = 4;

/// The move to this member.
#[derive(Debug, Default)]
pub(super) struct Receiving {
    next_ticket: Ticket,
    /// Who waits for the reply to which frame.
    callers: BTreeMap<Ticket, Caller>,
    /// What is in the file, and how long it is.
    stage: Option<(MoveId, u64)>,
    /// Items on their way to the file.
    checking: Option<Checking>,
    /// What is being put in place.
    pub(super) applying: Option<Applying>,
}

/// Items that shards look at.
#[derive(Debug)]
struct Checking {
    /// Answers to earlier questions do not count.
    number: u64,
    id: MoveId,
    frame: Bytes,
    /// So many shards have not answered.
    left: usize,
    refused: Option<(Vec<u8>, String)>,
}

impl Receiving {
    /// Begins a file for this move, if there is none yet.
    fn begin_stage(&mut self, id: MoveId, storage: &mut Storage) -> bool {
        let begins = self.stage.is_none_or(|(of, _)| of != id);
        if begins {
            storage.push(File::Remove);
            self.stage = Some((id, 0));
        }
        begins
    }
}

/// The items of a message, as `put_item` wrote them.
pub(super) fn items_of(bytes: &Bytes) -> impl Iterator<Item = Item<'_>> {
    kevy_proto::scope::items_in(bytes)
}

/// The name of a value's type.
pub(super) fn type_of(entry: &Entry) -> &'static str {
    match entry {
        Entry::String(_) => "string",
        Entry::Object(object) => match object.value() {
            Value::String(_) => "string",
            Value::List(_) => "list",
            Value::Set(_) => "set",
            Value::Hash(_) => "hash",
            Value::SortedSet(_) => "zset",
            Value::Stream(_) => "stream",
        },
    }
}

impl Control {
    /// `MOVE-SCOPE-INGEST prefix frame`.
    pub(super) fn take_frame(
        &mut self,
        env: &mut Env,
        caller: Caller,
        prefix: &[u8],
        frame: &Bytes,
    ) {
        let now = env.clock();

        let receiving = &mut self.receiving;
        receiving.next_ticket += 1;
        let ticket = receiving.next_ticket;
        receiving.callers.insert(ticket, caller);
        match self.ownership.handle_ingest(prefix, frame, ticket, now) {
            Ingest::Replied => {}
            Ingest::Stage { id, scope, .. } => self.begin_checking(env, id, scope, frame.clone()),
            Ingest::Seal { id, .. } => {
                if receiving.begin_stage(id, &mut self.storage) {
                    // There were no keys.
                    let head = Bytes::from_static(STAGE_HEAD);
                    self.storage.push(File::Append(id, 0, head));
                }
                self.storage.push(File::Seal);
            }
        }
        self.carry_out_scope_effects(env);
    }

    pub(super) fn reply_to_ingest(&mut self, ticket: Ticket, result: Result<(), String>) {
        let caller = self.receiving.callers.remove(&ticket);
        if let Some(caller) = caller {
            let result = result.map_err(|text| ErrorReply::Other(text.into()));
            self.reply(caller, result);
        }
    }

    /// Has shards look at the items of a frame.
    fn begin_checking(&mut self, env: &Env, id: MoveId, scope: ScopeIndex, frame: Bytes) {
        let parts = parts_of(env, &frame);
        let number = self.receiving.next_ticket;
        {
            self.receiving.checking = Some(Checking {
                number,
                id,
                frame,
                left: parts.len(),
                refused: None,
            });
        }
        for (shard, items) in parts {
            self.events.push(Event::ToShard(
                shard,
                ScopeMessage::Check(number, scope, items),
            ));
        }
    }

    /// A shard has looked at its part of a frame.
    pub(super) fn note_checked(
        &mut self,
        env: &Env,
        number: u64,
        refused: Option<(Vec<u8>, String)>,
    ) {
        let now = env.clock();
        let checking = self.receiving.checking.as_mut();
        let Some(checking) = checking.filter(|checking| checking.number == number) else {
            return;
        };
        checking.left -= 1;
        if checking.refused.is_none() {
            checking.refused = refused;
        }
        if checking.left > 0 {
            return;
        }
        let Some(Checking {
            id, frame, refused, ..
        }) = self.receiving.checking.take()
        else {
            return;
        };
        if let Some(refused) = refused {
            return self.ownership.handle_staged(id, Err(refused), now);
        }
        let begins = self.receiving.begin_stage(id, &mut self.storage);
        if let Some((_, length)) = &mut self.receiving.stage {
            let room = STAGE_HEAD.len() + LENGTH_BYTES + frame.len();
            let mut bytes = BytesMut::with_capacity(room);
            if begins {
                bytes.extend_from_slice(STAGE_HEAD);
            }
            bytes.extend_from_slice(&(frame.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&frame);
            let offset = *length;
            *length += bytes.len() as u64;
            self.storage.push(File::Append(id, offset, bytes.freeze()));
        }
    }

    /// Items are in the file, or not.
    pub(super) fn note_appended(&mut self, env: &Env, id: MoveId, fault: Option<String>) {
        let now = env.clock();
        let result = fault.map_or(Ok(()), |fault| {
            Err((Vec::new(), format!("MISCONF {STAGE_FILE}: {fault}")))
        });
        self.ownership.handle_staged(id, result, now);
    }

    /// The file is durable, or cannot be.
    pub(super) fn note_sealed(&mut self, env: &Env, fault: Option<String>) {
        let now = env.clock();
        if let Some((id, _)) = self.receiving.stage {
            let result = fault.map_or(Ok(()), |fault| Err(format!("{STAGE_FILE}: {fault}")));
            self.ownership.handle_sealed(id, result, now);
        }
    }

    /// What is staged is of no use any more.
    pub(super) fn drop_stage(&mut self, id: MoveId) {
        // Or what shards still look at would make the file anew.
        let checking = &mut self.receiving.checking;
        checking.take_if(|checking| checking.id == id);
        let of = self.receiving.stage.map(|(of, _)| of);
        if of.is_none_or(|of| of == id) {
            self.receiving.stage = None;
            self.storage.push(File::Remove);
        }
    }

    /// Removes what a crash has left of a move that came to nothing.
    pub(super) fn sweep_stage(&mut self) {
        let ownership = &self.ownership;
        let mut scopes = ownership.config().table.iter();
        let staged = scopes.find_map(|(scope, _)| ownership.record(scope).staged);
        match staged {
            Some(staged) => self.receiving.stage = Some((staged.id, 0)),
            // Its record may be what was lost: perhaps these are the only keys of a scope.
            None if ownership.is_blank() => self.storage.push(File::SetAside),
            None => self.storage.push(File::Remove),
        }
    }
}

/// An item as an entry of a key space.
pub(super) fn decode_item(
    store: &Store,
    now: Now,
    item: &Item<'_>,
) -> Result<Detached, ErrorReply> {
    let mut digits = itoa::Buffer::new();
    let deadline = digits.format(item.deadline.map_or(0, |at| at.0));
    let words = [
        &b"RESTORE"[..],
        item.key,
        deadline.as_bytes(),
        item.payload,
        b"REPLACE",
        b"ABSTTL",
    ];
    let request = RequestBuffer::from_slices(words);
    let mut scratch = store.keyspace.empty_twin();
    scratch.set_expiry_mode(ExpiryMode::Ignore);
    let (mut reply, mut effects) = (BytesMut::new(), Effects::off());
    let mut context = kevy_engine::Context {
        keyspace: &mut scratch,
        reply: Encoder::new(&mut reply, RespVersion::default()),
        effects: &mut effects,
        now,
        wait: None,
    };
    context.run(kevy_log::COMMANDS.find(request.args())?, request.args())?;
    scratch
        .take(item.key)
        .ok_or(ErrorReply::text("ERR Bad data format"))
}

/// The items of a frame by the shards that own their keys.
pub(super) fn parts_of(env: &Env, frame: &[u8]) -> BTreeMap<ShardId, Bytes> {
    let mut parts: BTreeMap<ShardId, Vec<u8>> = BTreeMap::new();
    if let Ok((_, IngestFrame::Items { items, .. })) = decode_ingest(frame) {
        for item in items.iter() {
            let shard = env.map().owner_of_key(item.key);
            put_item(parts.entry(shard).or_default(), &item);
        }
    }
    let parts = parts.into_iter();
    parts.map(|(shard, items)| (shard, items.into())).collect()
}
