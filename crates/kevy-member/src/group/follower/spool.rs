//! The spool file `scope-<shape>.sync`, which buffers the frames of a full sync until all have arrived.

use super::note_progress;
use crate::LinkId;
use crate::group::context::Context;
use bytes::BytesMut;
use kevy_elect::scope::ScopeIndex;
use kevy_log::DiskAction;
use kevy_proto::domain::{Frame, History, Shape};
use std::io::ErrorKind;

/// The size of one read from the spool file, and the approximate size of one write to it.
const BLOCK_BYTES: usize = 1024 * 1024;
/// The spool file is fsynced after this many bytes, to keep each fsync short. A member runs one file operation at a time, so a long fsync
/// would delay storing its election votes.
const SYNC_BYTES: u64 = 8 * 1024 * 1024;

pub(in crate::group) fn file_of(shape: Shape) -> String {
    format!("scope-{:08x}.sync", shape.0)
}

#[derive(Debug)]
pub(super) struct SpoolWriter {
    scope: ScopeIndex,
    file: String,
    unwritten: BytesMut,
    length: u64,
    job: Option<u64>,
    /// The replication history of the full sync, set once its last frame has arrived.
    history: Option<History>,
}

impl SpoolWriter {
    pub(super) fn new(cx: &mut Context, scope: ScopeIndex) -> Self {
        let file = file_of(cx.domain(scope).shape());
        cx.storage.request(&file, DiskAction::Remove);
        Self {
            scope,
            file,
            unwritten: BytesMut::new(),
            length: 0,
            job: None,
            history: None,
        }
    }

    pub(super) fn discard(self, cx: &mut Context) {
        cx.storage.request(&self.file, DiskAction::Remove);
    }

    /// Moves frames from `link` to the file. Returns the history once the file is complete and durable.
    pub(super) fn drive(
        &mut self,
        cx: &mut Context,
        link: LinkId,
    ) -> Result<Option<History>, String> {
        if let Some(result) = self
            .job
            .and_then(|job| cx.storage.take_result(self.scope, job))
        {
            self.job = None;
            result.map_err(|fault| fault.to_string())?;
        }
        while self.history.is_none()
            && self.unwritten.len() < BLOCK_BYTES
            && let Some(frame) = cx.links.pop_and_credit(link)
        {
            frame.encode(&mut self.unwritten);
            if let Frame::Synced(Some(history)) = frame {
                self.history = Some(history);
            } else if !matches!(frame, Frame::Keys(_) | Frame::Changes(_)) {
                return Err("the sender has broken it off".into());
            }
            note_progress(cx, self.scope);
        }
        if self.job.is_none()
            && self.unwritten.len()
                >= if self.history.is_some() {
                    1
                } else {
                    BLOCK_BYTES
                }
        {
            let (offset, bytes) = (self.length, std::mem::take(&mut self.unwritten).freeze());
            self.length += bytes.len() as u64;
            let mut actions = vec![DiskAction::Write { offset, bytes }];
            actions.extend(
                (self.history.is_some() || offset / SYNC_BYTES != self.length / SYNC_BYTES)
                    .then_some(DiskAction::Sync),
            );
            self.job = Some(cx.storage.attempt(self.scope, &self.file, actions));
        }
        Ok(self.history.clone().filter(|_| self.job.is_none()))
    }
}

#[derive(Debug)]
pub(super) struct SpoolReader {
    shape: Shape,
    input: BytesMut,
    offset: u64,
    job: Option<u64>,
}

impl SpoolReader {
    pub(super) fn new(shape: Shape) -> Self {
        Self {
            shape,
            input: BytesMut::new(),
            offset: 0,
            job: None,
        }
    }

    pub(super) fn shape(&self) -> Shape {
        self.shape
    }

    /// The next frame, once it is read. Fails if the file is lost or damaged.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context,
        scope: ScopeIndex,
    ) -> Result<Option<Frame>, String> {
        let file = file_of(self.shape);
        if let Some(result) = self.job.and_then(|job| cx.storage.take_result(scope, job)) {
            self.job = None;
            match result {
                Ok(bytes) if bytes.is_empty() => return Err(format!("{file} is truncated")),
                Ok(bytes) => {
                    self.offset += bytes.len() as u64;
                    self.input.extend_from_slice(&bytes);
                }
                Err(fault)
                    if matches!(fault.kind, ErrorKind::NotFound | ErrorKind::InvalidData) =>
                {
                    return Err(format!("{file}: {fault}"));
                }
                Err(_) => {}
            }
        }
        let frame =
            Frame::decode(&mut self.input, u64::MAX).map_err(|fault| format!("{file}: {fault}"))?;
        if frame.is_none() && self.job.is_none() {
            self.job = Some(cx.storage.attempt(
                scope,
                &file,
                vec![DiskAction::Read {
                    offset: self.offset,
                    length: BLOCK_BYTES,
                }],
            ));
        }
        Ok(frame)
    }
}
