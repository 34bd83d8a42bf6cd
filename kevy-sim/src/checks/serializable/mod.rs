//! Strict serializability with per-connection order: some total order of all commands respects real time and the order of each
//! connection, and a one-shard server that runs it sends every connection exactly the replies and messages that it received.
//!
//! A history is a series of independent rounds. Each begins with `FLUSHALL`, while nothing is in flight and nobody subscribes.

mod connection;
mod model;
mod reference;
mod report;
mod search;

use super::Violation;
use crate::history::Operation;
use crate::reply::Reply;
use model::Model;
use search::{Search, Verdict};

/// How many states the search visits in one round before it gives up.
const STATES_MAX: usize = 1_000_000;

/// Searches for a serial order of each round.
///
/// # Errors
/// The first round that has none, or that cannot be decided.
pub fn check(operations: &[Operation]) -> Result<(), Violation> {
    check_within(operations, STATES_MAX)
}

fn check_within(operations: &[Operation], states_max: usize) -> Result<(), Violation> {
    let rounds = operations.chunk_by(|_, next| next.name() != "FLUSHALL");
    for (number, round) in rounds.enumerate() {
        let connections = connection::split(round);
        let mut model = Model::new(&connections);
        let (check, finding) = match Search::run(&mut model, states_max) {
            Verdict::Serializable => continue,
            Verdict::Stuck(prefix) => ("serializability", report::dead_end(&mut model, &prefix)),
            Verdict::Undecided => ("undecided", format!("no verdict in {states_max} states")),
        };
        let history = report::history(round);
        let what = format!("round {number}: {finding}\n{history}");
        return Err(Violation::new(check, what));
    }
    Ok(())
}

/// `blocked_clients` in a reply to `INFO`.
pub fn blocked_clients(info: &Reply) -> Option<usize> {
    let mut lines = std::str::from_utf8(info.as_bytes()?).ok()?.lines();
    lines.find_map(|line| line.strip_prefix("blocked_clients:")?.parse().ok())
}

#[cfg(test)]
mod tests;
