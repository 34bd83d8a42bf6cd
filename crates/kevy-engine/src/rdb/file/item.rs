//! The items that are read from an RDB file.

use super::super::{Decoded, UnsupportedType};
use super::fault::ModuleId;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::UnixMillis;

/// The result of one step of reading.
#[derive(Debug)]
pub enum Step<'a> {
    /// The next item of the file.
    Item(Item<'a>),
    /// More input is needed.
    NeedsMore,
    /// Nothing: the file has ended.
    Ended,
}

/// One item of an RDB file.
#[derive(Debug)]
pub enum Item<'a> {
    /// The file's version.
    Version(u16),
    /// An auxiliary metadata field, such as `redis-ver`.
    Aux {
        /// The field's name.
        name: Cow<'a, [u8]>,
        /// Its value.
        value: Cow<'a, [u8]>,
    },
    /// Keys from here on are of this database.
    Database(u64),
    /// How many keys the database has.
    Sizes {
        /// The number of all keys.
        keys: u64,
        /// The number of keys with a deadline.
        with_deadline: u64,
    },
    /// The key counts of one hash slot, written by Redis Cluster nodes.
    SlotSizes {
        /// The slot.
        slot: u64,
        /// The number of keys in the slot.
        keys: u64,
        /// The number of keys with a deadline.
        with_deadline: u64,
    },
    /// A library of functions, as code.
    Function(Cow<'a, [u8]>),
    /// A module's auxiliary data, which is skipped.
    ModuleAux(ModuleId),
    /// The requests that create search indexes, from a file of kevy or of Redis.
    Indexes(Vec<RequestBuffer>),
    /// A key.
    Key(KeyItem<'a>),
    /// A key with an empty collection, written by a bug in old Redis versions. Redis skips such
    /// keys on loading.
    EmptyKey(Cow<'a, [u8]>),
    /// A key of an unsupported type, whose value was skipped.
    Unsupported(UnsupportedKey<'a>),
    /// The end of the file. Its checksum, if any, was correct.
    End {
        /// Whether there was a checksum.
        checked: bool,
    },
}

/// A key.
#[derive(Debug)]
pub struct KeyItem<'a> {
    /// Its name.
    pub key: Cow<'a, [u8]>,
    /// What the key holds.
    pub value: Decoded<'a>,
    /// The key's deadline, which may have passed.
    pub deadline: Option<UnixMillis>,
    /// Seconds since it was used.
    pub idle_seconds: u32,
    /// The key's LFU counter, if the file has one.
    pub frequency: Option<u8>,
    /// Where in the file it begins.
    pub offset: u64,
}

/// A key of a type that kevy does not have.
#[derive(Debug)]
pub struct UnsupportedKey<'a> {
    /// Its name.
    pub key: Cow<'a, [u8]>,
    /// Its type.
    pub kind: UnsupportedType,
    /// The key's deadline, which may have passed.
    pub deadline: Option<UnixMillis>,
    /// Where in the file it begins.
    pub offset: u64,
    /// The number of its database.
    pub database: u64,
}
