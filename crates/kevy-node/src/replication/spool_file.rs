//! A queue of bytes that is kept in a temporary file, for a snapshot that is produced faster than it can be used.

use bytes::{Bytes, BytesMut};
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask};

/// No more bytes are accepted while this many wait to be written.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// The queue, from its front: `read`, the file from `read_offset` to `written_bytes`, and `unwritten`.
#[derive(Debug)]
pub(super) struct SpoolFile {
    name: &'static str,
    read: Bytes,
    read_offset: u64,
    /// The length of the file, including a write that is running.
    written_bytes: u64,
    unwritten: BytesMut,
    /// An old file has to be removed before any other operation.
    is_stale: bool,
    operation: Option<Operation>,
}

/// The disk operation that is running.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Write,
    Read,
    /// The operation concerns bytes that were dropped, so its result does not matter.
    Obsolete,
}

impl SpoolFile {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            read: Bytes::new(),
            read_offset: 0,
            written_bytes: 0,
            unwritten: BytesMut::new(),
            is_stale: false,
            operation: None,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.unwritten.extend_from_slice(bytes);
    }

    pub(super) fn has_room(&self) -> bool {
        self.unwritten.len() < PIECE_BYTES
    }

    /// Whether all that was pushed is in the file.
    pub(super) fn is_written(&self) -> bool {
        self.unwritten.is_empty() && !self.is_busy()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.awaits_read() && self.read.is_empty() && self.unwritten.is_empty()
    }

    /// Whether the front of the queue is only in the file.
    pub(super) fn awaits_read(&self) -> bool {
        self.read.is_empty() && self.read_offset < self.written_bytes
    }

    /// Takes at most so many bytes from the front, if they are in memory.
    pub(super) fn pop(&mut self, most_bytes: usize) -> Option<Bytes> {
        if self.is_empty() || self.awaits_read() {
            return None;
        }
        if self.read.is_empty() {
            self.read = self.unwritten.split().freeze();
        }
        Some(self.read.split_to(most_bytes.min(self.read.len())))
    }

    /// Drops all bytes, and has the file removed.
    pub(super) fn clear(&mut self) {
        *self = Self {
            is_stale: true,
            operation: self.operation.map(|_| Operation::Obsolete),
            ..Self::new(self.name)
        };
    }

    /// Whether the file may take room on the disk.
    pub(super) fn has_file(&self) -> bool {
        self.written_bytes > 0 || self.is_stale || self.is_busy()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.operation.is_some()
    }

    /// The next disk operation. With `read_bytes`, the front of the queue is read back in pieces of that size. Bytes are written once
    /// `least_write_bytes` of them wait. `may_begin` is asked only if an operation is due.
    #[inline]
    pub(super) fn poll_disk(
        &mut self,
        task: DiskTask,
        (read_bytes, least_write_bytes): (Option<usize>, usize),
        may_begin: impl FnOnce() -> bool,
    ) -> Option<DiskOperation> {
        let read_bytes = read_bytes.filter(|_| self.awaits_read());
        let is_due =
            self.is_stale || read_bytes.is_some() || self.unwritten.len() >= least_write_bytes;
        if !is_due || self.is_busy() || !may_begin() {
            return None;
        }
        let (operation, action) = if std::mem::take(&mut self.is_stale) {
            (Operation::Obsolete, DiskAction::Remove)
        } else if let Some(read_bytes) = read_bytes {
            let offset = self.read_offset;
            let length = (self.written_bytes - offset).min(read_bytes as u64) as usize;
            (Operation::Read, DiskAction::Read { offset, length })
        } else {
            let (offset, bytes) = (self.written_bytes, self.unwritten.split().freeze());
            self.written_bytes += bytes.len() as u64;
            (Operation::Write, DiskAction::Write { offset, bytes })
        };
        self.operation = Some(operation);
        let file = self.name.into();
        Some(DiskOperation { task, file, action })
    }

    /// Handles a completed disk operation.
    ///
    /// # Errors
    /// Why bytes are lost. The caller must then clear the queue.
    pub(super) fn handle_disk(&mut self, result: DiskResult) -> Result<(), String> {
        match (self.operation.take(), result) {
            (None | Some(Operation::Obsolete), _) | (Some(Operation::Write), Ok(_)) => Ok(()),
            (Some(_), Err(fault)) => Err(format!("{}: {fault}", self.name)),
            (Some(Operation::Read), Ok(bytes)) if bytes.is_empty() => {
                Err(format!("{}: the file has lost a part", self.name))
            }
            (Some(Operation::Read), Ok(bytes)) => {
                self.read_offset += bytes.len() as u64;
                self.read = bytes;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    fn perform(file: &mut Vec<u8>, action: DiskAction) -> Bytes {
        match action {
            DiskAction::Write { offset, bytes } => {
                assert_eq!(offset as usize, file.len());
                file.extend_from_slice(&bytes);
            }
            DiskAction::Read { offset, length } => {
                return file[offset as usize..][..length].to_vec().into();
            }
            DiskAction::Remove => file.clear(),
            DiskAction::Sync
            | DiskAction::Replace(_)
            | DiskAction::Cut { .. }
            | DiskAction::Rename { .. } => panic!("{action:?}"),
        }
        Bytes::new()
    }

    #[test]
    fn bytes_leave_in_order_however_pushes_pops_clears_and_the_disk_interleave() {
        let (mut rng, mut spool) = (Rng::from_seed(1), SpoolFile::new("spool"));
        let (mut file, mut running, mut expected) = (Vec::new(), None, Vec::new());
        let (mut reads, mut popped) = (0, 0);
        for _ in 0..50_000 {
            match rng.below(100) {
                0 => {
                    spool.clear();
                    expected.clear();
                }
                1..20 => {
                    let bytes = &rng.next_u64().to_le_bytes()[..=rng.below(8) as usize];
                    spool.push(bytes);
                    expected.extend_from_slice(bytes);
                }
                20..45 => {
                    let bytes = spool.pop(5).unwrap_or_default();
                    assert!(bytes.len() <= 5 && expected.starts_with(&bytes));
                    popped += expected.drain(..bytes.len()).count();
                }
                45..75 => {
                    if let Some(operation) = spool.poll_disk(DiskTask::Load, (Some(7), 10), || true)
                    {
                        reads += usize::from(matches!(operation.action, DiskAction::Read { .. }));
                        assert!(running.replace(operation.action).is_none());
                    }
                }
                _ => {
                    if let Some(action) = running.take() {
                        spool.handle_disk(Ok(perform(&mut file, action))).unwrap();
                    }
                }
            }
            assert_eq!(spool.is_empty(), expected.is_empty());
        }
        assert!(reads > 500 && popped > 5000, "{reads} {popped}");
    }

    #[test]
    fn a_file_that_has_become_shorter_is_an_error() {
        let mut spool = SpoolFile::new("spool");
        spool.push(b"bytes");
        let results = [(); 2].map(|()| {
            assert!((spool.poll_disk(DiskTask::Load, (Some(7), 1), || true)).is_some());
            spool.handle_disk(Ok(Bytes::new()))
        });
        let lost = "spool: the file has lost a part".into();
        assert_eq!(results, [Ok(()), Err(lost)]);
    }
}
