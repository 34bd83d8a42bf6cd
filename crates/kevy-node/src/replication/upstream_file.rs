//! `upstream.meta`: read once at the start, and replaced when the finder learns of other members. Losing it loses no data, so no
//! fault of it stops the node.

use bytes::Bytes;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask};
use kevy_proto::replication::{KnownMembers, MAX_UPSTREAM_FILE_BYTES, UPSTREAM_FILE};
use kevy_proto::time::Instant;
use std::io::ErrorKind;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct UpstreamFile {
    /// The next operation. A newer one replaces it.
    due: Option<DiskAction>,
    under_way: Option<DiskAction>,
    not_before: Instant,
}

impl UpstreamFile {
    pub(super) fn read(&mut self) {
        self.due = Some(DiskAction::Read {
            offset: 0,
            length: MAX_UPSTREAM_FILE_BYTES + 1,
        });
    }

    pub(super) fn write(&mut self, known: &KnownMembers) {
        self.due = Some(DiskAction::Replace(Bytes::from(known.encode())));
    }

    pub(super) fn poll(&mut self, now: Instant) -> Option<DiskOperation> {
        let is_free = self.under_way.is_none() && self.not_before <= now;
        let action = self.due.take_if(|_| is_free)?;
        self.under_way = Some(action.clone());
        Some(DiskOperation {
            // A node has a ballot or a finder, never both.
            task: DiskTask::Ballot,
            file: UPSTREAM_FILE.into(),
            action,
        })
    }

    /// The operation has ended. Returns what was read.
    pub(super) fn handle(&mut self, result: &DiskResult, now: Instant) -> Option<KnownMembers> {
        let action = self.under_way.take()?;
        let is_read = matches!(action, DiskAction::Read { .. });
        match result {
            Ok(bytes) if is_read => {
                let known = KnownMembers::decode(bytes);
                if known.is_none() {
                    tracing::warn!(
                        "{UPSTREAM_FILE} is damaged or of a newer format: if the upstream is down, use REPLICAOF with a running member"
                    );
                }
                return known;
            }
            Err(fault) if !is_read || fault.kind != ErrorKind::NotFound => {
                tracing::warn!("{UPSTREAM_FILE}: {fault}; retrying");
                self.due.get_or_insert(action);
                self.not_before = now + RETRY_AFTER;
            }
            Ok(_) | Err(_) => {}
        }
        None
    }
}
