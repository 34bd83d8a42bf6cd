//! An incremental writer of RDB files.

use super::super::pieces::Pieces;
use super::super::{Serialized, payload, put_length, put_string};
use super::opcode;
use crate::keyspace::{Access, AccessReader, Entry};
use crate::rdb::stream;
use crate::value::stream::times::{ACTIVE_TIMES, active_times};
use alloc::vec::Vec;
use core::mem;
use kevy_proto::time::UnixMillis;

/// The largest output buffer that is kept for reuse. A new one would be reallocated through many size classes each time.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// The version of a file that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileVersion {
    /// What Redis 7.0 and later read.
    Redis7_0 = 10,
    /// What Redis 7.4 and later read: fields of hashes may have deadlines.
    Redis7_4 = 12,
    /// Readable by Valkey 9 and later: hash field deadlines use Valkey's format.
    Valkey9 = 80,
}

impl FileVersion {
    /// The lowest version of Redis in which `entry` can be written.
    pub fn needed_by(entry: &Entry) -> Self {
        if entry.part_deadline_ms().is_some() {
            Self::Redis7_4
        } else {
            Self::Redis7_0
        }
    }
}

/// A key cannot be written in the version that was chosen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("fields of the hash \"{}\" have deadlines, which need RDB version 12", .key.escape_ascii())]
pub struct NeedsNewer {
    /// The key.
    pub key: Vec<u8>,
}

/// Writes an RDB file. Call [`aux`](Self::aux), then [`database`](Self::database), then add the
/// keys, and end with [`finish`](Self::finish). [`take`](Self::take) drains the output at any
/// point.
#[derive(Debug)]
pub struct FileWriter {
    version: FileVersion,
    out: Vec<u8>,
    digest: crc_fast::Digest,
    /// The database of the last [`Records`] written, so that `SELECTDB` is written only when it changes.
    selected: Option<u32>,
}

#[cfg(feature = "search")]
impl FileWriter {
    /// Writes the commands that define search indexes as auxiliary RDB fields, which Redis ignores.
    pub fn indexes(&mut self, definitions: &[kevy_proto::resp::RequestBuffer]) {
        for definition in definitions {
            self.aux(crate::search::RDB_FIELD, &crate::search::encode(definition));
        }
    }
}

impl FileWriter {
    /// Begins a file.
    pub fn new(version: FileVersion) -> Self {
        let header = match version {
            FileVersion::Redis7_0 => b"REDIS0010",
            FileVersion::Redis7_4 => b"REDIS0012",
            FileVersion::Valkey9 => b"VALKEY080",
        };
        Self {
            version,
            out: header.to_vec(),
            digest: crc_fast::Digest::new(payload::CHECKSUM),
            selected: None,
        }
    }

    /// Writes an auxiliary metadata field. Redis ignores names that it does not know.
    pub fn aux(&mut self, name: &[u8], value: &[u8]) {
        put_aux(&mut self.out, name, value);
    }

    /// Writes the metadata fields with kevy's version and the creation time.
    pub fn origin(&mut self, now: UnixMillis) {
        self.aux(b"kevy-ver", env!("CARGO_PKG_VERSION").as_bytes());
        self.aux(b"redis-bits", b"64");
        self.aux(
            b"ctime",
            itoa::Buffer::new().format(now.0 / 1000).as_bytes(),
        );
    }

    /// Writes the code of a library of functions.
    pub fn function(&mut self, code: &[u8]) {
        self.out.push(opcode::FUNCTION);
        put_string(&mut self.out, code);
    }

    /// Begins database 0, which has `keys` keys, `with_deadline` of them with a deadline. Redis
    /// sizes its tables by these counts.
    pub fn database(&mut self, keys: u64, with_deadline: u64) {
        self.numbered_database(0, keys, with_deadline);
    }

    /// Begins the database `number`, with the sizes for Redis's tables.
    pub fn numbered_database(&mut self, number: u32, keys: u64, with_deadline: u64) {
        self.out.push(opcode::DATABASE);
        put_length(&mut self.out, number.into());
        self.out.push(opcode::SIZES);
        put_length(&mut self.out, keys);
        put_length(&mut self.out, with_deadline);
    }

    /// Writes a key, omitting hash fields that have expired at `fields_now_ms`. Returns false, and
    /// writes nothing, if all fields have.
    ///
    /// # Errors
    /// The key cannot be written in the file's version; nothing of it was.
    pub fn key(&mut self, entry: &Entry, fields_now_ms: i64) -> Result<bool, NeedsNewer> {
        self.key_with_access(entry, None, fields_now_ms)
    }

    /// Writes a key with its idle time or LFU counter.
    ///
    /// # Errors
    /// As [`FileWriter::key`].
    pub fn key_with_access(
        &mut self,
        entry: &Entry,
        access: Option<AccessReader>,
        fields_now_ms: i64,
    ) -> Result<bool, NeedsNewer> {
        put_key(&mut self.out, self.version, (entry, access), fields_now_ms)
    }

    /// Writes keys that were already encoded for this file's version. With a database's first keys,
    /// pass its total and expiring key counts as `sizes`.
    pub fn records(&mut self, records: &Records, sizes: Option<(u64, u64)>) {
        if self.selected.replace(records.database) != Some(records.database) {
            self.out.push(opcode::DATABASE);
            put_length(&mut self.out, records.database.into());
        }
        if let Some((keys, with_deadline)) = sizes {
            self.out.push(opcode::SIZES);
            put_length(&mut self.out, keys);
            put_length(&mut self.out, with_deadline);
        }
        self.out.extend_from_slice(&records.bytes);
    }

    /// Copies a key's encoded record from another RDB file. That file must have this file's version or [`FileVersion::Redis7_0`].
    pub fn copied_record(&mut self, database: u32, record: &[u8]) {
        self.records(&Records::new(database), None);
        self.out.extend_from_slice(record);
    }

    /// The size of the buffered output.
    pub fn waiting_bytes(&self) -> usize {
        self.out.len()
    }

    /// Drains the buffered output.
    pub fn take(&mut self) -> Vec<u8> {
        self.digest.update(&self.out);
        if self.out.capacity() > KEPT_BYTES {
            return mem::take(&mut self.out);
        }
        let taken = self.out.clone();
        self.out.clear();
        taken
    }

    /// Writes the end marker and checksum, and returns the remaining output.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(opcode::END);
        let mut last = self.take();
        last.extend_from_slice(&self.digest.finalize().to_le_bytes());
        last
    }
}

/// Encoded RDB records of one database, to be passed to [`FileWriter::records`].
#[derive(Debug)]
pub struct Records {
    database: u32,
    bytes: Vec<u8>,
}

impl Records {
    pub(crate) fn new(database: u32) -> Self {
        let bytes = Vec::new();
        Self { database, bytes }
    }

    /// The database that the keys are in.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Starts the record of a large value. The returned encoder's output must be appended before
    /// any other record. Returns `None` when [`Pieces::begin`] does.
    pub(crate) fn begin_pieces(
        &mut self,
        version: FileVersion,
        (entry, access): (&mut Entry, Option<AccessReader>),
        now_ms: i64,
    ) -> Option<Pieces> {
        let mut head = Vec::new();
        let pieces = Pieces::begin(entry, version, now_ms, &mut head)?;
        put_record(&mut self.bytes, (entry, access), pieces.type_byte(), &head);
        Some(pieces)
    }

    /// The buffer to which the rest of a started record is appended.
    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Adds a key that `version` can hold. Returns the size of its record.
    pub(crate) fn push(
        &mut self,
        version: FileVersion,
        entry: (&Entry, Option<AccessReader>),
        now_ms: i64,
    ) -> usize {
        let before = self.bytes.len();
        put_key(&mut self.bytes, version, entry, now_ms).expect("the version suits the keys");
        self.bytes.len() - before
    }
}

fn put_aux(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.push(opcode::AUX);
    put_string(out, name);
    put_string(out, value);
}

fn put_key(
    out: &mut Vec<u8>,
    version: FileVersion,
    (entry, access): (&Entry, Option<AccessReader>),
    fields_now_ms: i64,
) -> Result<bool, NeedsNewer> {
    let Some(encoded) = Serialized::of(entry, version, fields_now_ms) else {
        return Ok(false);
    };
    if encoded.version > version as u16 {
        return Err(NeedsNewer {
            key: entry.key().to_vec(),
        });
    }
    put_record(out, (entry, access), encoded.type_byte, &encoded.bytes);
    Ok(true)
}

fn put_record(
    out: &mut Vec<u8>,
    (entry, access): (&Entry, Option<AccessReader>),
    type_byte: u8,
    value: &[u8],
) {
    if let Some(extension) = stream::extension_of(entry) {
        put_aux(out, stream::EXTENSION, &extension);
    }
    if let Some(times) = active_times(entry) {
        put_aux(out, ACTIVE_TIMES, &times);
    }
    if let Some(at) = entry.deadline() {
        out.push(opcode::DEADLINE_MS);
        out.extend_from_slice(&at.0.to_le_bytes());
    }
    match access.map(|reader| reader.read(entry)) {
        Some(Access::Idle(seconds)) => {
            out.push(opcode::IDLE);
            put_length(out, seconds.into());
        }
        Some(Access::Frequency(count)) => out.extend_from_slice(&[opcode::FREQUENCY, count]),
        None => {}
    }
    out.push(type_byte);
    put_string(out, entry.key());
    out.extend_from_slice(value);
}
