//! Reads the directories of releases before 0.2.0, which have a log for each shard.
//!
//! Only the code that opens, checks or repairs a directory imports this module.

pub(crate) mod consistent_cut;
pub(crate) mod conversion;
pub(crate) mod decisions;
pub(crate) mod prerequisites;
pub(crate) mod recovery;
pub(crate) mod survey;
