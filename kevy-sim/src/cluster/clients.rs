//! Clients of a cluster: they look for the primary, write and read there, and now and then read elsewhere.
//!
//! Links between clients and members are always good: a primary that is cut off from all other members keeps its clients, and
//! must not tell them what is not true.
//!
//! Every client counts on a key of its own with `INCR`. What it was told last must be there ever after: `no_lost_ack`, at once
//! and not only at the end. Keys that clients share (`r0`, ...) and groups of keys over several shards (`g0:a`, ...) become a
//! history, see `check.rs`. In between they move money (`bank.rs`), take jobs (`queue.rs`) and let keys expire (`expiry.rs`).

use super::{Play, abandoned, bank, expiry, queue};
use crate::checks::Violation;
use crate::marks::Mark;
use crate::members::{AWAY, Scene, name_of};
use crate::reply::{Reply, Request, elements, number, request};
use crate::world::{simulated_time, sleep, spawn};
use std::rc::Rc;
use std::time::Duration;

/// Keys and groups that clients share.
const SHARED_KEYS: u64 = 3;
const GROUPS: u64 = 2;
/// A group's keys, on whatever shards.
pub(super) const GROUP: [&str; 3] = ["a", "b", "c"];

/// A client that looks for the primary.
pub(super) type Visitor = crate::members::Visitor<Play>;

/// Whether a reply says that nothing was done.
pub(super) fn is_refusal(reply: &Reply) -> bool {
    const CERTAIN: [&[u8]; 4] = [
        b"READONLY",
        b"LOADING",
        b"NOREPLICAS Not enough good replicas",
        b"MISCONF",
    ];
    matches!(reply, Reply::Error(text) if CERTAIN.iter().any(|words| text.starts_with(words)))
}

/// Works until it is told to end.
pub(super) async fn work(play: Rc<Play>, number: u32) {
    let mut visitor = Visitor::new(&play, number);
    while !play.is_over() {
        let longest = play.options().pause_max.as_millis() as u64;
        sleep(Duration::from_millis(visitor.rng.below(longest + 1))).await;
        let key = format!("r{}", visitor.rng.below(SHARED_KEYS));
        let group = format!("g{}", visitor.rng.below(GROUPS));
        match visitor.rng.below(30) {
            0..=5 => count(&mut visitor).await,
            6..=8 => {
                let value = play.next_value().to_string();
                visitor.share(request(["SET", &key, &value]), None).await;
            }
            9 => visitor.share(request(["INCR", &key]), None).await,
            10..=12 => visitor.share(request(["GET", &key]), None).await,
            13..=15 => write_group(&mut visitor, &group).await,
            16 | 17 => visitor.share(group_read(&group), None).await,
            18 | 19 => bank::transfer(&mut visitor).await,
            20 | 21 => queue::push(&mut visitor).await,
            22 | 23 => queue::take(&mut visitor).await,
            24 => expiry::write(&mut visitor).await,
            25 => expiry::read(&mut visitor).await,
            26 => bank::balance(&mut visitor).await,
            _ => read_elsewhere(&mut visitor, &group).await,
        }
    }
}

/// The key on which a client counts.
pub(super) fn own_key(number: u32) -> String {
    format!("own{number}")
}

/// Adds one to the client's own key. Nobody else writes there, so what was told before is less than what is told now.
async fn count(visitor: &mut Visitor) {
    let (play, number) = (Rc::clone(&visitor.play), visitor.number);
    let replies = visitor.ask(vec![request(["INCR", &own_key(number)])]).await;
    match replies.as_deref() {
        Some([Reply::Integer(now)]) => {
            if play.options().keeps_what_it_acknowledged() {
                let mut counters = play.counted.borrow_mut();
                let counter = counters.entry(number).or_default();
                visitor.judge(counter.count(*now, visitor.ack, play.power_losses()));
            }
        }
        Some([Reply::Error(text)]) => {
            if text.starts_with(b"NOREPLICAS primary lost quorum") {
                play.context().marks.meet(Mark::FencedMidWrite);
            }
            visitor.look_around().await;
        }
        Some(_) => play.accuse(Violation::new("replies", format!("{replies:?} to INCR"))),
        None => visitor.look_around().await,
    }
}

impl Visitor {
    /// Sends requests and returns the last reply. Nothing if that is an error or did not come: then the client looks around.
    pub(super) async fn attempt(&mut self, requests: Vec<Request>) -> Option<Reply> {
        let reply = self.ask(requests).await.and_then(|mut all| all.pop());
        let reply = reply.filter(|reply| !matches!(reply, Reply::Error(_)));
        if reply.is_none() {
            self.look_around().await;
        }
        reply
    }

    /// If what the client was just told breaks a promise, says when and by whom.
    pub(super) fn judge(&self, verdict: Result<(), Violation>) {
        if let Err(Violation { check, what }) = verdict {
            let (at, node) = (simulated_time().as_secs_f64(), self.node);
            self.play.accuse(Violation::new(
                check,
                format!("at {at:.3} s on n{node} {what}"),
            ));
        }
    }

    /// Where the client goes after it was refused: most go elsewhere, some stay and try again.
    async fn look_around(&mut self) {
        sleep(AWAY).await;
        if self.rng.below(4) > 0 {
            self.go_elsewhere();
        }
    }

    /// Does something that becomes part of the shared history: `request`, if need be by way of other requests, of which the
    /// last reply tells how it ended.
    pub(super) async fn share(&mut self, request: Request, by: Option<Vec<Request>>) {
        let play = Rc::clone(&self.play);
        let is_read = matches!(&request[0][..], b"GET" | b"MGET");
        let requests = by.unwrap_or_else(|| vec![request.clone()]);
        let is_transaction = requests.len() > 1;
        // Each operation is a session of its own, which says less, and holds when a reply never comes.
        let session = play.facts.open_session();
        let operation = play
            .facts
            .invoke(self.number, session, request, simulated_time());
        let was_primary = play.observer.believes_it_leads(self.node);
        let Some(mut replies) = self.ask(requests).await else {
            return self.look_around().await;
        };
        let refused = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        let reply = replies.pop().unwrap_or(Reply::Null);
        // A follower's read may be old. That of a primary may not, even if the others have replaced it.
        let may_be_old = is_read && !(was_primary && play.observer.believes_it_leads(self.node));
        if refused {
            // Of a transaction, the last word is EXEC's: it was aborted, or its outcome is open.
            let was_aborted = is_transaction
                && matches!(&reply, Reply::Error(text) if text.starts_with(b"EXECABORT"));
            if is_refusal(&reply) || was_aborted {
                let refusal = crate::reply::error("refused");
                play.facts.complete(operation, refusal, simulated_time());
            }
            return self.look_around().await;
        }
        if !may_be_old {
            let reply = if is_transaction { Reply::OK } else { reply };
            play.facts.complete(operation, reply, simulated_time());
        }
    }
}

fn group_keys(group: &str) -> [String; 3] {
    GROUP.map(|part| format!("{group}:{part}"))
}

pub(super) fn group_read(group: &str) -> Request {
    let keys = group_keys(group);
    request(["MGET"].into_iter().chain(keys.iter().map(String::as_str)))
}

/// Writes one value to all keys of a group, as one command or as one transaction.
async fn write_group(visitor: &mut Visitor, group: &str) {
    let value = visitor.play.next_value().to_string();
    let keys = group_keys(group);
    let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
    let whole = request(["MSET"].into_iter().chain(pairs));
    let by = (visitor.rng.below(2) == 0).then(|| {
        let sets = keys.iter().map(|key| request(["SET", key, &value]));
        let ends = [request(["MULTI"]), request(["EXEC"])];
        let [first, last] = ends;
        [first].into_iter().chain(sets).chain([last]).collect()
    });
    visitor.share(whole, by).await;
}

/// Looks at what must hold on every member, and comes back.
async fn read_elsewhere(visitor: &mut Visitor, group: &str) {
    let home = visitor.node;
    visitor.go_elsewhere();
    match visitor.rng.below(5) {
        0 | 1 => read_group(visitor, group).await,
        2 | 3 => bank::balance(visitor).await,
        _ => expiry::read(visitor).await,
    }
    visitor.go_to(home);
}

/// A group is whole on every member, however old it may be there.
async fn read_group(visitor: &mut Visitor, group: &str) {
    let replies = visitor.ask(vec![group_read(group)]).await;
    if let Some(values) = replies.as_ref().and_then(|replies| elements(&replies[0]))
        && values.iter().any(|value| *value != values[0])
    {
        let values: Vec<_> = values.iter().map(number).collect();
        let what = format!("{group} is {values:?}");
        visitor.judge(Err(Violation::new("no_partial_transaction", what)));
    }
}

/// Hands the primary over or starts a probe, when it is asked to.
pub(super) async fn administrate(play: Rc<Play>, number: u32) {
    let mut visitor = Visitor::new(&play, number);
    while !play.is_over() {
        play.administrator.rung().await;
        if play.wants_probe.take() {
            spawn(abandoned::probe(Rc::clone(&play)));
        }
        let (Some(target), Some(primary)) = (play.handover.take(), play.observer.primary()) else {
            continue;
        };
        if target == primary {
            // The members choose the target, and a follower passes the request on.
            visitor.go_elsewhere();
            let _ = visitor
                .ask(vec![request(["SENTINEL", "FAILOVER", "mymaster"])])
                .await;
            continue;
        }
        visitor.go_to(primary);
        let port = crate::turmoil_host::MAIN_PORT.to_string();
        let words = ["FAILOVER", "TO", name_of(target), &port, "TIMEOUT", "1500"];
        // Whatever comes of it is seen by others.
        let _ = visitor.ask(vec![request(words)]).await;
    }
}
