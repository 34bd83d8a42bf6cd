//! Who moves scopes, and sometimes thinks better of it.

use super::Play;
use crate::members::{Scene, Visitor, name_of, other_than};
use crate::reply::request;
use crate::world::{TaskSet, sleep};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// How often it looks whether there is something to do.
const LOOKS_EVERY: Duration = Duration::from_millis(50);

/// A scope is to be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) scope: usize,
    pub(super) to: usize,
    /// After what time it is called off.
    pub(super) abort_after: Option<Duration>,
}

impl Order {
    /// Some scope to some member that does not write it.
    fn draw(play: &Play, rng: &mut Rng) -> Self {
        let millis = rng.below(600);
        let scope = rng.below(play.prefixes.len() as u64) as usize;
        let writer = play.observer.writer(scope).unwrap_or(0);
        Self {
            scope,
            to: other_than(writer, play.options().members, rng),
            abort_after: (rng.below(3) == 0).then_some(Duration::from_millis(millis)),
        }
    }
}

/// Moves scopes as it is told, and now and then as it likes.
pub(super) async fn administrate(play: Rc<Play>, number: u32) {
    let mut visitor = Visitor::new(&play, number);
    let mut calling_off = TaskSet::default();
    while !play.is_over() {
        sleep(LOOKS_EVERY).await;
        let moves_by_itself = visitor.rng.below(60) == 0 && !play.shared().is_drilling.get();
        let order = play.order.take();
        let order = order.or_else(|| moves_by_itself.then(|| Order::draw(&play, &mut visitor.rng)));
        let Some(order) = order else { continue };
        let Some(from) = play.observer.writer(order.scope) else {
            continue;
        };
        if let Some(after) = order.abort_after {
            let play = Rc::clone(&play);
            calling_off.spawn(call_off(play, number + 1, (order.scope, from), after));
        }
        visitor.go_to(from);
        let prefix = &play.name_of_scope(order.scope);
        let words = ["MOVE-SCOPE", prefix, name_of(from), name_of(order.to)];
        // Whatever comes of it is seen by others.
        visitor.ask(vec![request(words)]).await;
    }
    calling_off.join_all().await;
}

/// Calls a move from a member off, after some time.
async fn call_off(play: Rc<Play>, number: u32, (scope, from): (usize, usize), after: Duration) {
    sleep(after).await;
    let mut visitor = Visitor::new(&play, number);
    visitor.go_to(from);
    let prefix = play.name_of_scope(scope);
    let words = ["MOVE-SCOPE", &prefix, "ABORT"];
    visitor.ask(vec![request(words)]).await;
}
