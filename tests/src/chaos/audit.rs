//! Compares what a client was told with what a member holds.

use super::workload::{History, Kind, Outcome};
use crate::connection::{Connection, request};
use crate::reply::Reply;
use std::collections::BTreeSet;

/// How many reads are in one pipeline.
const BATCH: usize = 200;

/// Asserts that every acknowledged operation took effect once, no refused one did, and none did in part.
pub fn audit(connection: &mut Connection, history: &History) {
    let found = read_back(connection, history);
    let mut elements = list_elements(connection, history, &found);
    let mut increments = 0;
    for (number, ((kind, outcome), found)) in history.operations.iter().zip(&found).enumerate() {
        let about = || {
            format!(
                "{kind:?} {}:{number}, {outcome:?}, left {found:?}",
                history.name
            )
        };
        let value = Reply::bulk(&History::value(number));
        let written = found.items().iter().filter(|item| **item == value).count();
        let is_applied = match kind {
            Kind::Set => written == 1,
            Kind::Mset | Kind::Multi | Kind::Script => {
                assert!(matches!(written, 0 | 3), "torn: {}", about());
                written == 3
            }
            Kind::Push => elements.remove(&number.to_string()),
            Kind::Move => !found.items().is_empty(),
        };
        increments += i64::from(is_applied && matches!(kind, Kind::Multi | Kind::Script));
        match outcome {
            Outcome::Acknowledged(reply) if *kind == Kind::Move => {
                let moved = matches!(reply, Reply::Bulk(_)).then(|| reply.clone());
                assert_eq!(found.items(), moved.as_slice(), "lost: {}", about());
            }
            Outcome::Acknowledged(_) => assert!(is_applied, "lost: {}", about()),
            Outcome::Refused => assert!(!is_applied, "applied: {}", about()),
            Outcome::Unknown => {}
        }
    }
    assert!(elements.is_empty(), "never pushed: {elements:?}");
    let counter = connection.ask(&["GET", &history.counter()]);
    let counter = if matches!(counter, Reply::Bulk(_)) {
        counter.text()
    } else {
        "0".into()
    };
    assert_eq!(counter, increments.to_string(), "{}", history.counter());
}

/// What a member answers for all keys of a client, to compare a follower with its writer.
pub(super) fn holdings(connection: &mut Connection, history: &History) -> Vec<Reply> {
    let mut found = read_back(connection, history);
    found.push(connection.ask(&["LRANGE", &history.inbox(), "0", "-1"]));
    found.push(connection.ask(&["GET", &history.counter()]));
    found
}

/// For each operation, what its own keys hold.
fn read_back(connection: &mut Connection, history: &History) -> Vec<Reply> {
    let reads = history
        .operations
        .iter()
        .enumerate()
        .map(|(number, (kind, _))| {
            let [a, b, c] = &history.keys(number);
            request(&if *kind == Kind::Move {
                ["LRANGE", a, "0", "-1"]
            } else {
                ["MGET", a, b, c]
            })
        });
    let mut found = Vec::new();
    for batch in reads.collect::<Vec<_>>().chunks(BATCH) {
        connection.send(&batch.concat()).expect("the member is up");
        found.extend(batch.iter().map(|_| connection.read().expect("a reply")));
    }
    found
}

/// The elements of all of the client's lists. None may be in two places.
fn list_elements(
    connection: &mut Connection,
    history: &History,
    found: &[Reply],
) -> BTreeSet<String> {
    let inbox = connection.ask(&["LRANGE", &history.inbox(), "0", "-1"]);
    let moves = history
        .operations
        .iter()
        .zip(found)
        .filter(|((kind, _), _)| *kind == Kind::Move);
    let mut elements = BTreeSet::new();
    for element in moves
        .flat_map(|(_, list)| list.items())
        .chain(inbox.items())
    {
        assert!(
            elements.insert(element.text()),
            "{element:?} of {} is there twice",
            history.inbox()
        );
    }
    elements
}
