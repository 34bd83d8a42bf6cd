//! The handshake of a Redis replica.

use super::ID_PREFIX;

/// What a replica has said in its handshake.
#[derive(Clone, Debug)]
pub struct ReplicaHello {
    /// The unique number of the replica's connection.
    pub(super) connection: u64,
    pub(super) address: (String, u16),
    pub(super) id: Vec<u8>,
    /// The replica's byte offset in the stream with that replication ID.
    pub(super) offset: Option<u64>,
    pub(super) knows_field_deadlines: Option<bool>,
    pub(super) modules: u32,
}

impl ReplicaHello {
    /// Describes the sender of `PSYNC id next`. `address` is its client address.
    pub fn new(connection: u64, address: (String, u16), id: &[u8], next: i64) -> Self {
        let has_loaded_them = id
            .strip_prefix(ID_PREFIX.as_bytes())
            .and_then(<[u8]>::first)
            .map(|digit| *digit == b'1');
        Self {
            connection,
            address,
            id: id.to_vec(),
            offset: u64::try_from(next.saturating_sub(1)).ok(),
            knows_field_deadlines: has_loaded_them,
            modules: 0,
        }
    }

    /// Records whether the replica supports hash field expiry, if its version or capabilities show that.
    #[must_use]
    pub fn knowing_field_deadlines(mut self, knows: Option<bool>) -> Self {
        self.knows_field_deadlines = knows.or(self.knows_field_deadlines);
        self
    }

    /// Adds modules that the replica has, with the bits of [`Segment::need_modules`](super::Segment::need_modules).
    #[must_use]
    pub fn with_modules(mut self, modules: u32) -> Self {
        self.modules |= modules;
        self
    }

    /// Whether the replica has announced support for field deadlines, or has loaded a dump with
    /// them.
    pub fn knows_field_deadlines(&self) -> bool {
        self.knows_field_deadlines == Some(true)
    }

    /// Whether the replica must not get a dump with hash field deadlines. It would discard its data, and then might fail to load the dump.
    pub fn may_lack_field_deadlines(&self) -> bool {
        self.knows_field_deadlines == Some(false)
    }
}
