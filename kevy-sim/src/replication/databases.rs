//! Keys that go to and fro between two databases, by `SWAPDB`, `MOVE`, or `COPY` and `FLUSHDB`.
//!
//! One transaction moves all of them and counts that. So on every node they are in the one database that the count says.

use super::Play;
use super::actors::Visitor;
use crate::checks::Violation;
use crate::checks::renames::transaction;
use crate::client::Failure;
use crate::reply::{Reply, Request, elements, number, request};
use std::rc::Rc;

const PAIR: [&str; 2] = ["10", "11"];
/// Empty between transactions.
const SPARE: &str = "12";
/// Has the count.
const HOME: &str = "13";
const KEYS: [&str; 3] = ["a", "b", "c"];
/// Exists together with the keys; `FLUSHALL` and a power loss may take them.
const MADE: &str = "made";
const COUNT: &str = "count";

pub(super) async fn swap(play: Rc<Play>, client: u32) -> Result<(), Failure> {
    let nodes = 0..=play.options().replicas;
    let mut visitors: Vec<_> = nodes
        .map(|node| Visitor::new(&play, node, client))
        .collect();
    while !play.over.get() {
        visitors[0].pause().await;
        let way = visitors[0].rng.below(3);
        visitors[0].ask(swapping(way)).await?;
        for node in 0..visitors.len() {
            let replies = visitors[node].ask(reading()).await?;
            let seen = replies
                .as_ref()
                .and_then(|replies| elements(replies.last()?));
            match seen.map(|seen| (check(seen), seen[1] == Reply::Null)) {
                Some((Err(violation), _)) => play.accuse(violation),
                Some((Ok(()), true)) if node == 0 => _ = visitors[0].ask(making()).await?,
                Some(_) | None => {}
            }
        }
    }
    Ok(())
}

fn select(database: &str) -> Request {
    request(["SELECT", database])
}

fn making() -> Vec<Request> {
    let mut all = vec![select(PAIR[1]), request(["FLUSHDB"]), select(PAIR[0])];
    all.extend(KEYS.map(|key| request(["SET", key, key])));
    all.extend([select(HOME), request(["MSET", MADE, "1", COUNT, "0"])]);
    transaction(all)
}

fn swapping(way: u64) -> Vec<Request> {
    let mut all = Vec::new();
    if way == 0 {
        all.push(request(["SWAPDB", PAIR[0], PAIR[1]]));
    } else {
        for (from, to) in [(PAIR[0], SPARE), (PAIR[1], PAIR[0]), (SPARE, PAIR[1])] {
            all.push(select(from));
            if way == 1 {
                all.extend(KEYS.map(|key| request(["MOVE", key, to])));
            } else {
                all.extend(KEYS.map(|key| request(["COPY", key, key, "DB", to])));
                all.push(request(["FLUSHDB"]));
            }
        }
    }
    all.extend([select(HOME), request(["INCR", COUNT])]);
    transaction(all)
}

fn reading() -> Vec<Request> {
    let mut all = vec![
        select(HOME),
        request(["GET", MADE]),
        request(["GET", COUNT]),
    ];
    for database in [PAIR[0], PAIR[1], SPARE] {
        all.extend([select(database), request(["DBSIZE"])]);
    }
    transaction(all)
}

fn check(seen: &[Reply]) -> Result<(), Violation> {
    let mut sizes = [0; 3];
    if let (Some(_), Some(count)) = (number(&seen[1]), number(&seen[2])) {
        sizes[count as usize % 2] = KEYS.len() as i64;
    }
    let is_refused = seen.iter().any(|reply| matches!(reply, Reply::Error(_)));
    if is_refused || [4, 6, 8].map(|at| seen[at].clone()) == sizes.map(Reply::Integer) {
        return Ok(());
    }
    Err(Violation::new("databases_are_kept", format!("{seen:?}")))
}
