//! The sending end of a replication stream: from a writer to a follower, or from any member to an election winner that catches up.

use super::full_sync::FullSync;
use crate::LinkId;
use crate::group::Host;
use crate::group::backlog::Gone;
use crate::group::context::Context;
use crate::group::table::Selection;
use kevy_elect::scope::ScopeIndex;
use kevy_proto::domain::{Frame, History, Purpose, Subscription};
use kevy_proto::election::NodeId;
use kevy_proto::pacing::SYNC_RESERVE_BYTES;
use kevy_proto::time::Now;

#[derive(Debug)]
pub(in crate::group) struct Subscriber {
    link: LinkId,
    scope: ScopeIndex,
    request: Subscription,
    phase: Phase,
    /// The offset of the last log entry that was sent, or needed no sending.
    sent: u64,
    /// The offset at which the last full sync began.
    synced_at: u64,
    ack: Option<(u64, u64)>,
    /// The offset at which the follower was last asked to fsync its log.
    sync_requested: Option<u64>,
    /// The number of keys and bytes that the full sync has sent.
    copied: (u64, u64),
    steps: u64,
    /// The bytes that the follower has processed before its first acknowledgement. On a slow link they arrive long after the last step.
    received: u64,
    /// The last send reached the end of the stream.
    is_caught_up: bool,
    /// The log entries kept for this follower may exceed the backlog size, from the start of its full sync until it has caught up.
    has_reserve: bool,
}

#[derive(Debug)]
enum Phase {
    /// It is not known yet whether a partial resync is possible.
    Starting,
    Syncing(Box<(FullSync, Selection)>),
    Streaming,
}

/// Why a stream has ended.
#[derive(Debug)]
pub(in crate::group) enum End {
    /// The follower will connect again.
    Lost(String),
    /// The follower is refused, because a retry would fail in the same way.
    Refused(String),
}

impl End {
    pub(super) fn log(&self, id: NodeId, prefix: &str) {
        match self {
            Self::Lost(reason) => {
                tracing::info!("{id} stopped following scope '{prefix}': {reason}");
            }
            Self::Refused(reason) => {
                tracing::warn!("{id} cannot follow scope '{prefix}': {reason}");
            }
        }
    }
}

impl From<Gone> for End {
    fn from(_: Gone) -> Self {
        Self::Refused("it fell behind by more than [replication] replication_buffer_size".into())
    }
}

impl Subscriber {
    pub(in crate::group) fn new(link: LinkId, scope: ScopeIndex, request: Subscription) -> Self {
        let sent = request.position.map_or(0, |position| position.offset);
        Self {
            link,
            scope,
            request,
            phase: Phase::Starting,
            sent,
            synced_at: 0,
            ack: None,
            sync_requested: None,
            copied: (0, 0),
            steps: 0,
            received: 0,
            is_caught_up: false,
            has_reserve: false,
        }
    }

    pub(in crate::group) fn link(&self) -> LinkId {
        self.link
    }

    pub(in crate::group) fn request(&self) -> &Subscription {
        &self.request
    }

    /// The follower's applied and durable offsets, once it is fully synced.
    pub(in crate::group) fn ack(&self) -> Option<(u64, u64)> {
        self.ack
    }

    /// The offset up to which the follower needs no more backlog entries.
    pub(super) fn reached(&self) -> u64 {
        self.ack.map_or(self.sent, |(applied, _)| applied)
    }

    /// Keys and bytes of the full sync so far.
    pub(in crate::group) fn copied(&self) -> (u64, u64) {
        self.copied
    }

    /// A value that changes whenever the follower makes progress.
    pub(in crate::group) fn progress(&self) -> (u64, Option<u64>) {
        let applied = self.ack.map(|(applied, _)| applied);
        (self.steps.wrapping_add(self.received), applied)
    }

    /// The offset up to which this follower needs no records.
    pub(in crate::group) fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the offset after which this follower needs the backlog in memory, and the most bytes to keep for it.
    pub(super) fn need(&self, backlog_bytes: usize) -> (u64, usize) {
        let reserve = if self.has_reserve {
            backlog_bytes + SYNC_RESERVE_BYTES + self.copied.1 as usize
        } else {
            0
        };
        // Keep some records in memory anyway, so that a short delay from batching or flow control causes no disk reads.
        (self.sent, reserve.max(backlog_bytes / 8))
    }

    pub(super) fn release_reserve(&mut self) {
        self.has_reserve &= self.ack.is_none() || !self.is_caught_up;
    }

    /// Whether the follower has `offset` on its disk. If not, it is asked to sync its log once it has that record.
    pub(in crate::group) fn sync_to(&mut self, cx: &mut Context, offset: u64) -> bool {
        let is_durable = self.ack.is_some_and(|(_, durable)| durable >= offset);
        if !is_durable
            && self.ack.is_some()
            && self.sent >= offset
            && self.sync_requested < Some(offset)
        {
            self.sync_requested = Some(self.sent);
            cx.links.send(self.link, &Frame::Sync);
        }
        is_durable
    }

    /// Asks the follower to sync the records that it has applied, unless an earlier request is still unanswered.
    pub(super) fn sync_applied(&mut self, cx: &mut Context) {
        if let Some((applied, durable)) = self.ack
            && self.sync_requested <= Some(durable)
        {
            self.sync_to(cx, applied);
        }
    }

    pub(in crate::group) fn drive(&mut self, cx: &mut Context, is_paused: bool) -> Result<(), End> {
        while let Some(frame) = cx.links.pop(self.link) {
            match (frame, &self.phase) {
                // Ignore an acknowledgement from before the full sync, since it refers to data that the sync replaces.
                (Frame::Ack(applied, _), _) if applied < self.synced_at => {}
                (Frame::Ack(applied, durable), Phase::Streaming)
                    if applied.max(durable) <= self.sent =>
                {
                    self.ack = Some((applied, durable));
                }
                // The follower is still applying its spooled full sync. Count that as progress, so that a scope move does not time out.
                (Frame::Sync, Phase::Streaming) => self.steps += 1,
                (Frame::Refused(reason), _) => return Err(End::Refused(reason)),
                _ => return Err(End::Lost("it sent an unexpected frame".into())),
            }
        }
        if let Some(fault) = cx.links.fault(self.link) {
            return Err(End::Lost(fault.to_owned()));
        }
        self.received = cx.links.credited(self.link);
        if matches!(self.phase, Phase::Starting) {
            self.start(cx);
        }
        if matches!(self.phase, Phase::Streaming) && !(is_paused && self.is_caught_up) {
            while cx.has_window(self.link, cx.policy.backlog_bytes) {
                match self.send_records(cx) {
                    Ok(true) => {}
                    Ok(false) => break,
                    // `has_reserve` means that the follower has not caught up since its full sync. The backlog overflowed even so, and
                    // would again after another full sync, so give up.
                    Err(gone) if self.has_reserve => return Err(gone.into()),
                    Err(Gone) => {
                        self.begin_full_sync(cx);
                        break;
                    }
                }
            }
            self.is_caught_up = self.sent >= cx.copy(self.scope).end();
        }
        Ok(())
    }

    /// Starts a partial resync if the backlog has the record after the follower's position, and otherwise a full sync.
    fn start(&mut self, cx: &mut Context) {
        let copy = cx.copy(self.scope);
        if copy
            .history()
            .zip(self.request.position)
            .is_some_and(|(history, position)| history.continues(position))
        {
            if self.sent == copy.end() {
                return self.resume(cx);
            } else if self.send_records(cx).is_ok() {
                return;
            }
        }
        self.begin_full_sync(cx);
    }

    fn begin_full_sync(&mut self, cx: &mut Context) {
        assert!(
            !self.is_syncing(),
            "a stream carries one full sync at a time"
        );
        cx.links.send(self.link, &Frame::FullSync(self.history(cx)));
        let sync = FullSync::new(
            self.link,
            self.scope,
            self.request.purpose != Purpose::Merge,
        );
        self.phase = Phase::Syncing(Box::new((
            sync,
            Selection::new(cx.router.table(), self.request.region.clone()),
        )));
        (self.sent, self.ack, self.has_reserve) = (cx.copy(self.scope).end(), None, true);
        self.synced_at = if self.request.region.only().is_some() {
            self.sent
        } else {
            0
        };
    }

    fn resume(&mut self, cx: &mut Context) {
        if matches!(
            std::mem::replace(&mut self.phase, Phase::Streaming),
            Phase::Starting
        ) {
            cx.links.send(self.link, &Frame::Resume);
        }
    }

    fn history(&self, cx: &Context) -> Option<History> {
        cx.copy(self.scope)
            .contents()
            .within(&self.request.region)?
            .history()
            .cloned()
    }

    /// Sends the next backlog entries to the follower. Returns whether there were any.
    fn send_records(&mut self, cx: &mut Context) -> Result<bool, Gone> {
        let records = cx.read_records(self.scope, self.link, self.sent)?;
        let Some((last, _)) = records.last() else {
            return Ok(false);
        };
        debug_assert_eq!(records[0].0.offset, self.sent + 1, "a stream has no gaps");
        self.sent = last.offset;
        self.resume(cx);
        cx.links.send(self.link, &Frame::Records(records));
        Ok(true)
    }

    pub(super) fn is_syncing(&self) -> bool {
        matches!(self.phase, Phase::Syncing(_))
    }

    pub(in crate::group) fn has_work(&self, cx: &Context) -> bool {
        matches!(&self.phase, Phase::Syncing(syncing) if syncing.0.has_window(cx))
    }

    /// Sends the next chunk of the full sync.
    pub(in crate::group) fn work(
        &mut self,
        cx: &mut Context,
        host: &mut dyn Host,
        now: Now,
    ) -> Result<(), End> {
        // Log all pending commits first, so that the keys match the end of the replication stream.
        let may_read = self.has_work(cx) && host.log_commits();
        let (Phase::Syncing(syncing), true) = (&mut self.phase, may_read) else {
            return Ok(());
        };
        cx.take_written(self.scope, false);
        let (sync, selection) = &mut **syncing;
        let stepped = sync.step(cx, &mut selection.keys(host, now), &mut self.sent);
        host.commit();
        (self.copied, self.steps) = (sync.copied(), self.steps + 1);
        if stepped? {
            cx.links.send(self.link, &Frame::Synced(self.history(cx)));
            self.phase = Phase::Streaming;
        }
        Ok(())
    }
}
