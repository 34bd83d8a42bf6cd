//! Records in a temporary file, which is only appended to.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::panic::{RefUnwindSafe, UnwindSafe};

/// Records are written to the file once they take this much memory.
const BUFFER_BYTES: usize = 32 << 10;
const WORD_BYTES: usize = size_of::<u64>();

/// The two words and the bytes that were pushed together.
pub type Batch = ([u64; 2], Vec<u8>);

/// A temporary file with blocking access, which disappears when it is dropped.
pub trait SpillFile: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// If the file cannot be created or written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String>;

    /// Fills `bytes`.
    ///
    /// # Errors
    /// If the file cannot be read.
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), String>;
}

/// A place for temporary files.
pub trait SpillDirectory: Debug + Send + Sync + RefUnwindSafe {
    /// An empty file.
    fn create(&self) -> Box<dyn SpillFile>;
}

/// A shared [`SpillDirectory`].
pub type SpillFiles = Arc<dyn SpillDirectory>;

/// The start of a record: two numbers for the caller, and the length of the bytes that follow.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// The numbers that the record was appended with.
    pub words: [u64; 2],
    length: u64,
}

const HEADER_BYTES: usize = 3 * WORD_BYTES;

/// The records of one file. If the file cannot be written, they stay in memory.
#[derive(Debug)]
pub struct Records {
    file: Box<dyn SpillFile>,
    written_bytes: u64,
    /// The records that follow those in the file.
    buffer: Vec<u8>,
    /// A write has failed, so all further records stay in memory.
    has_failed: bool,
}

impl Records {
    /// Uses an empty file.
    pub fn new(file: Box<dyn SpillFile>) -> Self {
        Self {
            file,
            written_bytes: 0,
            buffer: Vec::new(),
            has_failed: false,
        }
    }

    /// The offset of the next record.
    pub fn end(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// Whether new records stay in memory.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Adds a record, with two numbers of the caller's.
    pub fn append(&mut self, [first, second]: [u64; 2], bytes: &[u8]) {
        let header = [first, second, bytes.len() as u64].map(u64::to_le_bytes);
        self.buffer.extend_from_slice(header.as_flattened());
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < BUFFER_BYTES || self.has_failed {
            return;
        }
        if self
            .file
            .write_at(self.written_bytes, &self.buffer)
            .is_err()
        {
            self.has_failed = true;
        } else {
            self.written_bytes = self.end();
            self.buffer.clear();
            self.buffer.shrink_to(2 * BUFFER_BYTES);
        }
    }

    /// Reads the start of the record at `offset`.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn header(&mut self, offset: u64) -> Result<Header, String> {
        let mut words = [[0; WORD_BYTES]; 3];
        self.read(offset, words.as_flattened_mut())?;
        let [first, second, length] = words.map(u64::from_le_bytes);
        let words = [first, second];
        Ok(Header { words, length })
    }

    /// Reads the bytes of the record at `offset`. Returns the offset of the next record.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn body(&mut self, offset: u64, header: Header, out: &mut Vec<u8>) -> Result<u64, String> {
        out.resize(header.length as usize, 0);
        self.read(offset + HEADER_BYTES as u64, out)?;
        Ok(offset + HEADER_BYTES as u64 + header.length)
    }

    fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<(), String> {
        let Some(at) = offset.checked_sub(self.written_bytes) else {
            let read = self.file.read_at(offset, out);
            return read
                .map_err(|error| format!("from a temporary file, which cannot be read: {error}"));
        };
        out.copy_from_slice(&self.buffer[at as usize..][..out.len()]);
        Ok(())
    }
}

/// Batches of bytes that wait in a temporary file, first in, first out.
#[derive(Debug)]
pub struct SpillQueue {
    records: Records,
    next: u64,
}

impl SpillQueue {
    /// An empty queue.
    pub fn new(file: Box<dyn SpillFile>) -> Self {
        Self {
            records: Records::new(file),
            next: 0,
        }
    }

    /// Adds a batch, with two numbers of the caller's.
    pub fn push(&mut self, words: [u64; 2], bytes: &[u8]) {
        self.records.append(words, bytes);
    }

    /// The size of the batches that wait.
    pub fn bytes(&self) -> u64 {
        self.records.end() - self.next
    }

    /// Takes the oldest batch.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn pop(&mut self) -> Result<Option<Batch>, String> {
        if self.bytes() == 0 {
            return Ok(None);
        }
        let (header, mut bytes) = (self.records.header(self.next)?, Vec::new());
        self.next = self.records.body(self.next, header, &mut bytes)?;
        Ok(Some((header.words, bytes)))
    }
}
