//! Carries out what the ownership machine decides.

use super::Member;
use crate::compat::moves::Move;
use crate::{Action, LinkId, Notice};
use kevy_scope::Effect;

impl Member {
    /// Returns whether there were any.
    pub(super) fn carry_out_effects(&mut self) -> bool {
        let mut has_any = false;
        while let Some(effect) = self.cx.ownership.poll_effect() {
            has_any = true;
            self.carry_out(effect);
        }
        has_any
    }

    fn carry_out(&mut self, effect: Effect) {
        let cx = &mut self.cx;
        crate::compat::log::effect(cx, &effect);
        if !matches!(effect, Effect::Persist { .. } | Effect::Publish(_)) {
            cx.notice(Notice::Effect(effect.clone()));
        }
        match effect {
            Effect::Persist { version, memory } => {
                cx.storage
                    .persist(version, &cx.ownership.stored(version, memory));
            }
            Effect::Publish(view) => {
                if let Some(shared) = self.heartbeats.keep_alives() {
                    let (leases, quorum) = cx.ownership.leases();
                    let scopes = cx.router.table().iter();
                    let told = scopes.filter_map(|(scope, _)| view.lease_end(scope)).max();
                    // A view that a later one is about to replace may have other leases than the machine.
                    let is_current = cx.ownership.is_latest(&view);
                    shared.hold(leases.filter(|_| is_current), quorum, told);
                }
                cx.actions.push_back(Action::Publish(view));
            }
            Effect::Transmit { scope, frame, .. } => {
                if let Some(moving) = &self.moving {
                    moving.transmit(cx, self.scopes[scope.index()].source.as_mut(), frame);
                }
            }
            Effect::ReadSlice { .. } => self.moving.iter_mut().for_each(Move::drain),
            Effect::MoveEnded { report } => {
                let report = self
                    .moving
                    .as_mut()
                    .and_then(|moving| moving.note_ended(report));
                self.end_move(report);
            }
            // The keys stay as a copy until it is known that this member does not need one.
            Effect::DropSlice { scope } => cx.ownership.handle_dropped(scope, cx.now),
            // They came with the scope's stream, and are in place.
            Effect::ApplyStage { id, .. } => cx.ownership.handle_applied(id, cx.now),
            Effect::IngestReply { ticket, result } => {
                for scope in &mut self.scopes {
                    scope.follower.reply_to_ingest(cx, LinkId(ticket), &result);
                }
            }
            Effect::Opened { .. }
            | Effect::Closed { .. }
            | Effect::Quiesce { .. }
            | Effect::DropStage { .. }
            | Effect::Report(_) => {}
        }
    }
}
