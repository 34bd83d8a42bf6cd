//! Decides which cross-shard transactions survive a crash: those whose writes (one *part* per shard) are in the log of every participating
//! shard.
//!
//! Before replaying, each shard scans its log and remembers the transactions that may be missing from other logs. Each
//! part records up to which number its coordinator knew transactions to be durable everywhere (*settled*), so only
//! in-flight transactions are remembered. [`judge`] compares the results of all shards. This module does no I/O.
//!
//! Each commit group has its own epoch (a logical time), and the entries after a part belong to that epoch until the next part. They may
//! depend on an incomplete transaction, so its epoch and all later ones are dropped on all shards. An *isolated* part, which release 0.1.0
//! and embedded stores write, is dropped alone, because no client saw it before it was durable.

use super::prerequisites::{Ends, prerequisites_of};
use crate::{LoadFault, LoadReason};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entry, SurveyedRun, TransactionPart};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The state of cross-shard transactions according to one shard's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    runs: BTreeMap<u64, OpenParts>,
    /// The ids of the server runs, in log order. The entries of the last one are being read.
    order: Vec<u64>,
    /// The last server run that logged `EarlierRunsSettled`, which makes the recovery of all earlier runs final.
    settled_before: Option<u64>,
    /// For each server start whose recovery rolled back entries: the logical time (epoch) of the last entry that it kept. That run wrote
    /// nothing else until the rollback was durable on all shards.
    skipped: BTreeMap<u64, u64>,
    /// For each server start whose recovery found an entry that depends on a lost write: where each shard's log ended then.
    ends: BTreeMap<u64, Ends>,
    /// The highest commit epoch (logical time) in this log.
    epoch: u64,
    /// The position that each other log must reach for all entries of this log to be valid. Sorted by shard.
    needs: Vec<(ShardId, u64)>,
    /// Where this log ends, once that is known.
    end: Option<u64>,
    /// The last file of this log, and the offset of `end` in it.
    end_in_file: (Arc<str>, u64),
    /// The last cross-shard transaction in this log that depends on other logs and is known to be durable on all shards, with its server
    /// run.
    last_settled: Option<(u64, TransactionId, OpenPart)>,
    /// The number of consecutive `EarlierRunsSettled` entries at the end of the last run. Two mark a clean shutdown.
    closing_entries: u8,
}

/// The cross-shard transactions that this shard has logged and other shards may lack. They all belong to one run of the process, because
/// transaction numbers are unique only within a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenParts {
    /// For each coordinating shard, the sequence number below which its transactions are durable on all shards.
    settled_below: BTreeMap<ShardId, u64>,
    /// The transactions that are in this log and may be missing from other logs.
    open: BTreeMap<TransactionId, OpenPart>,
    /// Transactions that an earlier recovery has found incomplete.
    dropped: BTreeSet<TransactionId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct OpenPart {
    participants: Vec<ShardId>,
    epoch: u64,
    is_isolated: bool,
    /// This shard's writes are in a snapshot, so the transaction was durable on all shards.
    is_in_snapshot: bool,
    /// The positions that other logs must reach for this shard's writes of the transaction to be valid.
    needs: Vec<(ShardId, u64)>,
}

impl OpenParts {
    fn has_settled(&self, id: &TransactionId) -> bool {
        let below = self.settled_below.get(&id.coordinator);
        below.is_some_and(|below| id.sequence < *below)
            || self.open.get(id).is_some_and(|part| part.is_in_snapshot)
    }

    /// Records this shard's `part` of a transaction, and the positions that it `needs` in other logs. Forgets the earlier transactions
    /// that `part` reports as durable on all shards, and returns the last of them.
    fn note_behind(
        &mut self,
        part: &TransactionPart,
        needs: Vec<(ShardId, u64)>,
    ) -> Option<(TransactionId, OpenPart)> {
        let coordinator = part.id.coordinator;
        let settled = self.settled_below.entry(coordinator).or_default();
        let is_news = part.settled_below > *settled;
        *settled = part.settled_below.max(*settled);
        let id = |sequence| TransactionId {
            coordinator,
            sequence,
        };
        let last = is_news.then(|| {
            self.open
                .extract_if(id(0)..id(part.settled_below), |_, _| true)
                .last()
        });
        let open = OpenPart {
            participants: part.participants.clone(),
            epoch: part.epoch,
            is_isolated: part.is_isolated,
            is_in_snapshot: false,
            needs,
        };
        self.open.insert(part.id, open);
        last.flatten()
    }

    /// Converts the transactions that other logs may lack to the form that a snapshot stores.
    pub(crate) fn surveyed(&self, run: u64) -> SurveyedRun {
        let open = self.open.iter();
        let open = open.map(|(id, part)| (*id, part.participants.clone()));
        SurveyedRun {
            run,
            settled_below: self.settled_below.iter().map(|(c, b)| (*c, *b)).collect(),
            open: open.collect(),
            dropped: self.dropped.iter().copied().collect(),
        }
    }
}

/// What recovery keeps and rolls back, decided by comparing the cross-shard transactions in all logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Judgement {
    /// The transactions to roll back, by server run.
    pub dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// If set, all entries with a later commit epoch (logical time) than this are rolled back.
    pub above: Option<u64>,
    /// The highest commit epoch in any log.
    pub epoch: u64,
}

impl Survey {
    /// Records that the following entries were written by server run `run`.
    pub(crate) fn begin_run(&mut self, run: u64) {
        if self.order.last() != Some(&run) {
            self.order.push(run);
            self.closing_entries = 0;
        }
    }

    /// Whether the last run ended with a clean shutdown, so that the log has all that it wrote.
    #[cfg(test)]
    pub(crate) fn is_closed(&self) -> bool {
        self.closing_entries >= 2
    }

    /// Tracks whether the log ends with the marker of a clean shutdown. Called for each entry of a segment.
    pub(crate) fn note_closing(&mut self, entry: &Entry<'_>) {
        let is_closing = matches!(entry, Entry::EarlierRunsSettled);
        self.closing_entries = if is_closing {
            self.closing_entries.saturating_add(1)
        } else {
            0
        };
    }

    /// Records that a metadata entry follows any shutdown marker seen so far, so the log does not end with a clean shutdown.
    pub(crate) fn note_activity(&mut self) {
        self.closing_entries = 0;
    }

    /// Tracks the highest commit epoch (logical time) seen.
    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Updates the state of cross-shard transactions with the next entry of the log.
    pub(crate) fn note(&mut self, entry: &Entry<'_>) {
        match entry {
            Entry::Effects(_)
            | Entry::Position(_)
            | Entry::SnapshotEnd { .. }
            | Entry::Piece(_) => {}
            Entry::Reached(_) => self.note_reached(entry),
            Entry::Part(part, _) => self.note_part(part),
            Entry::Dropped { run, transactions } => {
                let run = self.runs.entry(*run).or_default();
                run.dropped.extend(transactions);
            }
            Entry::Skipped { above } => {
                for run in self.runs.values_mut() {
                    run.open.retain(|_, part| part.epoch <= *above);
                }
                let run = self.order.last().copied().unwrap_or_default();
                self.skipped.insert(run, *above);
            }
            Entry::EarlierRunsSettled => self.settle_earlier_runs(),
            Entry::SnapshotBegin(runs) => self.adopt(runs),
        }
    }

    /// Records this shard's share of a cross-shard transaction, under the server run that is being read.
    pub(crate) fn note_part(&mut self, part: &TransactionPart) {
        let run = self.order.last().copied().unwrap_or_default();
        if let Some((id, settled)) = self
            .runs
            .entry(run)
            .or_default()
            .note_behind(part, self.needs.clone())
            && !settled.needs.is_empty()
        {
            self.last_settled = Some((run, id, settled));
        }
        self.note_epoch(part.epoch);
    }

    /// Records where the intact log ends, as a log position and as a file name and offset.
    pub(crate) fn note_end(&mut self, end: u64, in_file: (Arc<str>, u64)) {
        self.end_in_file = in_file;
        self.end = Some(end);
    }

    fn note_reached(&mut self, entry: &Entry<'_>) {
        match Ends::of(entry) {
            Some(ends) if ends == Ends::WAIVER => {
                self.needs.clear();
                self.last_settled = None;
                for part in self.runs.values_mut().flat_map(|run| run.open.values_mut()) {
                    part.needs.clear();
                }
            }
            Some(ends) => {
                // An earlier recovery found the logs ending at `ends`, and rolled back the entries that depended on anything
                // later. So cap this log's dependencies at `ends`. They cannot be cleared, because a crash during that recovery
                // may have shortened the other logs further.
                for (shard, needed) in &mut self.needs {
                    *needed = ends
                        .0
                        .get(shard.index())
                        .map_or(*needed, |end| (*needed).min(*end));
                }
                self.ends
                    .insert(self.order.last().copied().unwrap_or_default(), ends);
            }
            None => {}
        }
        for &(shard, position) in prerequisites_of(entry).unwrap_or_default() {
            match self.needs.binary_search_by_key(&shard, |(known, _)| *known) {
                Ok(at) => self.needs[at].1 = position.max(self.needs[at].1),
                Err(at) => self.needs.insert(at, (shard, position)),
            }
        }
    }

    fn settle_earlier_runs(&mut self) {
        self.settled_before = self.order.last().copied();
        let last = self.settled_before.unwrap_or_default();
        self.order.retain(|run| *run == last);
        self.runs.retain(|run, _| *run == last);
        self.skipped.clear();
        self.ends.clear();
    }

    /// Loads a snapshot's list of cross-shard transactions. All of them were durable on every shard before the snapshot replaced the log,
    /// so they are recorded only to show that this shard has them.
    fn adopt(&mut self, runs: &[SurveyedRun]) {
        for surveyed in runs {
            self.begin_run(surveyed.run);
            let open = surveyed.open.iter().map(|(id, participants)| {
                let part = OpenPart {
                    participants: participants.clone(),
                    epoch: 0,
                    is_isolated: false,
                    is_in_snapshot: true,
                    needs: Vec::new(),
                };
                (*id, part)
            });
            let run = OpenParts {
                settled_below: surveyed.settled_below.iter().copied().collect(),
                open: open.collect(),
                dropped: surveyed.dropped.iter().copied().collect(),
            };
            self.runs.insert(surveyed.run, run);
        }
    }

    /// The cross-shard transactions to record in a snapshot, by server run and in order. The caller logs separately whether the recovery
    /// of earlier runs is final.
    pub(crate) fn surveyed_runs(&self) -> Vec<SurveyedRun> {
        let empty = OpenParts::default();
        let surveyed = |run: &u64| self.runs.get(run).unwrap_or(&empty).surveyed(*run);
        self.order.iter().map(surveyed).collect()
    }

    /// The server runs in this log that need no more recovery, because a later run in `settled` has logged that its recovery is final.
    fn before(&self, settled: &BTreeSet<u64>) -> impl Iterator<Item = u64> {
        let end = self.order.iter().rposition(|run| settled.contains(run));
        self.order[..end.unwrap_or_default()].iter().copied()
    }
}

/// Returns the server runs that logged their recovery as final (`EarlierRunsSettled`), and the runs that precede them.
fn settled_runs(surveys: &[Survey]) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let settled: BTreeSet<u64> = surveys.iter().filter_map(|s| s.settled_before).collect();
    let proven = surveys.iter().flat_map(|s| s.before(&settled)).collect();
    (settled, proven)
}

/// Returns the end of every log if any log depends on a position that another log does not reach.
pub(crate) fn short_ends(surveys: &[Survey]) -> Option<Ends> {
    let (settled, proven) = settled_runs(surveys);
    let mut ends = Ends(surveys.iter().map(|s| s.end.unwrap_or(u64::MAX)).collect());
    // An interrupted recovery has appended to some logs, so use the ends that it recorded.
    let decided = surveys.iter().flat_map(|survey| &survey.ends);
    for (_, earlier) in decided.filter(|(run, _)| !settled.contains(run) && !proven.contains(run)) {
        for (end, earlier) in ends.0.iter_mut().zip(&earlier.0) {
            *end = (*end).min(*earlier);
        }
    }
    surveys.iter().any(|s| !ends.meet(&s.needs)).then_some(ends)
}

/// Returns an error if the log of `shard` lacks entries that another log records as durable. A crash cannot cause this,
/// and no rollback could keep transactions atomic.
pub(crate) fn truncation(surveys: &[Survey], shard: ShardId) -> Option<LoadFault> {
    let own = surveys.get(shard.index())?;
    let is_short = |needs: &[(ShardId, u64)]| {
        needs.iter().any(|(needed_shard, needed)| {
            *needed_shard == shard && own.end.is_some_and(|end| end < *needed)
        })
    };
    let lacks = |(run, id, part): &(u64, TransactionId, OpenPart)| {
        is_short(&part.needs)
            || (part.participants.contains(&shard)
                && own
                    .runs
                    .get(run)
                    .is_some_and(|run| !run.open.contains_key(id) && !run.has_settled(id)))
    };
    surveys
        .iter()
        .any(|other| is_short(&other.needs) && other.last_settled.as_ref().is_some_and(lacks))
        .then(|| LoadFault {
            file: Arc::clone(&own.end_in_file.0),
            offset: own.end_in_file.1,
            reason: LoadReason::Incomplete,
        })
}

/// Decides which transactions recovery rolls back. `surveys` has one element per shard, in shard order.
pub(crate) fn judge(surveys: &[Survey]) -> Judgement {
    let (settled, proven) = settled_runs(surveys);
    let ends = short_ends(surveys);
    let runs: BTreeSet<u64> = surveys
        .iter()
        .flat_map(|s| s.runs.keys().copied())
        .collect();
    let mut judgement = Judgement {
        epoch: surveys.iter().map(|s| s.epoch).max().unwrap_or_default(),
        ..Judgement::default()
    };
    // A rollback that one shard has logged applies to all, even to durable entries: the others may
    // have crashed before logging it.
    let decided = surveys.iter().flat_map(|survey| &survey.skipped);
    let open = decided.filter(|(run, _)| !settled.contains(run) && !proven.contains(run));
    judgement.above = open.map(|(_, above)| *above).min();
    for run in runs.into_iter().filter(|run| !proven.contains(run)) {
        let of_shards: Vec<Option<&OpenParts>> = surveys.iter().map(|s| s.runs.get(&run)).collect();
        judgement.judge_run(run, &of_shards, ends.as_ref());
    }
    judgement
}

impl Judgement {
    fn judge_run(&mut self, number: u64, shards: &[Option<&OpenParts>], ends: Option<&Ends>) {
        let known = || shards.iter().flatten();
        let is_settled = |id: &TransactionId| known().any(|run| run.has_settled(id));
        let has = |shard: &ShardId, id: &TransactionId| {
            let run = shards.get(shard.index()).copied().flatten();
            run.is_some_and(|run| run.open.contains_key(id))
        };
        let dropped: BTreeSet<TransactionId> = known()
            .flat_map(|run| run.dropped.iter().copied())
            .collect();
        let mut torn = BTreeSet::new();
        for (id, part) in known().flat_map(|run| &run.open) {
            let lacks = part.participants.iter().any(|shard| !has(shard, id))
                || ends.is_some_and(|ends| !ends.meet(&part.needs));
            if !lacks || is_settled(id) || dropped.contains(id) {
                continue;
            }
            // No client saw an isolated transaction before it was durable, so it can be rolled back alone. Later entries may depend on
            // any other transaction, so everything from its logical time (epoch) on is rolled back.
            if part.is_isolated {
                torn.insert(*id);
            } else {
                let above = part.epoch.saturating_sub(1);
                self.above = Some(self.above.map_or(above, |known| known.min(above)));
            }
        }
        torn.extend(dropped);
        if !torn.is_empty() {
            self.dropped.insert(number, torn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    fn id(coordinator: u16, sequence: u64) -> TransactionId {
        TransactionId {
            coordinator: ShardId(coordinator),
            sequence,
        }
    }

    fn part(id: TransactionId, settled_below: u64, participants: &[u16]) -> TransactionPart {
        TransactionPart {
            id,
            settled_below,
            participants: participants.iter().map(|index| ShardId(*index)).collect(),
            epoch: 10 + id.sequence,
            is_isolated: true,
        }
    }

    fn survey(run: u64, parts: &[TransactionPart]) -> Survey {
        let mut survey = Survey::default();
        survey.begin_run(run);
        parts.iter().for_each(|part| survey.note_part(part));
        survey
    }

    fn incomplete(surveys: &[Survey]) -> BTreeMap<u64, BTreeSet<TransactionId>> {
        let judgement = judge(surveys);
        assert_eq!(judgement.above, None);
        judgement.dropped
    }

    #[test]
    fn a_transaction_is_kept_only_if_every_participating_shard_logged_its_part() {
        let whole = part(id(0, 1), 0, &[0, 1]);
        let half = part(id(1, 1), 0, &[0, 1, 2]);
        let surveys = [
            survey(5, &[whole.clone(), half.clone()]),
            survey(5, &[half.clone(), whole]),
            survey(5, &[]),
        ];
        assert_eq!(
            incomplete(&surveys),
            BTreeMap::from([(5, BTreeSet::from([half.id]))])
        );
    }

    #[test]
    fn a_transaction_recorded_as_durable_is_kept_even_if_one_log_no_longer_has_it() {
        // A snapshot replaced the start of shard 1's log. Only the later transaction is left, which records the earlier one as durable.
        let early = part(id(0, 1), 0, &[0, 1]);
        let late = part(id(0, 9), 2, &[1]);
        let surveys = [survey(5, &[early]), survey(5, &[late])];
        assert_eq!(incomplete(&surveys), BTreeMap::new());
    }

    #[test]
    fn a_rolled_back_transaction_stays_rolled_back() {
        let mut first = survey(5, &[part(id(0, 1), 0, &[0, 1])]);
        let second = first.clone();
        first.begin_run(6);
        let dropped = Entry::Dropped {
            run: 5,
            transactions: vec![id(0, 1)],
        };
        first.note(&dropped);
        let expected = BTreeMap::from([(5, BTreeSet::from([id(0, 1)]))]);
        assert_eq!(incomplete(&[first, second]), expected);
    }

    #[test]
    fn transactions_with_the_same_id_from_different_server_runs_are_not_mixed_up() {
        let again = part(id(0, 1), 0, &[0, 1]);
        let surveys = [survey(5, std::slice::from_ref(&again)), survey(6, &[again])];
        let torn = BTreeSet::from([id(0, 1)]);
        assert_eq!(
            incomplete(&surveys),
            BTreeMap::from([(5, torn.clone()), (6, torn)])
        );
    }

    #[test]
    fn transactions_before_a_completed_recovery_are_not_reported_as_incomplete() {
        // Shard 1 has no record of server run 5 any more, because it took a snapshot in run 6, after every shard had recovered.
        let mut first = survey(5, &[part(id(0, 1), 0, &[0, 1])]);
        first.begin_run(6);
        let mut second = survey(6, &[]);
        second.note(&Entry::EarlierRunsSettled);
        assert_eq!(incomplete(&[first.clone(), second]), BTreeMap::new());
        let torn = BTreeMap::from([(5, BTreeSet::from([id(0, 1)]))]);
        assert_eq!(incomplete(&[first, survey(6, &[])]), torn);
    }

    #[test]
    fn a_snapshot_preserves_the_state_of_cross_shard_transactions() {
        let mut known = survey(5, &[part(id(0, 3), 2, &[0, 1]), part(id(1, 1), 0, &[1, 0])]);
        known.begin_run(6);
        let dropped = Entry::Dropped {
            run: 5,
            transactions: vec![id(1, 1)],
        };
        known.note(&dropped);
        let mut again = Survey::default();
        again.note(&Entry::SnapshotBegin(known.surveyed_runs()));
        assert_eq!(again.surveyed_runs(), known.surveyed_runs());
        assert_eq!(
            incomplete(&[again, known.clone()]),
            incomplete(&[known.clone(), known])
        );
    }

    fn loose(id: TransactionId, participants: &[u16]) -> TransactionPart {
        TransactionPart {
            is_isolated: false,
            ..part(id, 0, participants)
        }
    }

    #[test]
    fn entries_that_may_depend_on_an_incomplete_transaction_are_rolled_back() {
        let (early, torn, late) = (id(0, 1), id(0, 2), id(0, 3));
        let surveys = [
            survey(5, &[loose(early, &[0, 1]), loose(torn, &[0, 1])]),
            survey(5, &[loose(early, &[0, 1]), loose(late, &[1])]),
        ];
        let judgement = judge(&surveys);
        assert_eq!(judgement.above, Some(11), "the epoch before the torn one");
        assert_eq!(judgement.epoch, 13, "of the latest");
        assert_eq!(judgement.dropped, BTreeMap::new());
    }

    #[test]
    fn a_cross_shard_transaction_that_one_shard_rolled_back_is_also_rolled_back_by_the_next_recovery()
     {
        let mut first = survey(5, &[loose(id(0, 1), &[0, 1]), loose(id(0, 2), &[0, 1])]);
        let second = first.clone();
        assert_eq!(judge(&[first.clone(), second.clone()]).above, None);
        first.begin_run(6);
        first.note(&Entry::Skipped { above: 11 });
        assert_eq!(judge(&[first, second]).above, Some(11));
    }

    /// A recovery rolls back everything after an incomplete transaction, and crashes before all shards have logged that rollback.
    #[test]
    fn a_rollback_logged_by_one_shard_applies_to_all() {
        let (torn, late) = (loose(id(0, 1), &[0, 2]), loose(id(1, 2), &[1, 2]));
        // The late transaction is rolled back although it is durable on both of its shards.
        let knows = TransactionPart {
            settled_below: 3,
            ..loose(id(1, 3), &[1])
        };
        let mut surveys = [
            survey(5, std::slice::from_ref(&torn)),
            survey(5, &[late.clone(), knows]),
            survey(5, &[late]),
        ];
        assert_eq!(judge(&surveys).above, Some(10));
        for index in [0, 2] {
            surveys[index].begin_run(6);
            surveys[index].note(&Entry::Skipped { above: 10 });
        }
        assert_eq!(judge(&surveys).above, Some(10));
        // Once all shards have logged the rollback, later entries count again.
        surveys[1].begin_run(6);
        surveys[1].note(&Entry::Skipped { above: 10 });
        surveys[1].note(&Entry::EarlierRunsSettled);
        assert_eq!(judge(&surveys).above, None);
    }

    /// Logs random transactions and truncates each log at a random point after its last sync. Exactly the complete ones must survive.
    #[test]
    fn only_complete_transactions_survive_random_truncation() {
        for seed in 0..200 {
            let mut rng = Rng::from_seed(seed);
            let mut logs: [Vec<TransactionPart>; 3] = Default::default();
            let mut kept = [0; 3];
            for sequence in 0..50 {
                let participants: Vec<u16> = (0..3).filter(|_| rng.below(2) == 0).collect();
                // A transaction is recorded as durable everywhere some time after every shard has synced it.
                let settled_below = if rng.below(4) == 0 {
                    kept = [logs[0].len(), logs[1].len(), logs[2].len()];
                    sequence
                } else {
                    0
                };
                let part = part(id(0, sequence), settled_below, &participants);
                participants
                    .iter()
                    .for_each(|index| logs[usize::from(*index)].push(part.clone()));
            }
            for (log, kept) in logs.iter_mut().zip(kept) {
                log.truncate(kept + rng.below((log.len() - kept) as u64 + 1) as usize);
            }
            let surveys: Vec<Survey> = logs.iter().map(|log| survey(1, log)).collect();
            let torn: BTreeSet<TransactionId> = (0..50)
                .map(|sequence| id(0, sequence))
                .filter(|id| {
                    let found = |log: &Vec<TransactionPart>| log.iter().any(|part| part.id == *id);
                    let part = logs.iter().flatten().find(|part| part.id == *id);
                    part.is_some_and(|part| {
                        !part
                            .participants
                            .iter()
                            .all(|shard| found(&logs[shard.index()]))
                    })
                })
                .collect();
            let expected = if torn.is_empty() {
                BTreeMap::new()
            } else {
                BTreeMap::from([(1, torn)])
            };
            assert_eq!(incomplete(&surveys), expected, "seed {seed}");
        }
    }
}
