//! Records in a temporary file, which is only appended to.

use std::fmt::Debug;
use std::io;

/// Records are written to the file once they take this much memory.
const BUFFER_BYTES: usize = 32 << 10;
const WORD_BYTES: usize = size_of::<u64>();

/// A temporary file with blocking access, which disappears when it is dropped.
pub trait SpillFile: Debug + Send {
    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// If the file cannot be created or written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes`.
    ///
    /// # Errors
    /// If the file cannot be read.
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// The start of a record: two numbers for the caller, and the length of the bytes that follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) words: [u64; 2],
    length: u64,
}

const HEADER_BYTES: usize = 3 * WORD_BYTES;

#[derive(Debug)]
pub(super) struct Records {
    file: Box<dyn SpillFile>,
    written_bytes: u64,
    /// The records that follow those in the file.
    buffer: Vec<u8>,
    /// A write has failed, so all further records stay in memory.
    has_failed: bool,
}

impl Records {
    pub(super) fn new(file: Box<dyn SpillFile>) -> Self {
        Self {
            file,
            written_bytes: 0,
            buffer: Vec::new(),
            has_failed: false,
        }
    }

    /// The offset of the next record.
    pub(super) fn end(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn append(&mut self, [first, second]: [u64; 2], bytes: &[u8]) {
        let header = [first, second, bytes.len() as u64].map(u64::to_le_bytes);
        self.buffer.extend_from_slice(header.as_flattened());
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < BUFFER_BYTES || self.has_failed {
            return;
        }
        if let Err(error) = self.file.write_at(self.written_bytes, &self.buffer) {
            tracing::warn!(
                "Loading may exceed maxmemory, because a temporary file in the data directory cannot be written: {error}"
            );
            self.has_failed = true;
        } else {
            self.written_bytes = self.end();
            self.buffer.clear();
            self.buffer.shrink_to(2 * BUFFER_BYTES);
        }
    }

    pub(super) fn header(&mut self, offset: u64) -> Result<Header, String> {
        let mut words = [[0; WORD_BYTES]; 3];
        self.read(offset, words.as_flattened_mut())?;
        let [first, second, length] = words.map(u64::from_le_bytes);
        let words = [first, second];
        Ok(Header { words, length })
    }

    /// Reads the bytes of the record at `offset`. Returns the offset of the next record.
    pub(super) fn body(
        &mut self,
        offset: u64,
        header: Header,
        out: &mut Vec<u8>,
    ) -> Result<u64, String> {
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
