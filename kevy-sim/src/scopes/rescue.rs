//! The operator's `SCOPE TAKEOVER`, for a scope whose writer has lost its copy while it had no standby.

use super::{Play, options};
use crate::marks::Operation;
use crate::members::{Scene, Visitor, What, copies_on};
use crate::reply::{Reply, request};
use crate::world::sleep;
use kevy_proto::domain::{Contents, Position};
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

const CLIENT: u32 = 702;
const LOOKS_EVERY: Duration = Duration::from_millis(500);

impl Play {
    /// What a member has of a scope, by its log.
    fn contents_of(&self, member: usize, scope: usize) -> Option<Contents> {
        let copies = copies_on(&self.disks.borrow()[member])?;
        let (_, regions) = copies
            .0
            .iter()
            .find(|(_, of)| **of.stem() == *self.observer.stem(scope))?;
        Some(regions.outer().clone())
    }

    /// The position of that copy. Keys of unknown state have the lowest, and no keys have none.
    pub(super) fn copy_of(&self, member: usize, scope: usize) -> Option<Position> {
        match self.contents_of(member, scope)? {
            Contents::Empty => None,
            Contents::Unknown | Contents::Partial | Contents::Loading(_) => {
                Some(Position::default())
            }
            Contents::Whole(history) => Some(history.position()),
            Contents::Installing(spool) => Some(spool.history.position()),
        }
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
            let is_vacant = || {
                play.observer.writer(scope).is_none()
                    && play.observer.takeovers(scope).is_orphaned()
            };
            let mut members: Vec<_> = (0..play.options().members)
                .filter(|_| is_vacant())
                .collect();
            members.sort_by_cached_key(|member| Reverse(play.copy_of(*member, scope)));
            for member in members {
                if !is_vacant() || take_over(&mut visitor, member, scope).await {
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
    let salvaged = play.salvaged.borrow().clone();
    if play
        .contents_of(member, scope)
        .is_some_and(|contents| contents.is_partial())
    {
        play.salvaged.borrow_mut().insert(scope, play.next_value());
    }
    visitor.go_to(member);
    let replies = visitor
        .ask(vec![request(["SCOPE", "TAKEOVER", &name])])
        .await;
    let what = What::Trouble(format!("SCOPE TAKEOVER {name}: {replies:?}"));
    play.findings().note(member, what);
    if let Some([Reply::Error(_)]) = replies.as_deref() {
        play.observer.force(scope, before);
        play.salvaged.replace(salvaged);
        return false;
    }
    play.context().marks.perform(Operation::Takeover);
    true
}
