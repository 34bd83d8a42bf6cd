//! The replication protocol between a primary and a replica.
//!
//! ```text
//! replica -> primary   REPLICATE FROM offset ID name [KEY value]...      once, a request in RESP
//! primary -> replica   +ACK epoch offset [KEY value]...                  entries follow
//!                      +FULLSYNC epoch offset [KEY value]...             a snapshot follows; also later, at any time
//!                      -ERR text                                         and the end of the connection
//! entry                *3 :offset :epoch $length bytes                   the bytes are those of the log's entry
//! heartbeat            +PING epoch next_offset                           once a second, outside the offsets
//! snapshot             +SNAPSHOT BEGIN offset
//!                      $length bytes                                     chunks, each of bounded length
//!                      +SNAPSHOT END offset chunks bytes crc32c          the checksum of all bytes, in hexadecimal
//! replica -> primary   REPLCONF ACK offset [FACK durable_offset]         once a second at least
//! push                 >2 $length kind $length bytes                     outside the offsets, only if asked for
//! replica -> primary   REPLCONF ECHO token                               a push returns the token with the last offset
//! anybody -> member    REPLCONF MEMBERS                                  in place of a handshake; a push answers it
//! ```
//!
//! Offsets count entries: the first has offset 1, and 0 is the empty keyspace. A [`History`] identifies the
//! sequence of entries that an offset refers to.
//!
//! **Versions.** `VERSION n` is the replica's protocol version, 1 by default. A primary refuses versions newer than [`VERSION`]. Within a
//! version, only ignorable fields may be added: name-value pairs after the fixed words of a request or a line, trailing words, and
//! elements before the payload of an entry's array. Readers skip unknown fields, and treat those that older peers omit (`*2` without an
//! epoch, a shorter `+PING`) as unknown. A changed meaning needs a new version. A [`Push`] is sent only to a replica that has named its
//! kind among its [`Capabilities`].

mod capabilities;
mod decode;
mod echo;
mod handshake;
mod history;
mod known_members;
mod members;
mod message;
mod publications;
pub(crate) mod push;

pub use capabilities::Capabilities;
pub use decode::{StreamFault, StreamLimits, decode_message, decode_push};
pub use echo::Echo;
pub use handshake::{
    Answer, Handshake, MAX_REPLICA_ID_BYTES, PeerRequest, RequestFault, Terms, is_announced_host,
};
pub use history::{Branch, Continuity, History, HistoryId, Position};
pub use known_members::{KnownMembers, MAX_UPSTREAM_FILE_BYTES, UPSTREAM_FILE};
pub use members::{Address, MAX_ADDRESSES, MEMBERS_REQUEST, Members};
pub use message::{
    EntryFrame, SnapshotDigest, SnapshotTotals, StreamMessage, push_ack, push_entry,
    push_entry_header, push_ping, push_snapshot_begin, push_snapshot_chunk, push_snapshot_end,
};
pub use publications::{Publications, Published, push_publications};
pub use push::{PUSH_PREFIX, Push, push_commit, push_group, push_sync};

use core::fmt;

/// The version of the protocol that is spoken, and the newest that is understood.
pub const VERSION: u32 = 1;
/// The longest line, without its end.
pub(crate) const MAX_LINE_BYTES: usize = 8 * 1024;
/// The maximum size of a streamed entry. In place of a larger one, replicas get a snapshot.
pub const MAX_ENTRY_BYTES: usize = 1 << 30;
/// The largest chunk of a snapshot.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
/// What follows the bytes of an entry or a chunk.
pub const LINE_END: &[u8] = b"\r\n";

/// The number of an election. It increases with each one, so no two elected primaries share it. It is 0 without elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
