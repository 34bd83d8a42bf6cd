//! The RDB value types and their type bytes.

/// The newest RDB version of Redis that is known: that of Redis 8.8.
const REDIS_VERSION: u16 = 14;
/// The RDB version of Valkey 9. Valkey and Redis number their kinds alike up to [`Kind::Stream3`].
pub(super) const VALKEY_VERSION: u16 = 80;

/// Whether an RDB version is newer than those that kevy knows. New versions only add record types,
/// so such a file is read until an unknown record appears.
pub fn is_newer(version: u16) -> bool {
    version > REDIS_VERSION && version != VALKEY_VERSION
}

/// An RDB value type. The discriminants are Redis's type bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A string.
    String = 0,
    /// A list: its elements as strings.
    List = 1,
    /// A set: its members as strings.
    Set = 2,
    /// A sorted set: members as strings, scores as text.
    SortedSetText = 3,
    /// A hash: names and values as strings.
    Hash = 4,
    /// A sorted set: members as strings, scores in binary.
    SortedSet = 5,
    /// A hash in a zipmap (Redis 2.4).
    HashZipmap = 9,
    /// A list in a ziplist.
    ListZiplist = 10,
    /// A set of integers in an intset.
    SetIntset = 11,
    /// A sorted set in a ziplist.
    SortedSetZiplist = 12,
    /// A hash in a ziplist.
    HashZiplist = 13,
    /// A list of ziplists.
    ListZiplists = 14,
    /// A stream (Redis 5).
    Stream1 = 15,
    /// A hash in a listpack.
    HashListpack = 16,
    /// A sorted set in a listpack.
    SortedSetListpack = 17,
    /// A list of listpacks and single elements.
    ListListpacks = 18,
    /// A stream with its first id, highest deleted id and entry counters (Redis 7.0).
    Stream2 = 19,
    /// A set in a listpack (Redis 7.2).
    SetListpack = 20,
    /// A stream that knows when its consumers were active (Redis 7.2).
    Stream3 = 21,
    /// [`Kind::HashDeadlines`] as the release candidates of Redis 7.4 wrote it.
    HashDeadlinesDraft = 22,
    /// [`Kind::HashDeadlinesListpack`] as the release candidates of Redis 7.4 wrote it.
    HashDeadlinesListpackDraft = 23,
    /// A hash with field deadlines: a deadline, a name and a value for each field (Redis 7.4).
    HashDeadlines = 24,
    /// A hash whose fields have deadlines, in a listpack (Redis 7.4).
    HashDeadlinesListpack = 25,
    /// A stream that remembers idempotent producers (Redis 8.6).
    Stream4 = 26,
    /// A stream whose pending entries may have no consumer (Redis 8.8).
    Stream5 = 27,
    /// A hash whose fields have deadlines (Valkey 9). Its byte is 22.
    HashDeadlinesValkey = 128,
}

impl Kind {
    /// The kind with this number in Redis; `None` for modules and for what is not known.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::String,
            1 => Self::List,
            2 => Self::Set,
            3 => Self::SortedSetText,
            4 => Self::Hash,
            5 => Self::SortedSet,
            9 => Self::HashZipmap,
            10 => Self::ListZiplist,
            11 => Self::SetIntset,
            12 => Self::SortedSetZiplist,
            13 => Self::HashZiplist,
            14 => Self::ListZiplists,
            15 => Self::Stream1,
            16 => Self::HashListpack,
            17 => Self::SortedSetListpack,
            18 => Self::ListListpacks,
            19 => Self::Stream2,
            20 => Self::SetListpack,
            21 => Self::Stream3,
            22 => Self::HashDeadlinesDraft,
            23 => Self::HashDeadlinesListpackDraft,
            24 => Self::HashDeadlines,
            25 => Self::HashDeadlinesListpack,
            26 => Self::Stream4,
            27 => Self::Stream5,
            _ => return None,
        })
    }

    /// The kind with this number in a file or payload of RDB version `version`.
    pub(crate) fn in_version(byte: u8, version: u16) -> Option<Self> {
        match (version, byte) {
            (VALKEY_VERSION.., 22) => Some(Self::HashDeadlinesValkey),
            (VALKEY_VERSION.., 23..) => None,
            _ => Self::from_byte(byte),
        }
    }

    /// The RDB type byte.
    pub fn to_byte(self) -> u8 {
        if self == Self::HashDeadlinesValkey {
            22
        } else {
            self as u8
        }
    }

    /// Which of Redis's five formats of streams it is, if any.
    pub(super) fn stream_format(self) -> Option<usize> {
        let all = [
            Self::Stream1,
            Self::Stream2,
            Self::Stream3,
            Self::Stream4,
            Self::Stream5,
        ];
        all.iter().position(|kind| *kind == self).map(|at| at + 1)
    }

    /// Whether this RDB type may be written to kevy's log, which kevy 0.1.0 must be able to read.
    pub(super) fn may_be_logged(self) -> bool {
        matches!(self as u8, 0..=21 | 24 | 25)
    }

    /// The first RDB version that has this type, but at least 10, the oldest version that kevy
    /// writes.
    pub(super) fn version(self) -> u16 {
        match self {
            Self::HashDeadlinesValkey => VALKEY_VERSION,
            Self::Stream5 => 14,
            Self::Stream4 => 13,
            Self::HashDeadlines
            | Self::HashDeadlinesListpack
            | Self::HashDeadlinesDraft
            | Self::HashDeadlinesListpackDraft => 12,
            Self::Stream3 | Self::SetListpack => 11,
            Self::String
            | Self::List
            | Self::Set
            | Self::SortedSetText
            | Self::Hash
            | Self::SortedSet
            | Self::HashZipmap
            | Self::ListZiplist
            | Self::SetIntset
            | Self::SortedSetZiplist
            | Self::HashZiplist
            | Self::ListZiplists
            | Self::Stream1
            | Self::HashListpack
            | Self::SortedSetListpack
            | Self::ListListpacks
            | Self::Stream2 => 10,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rdb_value_type_round_trips_through_its_type_byte() {
        let known: alloc::vec::Vec<u8> = (0..=255)
            .filter(|&byte| Kind::from_byte(byte).is_some_and(|kind| kind.to_byte() == byte))
            .collect();
        assert_eq!(known.len(), 25);
        assert_eq!((known[0], known[24]), (0, 27));
    }
}
