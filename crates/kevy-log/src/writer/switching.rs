//! Goes on in a new segment without waiting for a sync.
//!
//! The new segment's header and frames are written at once. Syncs keep the order of the log: first the rest of the previous segment
//! becomes durable, and then the new one.

use super::{LogWriter, Operation};
use bytes::Bytes;

/// A change of segments that is not durable yet.
#[derive(Debug)]
pub(super) struct Switch {
    /// The number and the start of the previous segment.
    previous: (u64, u64),
    header: Bytes,
    /// The header is written.
    pub(super) has_header: bool,
}

impl LogWriter {
    /// As [`LogWriter::begin_segment`], but before the log has drained. The file of `segment` must exist, and gets `header`.
    pub(crate) fn switch_to(&mut self, segment: u64, header: Bytes) {
        assert!(
            self.switch.is_none() && self.is_rolling(),
            "one segment is begun at a time"
        );
        self.switch = Some(Switch {
            previous: (self.segment, self.segment_start),
            header,
            has_header: false,
        });
        self.begin_segment(segment);
    }

    pub(crate) fn is_switching(&self) -> bool {
        self.switch.is_some()
    }

    /// The start of the last segment whose header is durable.
    pub(crate) fn durable_segment_start(&self) -> u64 {
        (self.switch.as_ref()).map_or(self.segment_start, |switch| switch.previous.1)
    }

    /// The number and the start of the segment that holds the byte at `position`, which must not be durable.
    pub(super) fn segment_at(&self, position: u64) -> (u64, u64) {
        match &self.switch {
            Some(switch) if position < self.segment_start => switch.previous,
            Some(_) | None => (self.segment, self.segment_start),
        }
    }

    /// Returns the write of the new segment's header, once the previous segment is written.
    pub(super) fn poll_header(&mut self) -> Option<Operation> {
        let switch = self.switch.as_ref()?;
        (!switch.has_header && self.written == self.segment_start).then(|| {
            self.writing = Some((self.written, self.written));
            Operation::Write {
                segment: self.segment,
                offset: 0,
                bytes: switch.header.clone(),
            }
        })
    }

    /// The position that a sync would make durable, if one is due. A sync waits for a running write that would otherwise need another.
    pub(super) fn end_of_switching_sync(&self) -> Option<u64> {
        let (switch, written) = (self.switch.as_ref()?, self.written());
        if self.synced < self.segment_start {
            let is_due =
                written >= self.segment_start || (self.is_failing() && written > self.synced);
            return is_due.then(|| written.min(self.segment_start));
        }
        (switch.has_header && (written > self.synced || self.writing.is_none())).then_some(written)
    }
}
