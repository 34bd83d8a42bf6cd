//! Converts the reply to `CHANGES`, in RESP2 or RESP3.

use crate::resp::values::{self, ValueFault};
use crate::resp::{FromReply, Reply};
use alloc::string::String;
use alloc::vec::Vec;

/// One reply of the change feed.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The cursor that follows these events. Store it together with what you make of them.
    pub cursor: String,
    /// The events, possibly none.
    pub events: Vec<Change>,
}

/// One event of the change feed.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Change {
    /// Identifies a logged change on every member. It is `None` for the causes `reset` and `snapshot`.
    pub id: Option<String>,
    /// When the server logged the change, in Unix milliseconds.
    pub time_ms: i64,
    /// The database of the key.
    pub database: u32,
    /// The key that has changed. It is `None` for a flush, a swap or a reset.
    pub key: Option<Vec<u8>>,
    /// `command`, `expired`, `evicted`, `staging`, `snapshot` or `reset`.
    pub cause: String,
    /// The client that has caused the change, in the form of `CLIENT LIST`.
    pub client: Option<String>,
    /// The name of the command that the client has sent.
    pub command: Option<String>,
    /// The words of a command that makes the change. It is empty if the event has a value instead.
    pub effect: Vec<Vec<u8>>,
    /// The reply ends within a transaction, which the next one continues.
    pub is_partial: bool,
    /// The key's value as of this event or later, if the reader has asked for values.
    pub value: Option<KeyValue>,
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The name that `TYPE` replies. It is `none` if the key does not exist.
    pub kind: String,
    /// The reply of the command that reads a whole value of that type, such as `GET` or `HGETALL`.
    pub contents: Reply,
    /// When the key expires, in Unix milliseconds.
    pub deadline_ms: Option<i64>,
}

impl FromReply for ChangeBatch {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let [cursor, events] = values::exactly(reply)?;
        Ok(Self {
            cursor: String::from_reply(cursor)?,
            events: Vec::from_reply(events)?,
        })
    }
}

impl FromReply for Change {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let (mut change, mut kind, mut contents, mut deadline_ms) =
            (Self::default(), None, Reply::Null, None);
        for (name, field) in values::pairs(reply)? {
            match name.as_bytes().map_or(&[][..], |name| name) {
                b"id" => change.id = Option::from_reply(field)?,
                b"time" => change.time_ms = i64::from_reply(field)?,
                b"db" => change.database = usize::from_reply(field)? as u32,
                b"key" => change.key = Option::from_reply(field)?,
                b"cause" => change.cause = String::from_reply(field)?,
                b"client" => change.client = Option::from_reply(field)?,
                b"command" => change.command = Option::from_reply(field)?,
                b"effect" => change.effect = Vec::from_reply(field)?,
                b"partial" => change.is_partial = bool::from_reply(field)?,
                b"type" => kind = Option::from_reply(field)?,
                b"value" => contents = field,
                b"expires" => deadline_ms = Option::from_reply(field)?,
                // A later release may add fields.
                _ => {}
            }
        }
        change.value = kind.map(|kind| KeyValue {
            kind,
            contents,
            deadline_ms,
        });
        Ok(change)
    }
}
