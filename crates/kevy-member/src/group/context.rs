//! The state that a member's writer and follower code share.

use super::backlog::{Readers, Tail};
use super::feeds::Logged;
use super::links::Links;
use super::storage::Storage;
use super::{Feeds, Host};
use crate::rounds::{Barriers, Flushes};
use crate::{Action, Identity, LinkId, MemberConfig, Notice, Policy, Router};
use bytes::Bytes;
use kevy_elect::group::{Domain, Group, Peers};
use kevy_elect::scope::{Event, ScopeIndex, Timing};
use kevy_proto::domain::{Contents, History, Note, Position, Regions, Shape, Status, Stem};
use kevy_proto::election::NodeId;
use kevy_proto::log::checksum;
use kevy_proto::rng::Rng;
use kevy_proto::scope::StreamPosition;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;

/// About how many bytes of keys a step of a full sync handles.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// About how many bytes of replicated log entries a follower applies in one step.
pub(super) const RECORDS_BYTES: usize = 64 * 1024;

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Context {
    pub(super) router: Arc<Router>,
    pub(super) feeds: Arc<Feeds>,
    pub(super) config: MemberConfig,
    pub(super) policy: Policy,
    pub(super) group: Group,
    pub(super) identity: Identity,
    /// This member's replication state for each scope, by scope index.
    pub(super) copies: Vec<LocalCopy>,
    pub(super) links: Links,
    pub(super) storage: Storage,
    pub(super) readers: Readers,
    pub(super) barriers: Barriers,
    pub(super) flushes: Flushes,
    pub(super) actions: VecDeque<Action>,
    /// The result of `MOVE-SCOPE`. It is held back until the shards have been told the scope's new writer.
    pub(super) move_result: Option<Action>,
    /// Backlog entries that are no longer in memory can be read from the log on disk.
    pub(super) has_backlog: bool,
    /// See [`Recovered::elected_term`](super::Recovered::elected_term).
    pub(super) elected_term: u64,
    /// A bit for each member that refuses connections to its election port.
    pub(super) refusing: u32,
    /// The member has `replica-priority 0`.
    pub(super) has_priority_zero: bool,
    /// The member is shutting down.
    pub(super) is_leaving: bool,
    /// The elections and the routing of commands must be re-evaluated. Ordinary replication traffic does not set this.
    pub(super) has_news: bool,
    pub(super) rng: Rng,
    /// The last reading of the clock.
    pub(super) now: Instant,
}

/// This member's replication state for one scope.
#[derive(Debug)]
pub(super) struct LocalCopy {
    contents: Regions<Contents>,
    /// `contents` has changed, and the change is not logged yet.
    is_unlogged: bool,
    pub(super) tail: Tail,
    /// The replication position up to which the local data survives a power loss.
    pub(super) synced: Option<Position>,
}

impl LocalCopy {
    pub(super) fn new(contents: Regions<Contents>) -> Self {
        Self {
            contents,
            is_unlogged: false,
            tail: Tail::default(),
            synced: None,
        }
    }

    pub(super) fn contents(&self) -> &Regions<Contents> {
        &self.contents
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.only() == Some(&Contents::Empty)
    }

    pub(super) fn is_unlogged(&self) -> bool {
        self.is_unlogged
    }

    /// The replication history, if the scope's keys are complete and all share one history.
    pub(super) fn history(&self) -> Option<&History> {
        self.contents.only()?.history()
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.history().map(History::position)
    }

    /// The replication offset of the scope's last log entry.
    pub(super) fn end(&self) -> u64 {
        self.position().map_or(0, |position| position.offset)
    }

    fn push(&mut self, record: Logged) {
        let Some(Contents::Whole(history)) = self.contents.only_mut() else {
            unreachable!("only a whole copy gets records");
        };
        assert!(
            record.position.offset > history.position().offset,
            "offsets only grow"
        );
        history.advance(record.position);
        self.tail.push(record);
    }
}

/// Converts a position to the type that the simulator's invariant checks use.
pub(super) fn in_stream(position: Position) -> StreamPosition {
    StreamPosition {
        stream: position.branch,
        offset: position.offset,
    }
}

/// The approximate size of a frame, such that several fit into the [window](Context::has_window).
pub(super) fn frame_bytes(kept_bytes: usize) -> usize {
    CHUNK_BYTES.min(kept_bytes / 16 + 1)
}

impl Context {
    pub(super) fn timing(&self) -> Timing {
        self.config.timing
    }

    pub(super) fn own(&self) -> NodeId {
        self.router.membership().own().id
    }

    pub(super) fn peers(&self) -> &Peers {
        self.group.peers()
    }

    pub(super) fn row(&self, scope: ScopeIndex) -> &kevy_elect::scope::Scope {
        self.router.table().scope(scope)
    }

    pub(super) fn prefix(&self, scope: ScopeIndex) -> &str {
        self.row(scope).prefix.as_str()
    }

    pub(super) fn stem(&self, scope: ScopeIndex) -> &Stem {
        self.copy(scope).contents.stem()
    }

    pub(super) fn is_unscoped(&self, scope: ScopeIndex) -> bool {
        self.router.table().unscoped() == Some(scope)
    }

    /// Selects all keys of a scope.
    pub(super) fn all_of(&self, scope: ScopeIndex) -> Regions<bool> {
        Regions::uniform(self.stem(scope), true)
    }

    pub(super) fn domain(&self, scope: ScopeIndex) -> &Domain {
        &self.group.domains()[scope.index()]
    }

    pub(super) fn domain_mut(&mut self, scope: ScopeIndex) -> &mut Domain {
        self.has_news = true;
        self.group.domain_mut(scope.index()).0
    }

    /// The last election status for a scope that a member has sent, if that member is up.
    pub(super) fn status(&self, scope: ScopeIndex, member: usize) -> Option<&Status> {
        self.domain(scope).status_of(self.peers(), member)
    }

    pub(super) fn status_by_id(&self, scope: ScopeIndex, id: &NodeId) -> Option<&Status> {
        self.status(scope, self.peers().index_of(id)?)
    }

    /// Whether a member is up, and would take the scope over.
    pub(super) fn is_candidate(&self, scope: ScopeIndex, member: usize) -> bool {
        self.status(scope, member)
            .is_some_and(|status| status.preferences.priority.is_some())
    }

    pub(super) fn copy(&self, scope: ScopeIndex) -> &LocalCopy {
        &self.copies[scope.index()]
    }

    /// Sets the replication state of the keys whose prefixes `region` selects. Call [`Context::log_contents`] before changing any of those
    /// keys.
    pub(super) fn set_contents(
        &mut self,
        scope: ScopeIndex,
        region: &Regions<bool>,
        contents: &Contents,
    ) {
        let copy = &mut self.copies[scope.index()];
        copy.contents.set(region, contents);
        (copy.tail, copy.synced, copy.is_unlogged, self.has_news) =
            (Tail::default(), None, true, true);
    }

    pub(super) fn log_contents(&mut self, scope: ScopeIndex, host: &mut dyn Host) {
        if std::mem::take(&mut self.copies[scope.index()].is_unlogged) {
            host.log_note(&Note::One(
                self.domain(scope).shape(),
                self.copy(scope).contents.clone(),
            ));
        }
    }

    /// Whether an unfinished full sync still needs the file `scope-<shape>.sync`, which buffers its data. `shape` is a checksum of the
    /// scope's key prefixes.
    pub(super) fn needs_spool(&self, shape: Shape) -> bool {
        let mut all = self.copies.iter().flat_map(|copy| copy.contents.values());
        all.any(|contents| matches!(contents, Contents::Installing(spool) if spool.shape == shape))
    }

    /// Logs entries replicated from another member, or the empty entry that starts a new term.
    pub(super) fn log_records(
        &mut self,
        scope: ScopeIndex,
        host: &mut dyn Host,
        records: &[(Position, Bytes)],
    ) {
        let last = host.log_records(self.domain(scope).shape(), records);
        for ((position, entry), later) in records.iter().zip((0..records.len() as u64).rev()) {
            self.copies[scope.index()].push(Logged {
                position: *position,
                entry: entry.clone(),
                log_offset: last.and_then(|last| last.checked_sub(later)),
                is_filtered: true,
            });
        }
    }

    /// Moves newly logged client writes into the scope's backlog. With `awaits`, the next logged write wakes this member's event loop.
    pub(super) fn take_written(&mut self, scope: ScopeIndex, awaits: bool) {
        for record in self.feeds.take(scope, awaits) {
            self.copies[scope.index()].push(record);
        }
    }

    /// The checksum by which a replication request identifies its sender's group.
    pub(super) fn group_checksum(&self) -> u32 {
        self.identity
            .group()
            .map_or(self.router.membership().checksum(), |id| {
                checksum(id.as_bytes())
            })
    }

    /// Whether flow control allows another frame. The data in flight must stay well below `kept_bytes`, the size of the backlog
    /// that is kept for the receiver.
    pub(super) fn has_window(&self, link: LinkId, kept_bytes: usize) -> bool {
        self.links.has_window(link, kept_bytes / 4 + 1)
    }

    /// The approximate number of bytes of log entries to send in one replication frame.
    pub(super) fn records_bytes(&self) -> usize {
        RECORDS_BYTES.min(frame_bytes(self.policy.backlog_bytes))
    }

    /// Closes a replication stream and drops its backlog reader.
    pub(super) fn release(&mut self, link: LinkId) {
        self.links.release(link);
        self.readers.forget(link);
    }

    pub(super) fn notice(&mut self, notice: Notice) {
        self.actions.push_back(Action::Notice(notice));
    }

    pub(super) fn report(&mut self, event: Event) {
        self.notice(Notice::Scope(event));
    }
}
