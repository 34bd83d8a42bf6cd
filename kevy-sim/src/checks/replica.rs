//! What a replica shows is a state that its primary was in: no transaction in part, each shard's writes from the first to some
//! last one, never back behind what was shown before, keys that end at their moment, and what `WAIT` promised.
//!
//! Writers count: each writes one number after the other, with one transaction to a *group* of keys over several shards, and
//! then to two keys of one shard, *first* and *second*, one after the other. So of whatever is read it is known how new it is,
//! and what must be there with it.

use super::Violation;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node: 0 is the primary.
pub(crate) type NodeNumber = usize;

/// Something that happened, or that somebody was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// A node lost its power or its disk. What only it has shown may be gone.
    Crashed {
        /// Which.
        node: NodeNumber,
        /// On a primary: whether what its replicas have may be gone, too.
        may_forget: bool,
    },
    /// All keys are about to be removed.
    Flushing,
    /// A writer is about to write a number.
    Writing {
        /// Who.
        writer: u32,
        /// Which.
        number: u64,
    },
    /// `WAIT` after a number was written: so many replicas have it, and what was written before.
    Waited {
        /// Who wrote.
        writer: u32,
        /// The number.
        number: u64,
        /// How many replicas.
        replicas: usize,
        /// How many facts there were when it was asked: it may have counted a replica that crashed before the answer came.
        asked: usize,
    },
    /// Somebody read what a writer writes.
    Read(Read),
    /// Somebody read a key with a deadline.
    ReadTimed(ReadTimed),
}

/// What a writer writes, as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    /// From which node.
    pub node: NodeNumber,
    /// How many facts there were when it was asked.
    pub asked: usize,
    /// When the answer came.
    pub at: Duration,
    /// Who writes it.
    pub writer: u32,
    /// Keys that are written as one.
    pub group: Vec<Option<u64>>,
    /// Keys of one shard: the one that is written first, and the other.
    pub pair: (Option<u64>, Option<u64>),
}

/// A key whose value is its deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadTimed {
    /// From which node.
    pub node: NodeNumber,
    /// How many facts there were when it was asked.
    pub asked: usize,
    /// Its name.
    pub key: String,
    /// What it is.
    pub value: Option<i64>,
    /// What `PEXPIRETIME` says.
    pub deadline: i64,
    /// The node's wall clock when it was asked, at the earliest, and when the answer came, at the latest.
    pub between: (i64, i64),
}

/// Checks all facts, in the order in which they happened, of a primary with so many replicas.
///
/// # Errors
/// The first that no primary's state explains.
pub(crate) fn check(facts: &[Fact], replicas: usize) -> Result<(), Violation> {
    let mut seen = Seen::default();
    for (index, fact) in facts.iter().enumerate() {
        match fact {
            Fact::Crashed { node, may_forget } => seen.crash(*node, *may_forget, replicas),
            Fact::Flushing => seen.flushing = true,
            Fact::Writing { writer, number } => {
                seen.written.insert(*writer, *number);
            }
            Fact::Waited { .. } => {}
            Fact::Read(read) => seen.read(read, index)?,
            Fact::ReadTimed(read) => seen.read_timed(read)?,
        }
    }
    check_waits(facts, replicas)
}

/// What was seen so far.
#[derive(Default)]
struct Seen {
    flushing: bool,
    /// The last number of each writer.
    written: BTreeMap<u32, u64>,
    /// By node, writer and place: what was shown, the newest last, and since which fact.
    shown: BTreeMap<(NodeNumber, u32, usize), Vec<(usize, u64)>>,
    /// By node, writer and place: how many times it may yet go back.
    returns: BTreeMap<(NodeNumber, u32, usize), usize>,
    /// By node: crashes after which it may show an older state.
    forgets: BTreeMap<NodeNumber, usize>,
    /// By node and key: the latest deadline that was shown.
    deadlines: BTreeMap<(NodeNumber, String), i64>,
}

impl Seen {
    /// What a primary has lost its replicas lose too; what a replica lost it gets again.
    fn crash(&mut self, node: NodeNumber, may_forget: bool, replicas: usize) {
        let last = if node == 0 && may_forget {
            replicas
        } else {
            node
        };
        for node in node..=last {
            *self.forgets.entry(node).or_default() += 1;
        }
    }

    fn read(&mut self, read: &Read, index: usize) -> Result<(), Violation> {
        if read.group.windows(2).any(|two| two[0] != two[1]) {
            return Err(Violation::new(
                "no_partial_transaction",
                format!("{read:?}"),
            ));
        }
        let (first, second) = read.pair;
        let is_flushed = self.flushing && first.is_none();
        if second > first && !is_flushed {
            let what = format!("the second without the first: {read:?}");
            return Err(Violation::new("replica_is_prefix", what));
        }
        let numbers = [read.group.first().copied().flatten(), first, second];
        for (place, number) in numbers.into_iter().enumerate() {
            if number > self.written.get(&read.writer).copied() {
                let what = format!("nobody wrote that: {read:?}");
                return Err(Violation::new("replica_is_prefix", what));
            }
            self.follow(read, place, number, index)?;
        }
        Ok(())
    }

    /// What was shown before the question was asked is not taken back, but after a crash.
    fn follow(
        &mut self,
        read: &Read,
        place: usize,
        number: Option<u64>,
        index: usize,
    ) -> Result<(), Violation> {
        let number = match number {
            None if self.flushing => return Ok(()),
            number => number.unwrap_or(0),
        };
        let of = (read.node, read.writer, place);
        let shown = self.shown.entry(of).or_default();
        let before = shown.iter().rev().find(|(at, _)| *at < read.asked);
        if before.is_some_and(|(_, before)| number < *before) {
            let returns = self.returns.entry(of).or_default();
            *returns += 1;
            if *returns > self.forgets.get(&read.node).copied().unwrap_or(0) {
                let what = format!("{before:?} was shown before: {read:?}");
                return Err(Violation::new("replica_is_prefix", what));
            }
            shown.clear();
        }
        if shown.last().is_none_or(|(_, last)| *last < number) {
            shown.push((index, number));
        }
        Ok(())
    }

    fn read_timed(&mut self, read: &ReadTimed) -> Result<(), Violation> {
        let wrong = |what: &str| {
            let what = format!("{what}: {read:?}");
            Err(Violation::new("ttl_same_everywhere", what))
        };
        let (asked, answered) = read.between;
        let of = (read.node, read.key.clone());
        let Some(value) = read.value else {
            let before = self.deadlines.get(&of);
            // Only what nothing but time removes is known to be there.
            let may_be_gone = self.flushing || !self.forgets.is_empty();
            return match before {
                Some(before) if answered < *before && !may_be_gone => wrong("it ended too early"),
                Some(_) | None => Ok(()),
            };
        };
        if read.deadline != value {
            return wrong("another deadline");
        }
        if asked > value {
            return wrong("it is still there");
        }
        self.deadlines.insert(of, value);
        Ok(())
    }
}

/// So many replicas as `WAIT` counted have what was written before; more than the others must not show less.
fn check_waits(facts: &[Fact], replicas: usize) -> Result<(), Violation> {
    for (index, fact) in facts.iter().enumerate() {
        let Fact::Waited {
            writer,
            number,
            replicas: counted,
            asked,
        } = fact
        else {
            continue;
        };
        // One that was asked for earlier may come later.
        if facts[..index].contains(&Fact::Flushing) {
            break;
        }
        let since = &facts[*asked..];
        let lacking = lacking(since, index, *writer, *number, replicas);
        if lacking.len() + counted > replicas {
            let lack = lacking.values().map(|read| format!("{read:?}"));
            let what = format!("{fact:?}, but {}", lack.collect::<Vec<_>>().join(" "));
            return Err(Violation::new("wait", what));
        }
    }
    Ok(())
}

/// Replicas that showed an older number to who asked after `WAIT` had counted, and before anything was lost.
fn lacking(
    facts: &[Fact],
    index: usize,
    writer: u32,
    number: u64,
    replicas: usize,
) -> BTreeMap<NodeNumber, Read> {
    let mut lacking = BTreeMap::new();
    let mut crashed = vec![false; replicas + 1];
    for fact in facts {
        match fact {
            Fact::Crashed { node: 0, .. } | Fact::Flushing => break,
            Fact::Crashed { node, .. } => crashed[*node] = true,
            Fact::Read(read) => {
                let is_asked_after = read.asked > index;
                let is_of_it = read.writer == writer && read.node > 0 && !crashed[read.node];
                let numbers = read.group.iter().chain([&read.pair.0, &read.pair.1]);
                let lacks = numbers.flatten().any(|shown| *shown < number)
                    || read.group.contains(&None)
                    || read.pair.1.is_none();
                if is_asked_after && is_of_it && lacks {
                    lacking.insert(read.node, read.clone());
                }
            }
            Fact::Writing { .. } | Fact::Waited { .. } | Fact::ReadTimed(_) => {}
        }
    }
    lacking
}

/// Milliseconds of a wall clock that began so long ago.
pub(crate) fn unix_millis(clock: &crate::turmoil_host::NodeClock, elapsed: Duration) -> i64 {
    clock.at(elapsed).unix.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(number: u64) -> Fact {
        Fact::Writing { writer: 0, number }
    }

    fn read(node: NodeNumber, asked: usize, group: [u64; 2], pair: (u64, u64)) -> Fact {
        Fact::Read(Read {
            node,
            asked,
            at: Duration::ZERO,
            writer: 0,
            group: group.map(Some).to_vec(),
            pair: (Some(pair.0), Some(pair.1)),
        })
    }

    fn found(facts: &[Fact]) -> Option<&'static str> {
        check(facts, 2).err().map(|violation| violation.check)
    }

    const LOST: Fact = Fact::Crashed {
        node: 0,
        may_forget: true,
    };

    #[test]
    fn half_a_transaction_is_found() {
        let whole = [written(2), read(1, 1, [2, 2], (2, 1))];
        assert_eq!(found(&whole), None);
        let half = [written(2), read(1, 1, [2, 1], (1, 1))];
        assert_eq!(found(&half), Some("no_partial_transaction"));
    }

    #[test]
    fn a_write_without_the_one_before_it_is_found() {
        let swapped = [written(2), read(1, 1, [1, 1], (1, 2))];
        assert_eq!(found(&swapped), Some("replica_is_prefix"));
    }

    #[test]
    fn what_nobody_wrote_is_found() {
        assert_eq!(
            found(&[written(1), read(1, 1, [2, 2], (1, 1))]),
            Some("replica_is_prefix")
        );
    }

    #[test]
    fn a_state_that_goes_back_is_found_unless_something_was_lost() {
        let (new, old) = (read(1, 1, [2, 2], (2, 2)), read(1, 2, [1, 1], (2, 2)));
        let back = [written(2), new.clone(), old.clone()];
        assert_eq!(found(&back), Some("replica_is_prefix"));
        assert_eq!(found(&[written(2), new.clone(), LOST, old.clone()]), None);
        let twice = [
            written(2),
            new.clone(),
            LOST,
            old.clone(),
            read(1, 3, [2, 2], (2, 2)),
            read(1, 5, [1, 1], (2, 2)),
        ];
        assert_eq!(found(&twice), Some("replica_is_prefix"));
        // Who asked before may be told late.
        let late = [written(2), new, read(1, 1, [1, 1], (2, 2))];
        assert_eq!(found(&late), None);
    }

    #[test]
    fn replicas_that_lack_what_was_waited_for_are_found() {
        let waited = Fact::Waited {
            writer: 0,
            number: 2,
            replicas: 1,
            asked: 2,
        };
        let lacking = [
            written(1),
            written(2),
            waited,
            read(1, 3, [1, 1], (1, 1)),
            read(2, 3, [2, 2], (2, 1)),
        ];
        assert_eq!(found(&lacking), Some("wait"));
        assert_eq!(found(&lacking[..4]), None);
    }

    #[test]
    fn deadlines_that_differ_and_keys_that_stay_or_leave_early_are_found() {
        let timed = |value: Option<i64>, deadline, between| {
            Fact::ReadTimed(ReadTimed {
                node: 1,
                asked: 0,
                key: "t".into(),
                value,
                deadline,
                between,
            })
        };
        assert_eq!(found(&[timed(Some(100), 100, (90, 95))]), None);
        let wrong = Some("ttl_same_everywhere");
        assert_eq!(found(&[timed(Some(100), 101, (90, 95))]), wrong);
        assert_eq!(found(&[timed(Some(100), 100, (101, 110))]), wrong);
        let early = [timed(Some(100), 100, (90, 91)), timed(None, -2, (92, 93))];
        assert_eq!(found(&early), wrong);
        assert_eq!(found(&[early[0].clone(), timed(None, -2, (99, 101))]), None);
    }
}
