//! Refuses a full sync from a primary that lacks writes of the replica's copy, which may then be the only one.

use super::{Position, Sink};
use kevy_proto::replication::Terms;

impl Sink {
    /// Sets the position of a copy that the next handshake may replace only with one that has all its writes.
    pub fn protect(&mut self, copy: Option<Position>) {
        self.protected = copy;
    }
}

/// How the primary that offers `terms` has lost writes of the `copy`, if it has.
pub(super) fn loss(copy: &Position, terms: &Terms) -> Option<&'static str> {
    let history = terms.history.as_ref()?;
    let began_empty = history.branches().first()?.start == 0;
    // An embedded writer, which has no port for clients, begins a new history whenever it opens its data.
    let is_reopened_writer = terms.port.is_none() && !began_empty;
    if history.contains(terms.offset, &copy.history, copy.offset)
        || history.has_forgotten(copy.offset)
        || is_reopened_writer
    {
        return None;
    }
    let mut ours = copy.history.branches().iter();
    let is_related = ours.any(|ours| history.branches().iter().any(|it| it.id == ours.id));
    Some(if is_related {
        "it lacks the latest writes"
    } else if began_empty {
        "it has started empty"
    } else {
        "its data is of another history"
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::{Epoch, History, HistoryId};

    fn history(branches: impl IntoIterator<Item = (u128, u64)>) -> History {
        let mut history = History::unknown();
        for (id, start) in branches {
            history.fork(HistoryId(id), Epoch(0), start);
        }
        history
    }

    /// The loss of a copy that has 10 entries of branch 1, at a primary with 50 entries.
    fn loss_at(
        branches: impl IntoIterator<Item = (u128, u64)>,
        port: Option<u16>,
    ) -> Option<&'static str> {
        let copy = Position {
            history: history([(1, 0), (2, 10)]),
            offset: 10,
        };
        let terms = Terms {
            epoch: Epoch(0),
            offset: 50,
            shards: Some(1),
            history: Some(history(branches)),
            port,
        };
        loss(&copy, &terms)
    }

    #[test]
    fn a_server_has_lost_data_unless_its_history_has_the_whole_copy() {
        for (branches, expected) in [
            (&[(1, 0), (2, 10)][..], None),
            (&[(1, 0), (3, 10)], None),
            (&[(1, 0), (3, 9)], Some("it lacks the latest writes")),
            (&[(3, 0)], Some("it has started empty")),
            (&[(3, 1)], Some("its data is of another history")),
        ] {
            assert_eq!(
                loss_at(branches.to_vec(), Some(1)),
                expected,
                "{branches:?}"
            );
        }
    }

    #[test]
    fn a_copy_that_is_older_than_all_remembered_branches_is_merely_behind() {
        assert_eq!(loss_at((3..40).map(|id| (id, 10)), Some(1)), None);
        assert!(loss_at((3..40).map(|id| (id, 0)), Some(1)).is_some());
    }

    #[test]
    fn an_embedded_writer_has_lost_data_only_if_it_has_opened_empty() {
        assert_eq!(loss_at([(3, 1)], None), None);
        assert_eq!(loss_at([(3, 0)], None), Some("it has started empty"));
    }
}
