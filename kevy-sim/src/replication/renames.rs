//! A list and a sorted set that are renamed to and fro while they change, in seeds where they count as large.
//!
//! One transaction changes both and counts that. So on every node each is under exactly one name, as the count says.

use super::Play;
use super::actors::Visitor;
use crate::checks::Violation;
use crate::client::Failure;
use crate::reply::{Reply, Request, bulk, elements, number, request};
use crate::world::Bell;
use std::rc::Rc;

/// How many clients this takes: one renames and reads, one changes.
pub(super) const CLIENTS: u32 = 2;
const ELEMENTS: i64 = 8;
const LISTS: [&str; 2] = ["ring:a", "ring:b"];
const SORTED_SETS: [&str; 2] = ["ranks:a", "ranks:b"];
/// Exists together with the collections; `FLUSHALL` and a power loss may take them.
const MADE: &str = "renamed:made";
const COUNT: &str = "renamed:count";

/// Rings `renaming` before each request, and at its end.
pub(super) async fn rename(play: Rc<Play>, client: u32, renaming: Rc<Bell>) -> Result<(), Failure> {
    let ended = rename_and_read(&play, client, &renaming).await;
    renaming.ring();
    ended
}

async fn rename_and_read(play: &Play, client: u32, renaming: &Bell) -> Result<(), Failure> {
    let nodes = 0..=play.options().replicas;
    let mut visitors: Vec<_> = nodes.map(|node| Visitor::new(play, node, client)).collect();
    while !play.over.get() {
        let primary = &mut visitors[0];
        primary.pause().await;
        let [a, b] = [LISTS, SORTED_SETS][primary.rng.below(2) as usize];
        let requests = match primary.rng.below(4) {
            0 => transaction(vec![request(["RENAME", a, b])]),
            1 => vec![request(["RENAMENX", b, a])],
            _ => vec![request(["RENAME", a, b]), request(["RENAME", b, a])],
        };
        renaming.ring();
        primary.ask(requests).await?;
        for node in 0..visitors.len() {
            let replies = visitors[node].ask(reading()).await?;
            let seen = replies
                .as_ref()
                .and_then(|replies| elements(replies.last()?));
            match seen.map(|seen| (check(seen), seen[0] == Reply::Null)) {
                Some((Err(violation), _)) => play.accuse(violation),
                Some((Ok(()), true)) if node == 0 => _ = visitors[0].ask(making()).await?,
                Some(_) | None => {}
            }
        }
    }
    Ok(())
}

/// Makes a few changes while a rename is under way.
pub(super) async fn change(play: Rc<Play>, client: u32, renaming: Rc<Bell>) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, 0, client);
    while !play.over.get() {
        renaming.rung().await;
        for _ in 0..visitor.rng.below(4) {
            visitor.ask(changing()).await?;
        }
    }
    Ok(())
}

pub(super) fn transaction(requests: Vec<Request>) -> Vec<Request> {
    [vec![request(["MULTI"])], requests, vec![request(["EXEC"])]].concat()
}

fn making() -> Vec<Request> {
    let mut all = vec![
        request(["DEL", LISTS[0], LISTS[1], SORTED_SETS[0], SORTED_SETS[1]]),
        request(["MSET", MADE, "1", COUNT, "0"]),
        request(["ZADD", SORTED_SETS[0], "0", "top"]),
    ];
    for element in (0..ELEMENTS).map(|element| element.to_string()) {
        all.push(request(["RPUSH", LISTS[0], &element]));
        all.push(request(["ZADD", SORTED_SETS[0], "-1", &element]));
    }
    transaction(all)
}

fn changing() -> Vec<Request> {
    let mut all = vec![request(["INCR", COUNT])];
    all.extend(LISTS.map(|key| request(["LMOVE", key, key, "LEFT", "RIGHT"])));
    all.extend(SORTED_SETS.map(|key| request(["ZADD", key, "XX", "INCR", "1", "top"])));
    transaction(all)
}

fn reading() -> Vec<Request> {
    let mut all = vec![request(["GET", MADE]), request(["GET", COUNT])];
    all.extend(LISTS.map(|key| request(["LRANGE", key, "0", "-1"])));
    all.extend(SORTED_SETS.map(|key| request(["ZRANGE", key, "0", "-1", "WITHSCORES"])));
    all.push(request(["KEYS", "*:renaming:*"]));
    transaction(all)
}

fn check(seen: &[Reply]) -> Result<(), Violation> {
    let nothing = Reply::Array(Vec::new());
    let (mut list, mut sorted_set) = (nothing.clone(), nothing.clone());
    if let (Some(_), Some(count)) = (number(&seen[0]), number(&seen[1])) {
        let rotated = (0..ELEMENTS).map(|at| bulk(((at + count) % ELEMENTS).to_string()));
        list = Reply::Array(rotated.collect());
        let low = (0..ELEMENTS).flat_map(|element| [bulk(element.to_string()), bulk("-1")]);
        sorted_set = Reply::Array(low.chain([bulk("top"), bulk(count.to_string())]).collect());
    }
    let is_once = |names: &[Reply], value: &Reply| {
        (names[0] == *value && names[1] == nothing) || (names[0] == nothing && names[1] == *value)
    };
    let is_refused = seen.iter().any(|reply| matches!(reply, Reply::Error(_)));
    if is_refused
        || (is_once(&seen[2..4], &list) && is_once(&seen[4..6], &sorted_set) && seen[6] == nothing)
    {
        return Ok(());
    }
    Err(Violation::new("rename_is_atomic", format!("{seen:?}")))
}
