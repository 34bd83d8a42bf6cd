//! Scalable Bloom filters (`BF.*`).
//!
//! Hashing and encodings are those observed in Redis's Bloom module. So a filter moves
//! between the two servers bit for bit, and both give the same answers.

mod add;
mod bits;
mod encoding;
mod filter;
mod layer;
mod padding;
mod read;
#[cfg(test)]
mod tests;

use super::{ModuleType, ModuleValue, RdbEncoder, Rebuilder, Stored};
use crate::mover::Mover;
use alloc::boxed::Box;
use filter::Filter;
use kevy_proto::resp::ErrorReply;

pub(super) static TYPE: ModuleType = ModuleType {
    name: "MBbloom--",
    encoding_version: 4,
    module: ("bf", 20802),
    group: "bloom",
    prefix: "BF",
    commands: &[read::COMMANDS, add::COMMANDS],
    labels: &[],
    // `BF.ADD` and `BF.MADD` may allocate a large sub-filter, but that is amortized over many items, like the growth of a hash table.
    has_bounded_growth: |args| {
        ["bf.add", "bf.madd"]
            .iter()
            .any(|name| crate::commands::is_option(args, 0, name))
    },
    is_portable: |effect| !add::is_marked_as_padded(effect),
    decode: |reader| encoding::read_rdb(reader).map(Stored::new),
};

const NOT_FOUND: ErrorReply = ErrorReply::text("ERR not found");

impl ModuleValue for Filter {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        Self::heap_bytes(self)
    }

    fn copy(&self) -> Box<Stored> {
        Stored::new(self.clone())
    }

    fn rebuilder(&self) -> Box<dyn Rebuilder> {
        Box::new(encoding::Cursor::new(self.clone()))
    }

    fn rdb_encoder(&self) -> Box<dyn RdbEncoder> {
        Box::new(encoding::Cursor::new(self.clone()))
    }

    fn relocate(&mut self, mover: &mut Mover<'_>) {
        Self::relocate(self, mover);
    }
}
