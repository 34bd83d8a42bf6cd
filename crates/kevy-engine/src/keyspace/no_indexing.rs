//! Takes the place of `indexing` without the feature `search`, where a keyspace never has an index.
#![allow(
    missing_docs,
    clippy::unused_self,
    reason = "the signatures are those of `indexing`"
)]

use super::dump::Location;
use super::{Entry, Keyspace, TableId};
use crate::{Command, Effects};
use alloc::vec::Vec;
use kevy_proto::resp::{Args, RequestBuffer};

#[derive(Debug, Default)]
pub(super) struct Indexing {}

impl Indexing {
    pub(super) fn is_watching(&self) -> bool {
        false
    }

    pub(super) fn note_change(&mut self, _: TableId, _: &Entry) {}

    pub(super) fn mark(&mut self, _: &Entry) {}

    pub(super) fn note_flush(&mut self, _: TableId, _: Location, _: usize) {}

    pub(super) fn read_tables(&mut self) -> impl Iterator<Item = &mut Location> {
        core::iter::empty()
    }
}

impl Keyspace {
    pub fn has_indexes(&self) -> bool {
        false
    }

    pub fn index_bytes(&self) -> usize {
        0
    }

    pub fn index_definitions(&self) -> Vec<RequestBuffer> {
        Vec::new()
    }

    pub fn index_prefixes(&self, _: &[u8]) -> Option<&[Vec<u8>]> {
        None
    }

    pub fn update_indexes(&mut self) {}

    pub fn continue_indexing(&mut self) -> bool {
        false
    }

    pub fn build_index_for(&mut self, _: &Command, _: Args<'_>) -> bool {
        false
    }

    pub fn drop_indexes(&mut self) {}

    pub fn set_saving_graphs(&mut self, _: bool) {}

    pub fn restore_graphs(&mut self, _: Args<'_>) {}

    pub(super) fn reset_indexes(&mut self) {}

    pub(super) fn adopt_indexes(&mut self, _: &mut Self) {}

    pub(super) fn emit_graphs(&mut self, _: &mut Effects) -> bool {
        false
    }
}
