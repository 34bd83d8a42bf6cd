//! Checks that the header of a segment or snapshot matches the manifest.

use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SegmentHeader};

/// What the header of a file should say.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected {
    pub(super) kind: FileKind,
    pub(super) shard: ShardId,
    pub(super) shards: u16,
    pub(super) number: u64,
    /// The log position at which the file must begin, if known.
    pub(super) position: Option<u64>,
}

impl Expected {
    /// Says what is wrong with a header, if anything is.
    pub(super) fn check(&self, header: &SegmentHeader) -> Result<(), String> {
        if header.kind != self.kind {
            return Err("its header has the wrong file type".to_owned());
        }
        if (header.shard, header.shards, header.segment) != (self.shard, self.shards, self.number) {
            return Err(format!(
                "it is number {} of shard {} of {}",
                header.segment, header.shard, header.shards
            ));
        }
        match self.position {
            Some(expected) if expected != header.position => Err(format!(
                "it starts at log position {}, but the previous file ends at {expected}",
                header.position
            )),
            Some(_) | None => Ok(()),
        }
    }
}
