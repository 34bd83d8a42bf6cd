//! Messages between shards about scopes, and their handling.

use super::{Context, Control, Event, Scoping};
use crate::base::events::NodeEvent;
use kevy_elect::scope::{ScopeIndex, View};
use kevy_member::Durability;
use kevy_proto::ids::ShardId;

/// A message about scopes between the shards of one member.
#[derive(Clone, Debug)]
pub(crate) enum ScopeMessage {
    /// To shard 0: the sender has finished loading.
    Started,
    /// To shard 0: a client wants to write to a scope for which this member was elected as the fallback. That makes it start its term as
    /// the writer.
    FirstWrite(ScopeIndex),
    /// To shard 0: the sender has completed a `Mark` or a `Flush` request.
    Stepped(StepResult),
    /// The new view of which member serves which scope.
    View(View),
    /// A barrier: confirm that no command on this shard still runs under an earlier view of scope ownership.
    Mark(u64),
    /// Confirm with this number once all commits so far have the given durability.
    Flush(Durability, u64),
}

/// A shard's confirmation to shard 0.
#[derive(Clone, Debug)]
pub(crate) enum StepResult {
    /// Confirms a [`ScopeMessage::Mark`]: no command on the sender still runs under an earlier scope assignment.
    Barrier(u64),
    /// Confirms a [`ScopeMessage::Flush`]: all earlier commits have this durability.
    Flushed(Durability, u64),
}

impl Scoping {
    /// Handles a message about scopes from a shard. Before a `Flush` message, the caller must have logged all commits.
    pub(crate) fn take_message(&mut self, cx: &mut Context<'_>, message: ScopeMessage) {
        match (message, &mut self.control) {
            (ScopeMessage::Started, _) => {
                self.started += 1;
                if self.started == cx.env.shards() {
                    self.control =
                        Control::new(cx, std::mem::take(&mut self.recovered)).map(Box::new);
                }
            }
            (ScopeMessage::FirstWrite(scope), Some(control)) => {
                control.member().handle_first_write(scope, cx.env.clock());
            }
            (ScopeMessage::Stepped(result), Some(control)) => {
                control.count(cx.env.shards(), &result);
            }
            (ScopeMessage::View(mut view), _) => {
                view.extend_leases(|end| cx.env.lease_end(end));
                cx.env.emit(NodeEvent::View(cx.env.id(), &view));
                self.take_view(view, cx.env.now().monotonic);
            }
            (ScopeMessage::Mark(number), _) => {
                let passed = ScopeMessage::Stepped(StepResult::Barrier(number));
                if self.is_handing_over() {
                    self.events.push(Event::ConfirmWhenDrained(passed));
                } else {
                    self.tell_scopes(passed);
                }
            }
            (ScopeMessage::Flush(kind, number), _) if let Some(log) = &mut cx.log => {
                if kind == Durability::Forced {
                    log.request_sync();
                }
                self.flushing.push((log.end(), kind, number));
                self.confirm_flushes(cx);
            }
            (other, _) => debug_assert!(false, "this shard cannot handle {other:?}"),
        }
    }

    pub(super) fn confirm_flushes(&mut self, cx: &Context<'_>) {
        let Some(log) = &cx.log else {
            return;
        };
        let done = self.flushing.extract_if(.., |(end, kind, _)| match kind {
            Durability::Acknowledged => *end <= log.safe(),
            Durability::Synced | Durability::Forced => *end <= log.stable(),
        });
        let results =
            done.map(|(_, kind, number)| ScopeMessage::Stepped(StepResult::Flushed(kind, number)));
        self.events
            .extend(results.map(|result| Event::ToShard(ShardId(0), result)));
    }
}
