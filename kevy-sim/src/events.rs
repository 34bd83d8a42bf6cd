//! Delivers the nodes' typed events to the simulation of this thread.

use crate::marks::{Mark, Marks};
use crate::world::current_host;
use kevy_member::Notice;
use kevy_node::events::NodeEvent;
use kevy_replicate::{CloseReason, SinkEffect, SinkReport, SourceEvent};
use std::cell::RefCell;
use std::rc::{Rc, Weak};

type Handler = Box<dyn Fn(&str, NodeEvent<'_>)>;

thread_local! {
    static HANDLER: RefCell<Option<Handler>> = const { RefCell::new(None) };
    static MARKS: RefCell<Weak<Marks>> = const { RefCell::new(Weak::new()) };
}

/// Events are delivered until this is dropped.
pub(crate) struct Subscription(());

impl Drop for Subscription {
    fn drop(&mut self) {
        HANDLER.take();
    }
}

/// Counts the marks of storage and replication, and gives `handle` every event with the name of its node.
pub(crate) fn subscribe(
    marks: &Rc<Marks>,
    handle: impl Fn(&str, NodeEvent<'_>) + 'static,
) -> Subscription {
    kevy_elect::marks::listen(reach);
    MARKS.set(Rc::downgrade(marks));
    let marks = Rc::clone(marks);
    HANDLER.set(Some(Box::new(move |name, event| {
        if let Some(mark) = mark_of(event) {
            marks.meet(mark);
        }
        if let Some(name) = name_of(event) {
            marks.reach(name);
        }
        if let NodeEvent::Refused(client) = event {
            marks.note_refused(client);
        } else if let NodeEvent::ShutdownExtended = event {
            marks.note_extended_shutdown(name);
        } else if let NodeEvent::Loaded = event {
            marks.note_loaded(name);
        } else if let NodeEvent::MixedCopyForced = event {
            marks.note_mixed_copy();
        } else if let NodeEvent::BacklogRead { has_failed } = event {
            marks.add_backlog_reads((1, has_failed.into()));
        }
        handle(name, event);
    })));
    Subscription(())
}

/// The listener of every `mark!` statement.
fn reach(name: &'static str) {
    if let Some(marks) = MARKS.with_borrow(Weak::upgrade) {
        marks.reach(name);
    }
}

/// The listener of every simulated shard.
pub(crate) fn dispatch(event: NodeEvent<'_>) {
    HANDLER.with_borrow(|handler| {
        if let (Some(handler), Some(name)) = (handler, current_host()) {
            handler(name, event);
        }
    });
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most events are no mark")]
fn mark_of(event: NodeEvent<'_>) -> Option<Mark> {
    Some(match event {
        NodeEvent::TornTail => Mark::TornTail,
        NodeEvent::Hidden => Mark::StateHidden,
        NodeEvent::SnapshotInPieces => Mark::SnapshotInPieces,
        NodeEvent::RenameStaged => Mark::RenameStaged,
        NodeEvent::SnapshotSaved => Mark::SnapshotTaken,
        NodeEvent::Source(SourceEvent::Attached {
            continues: true, ..
        }) => Mark::PartialSync,
        NodeEvent::Source(SourceEvent::Attached { .. }) => Mark::FullSync,
        NodeEvent::Source(SourceEvent::FellOut { .. }) => Mark::FellOut,
        NodeEvent::Source(SourceEvent::SnapshotOutrun { .. }) => Mark::SnapshotOutrun,
        NodeEvent::Source(SourceEvent::Forked { .. }) => Mark::Forked,
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most events are no mark")]
fn name_of(event: NodeEvent<'_>) -> Option<&'static str> {
    Some(match event {
        NodeEvent::JobCommitted => "job_commits",
        NodeEvent::JobDelayed => "job_waits_for_its_time",
        NodeEvent::JobConflicted => "job_meets_a_write",
        NodeEvent::JobMetSnapshot => "job_meets_a_snapshot",
        NodeEvent::JobReplayed => "replica_uses_a_job",
        _ => return None,
    })
}

/// Whether only a bug explains the event: no crash, lost connection or cut link does.
pub(crate) fn is_bug(event: NodeEvent<'_>) -> bool {
    matches!(
        event,
        NodeEvent::EntryRejected(_)
            | NodeEvent::SnapshotRejected(_)
            | NodeEvent::Member(Notice::Diverged(_))
            | NodeEvent::Election(kevy_elect::Event::Conflict(..))
            | NodeEvent::Source(SourceEvent::Close {
                reason: CloseReason::Protocol | CloseReason::FalseAcknowledgement,
                ..
            })
            | NodeEvent::Sink(SinkEffect::Report(
                SinkReport::OffsetGap { .. }
                    | SinkReport::SnapshotDamaged
                    | SinkReport::Entry(_)
                    | SinkReport::Protocol(_)
                    | SinkReport::UnknownPeer
            ))
    )
}
