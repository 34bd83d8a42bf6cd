//! Keys with deadlines, on members whose wall clocks disagree (`ttl_same_everywhere`). Each key is written once.
//!
//! Whoever shows it shows the deadline that was written, and not after that by its own clock. It is missing on the primary only if
//! some member's clock has come that far: that one may have been primary meanwhile.

use super::clients::Visitor;
use crate::checks::Violation;
use crate::checks::durability::Ack;
use crate::checks::durability::Losses;
use crate::marks::Mark;
use crate::members::{Scene, clock_of};
use crate::reply::{Reply, request};
use crate::swarm::pick;
use crate::turmoil_host::UNIX_START_MILLIS;
use crate::world::simulated_time;

/// What the names of these keys begin with.
pub(super) const PREFIX: &str = "timed";

/// What `PEXPIRETIME` says of a key that is not there.
const MISSING: i64 = -2;

/// A key whose write was acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Timed {
    key: String,
    deadline_millis: i64,
    ack: Ack,
}

/// Writes a key that is gone at once, during a failover, or not in this run.
pub(super) async fn write(visitor: &mut Visitor) {
    let key = format!("{PREFIX}{}", visitor.play.next_value());
    let now = clock_of(&*visitor.play, visitor.node).at(simulated_time());
    let deadline_millis = now.unix.0 + pick(&mut visitor.rng, &[200, 4_000, 1_000_000]);
    let set = request(["SET", &key, "v", "PXAT", &deadline_millis.to_string()]);
    if visitor.attempt(vec![set]).await.is_some() {
        visitor.play.timed.borrow_mut().push(Timed {
            key,
            deadline_millis,
            ack: visitor.ack,
        });
    }
}

/// Asks the member where the client is for the deadline of any of them.
pub(super) async fn read(visitor: &mut Visitor) {
    let play = std::rc::Rc::clone(&visitor.play);
    let which = visitor.rng.below(play.timed.borrow().len().max(1) as u64) as usize;
    let Some(timed) = play.timed.borrow().get(which).cloned() else {
        return;
    };
    let (options, node) = (play.options(), visitor.node);
    // Hosts take turns: the member may be a tick behind this client, or ahead of it.
    let asked = clock_of(&*play, node).at(simulated_time().saturating_sub(options.tick));
    let was_primary = play.observer.is_newest(node);
    let replies = visitor
        .ask(vec![request(["PEXPIRETIME", &timed.key])])
        .await;
    let Some([Reply::Integer(told)]) = replies.as_deref() else {
        return;
    };
    let until = simulated_time() + options.tick;
    let steps = *play.shared().clock_steps.borrow();
    let asked = asked.unix.0 + steps[node].0;
    let latest = |member: usize| clock_of(&*play, member).at(until).unix.0 + steps[member].1;
    let is_ahead = |member| latest(member) < timed.deadline_millis;
    let must_be_there = options.keeps_what_it_acknowledged()
        && !play.power_losses().may_lose(timed.ack)
        && was_primary
        && play.observer.is_newest(node)
        && (0..options.members).all(is_ahead);
    if asked > timed.deadline_millis {
        play.context().marks.meet(Mark::ExpiredKeyRead);
    }
    visitor.judge(timed.check(*told, asked, must_be_there));
}

/// Whether a number in a reply is a deadline, and so acknowledges nothing: no client counts that far.
pub(super) fn is_deadline(digits: &[u8]) -> bool {
    digits.len() > UNIX_START_MILLIS.ilog10() as usize
}

impl Timed {
    /// `told` is the answer to `PEXPIRETIME`, given when the member's clock said `asked_millis` or more.
    fn check(&self, told: i64, asked_millis: i64, must_be_there: bool) -> Result<(), Violation> {
        let Self {
            key,
            deadline_millis,
            ..
        } = self;
        let what = match told {
            MISSING if must_be_there => "is gone".into(),
            MISSING => return Ok(()),
            _ if told != *deadline_millis => format!("expires at {told}"),
            _ if asked_millis > told => format!("is shown at {asked_millis}"),
            _ => return Ok(()),
        };
        let what = format!("{key}, to expire at {deadline_millis}, {what}");
        Err(Violation::new("ttl_same_everywhere", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_lives_too_long_or_too_short_or_has_another_deadline_is_found() {
        let timed = Timed {
            key: "k".into(),
            deadline_millis: 100,
            ack: Ack::default(),
        };
        assert_eq!(timed.check(100, 100, true), Ok(()));
        assert_eq!(timed.check(MISSING, 50, false), Ok(()));
        assert!(timed.check(100, 101, false).is_err());
        assert!(timed.check(MISSING, 50, true).is_err());
        assert!(timed.check(101, 50, false).is_err());
        assert!(timed.check(-1, 50, false).is_err());
    }
}
