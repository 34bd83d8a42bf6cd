//! A stream of jobs with a consumer group. Consumers block, drop some jobs, and claim those of others.

use super::{NODE, PAUSE, Play, User};
use crate::reply::{Reply, elements, number, request};
use crate::world::{simulated_time, sleep, spawn};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const CHECK: &str = "jobs_are_done_once";
const STREAM: &str = "jobs";
const GROUP: &str = "workers";
const CONSUMERS: u32 = 3;
/// Of a job whose consumer has dropped it, in milliseconds.
const CLAIM_AFTER: &str = "150";
/// When no connection fails any more. A blocked consumer would read again later than that.
const WOKEN_WITHIN: Duration = Duration::from_secs(2);
const DONE_WITHIN: Duration = Duration::from_secs(30);

/// By id.
#[derive(Default)]
pub(super) struct Jobs {
    added: BTreeSet<String>,
    delivered_as_new: BTreeSet<String>,
    /// An `XACK` was sent, and one was answered.
    done: BTreeSet<String>,
    confirmed: BTreeSet<String>,
}

pub(super) async fn run(play: Rc<Play>) {
    let mut user = User::new(&play, 10, NODE);
    // A script can be sent twice.
    let create = "local made = redis.pcall('XGROUP', 'CREATE', KEYS[1], ARGV[1], 0, 'MKSTREAM') \
        return made.err and not made.err:find('BUSYGROUP') and made or 1";
    user.insist(vec![request(["EVAL", create, "1", STREAM, GROUP])])
        .await;
    let consumers: Vec<_> = (0..CONSUMERS)
        .map(|at| spawn(consume(User::new(&play, 11 + at, NODE))))
        .collect();
    while user.goes_on(120).await {
        add(&mut user).await;
    }
    await_done(&play, DONE_WITHIN).await;
    // Then every consumer has connected to the last process, and is blocked.
    sleep(super::ANSWER_WITHIN + PAUSE * 10).await;
    for _ in 0..CONSUMERS {
        add(&mut user).await;
        await_done(&play, WOKEN_WITHIN).await;
    }
    consumers.into_iter().for_each(crate::world::Task::abort);
    // What they have sent last still arrives.
    sleep(WOKEN_WITHIN).await;
}

async fn add(user: &mut User) {
    let replies = user
        .ask(vec![request(["XADD", STREAM, "*", "f", "v"])])
        .await;
    let id = replies.and_then(|replies| text(&replies[0]));
    user.play.jobs.borrow_mut().added.extend(id);
}

async fn await_done(play: &Play, within: Duration) {
    let until = simulated_time() + within;
    let open = || {
        let jobs = play.jobs.borrow();
        jobs.added.difference(&jobs.done).next().cloned()
    };
    while let Some(id) = open() {
        if simulated_time() > until {
            return play.accuse(CHECK, format!("{id} is not done after {within:?}"));
        }
        sleep(PAUSE).await;
    }
}

async fn consume(mut user: User) {
    let (play, name) = (Rc::clone(&user.play), user.number.to_string());
    let claim = ["CLAIM", CLAIM_AFTER]
        .into_iter()
        .filter(|_| user.number % 2 == 1);
    let head = [
        "XREADGROUP",
        "GROUP",
        GROUP,
        &name,
        "COUNT",
        "2",
        "BLOCK",
        "0",
    ];
    let read = request(
        head.into_iter()
            .chain(claim)
            .chain(["STREAMS", STREAM, ">"]),
    );
    loop {
        let confirmed = play.jobs.borrow().confirmed.clone();
        let replies = user.ask(vec![read.clone()]).await.unwrap_or_default();
        for (id, is_new) in replies.first().and_then(deliveries).unwrap_or_default() {
            if confirmed.contains(&id) {
                play.accuse(CHECK, format!("{id} was delivered after its XACK"));
            } else if is_new && !play.jobs.borrow_mut().delivered_as_new.insert(id.clone()) {
                play.accuse(CHECK, format!("{id} was new twice"));
            } else if play.is_over.get() || user.rng.below(5) > 0 {
                play.jobs.borrow_mut().done.insert(id.clone());
                if user
                    .ask(vec![request(["XACK", STREAM, GROUP, &id])])
                    .await
                    .is_some()
                {
                    play.jobs.borrow_mut().confirmed.insert(id);
                }
            }
        }
    }
}

/// The ids, each with whether it is delivered for the first time.
fn deliveries(reply: &Reply) -> Option<Vec<(String, bool)>> {
    let entries = elements(elements(elements(reply)?.first()?)?.get(1)?)?;
    let delivery = |entry| {
        let parts = elements(entry)?;
        Some((
            text(parts.first()?)?,
            parts.get(3).and_then(number).unwrap_or(0) == 0,
        ))
    };
    entries.iter().map(delivery).collect()
}

fn text(reply: &Reply) -> Option<String> {
    reply
        .as_bytes()
        .map(|bytes| String::from_utf8_lossy(bytes).into())
}
