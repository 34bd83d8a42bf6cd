//! What clients were told, all together: each key they share, and each group of keys, is one register, and the history is
//! linearizable over all failovers.
//!
//! It holds for what clients were told by a primary. That includes one which the others have replaced without its knowledge. Left
//! out are reads from followers, which may be old by design (`replica_max_staleness_ms` bounds that). A write that was refused was not done;
//! one without an answer, or whose primary lost its quorum meanwhile, may have been done at any later time, or never.

use super::clients::is_refusal;
use crate::checks::durability::PowerLoss;
use crate::checks::{Violation, register};
use crate::history::Operation;
use crate::reply::Reply;
use std::time::Duration;

/// Whether the history is one that a cluster may show.
///
/// # Errors
/// A group in two states, or a register that went back.
pub(super) fn check(operations: Vec<Operation>) -> Result<(), Violation> {
    let was_refused = |operation: &Operation| {
        let reply = operation.reply();
        reply.is_some_and(|reply| is_refusal(reply) || matches!(reply, Reply::Error(_)))
    };
    let mut operations = operations;
    operations.retain(|operation| !was_refused(operation));
    register::check(&operations)
}

/// Makes the outcome of the writes unknown that a power loss may have cost, and that of the reads that may have shown them: a
/// surviving primary has them until the next `failover`.
pub(super) fn allow_for(operations: &mut [Operation], loss: PowerLoss, failover: Duration) {
    for operation in operations {
        let is_read = matches!(operation.name(), "GET" | "MGET");
        if operation.invoked_at <= if is_read { failover } else { loss.until } {
            operation.outcome.take_if(|outcome| {
                outcome.returned_at >= loss.since && !matches!(outcome.reply, Reply::Error(_))
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::examples::{operation, strings, unknown};
    use crate::reply::{bulk, error};

    fn check_name(history: Vec<Operation>) -> Option<&'static str> {
        check(history).err().map(|violation| violation.check)
    }

    #[test]
    fn what_failovers_do_passes() {
        let history = vec![
            operation(1, (1, 2), "SET r0 1", Reply::OK),
            operation(2, (3, 4), "SET r0 2", error("READONLY no")),
            // Nobody knows whether it was done: it was, much later.
            unknown(3, 5, "SET r0 3"),
            operation(4, (6, 7), "GET r0", bulk("1")),
            operation(5, (8, 9), "MSET g0:a 4 g0:b 4", Reply::OK),
            operation(6, (10, 11), "GET r0", bulk("3")),
            operation(7, (12, 13), "MGET g0:a g0:b", strings(&["4", "4"])),
        ];
        assert_eq!(check_name(history), None);
    }

    #[test]
    fn a_power_loss_explains_only_the_writes_in_its_window() {
        for (since, found) in [(4, None), (5, Some("linearizability"))] {
            let mut history = vec![
                operation(1, (1, 2), "SET r0 1", Reply::OK),
                operation(2, (3, 4), "SET r0 2", Reply::OK),
                operation(3, (7, 8), "GET r0", bulk("2")),
                operation(4, (10, 11), "GET r0", bulk("1")),
            ];
            let [since, at, failover] = [since, 6, 9].map(Duration::from_millis);
            allow_for(
                &mut history,
                PowerLoss {
                    node: 0,
                    since,
                    at,
                    until: at,
                },
                failover,
            );
            assert_eq!(check_name(history), found);
        }
    }

    #[test]
    fn a_lost_write_is_found() {
        let history = vec![
            operation(1, (1, 2), "SET r0 1", Reply::OK),
            operation(2, (3, 4), "SET r0 2", Reply::OK),
            operation(3, (5, 6), "GET r0", bulk("1")),
        ];
        assert_eq!(check_name(history), Some("linearizability"));
    }

    #[test]
    fn a_write_that_was_refused_and_shown_is_found() {
        let history = vec![
            operation(
                1,
                (1, 2),
                "SET r0 1",
                error("NOREPLICAS Not enough good replicas to write."),
            ),
            operation(2, (3, 4), "GET r0", bulk("1")),
        ];
        assert_eq!(check_name(history), Some("linearizability"));
    }

    #[test]
    fn a_write_that_comes_and_goes_is_found() {
        let history = vec![
            unknown(1, 1, "SET r0 1"),
            operation(2, (2, 3), "GET r0", bulk("1")),
            operation(3, (4, 5), "GET r0", Reply::Null),
        ];
        assert_eq!(check_name(history), Some("linearizability"));
    }

    #[test]
    fn half_a_transaction_is_found() {
        let history = vec![
            operation(1, (1, 2), "MSET g0:a 1 g0:b 1", Reply::OK),
            operation(2, (3, 4), "MGET g0:a g0:b", strings(&["1", "0"])),
        ];
        assert_eq!(check_name(history), Some("atomicity"));
    }
}
