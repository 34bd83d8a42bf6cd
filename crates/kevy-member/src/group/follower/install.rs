//! Replaces the keys of a scope, or of part of it, with those of a full sync, or deletes them. This is called an *install*.
//!
//! Its start and end are logged, so a restart detects an interrupted install. If the full sync was spooled to a file,
//! the member completes it without contacting any other member.

use super::lost::LostKeys;
use super::resync::Resync;
use super::spool::{SpoolReader, file_of};
use crate::group::Host;
use crate::group::context::{Context, in_stream};
use crate::group::feeds::scope_of;
use crate::group::placement::is_invited;
use crate::group::table::Selection;
use crate::keys::{Keys, entries_of};
use crate::{Durability, LinkId, Notice};
use bytes::{Bytes, BytesMut};
use kevy_elect::scope::ScopeIndex;
use kevy_log::DiskAction;
use kevy_proto::domain::{Contents, Frame, History, Regions, SavedKeys, Spool};
use kevy_proto::log::push_selected_effects;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Now;

/// The log is fsynced after this many bytes, and loading pauses if the previous fsync is still running. Long fsyncs
/// would delay replies for other scopes.
const SYNC_BYTES: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Install {
    scope: ScopeIndex,
    selection: Selection,
    input: Input,
    phase: Phase,
    /// Identifies the wait for running commands to finish. Once it is over, no command reads the keys being replaced.
    barrier: u64,
    resync: Resync,
    /// The entries to apply next, and whether they hold whole keys (`Frame::Keys`) rather than later changes.
    next: Option<(Bytes, bool)>,
    /// The number of the last requested log sync, and how many bytes were applied since.
    flush: u64,
    unsynced_bytes: usize,
    loaded: (u64, u64),
}

#[derive(Debug)]
enum Input {
    Link(LinkId),
    Spool(SpoolReader),
    None,
}

#[derive(Debug)]
enum Phase {
    Applying,
    /// The local keys that the full sync did not replace are being deleted. Holds the replication state that the scope gets afterwards.
    Finishing(Contents),
    /// All keys are replaced, and the final log sync that makes them durable is pending.
    Flushing,
}

impl Install {
    fn new(
        cx: &mut Context,
        scope: ScopeIndex,
        selection: Selection,
        (input, contents): (Input, Contents),
        lost: LostKeys,
    ) -> Self {
        assert!(
            !cx.feeds.is_open(scope),
            "a writer's keys are never replaced"
        );
        cx.set_contents(scope, &selection.region, &contents);
        cx.notice(Notice::Subscribed(scope, true));
        let (barrier, resync) = (cx.barriers.request(), Resync::new(scope, lost));
        Self {
            scope,
            selection,
            input,
            phase: Phase::Applying,
            barrier,
            resync,
            next: None,
            flush: 0,
            unsynced_bytes: 0,
            loaded: (0, 0),
        }
    }

    /// Applies a full sync directly from the connection, without a spool file. For members that have no old data to protect.
    pub(super) fn from_link(
        cx: &mut Context,
        scope: ScopeIndex,
        selection: Selection,
        link: LinkId,
        history: &History,
    ) -> Self {
        Self::new(
            cx,
            scope,
            selection,
            (
                Input::Link(link),
                Contents::Loading(history.position().branch),
            ),
            LostKeys::None,
        )
    }

    pub(super) fn from_spool(
        cx: &mut Context,
        scope: ScopeIndex,
        selection: Selection,
        spool: &Spool,
        lost: LostKeys,
    ) -> Self {
        Self::new(
            cx,
            scope,
            selection,
            (
                Input::Spool(SpoolReader::new(spool.shape)),
                Contents::Installing(spool.clone()),
            ),
            lost,
        )
    }

    /// Restarts applying a spooled full sync, if one was interrupted.
    pub(super) fn resume(cx: &mut Context, scope: ScopeIndex) -> Option<Self> {
        let contents = cx.copy(scope).contents();
        let (stem, spool) =
            contents
                .stems()
                .zip(contents.values())
                .find_map(|(stem, contents)| {
                    if let Contents::Installing(spool) = contents {
                        Some((stem, spool.clone()))
                    } else {
                        None
                    }
                })?;
        tracing::info!(
            "Completing an interrupted full sync of scope '{}'",
            cx.prefix(scope)
        );
        let selection = Selection::new(cx.router.table(), Regions::select(contents.stems(), stem));
        Some(Self::from_spool(
            cx,
            scope,
            selection,
            &spool,
            if spool.must_save {
                LostKeys::Any
            } else {
                LostKeys::None
            },
        ))
    }

    pub(super) fn deletion(cx: &mut Context, scope: ScopeIndex) -> Self {
        tracing::info!(
            "Deleting this member's copy of scope '{}'",
            cx.prefix(scope)
        );
        let selection = Selection::new(cx.router.table(), cx.all_of(scope));
        let mut install = Self::new(
            cx,
            scope,
            selection,
            (Input::None, Contents::Partial),
            LostKeys::None,
        );
        install.finish(Contents::Empty);
        install
    }

    fn finish(&mut self, contents: Contents) {
        self.resync.finish();
        (self.phase, self.next) = (Phase::Finishing(contents), None);
    }

    /// Abandons a failed full sync. The local keys that it has not replaced yet are deleted, after any with unreplicated writes have been
    /// saved to a file.
    fn fail(&mut self, cx: &Context, reason: &str) {
        tracing::error!(
            "The full sync of scope '{}' has failed: {reason}",
            cx.prefix(self.scope)
        );
        self.finish(
            match cx
                .copy(self.scope)
                .contents()
                .within(&self.selection.region)
            {
                Some(Contents::Installing(spool)) => {
                    Contents::Loading(spool.history.position().branch)
                }
                Some(Contents::Loading(branch)) => Contents::Loading(*branch),
                _ => Contents::Partial,
            },
        );
    }

    pub(super) fn end(self, cx: &mut Context) -> Option<SavedKeys> {
        if let Input::Spool(reader) = &self.input {
            cx.storage
                .request(&file_of(reader.shape()), DiskAction::Remove);
        }
        if let Some(position) = cx.copy(self.scope).position() {
            tracing::info!(
                "The full sync of scope '{}' is done: {} keys",
                cx.prefix(self.scope),
                self.loaded.0
            );
            cx.copies[self.scope.index()].synced = Some(position);
            cx.notice(Notice::Applied(self.scope, in_stream(position)));
        }
        self.resync.end(cx)
    }

    pub(super) fn needs_link(&self) -> bool {
        matches!(
            (&self.input, &self.phase),
            (Input::Link(_), Phase::Applying)
        )
    }

    pub(super) fn loaded(&self) -> (u64, u64) {
        self.loaded
    }

    /// Fetches the next frame of the full sync. Returns false once the sync is fully applied.
    pub(super) fn drive(&mut self, cx: &mut Context) -> bool {
        let frame = match (&self.phase, &mut self.input) {
            (Phase::Flushing, _) => return !cx.flushes.is_done(Durability::Forced, self.flush),
            (Phase::Applying, Input::Link(link)) if self.next.is_none() => {
                Ok(cx.links.pop_and_credit(*link))
            }
            (Phase::Applying, Input::Spool(reader)) if self.next.is_none() => {
                reader.poll(cx, self.scope)
            }
            _ => Ok(None),
        };
        match frame {
            Ok(None) => {}
            Ok(Some(Frame::Keys(entries))) => self.next = Some((entries, true)),
            Ok(Some(Frame::Changes(entries))) => self.next = Some((entries, false)),
            Ok(Some(Frame::Synced(Some(history)))) => self.finish(Contents::Whole(history)),
            Ok(Some(_)) => self.fail(cx, "the sender has broken it off"),
            Err(reason) => self.fail(cx, &reason),
        }
        true
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        let is_throttled = self.unsynced_bytes >= SYNC_BYTES
            && !cx.flushes.is_done(Durability::Forced, self.flush);
        let is_waiting =
            is_throttled || matches!(self.phase, Phase::Flushing) || self.resync.is_waiting(cx);
        cx.barriers.has_passed(self.barrier)
            && !is_waiting
            && (self.next.is_some() || !self.resync.takes_frames())
    }

    /// Applies a bounded part of the full sync. Call it only if [`Self::has_work`], and commit the changed keys afterwards.
    pub(super) fn work(&mut self, cx: &mut Context, host: &mut dyn Host, now: Now) {
        assert!(
            cx.barriers.has_passed(self.barrier),
            "no command reads the keys that are replaced"
        );
        assert!(
            !cx.copy(self.scope).is_unlogged(),
            "an install is logged before it changes keys"
        );
        if self.unsynced_bytes >= SYNC_BYTES {
            (self.flush, self.unsynced_bytes) = (cx.flushes.request(Durability::Forced), 0);
        }
        if self.resync.is_over() {
            self.complete(cx, host);
        } else if !self.resync.takes_frames() {
            self.resync.step(cx, &mut self.selection.keys(host, now));
        } else if let Input::Link(link) = self.input
            && is_invited(cx, self.scope)
            && !host.has_room()
        {
            cx.links.refuse(link, ErrorReply::OutOfMemory.to_string());
            self.fail(cx, "the keys exceed maxmemory");
        } else if let Err(name) = self.apply_next(cx, host, now) {
            cx.notice(Notice::Diverged(self.scope));
            self.fail(cx, &format!("a {name} cannot be applied"));
        }
    }

    fn apply_next(
        &mut self,
        cx: &mut Context,
        host: &mut dyn Host,
        now: Now,
    ) -> Result<(), String> {
        let (Some((mut entries, are_keys)), mut keys) =
            (self.next.clone(), self.selection.keys(host, now))
        else {
            return Ok(());
        };
        // If `scopes` has changed since the file was spooled, it may also hold keys of other scopes.
        if matches!(&self.input, Input::Spool(reader) if reader.shape() != cx.domain(self.scope).shape() || self.selection.region.only().is_none())
        {
            entries = select(&keys, &entries);
        }
        if !self.resync.prepare(cx, &mut keys, &entries, are_keys) {
            return Ok(());
        }
        if are_keys {
            self.loaded = (
                self.loaded.0 + entries_of(&entries).count() as u64,
                self.loaded.1 + entries.len() as u64,
            );
        }
        (self.next, self.unsynced_bytes) = (None, self.unsynced_bytes + entries.len());
        self.resync.apply(&mut keys, &entries, are_keys)
    }

    fn complete(&mut self, cx: &mut Context, host: &mut dyn Host) {
        // Log all pending key changes before the new replication state, so that a crash cannot leave an incomplete sync marked as
        // complete.
        if host.log_commits()
            && let Phase::Finishing(contents) = std::mem::replace(&mut self.phase, Phase::Flushing)
        {
            cx.set_contents(self.scope, &self.selection.region, &contents);
            cx.log_contents(self.scope, host);
            self.flush = cx.flushes.request(Durability::Forced);
            if matches!(&self.input, Input::Spool(reader) if cx.needs_spool(reader.shape())) {
                self.input = Input::None;
            }
        }
    }
}

/// Filters `entries`, keeping only the writes to the scope of `keys`.
fn select(keys: &Keys<'_>, entries: &[u8]) -> Bytes {
    let mut selected = BytesMut::new();
    for requests in entries_of(entries) {
        let (start, mut has_any) = (selected.len(), false);
        push_selected_effects(&mut selected, &requests, |effect| {
            let is_selected = scope_of(keys.table, effect) == Some(keys.scope);
            has_any |= is_selected;
            is_selected
        });
        selected.truncate(if has_any { selected.len() } else { start });
    }
    selected.freeze()
}
