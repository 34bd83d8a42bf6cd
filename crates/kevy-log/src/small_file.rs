//! A small file that is read once and replaced as a whole. A failed operation is retried, and stops nothing else.

use crate::{DiskAction, DiskOperation, DiskResult, DiskTask, RETRY_AFTER};
use bytes::Bytes;
use kevy_proto::time::Instant;
use std::io::ErrorKind;

/// The pending read or replacement of one small file.
#[derive(Debug, Default)]
pub struct SmallFile {
    /// The next operation. A newer one replaces it.
    due: Option<(&'static str, DiskAction)>,
    under_way: Option<(&'static str, DiskAction)>,
    not_before: Instant,
}

/// The result of a successful read or replacement.
#[derive(Debug)]
#[non_exhaustive]
pub enum SmallFileEvent {
    /// The content; empty if there is no file.
    Read(Bytes),
    /// The new content is durable.
    Replaced,
}

impl SmallFile {
    /// Requests the file's content. One byte more than `most_bytes` is read, so that an oversized file can be detected.
    pub fn read(&mut self, name: &'static str, most_bytes: usize) {
        let (offset, length) = (0, most_bytes + 1);
        self.due = Some((name, DiskAction::Read { offset, length }));
    }

    /// Requests that the file be replaced with `text`.
    pub fn replace(&mut self, name: &'static str, text: String) {
        self.due = Some((name, DiskAction::Replace(text.into())));
    }

    /// Whether an operation is under way.
    pub fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    /// Whether every operation that was asked for has succeeded.
    pub fn is_idle(&self) -> bool {
        self.due.is_none() && !self.is_busy()
    }

    /// Returns the next file operation. The caller must have no other operation in flight for `task`.
    pub fn poll(&mut self, task: DiskTask, now: Instant) -> Option<DiskOperation> {
        let is_free = !self.is_busy() && self.not_before <= now;
        let (name, action) = self
            .under_way
            .insert(self.due.take_if(|_| is_free)?)
            .clone();
        let file = name.into();
        Some(DiskOperation { task, file, action })
    }

    /// Takes the result of the pending operation. A failed one is retried later.
    pub fn handle(&mut self, result: &DiskResult, now: Instant) -> Option<SmallFileEvent> {
        let (name, action) = self.under_way.take()?;
        let is_read = matches!(action, DiskAction::Read { .. });
        match result {
            Ok(bytes) if is_read => Some(SmallFileEvent::Read(bytes.clone())),
            Ok(_) => Some(SmallFileEvent::Replaced),
            Err(fault) if is_read && fault.kind == ErrorKind::NotFound => {
                Some(SmallFileEvent::Read(Bytes::new()))
            }
            Err(fault) => {
                tracing::warn!("{name}: {fault}; retrying");
                self.due.get_or_insert((name, action));
                self.not_before = now + RETRY_AFTER;
                None
            }
        }
    }
}
