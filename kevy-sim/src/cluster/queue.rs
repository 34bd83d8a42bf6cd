//! A queue of jobs over failovers (I20): clients push numbered jobs, and wait with `BLMOVE` to take them to a list on another shard.
//!
//! No job is ever in two places. Where nothing acknowledged may be lost, none is handed out twice, none vanishes, and none that was
//! taken is back in the queue.

use super::clients::Visitor;
use crate::checks::Violation;
use crate::checks::durability::Losses;
use crate::checks::durability::{Ack, PowerLosses};
use crate::marks::Mark;
use crate::members::Scene;
use crate::reply::{number, request};
use std::collections::BTreeSet;

/// The jobs that wait, and those that were taken; on different shards, if there are several.
pub(super) const LISTS: [&str; 2] = ["jobs0", "jobs2"];

/// What clients know of jobs.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    /// Jobs from 1 to this were sent.
    sent: i64,
    /// Those whose push was acknowledged.
    pushed: Vec<(i64, Ack)>,
    /// Those that clients were handed.
    handed: Vec<(i64, Ack)>,
}

/// Pushes a new job.
pub(super) async fn push(visitor: &mut Visitor) {
    visitor.play.jobs.borrow_mut().sent += 1;
    let job = visitor.play.jobs.borrow().sent;
    let push = request(["RPUSH", LISTS[0], &job.to_string()]);
    if visitor.attempt(vec![push]).await.is_some() {
        visitor
            .play
            .jobs
            .borrow_mut()
            .pushed
            .push((job, visitor.ack));
    }
}

/// Waits a while for a job.
pub(super) async fn take(visitor: &mut Visitor) {
    let take = request(["BLMOVE", LISTS[0], LISTS[1], "LEFT", "RIGHT", "0.5"]);
    if let Some(job) = visitor.attempt(vec![take]).await.as_ref().and_then(number) {
        visitor
            .play
            .jobs
            .borrow_mut()
            .handed
            .push((job, visitor.ack));
        visitor.play.context().marks.meet(Mark::JobTaken);
    }
}

impl Jobs {
    /// Forgets the acknowledgements that a power loss may have undone.
    pub(super) fn allow_for(&mut self, losses: &PowerLosses) {
        self.pushed.retain(|(_, ack)| !losses.may_lose(*ack));
        self.handed.retain(|(_, ack)| !losses.may_lose(*ack));
    }

    /// Whether both lists, as they are in the end, fit what clients were told.
    ///
    /// # Errors
    /// A job that is doubled or was never sent; if `is_lossless`, also one that is lost or was handed out twice.
    pub(super) fn check(
        &self,
        waiting: &[i64],
        taken: &[i64],
        is_lossless: bool,
    ) -> Result<(), Violation> {
        let none = |job: Option<&i64>, what| match job {
            Some(job) => Err(Violation::new("exactly_once", format!("job {job} {what}"))),
            None => Ok(()),
        };
        let all = [waiting, taken].concat();
        none(repeated(&all), "is there twice")?;
        none(
            all.iter().find(|job| !(1..=self.sent).contains(job)),
            "was never sent",
        )?;
        if !is_lossless {
            return Ok(());
        }
        let [pushed, handed]: [Vec<i64>; 2] =
            [&self.pushed, &self.handed].map(|acks| acks.iter().map(|(job, _)| *job).collect());
        none(repeated(&handed), "was handed out twice")?;
        none(pushed.iter().find(|job| !all.contains(job)), "is lost")?;
        none(
            handed.iter().find(|job| !taken.contains(job)),
            "was handed out and is not taken",
        )
    }
}

fn repeated(jobs: &[i64]) -> Option<&i64> {
    let mut seen = BTreeSet::new();
    jobs.iter().find(|job| !seen.insert(**job))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three jobs were sent, and nobody knows what became of the third.
    fn fault(handed: &[i64], waiting: &[i64], taken: &[i64], is_lossless: bool) -> String {
        let acked = |jobs: &[i64]| jobs.iter().map(|job| (*job, Ack::default())).collect();
        let jobs = Jobs {
            sent: 3,
            pushed: acked(&[1, 2]),
            handed: acked(handed),
        };
        let found = jobs.check(waiting, taken, is_lossless).err();
        found.map(|violation| violation.what).unwrap_or_default()
    }

    #[test]
    fn what_was_not_acknowledged_may_have_happened_or_not() {
        assert_eq!(fault(&[1], &[2], &[1], true), "");
        assert_eq!(fault(&[1], &[3], &[1, 2], true), "");
        assert_eq!(fault(&[1, 1], &[1], &[], false), "");
    }

    #[test]
    fn doubled_invented_and_lost_jobs_are_found() {
        assert_eq!(fault(&[], &[1, 2], &[1], false), "job 1 is there twice");
        assert_eq!(fault(&[], &[4], &[], false), "job 4 was never sent");
        assert_eq!(
            fault(&[1, 1], &[2], &[1], true),
            "job 1 was handed out twice"
        );
        assert_eq!(fault(&[], &[2], &[], true), "job 1 is lost");
        assert_eq!(
            fault(&[1], &[1, 2], &[], true),
            "job 1 was handed out and is not taken"
        );
    }

    #[test]
    fn the_lists_are_on_different_shards() {
        for map in (2..=4).map(kevy_proto::slot::SlotMap::new) {
            let [one, other] = LISTS.map(|key| map.owner_of_key(key.as_bytes()));
            assert_ne!(one, other);
        }
    }
}
