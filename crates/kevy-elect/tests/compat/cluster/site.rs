//! One simulated member: its election, disk and data.

use super::{Cluster, index_of};
use kevy_elect::{Effect, Election, Missing, Report};
use kevy_proto::election::{Ballot, Positions, ShardPosition};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) epoch: Epoch,
    pub(crate) value: u32,
}

/// One member's data for one shard.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Shard {
    /// The epoch of the primary whose history these entries belong to.
    pub(crate) branch: Epoch,
    pub(crate) entries: Vec<Entry>,
}

/// One simulated member.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub(crate) struct Site {
    /// The member's clock.
    pub(crate) now: Instant,
    /// `None` while the member is down.
    pub(crate) election: Option<Election>,
    pub(crate) runs: u64,
    pub(crate) disk: Option<Ballot>,
    /// The epoch and vote that are being written to disk.
    pub(crate) persisting: Option<Ballot>,
    pub(crate) shards: Vec<Shard>,
    /// The primary that the member follows, and its epoch.
    pub(crate) following: Option<(usize, Epoch)>,
    /// The epoch in which this member is the primary, if it is.
    pub(crate) branch: Option<Epoch>,
    /// The offset acknowledged to this primary, by shard and replica.
    pub(crate) acks: BTreeMap<(u16, usize), u64>,
    /// The log entries that this member must fetch after winning an election.
    pub(crate) fetching: Option<Vec<Missing>>,
    /// Writes are paused for a hand-over.
    pub(crate) quiesced: bool,
    /// Counts of the member's events.
    pub(crate) marks: Marks,
}

/// Counts of a member's events. They are ignored when states are compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks(pub(crate) BTreeMap<&'static str, u64>);

impl std::hash::Hash for Marks {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

impl PartialEq for Marks {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Marks {}

impl Shard {
    pub(crate) fn position(&self) -> ShardPosition {
        ShardPosition {
            epoch: self.branch,
            offset: self.entries.len() as u64,
        }
    }

    /// Copies up to `count` entries from the primary's `source`, dropping any that the primary lacks. Returns the offset reached.
    pub(super) fn follow(&mut self, source: &Self, epoch: Epoch, count: usize) -> u64 {
        let pairs = self.entries.iter().zip(&source.entries);
        let common = pairs.take_while(|(one, other)| one == other).count();
        if common < self.entries.len()
            || self.branch != epoch && count < source.entries.len() - common
        {
            // A snapshot replaces the entries in one step, so the old ones stay until the new ones
            // are complete.
            self.entries.clone_from(&source.entries);
        } else {
            let more = source.entries.iter().skip(common).take(count);
            self.entries.extend(more);
        }
        self.branch = epoch;
        self.entries.len() as u64
    }
}

impl Site {
    pub(super) fn new(shards: u16, now: Instant) -> Self {
        Self {
            now,
            election: None,
            runs: 0,
            disk: None,
            persisting: None,
            shards: vec![Shard::default(); usize::from(shards)],
            following: None,
            branch: None,
            acks: BTreeMap::new(),
            fetching: None,
            quiesced: false,
            marks: Marks::default(),
        }
    }

    pub(super) fn crash(&mut self) {
        self.election = None;
        self.persisting = None;
        self.following = None;
        self.branch = None;
        self.acks.clear();
        self.fetching = None;
        self.quiesced = false;
    }

    pub(crate) fn positions(&self) -> Positions {
        let shards = self.shards.iter().map(Shard::position);
        Positions::new(shards.collect()).expect("some shards")
    }

    /// The epoch in which the member accepts writes.
    pub(super) fn writes_in(&self) -> Option<Epoch> {
        let election = self.election.as_ref()?;
        let primary = matches!(election.role(), kevy_elect::Role::Primary(_));
        self.branch.filter(|_| primary)
    }

    fn mark(&mut self, what: &'static str) {
        *self.marks.0.entry(what).or_default() += 1;
    }
}

impl Cluster {
    /// Carries out all pending effects of a member's election.
    pub(super) fn drain(&mut self, index: usize) {
        while let Some(effect) = self.next_effect(index) {
            self.carry_out(index, effect);
        }
    }

    fn next_effect(&mut self, index: usize) -> Option<Effect> {
        self.sites[index].election.as_mut()?.poll_effect()
    }

    fn carry_out(&mut self, index: usize, effect: Effect) {
        let site = &mut self.sites[index];
        match effect {
            Effect::Persist(ballot) => {
                site.persisting = Some(ballot);
                let follows = site.following;
                site.following = follows.filter(|(_, epoch)| *epoch >= ballot.epoch);
            }
            Effect::BecameCandidate { .. } => site.mark("stood"),
            Effect::Won { epoch, missing } => {
                site.mark("won");
                if !missing.is_empty() {
                    site.mark("won with something missing");
                }
                site.fetching = Some(missing);
                self.note_winner(index, epoch);
            }
            Effect::CatchUp { missing, .. } => {
                site.mark("fetch changed");
                site.fetching = Some(missing);
            }
            Effect::OpenWrites { epoch } => {
                site.mark("opened");
                site.fetching = None;
                self.note_opening(index, epoch);
                self.begin_branch(index, epoch);
            }
            Effect::StepDown { .. } => {
                site.mark("stepped down");
                site.branch = None;
                site.fetching = None;
                site.acks.clear();
            }
            Effect::Follow { primary, epoch } => {
                site.following = Some((index_of(primary), epoch));
            }
            Effect::Fence { .. } => site.mark("fenced"),
            Effect::Unfence { .. } => site.mark("unfenced"),
            Effect::HandoverEnded { done, .. } => {
                site.quiesced = false;
                site.mark(if done {
                    "handed over"
                } else {
                    "handover failed"
                });
            }
            Effect::LostPrimary { .. } => site.mark("lost primary"),
            Effect::Down(_) | Effect::Up(_) => {}
            Effect::Report(report) => site.mark(mark_of(&report)),
        }
    }

    fn begin_branch(&mut self, index: usize, epoch: Epoch) {
        let site = &mut self.sites[index];
        site.branch = Some(epoch);
        site.acks.clear();
        site.following = None;
        for shard in &mut site.shards {
            shard.branch = epoch;
        }
        self.inform(index);
    }
}

fn mark_of(report: &Report) -> &'static str {
    match report {
        Report::BallotLost => "ballot lost",
        Report::BallotLearned { .. } => "ballot learned",
        Report::CopyWhole { .. } => "copy whole",
        Report::VoteRefused { reason, .. } => match reason {
            kevy_proto::election::Refusal::Stale => "refused as stale",
            kevy_proto::election::Refusal::Behind => "refused as behind",
            kevy_proto::election::Refusal::Voted => "refused as voted",
            kevy_proto::election::Refusal::HasPrimary => "refused as bound",
            kevy_proto::election::Refusal::Starting => "refused as starting",
            kevy_proto::election::Refusal::Blank => "refused as blank",
        },
        Report::Voted { .. } => "voted",
        Report::CandidacyFailed { .. } => "candidacy failed",
        Report::OpenedWithout { .. } => "opened without",
        Report::GaveUp { .. } => "gave up",
        Report::NotCaughtUp { .. } => "not caught up",
        Report::ShardsMismatch { .. } => "shards mismatch",
        Report::OtherTable { .. } => "other table",
        Report::Stranger { .. } => "stranger",
        Report::TwoPrimaries { .. } => "two primaries",
    }
}
