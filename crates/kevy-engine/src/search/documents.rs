//! Lets `kevy-search` read the hashes and JSON documents of a keyspace.

use crate::Keyspace;
use crate::compression::Kind;
use crate::keyspace::{Entry, HIDDEN_AT, Reader};
use crate::value::Hash;
use alloc::borrow::Cow;
use kevy_json::Document;
use kevy_search::{Content, Source};

/// The keys of the selected database, as they are at one time.
#[derive(Clone, Copy)]
pub(super) struct Documents<'a> {
    pub(super) keyspace: &'a Keyspace,
    /// Hash fields whose deadline lies before this time are left out.
    pub(super) now_ms: i64,
}

/// The documents as they were when an index was cloned.
pub(super) struct Originals<'a> {
    pub(super) reader: &'a Reader,
    pub(super) documents: Documents<'a>,
}

struct Fields<'a> {
    hash: &'a Hash,
    now_ms: i64,
}

impl<'a> Documents<'a> {
    /// The keys with all their hash fields, expired or not.
    pub(super) fn timeless(keyspace: &'a Keyspace) -> Self {
        Self {
            keyspace,
            now_ms: i64::MIN,
        }
    }

    /// Calls `visit` with the document at `key`, unless that has expired.
    pub(super) fn read_live(self, key: &[u8], visit: &mut dyn FnMut(Content<'_>)) {
        let is_live = |entry: &&Entry| entry.deadline().is_none_or(|at| at.0 >= self.now_ms);
        if let Some(entry) = self.keyspace.held(key).filter(is_live) {
            self.visit(entry, visit);
        }
    }

    /// Calls `visit` with the contents of `entry`, if that is a document.
    pub(super) fn visit<R>(self, entry: &Entry, visit: impl FnOnce(Content<'_>) -> R) -> Option<R> {
        // This deadline marks a large value that is still being copied or loaded in chunks. It is indexed when it is complete.
        if entry.deadline() == Some(HIDDEN_AT) {
            return None;
        }
        if entry.compressed_kind() == Some(Kind::String) {
            return None;
        }
        let entry = &*entry.plain();
        if let Some(hash) = entry.as_hash() {
            let now_ms = self.now_ms;
            return (hash.len(now_ms) > 0).then(|| visit(Content::Hash(&Fields { hash, now_ms })));
        }
        let document = entry.module_value::<Document>().ok()?;
        Some(visit(Content::Json(document.root())))
    }
}

/// Whether `entry` is a hash or a JSON document.
pub(super) fn is_document(entry: &Entry) -> bool {
    match entry.compressed_kind() {
        Some(kind) => kind != Kind::String,
        None => entry.as_hash().is_some() || entry.module_value::<Document>().is_ok(),
    }
}

impl Source for Documents<'_> {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Content<'_>)) {
        if let Some(entry) = self.keyspace.held(key) {
            self.visit(entry, visit);
        }
    }
}

impl Source for Originals<'_> {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Content<'_>)) {
        if let Some(entry) = self.reader.original(key, self.documents.keyspace) {
            self.documents.visit(entry, visit);
        }
    }
}

impl kevy_search::Hash for Fields<'_> {
    fn get(&self, name: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.hash
            .get(name, self.now_ms)
            .map(|field| field.value.into())
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.hash
            .fields(self.now_ms)
            .for_each(|field| visit(field.name, field.value));
    }
}
