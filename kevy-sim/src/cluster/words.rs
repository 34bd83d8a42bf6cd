//! What members tell each other about elections, captured at the moment at which it leaves them, in true time. Clients notice a
//! wrong vote only if much else goes wrong as well; here it is seen at once.
//!
//! | check | what must hold |
//! | --- | --- |
//! | `durable_before_said` | what a vote or an epoch that is told depends on is on the teller's disk |
//! | `one_vote_per_epoch` | nobody tells two candidates that they have its vote of one epoch |
//! | `majority_of_the_table` | who says that it was elected was told so by a majority of all members |
//! | `caught_up` | a new primary has all entries of a majority of its voters |
//! | `vote_for_behind` | no voter was further than the candidate that it votes for |
//! | `promise_kept` | who promised on a round gives no vote of a higher epoch before `down_after` is over since that round, unless the epoch was given up, over restarts |
//! | `lower_epoch_changes_nothing` | who has told of an epoch promises nothing to a lower one |
//! | `lost_copy_does_not_vote` | who lost its disk gives no vote before it has what a primary had since |

use crate::checks::Violation;
use kevy_elect::Timing;
use kevy_proto::domain::{Heartbeat, RoleName, Status};
use kevy_proto::election::{Ballot, LogPosition, Vote};
use kevy_proto::replication::Epoch;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a member says, to whom, and what it remembers at that moment.
pub(super) struct Word<'a> {
    pub(super) at: Duration,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) heartbeat: &'a Heartbeat,
    /// The heartbeat is the first on its connection that gives the receiver the vote of its epoch.
    pub(super) gives_vote: bool,
    /// The ballot on its disk.
    pub(super) ballot: Option<Ballot>,
}

impl Word<'_> {
    /// A group without scopes has only one domain.
    fn status(&self) -> &Status {
        &self.heartbeat.domains[0]
    }

    /// The end of the sender's log. An incomplete copy counts as empty.
    fn position(&self) -> LogPosition {
        let position = self.status().copies.outer().position.unwrap_or_default();
        LogPosition {
            epoch: Epoch(position.term),
            offset: position.offset,
        }
    }
}

/// A promise, told again and again.
#[derive(Clone, Copy, Debug)]
struct Promise {
    leader: usize,
    /// When the newest round that it answers was said.
    since: Duration,
}

/// What one member has told.
#[derive(Debug, Default)]
struct Teller {
    /// How much faster than true time its clock runs, in millionths.
    drift_ppm: i64,
    /// By epoch: when it told of it first.
    epochs: BTreeMap<u64, Duration>,
    /// By epoch: what it promised to the primary of that.
    promises: BTreeMap<u64, Promise>,
    /// By epoch: who was told to have its vote.
    votes: BTreeMap<u64, usize>,
    /// By round: when it was told first, and the last epoch that went with it.
    rounds: BTreeMap<u64, (Duration, u64)>,
    /// By epoch: how far it was as a candidate, at most: who was elected and catches up goes on asking for votes.
    offered: BTreeMap<u64, LogPosition>,
    /// Since it lost its disk, until it has a copy again: what primaries had since.
    lost: Option<Vec<LogPosition>>,
}

/// What all have told.
#[derive(Debug)]
pub(super) struct Words {
    timing: Timing,
    /// How exactly times are known: hosts take turns, each for so long.
    tick: Duration,
    tellers: Vec<Teller>,
    /// By epoch and candidate: whose votes it was told to have, itself included. Disks may have been lost since.
    supporters: BTreeMap<(u64, usize), BTreeSet<usize>>,
    /// Likewise: the positions that each voter has told first.
    voted_at: BTreeMap<(u64, usize), BTreeMap<usize, LogPosition>>,
    /// The newest epoch of which somebody said that it was given up.
    given_up: u64,
    /// The mutant for `caught_up` needs a winner that is behind, and must not be caught for that alone.
    pub(super) expects_stale_votes: bool,
}

type Verdict = Result<(), Violation>;

impl Words {
    pub(super) fn new(timing: Timing, tick: Duration, drifts_ppm: &[i64]) -> Self {
        let tellers = drifts_ppm.iter().map(|drift_ppm| Teller {
            drift_ppm: *drift_ppm,
            ..Teller::default()
        });
        Self {
            timing,
            tick,
            tellers: tellers.collect(),
            supporters: BTreeMap::new(),
            voted_at: BTreeMap::new(),
            given_up: 0,
            expects_stale_votes: false,
        }
    }

    /// A member has lost its disk, and with it all that it could be held to.
    pub(super) fn forget(&mut self, member: usize) {
        let drift_ppm = self.tellers[member].drift_ppm;
        self.tellers[member] = Teller {
            drift_ppm,
            // What it promised binds others still.
            promises: std::mem::take(&mut self.tellers[member].promises),
            rounds: std::mem::take(&mut self.tellers[member].rounds),
            lost: Some(Vec::new()),
            ..Teller::default()
        };
    }

    /// A member has lost data, and still has its ballot.
    pub(super) fn lose_copy(&mut self, member: usize) {
        self.tellers[member].lost = Some(Vec::new());
    }

    /// Looks at what a member says.
    ///
    /// # Errors
    /// What must not be said.
    pub(super) fn hear(&mut self, word: &Word<'_>) -> Verdict {
        let (status, position) = (word.status(), word.position());
        let epoch = status.ballot.term;
        self.hear_heartbeat(word, epoch)?;
        let teller = &mut self.tellers[word.from];
        teller.epochs.entry(epoch).or_insert(word.at);
        if status.role == RoleName::Candidate {
            let furthest = teller.offered.entry(epoch).or_default();
            *furthest = (*furthest).max(position);
            self.hear_vote(word, epoch, word.from)?;
        } else if word.gives_vote {
            self.look_whether_behind(word, epoch)?;
            self.hear_vote(word, epoch, word.to)?;
        }
        Ok(())
    }

    fn hear_heartbeat(&mut self, word: &Word<'_>, epoch: u64) -> Verdict {
        let status = word.status();
        self.given_up = self.given_up.max(status.resignation.term);
        let durable = word.ballot.map_or(0, |ballot| ballot.epoch.0);
        if durable < epoch {
            return Err(wrong(
                word,
                "durable_before_said",
                &format!("tells of epoch {epoch}, its disk of {durable}"),
            ));
        }
        let rounds = &mut self.tellers[word.from].rounds;
        rounds
            .entry(word.heartbeat.round)
            .or_insert((word.at, epoch))
            .1 = epoch;
        if let Some(round) = status.promise {
            self.hear_promise(word, round, epoch)?;
        }
        match status.role {
            RoleName::Elected => self.look_for_majority(word, epoch)?,
            RoleName::Writer => {
                self.look_for_majority(word, epoch)?;
                self.look_whether_caught_up(word, epoch)?;
                let position = word.position();
                for teller in &mut self.tellers {
                    if let Some(had) = &mut teller.lost
                        && had.last() != Some(&position)
                    {
                        had.push(position);
                    }
                }
            }
            RoleName::Recovering | RoleName::Follower | RoleName::Candidate => {}
        }
        Ok(())
    }

    fn hear_promise(&mut self, word: &Word<'_>, round: u64, epoch: u64) -> Verdict {
        // A round of which not everything was sent: its receiver knows it, nobody else.
        let Some((since, of_round)) = self.tellers[word.to].rounds.get(&round).copied() else {
            return Ok(());
        };
        // A heartbeat names only its sender's epoch. The round shows to which one the promise was made.
        let epoch = epoch.min(of_round);
        let teller = &mut self.tellers[word.from];
        let promise = teller.promises.entry(epoch).or_insert(Promise {
            leader: word.to,
            since,
        });
        promise.since = promise.since.max(since);
        let higher = teller.epochs.range(epoch + 1..).map(|(_, at)| *at).min();
        if higher.is_some_and(|at| at + self.tick < since) {
            return Err(wrong(
                word,
                "lower_epoch_changes_nothing",
                &format!(
                    "promises n{} to heed epoch {epoch}, and has told of a higher one before",
                    word.to
                ),
            ));
        }
        Ok(())
    }

    /// A member gives its vote: a candidate to itself, or a voter to a candidate.
    fn hear_vote(&mut self, word: &Word<'_>, epoch: u64, candidate: usize) -> Verdict {
        let Heartbeat { from, to, .. } = *word.heartbeat;
        let given = if candidate == word.from { from } else { to };
        let is_durable = word.ballot.is_some_and(|ballot| {
            ballot.epoch.0 > epoch || (ballot.epoch.0 == epoch && ballot.vote == Vote::For(given))
        });
        if !is_durable {
            let what = format!(
                "votes for {given} in epoch {epoch}, its disk has {:?}",
                word.ballot
            );
            return Err(wrong(word, "durable_before_said", &what));
        }
        let teller = &mut self.tellers[word.from];
        let first = *teller.votes.entry(epoch).or_insert(candidate);
        if first != candidate {
            let what = format!("votes for n{first} and for n{candidate} in epoch {epoch}");
            return Err(wrong(word, "one_vote_per_epoch", &what));
        }
        let voters = self.voted_at.entry((epoch, candidate)).or_default();
        voters.entry(word.from).or_insert(word.position());
        let supporters = self.supporters.entry((epoch, candidate)).or_default();
        supporters.extend([word.from, candidate]);
        // A majority without this member was free of promises, so the lease is over: its late vote only helps to catch up.
        let is_decided = supporters.len() - 1 > self.tellers.len() / 2;
        self.look_for_copy(word)?;
        if is_decided {
            return Ok(());
        }
        self.look_for_promises(word, epoch)
    }

    fn look_whether_caught_up(&self, word: &Word<'_>, epoch: u64) -> Verdict {
        let Some(voters) = self.voted_at.get(&(epoch, word.from)) else {
            return Ok(());
        };
        let (own, newest) = (word.position(), voters.values().map(|at| at.epoch).max());
        // In its own epoch a primary has at least the opening entry more than it has inherited.
        let is_lacking = |theirs: &LogPosition| {
            Some(theirs.epoch) == newest
                && own.offset < theirs.offset + u64::from(own.epoch > theirs.epoch)
        };
        let covered = voters
            .iter()
            .filter(|(member, at)| **member != word.from && !is_lacking(at))
            .count();
        if covered < self.tellers.len() / 2 {
            return Err(wrong(
                word,
                "caught_up",
                &format!("leads at {own:?}, and its voters had {voters:?}"),
            ));
        }
        Ok(())
    }

    fn look_for_promises(&self, word: &Word<'_>, epoch: u64) -> Verdict {
        let teller = &self.tellers[word.from];
        let million = 1_000_000.0;
        let rate = 1.0 + teller.drift_ppm as f64 / million;
        let binds_for = self.timing.down_after.div_f64(rate);
        let binding = teller.promises.range(epoch.min(self.given_up + 1)..epoch);
        for (promised, Promise { leader, since }) in binding {
            // A millisecond is what timers are rounded to.
            let until = *since + binds_for;
            if *leader != word.from && word.at + self.tick + Duration::from_millis(1) < until {
                let what = format!(
                    "votes in epoch {epoch}, and had promised n{leader} at {:.3} s to heed epoch {promised}",
                    since.as_secs_f64()
                );
                return Err(wrong(word, "promise_kept", &what));
            }
        }
        Ok(())
    }

    fn look_for_copy(&mut self, word: &Word<'_>) -> Verdict {
        let teller = &mut self.tellers[word.from];
        let Some(had) = &teller.lost else {
            return Ok(());
        };
        if had.iter().any(|had| word.position() >= *had) {
            teller.lost = None;
            return Ok(());
        }
        Err(wrong(
            word,
            "lost_copy_does_not_vote",
            "votes, has lost its disk, and has not what any primary had since",
        ))
    }

    fn look_whether_behind(&self, word: &Word<'_>, epoch: u64) -> Verdict {
        let (own, theirs) = (word.position(), self.tellers[word.to].offered.get(&epoch));
        // A vote may be repeated when the voter follows the elected one already.
        let follows = own.epoch.0 >= epoch;
        // Heartbeats repeat a vote. By then the voter may have received entries of earlier epochs from the winner.
        let is_repeated = self.tellers[word.from].votes.contains_key(&epoch);
        if follows || is_repeated || self.expects_stale_votes {
            return Ok(());
        }
        if theirs.is_some_and(|theirs| *theirs < own) {
            let what = format!(
                "votes for n{} in epoch {epoch} with {theirs:?}, and has itself {own:?}",
                word.to
            );
            return Err(wrong(word, "vote_for_behind", &what));
        }
        Ok(())
    }

    fn look_for_majority(&self, word: &Word<'_>, epoch: u64) -> Verdict {
        let supporters = self.supporters.get(&(epoch, word.from));
        let votes = supporters.map_or(0, BTreeSet::len);
        if votes <= self.tellers.len() / 2 {
            let members = self.tellers.len();
            let what = format!("was elected in epoch {epoch} by {votes} of {members}");
            return Err(wrong(word, "majority_of_the_table", &what));
        }
        Ok(())
    }
}

fn wrong(word: &Word<'_>, check: &'static str, what: &str) -> Violation {
    let (at, from) = (word.at.as_secs_f64(), word.from);
    Violation::new(check, format!("at {at:.3} s n{from} {what}"))
}

#[cfg(test)]
mod tests;
