//! The size limit of a list's nodes.

use crate::value::EncodingLimits;

/// The capacity of one list node according to `list-max-listpack-size`, in listpack bytes or in
/// elements.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Bytes(u64),
    Count(usize),
}

impl Limit {
    /// The byte limit for list nodes that are limited by element count (Redis: `SIZE_SAFETY_LIMIT`).
    pub(super) const MOST_BYTES: u64 = 8192;

    pub(super) fn of(limits: &EncodingLimits) -> Self {
        match limits.list_max_listpack_size {
            count @ 1.. => Self::Count(count as usize),
            // Redis allows at least one element per quicklist node.
            0 => Self::Count(1),
            -1 => Self::Bytes(4 << 10),
            -2 => Self::Bytes(8 << 10),
            -3 => Self::Bytes(16 << 10),
            -4 => Self::Bytes(32 << 10),
            ..=-5 => Self::Bytes(64 << 10),
        }
    }

    pub(super) fn most_elements(self) -> usize {
        match self {
            Self::Bytes(_) => usize::MAX,
            Self::Count(limit) => limit,
        }
    }

    pub(super) fn is_exceeded_by(self, bytes: u64, count: usize) -> bool {
        match self {
            Self::Bytes(limit) => bytes > limit,
            Self::Count(limit) => bytes > Self::MOST_BYTES || count > limit,
        }
    }

    pub(super) fn has_half_left(self, bytes: u64, count: usize) -> bool {
        match self {
            Self::Bytes(limit) => bytes <= limit / 2,
            Self::Count(limit) => count <= limit / 2,
        }
    }
}
