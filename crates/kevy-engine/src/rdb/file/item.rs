//! What a reader finds in a file.

use super::super::{Decoded, UnsupportedType};
use super::fault::ModuleId;
use alloc::borrow::Cow;
use kevy_proto::time::UnixMillis;

/// The result of one step of reading.
#[derive(Debug)]
pub enum Step<'a> {
    /// The next item of the file.
    Item(Item<'a>),
    /// More bytes are needed to tell.
    NeedsMore,
    /// Nothing: the file has ended.
    Ended,
}

/// Something in a file.
#[derive(Debug)]
pub enum Item<'a> {
    /// The file's version.
    Version(u16),
    /// Something about the file: `redis-ver` and its like.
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
    /// How many keys a slot of the database has, of a cluster's node.
    SlotSizes {
        /// The slot.
        slot: u64,
        /// All its keys.
        keys: u64,
        /// The number of keys with a deadline.
        with_deadline: u64,
    },
    /// A library of functions, as code.
    Function(Cow<'a, [u8]>),
    /// What a module remembers. It was not looked at.
    ModuleAux(ModuleId),
    /// A key.
    Key(KeyItem<'a>),
    /// A key whose value has no elements, left by a fault of an old Redis: Redis leaves it out.
    EmptyKey(Cow<'a, [u8]>),
    /// A key whose value was passed over ([`FileReader::passing_unsupported`](super::FileReader::passing_unsupported)).
    Unsupported(UnsupportedKey<'a>),
    /// The end. `checked`: there was a checksum, and it is right.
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
    /// How often it was used, if that was counted.
    pub frequency: Option<u8>,
    /// Where in the file it begins.
    pub offset: u64,
}

/// A key of a type that kevy does not have.
#[derive(Debug)]
#[non_exhaustive]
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
