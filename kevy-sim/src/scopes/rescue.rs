//! The operator's `SCOPE TAKEOVER`, for a scope whose writer has lost its copy while it had no standby.

use super::{Play, options};
use crate::marks::Operation;
use crate::members::{Scene, Visitor, What};
use crate::reply::{Reply, request};
use crate::world::sleep;
use kevy_proto::scope::{CopyState, SCOPE_MEMORY_FILE, ScopeState};
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

const CLIENT: u32 = 702;
const LOOKS_EVERY: Duration = Duration::from_millis(500);

impl Play {
    /// What a member's disk records of its copy of a scope.
    pub(super) fn copy_of(&self, member: usize, scope: usize) -> CopyState {
        let (disks, name) = (self.disks.borrow(), self.name_of_scope(scope));
        let state = disks[member].look(SCOPE_MEMORY_FILE, |bytes| ScopeState::decode(bytes?).ok());
        let mut copies = state.into_iter().flat_map(|state| state.copies);
        let found = copies.find(|(prefix, _)| prefix.as_str() == name);
        found.map(|(_, copy)| copy).unwrap_or_default()
    }
}

/// Starts all members first and gives them time, as the manual says. Then it tries the best copies first.
pub(super) async fn rescue(play: Rc<Play>) {
    let mut visitor = Visitor::new(&play, CLIENT);
    while !play.shared().is_healed.get() {
        sleep(LOOKS_EVERY).await;
    }
    sleep(Duration::from_secs(5) + options::timing(&play.options()).down_after * 2).await;
    while !play.is_over() {
        for scope in 0..play.prefixes.len() {
            let mut members: Vec<_> = (0..play.options().members).collect();
            members.sort_by_key(|member| {
                let copy = play.copy_of(*member, scope);
                Reverse((copy.complete, copy.is_loading))
            });
            for member in members {
                if play.observer.writer(scope).is_some()
                    || !play.observer.takeovers(scope).is_orphaned()
                {
                    break;
                }
                if take_over(&mut visitor, member, scope).await {
                    break;
                }
            }
        }
        sleep(LOOKS_EVERY * 4).await;
    }
}

/// Returns false if the member refuses.
async fn take_over(visitor: &mut Visitor<Play>, member: usize, scope: usize) -> bool {
    let play = Rc::clone(&visitor.play);
    let name = play.name_of_scope(scope);
    let before = play.observer.force(scope, Some(member));
    visitor.go_to(member);
    let replies = visitor
        .ask(vec![request(["SCOPE", "TAKEOVER", &name])])
        .await;
    let what = What::Trouble(format!("SCOPE TAKEOVER {name}: {replies:?}"));
    play.findings().note(member, what);
    if let Some([Reply::Error(_)]) = replies.as_deref() {
        play.observer.force(scope, before);
        return false;
    }
    play.context().marks.perform(Operation::Takeover);
    true
}
