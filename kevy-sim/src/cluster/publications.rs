//! `PUBLISH` on the primary, subscribers on every node. Each message is a number that was added to a hash before, or in the same
//! transaction.
//!
//! Under faults a subscriber gets a message at most once, in order, and only when its node shows the number. Once all is healed it
//! gets every message.

use super::clients::Visitor;
use super::{Play, bank, outsider};
use crate::checks::Violation;
use crate::client::{Client, Context, Failure};
use crate::members::{AWAY, OUTSIDER, Scene, name_of};
use crate::reply::{Reply, elements, number, request};
use crate::world::{simulated_time, sleep, spawn, timeout};
use kevy_proto::rng::Rng;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const CHANNEL: &str = "news";
/// The client's number in traces.
const CLIENT: u32 = 200;
/// How long a message may take to a subscriber once all is healed.
const DELIVER_WITHIN: Duration = Duration::from_secs(10);

/// For each message, the newest primary when it was sent. Those without a reply are removed.
pub(super) type Published = BTreeMap<i64, (u64, usize)>;

/// Only clusters with an outside replica have them, which keeps a sweep short.
fn are_present(play: &Play) -> bool {
    outsider::is_present(&play.context().options)
}

fn nodes(play: &Play) -> impl Iterator<Item = usize> + use<> {
    (0..play.options().members).chain([OUTSIDER])
}

/// The hashes lie on different shards.
fn hash_of(message: i64) -> String {
    let account = bank::ACCOUNTS[message as usize % bank::ACCOUNTS.len()];
    format!("{{{account}}}published")
}

/// Starts the publisher and the subscribers.
pub(super) fn start(play: &Rc<Play>) {
    if !are_present(play) {
        return;
    }
    spawn(publish(Rc::clone(play)));
    for node in nodes(play) {
        let play = Rc::clone(play);
        spawn(async move {
            while !play.is_over() {
                // A lost connection is made anew.
                let _ = listen(&play, node).await;
                sleep(AWAY * 5).await;
            }
        });
    }
}

async fn publish(play: Rc<Play>) {
    let mut visitor = Visitor::new(&play, CLIENT);
    for message in 1.. {
        sleep(Duration::from_millis(visitor.rng.below(400))).await;
        if play.is_over() {
            return;
        }
        let Some(newest @ (_, primary)) = play.observer.newest() else {
            continue;
        };
        visitor.go_to(primary);
        let text = message.to_string();
        let add = request(["HSET", &hash_of(message), &text, "x"]);
        // Always a transaction: the observer takes a bare number for the acknowledgement of a write.
        let mut requests = vec![request(["MULTI"])];
        if visitor.rng.below(2) == 0 {
            requests.push(add);
        } else if visitor.attempt(vec![add]).await.is_none() {
            continue;
        }
        requests.extend([request(["PUBLISH", CHANNEL, &text]), request(["EXEC"])]);
        play.published.borrow_mut().insert(message, newest);
        if visitor.ask(requests).await.is_none() {
            // It may still run, after later ones, which use another connection.
            play.published.borrow_mut().remove(&message);
        }
    }
}

async fn connect(play: &Play, node: usize) -> Result<Client, Failure> {
    let context = Context {
        node: name_of(node),
        ..play.context().clone()
    };
    let mut rng = Rng::from_seed(context.options.seed ^ node as u64);
    Client::connect_to_database(context, CLIENT + 1 + node as u32, &mut rng).await
}

async fn subscribe(play: &Play, node: usize, channel: &str) -> Result<Client, Failure> {
    let mut subscriber = connect(play, node).await?;
    if let Reply::Error(_) = subscriber.call(request(["SUBSCRIBE", channel])).await? {
        return Err(Failure::Refused);
    }
    Ok(subscriber)
}

async fn next_message(subscriber: &mut Client) -> Result<i64, Failure> {
    let frame = subscriber.receive_message().await?;
    let message = elements(&frame).and_then(|parts| number(parts.last()?));
    message.ok_or_else(|| Failure::Malformed(format!("{frame:?}")))
}

/// Checks what one subscription gets.
async fn listen(play: &Play, node: usize) -> Result<(), Failure> {
    // Connected first: if it answers, the node has not restarted since the message.
    let mut reader = connect(play, node).await?;
    let mut subscriber = subscribe(play, node, CHANNEL).await?;
    let accuse = |check, what: String| {
        let (at, node) = (simulated_time().as_secs_f64(), name_of(node));
        let what = format!("at {at:.3} s on {node} {what}");
        play.accuse(Violation::new(check, what));
    };
    let mut last = 0;
    loop {
        let message = next_message(&mut subscriber).await?;
        let Some(sent_under) = play.published.borrow().get(&message).copied() else {
            continue;
        };
        // A message that was abandoned after it had been delivered has no place in the order.
        if message <= last && play.published.borrow().contains_key(&last) {
            accuse("message_order", format!("{message} came after {last}"));
        }
        last = message;
        let question = request(["HGET", &hash_of(message), &message.to_string()]);
        let is_missing = reader.call(question).await? == Reply::Null;
        // A failover may roll the write back.
        if is_missing && play.observer.newest() == Some(sent_under) {
            let what = format!("{message} came before its write");
            accuse("message_after_write", what);
        }
    }
}

/// Once all is healed, a message reaches a subscriber on every node.
pub(super) async fn check_all_get_one(
    play: &Play,
    visitor: &mut Visitor,
    primary: usize,
) -> Result<(), Violation> {
    if !are_present(play) {
        return Ok(());
    }
    let missed = |node: usize, why: String| {
        Violation::new("message_delivered", format!("{}: {why}", name_of(node)))
    };
    let mut subscribers = Vec::new();
    for node in nodes(play) {
        let subscriber = subscribe(play, node, "audit").await;
        subscribers.push((
            node,
            subscriber.map_err(|why| missed(node, format!("{why:?}")))?,
        ));
    }
    visitor.go_to(primary);
    visitor.ask(vec![request(["PUBLISH", "audit", "1"])]).await;
    for (node, mut subscriber) in subscribers {
        let got = timeout(DELIVER_WITHIN, next_message(&mut subscriber)).await;
        if !matches!(got, Ok(Ok(1))) {
            return Err(missed(node, format!("{:?}", got.ok())));
        }
    }
    Ok(())
}
