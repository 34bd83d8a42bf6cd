//! The elected writer's state: changes of its in-sync set, and the hand-over to a successor.
//!
//! A write must wait for all members of every in-sync set that a later election winner might consider the newest. So the writer waits for
//! a follower before proposing to add it, and keeps waiting for a removed follower until a majority has stored the removal.

use super::domain::Role;
use super::{Domain, Duty, Peers};
use alloc::vec::Vec;
use kevy_proto::domain::{
    Ballot, InSync, Placement, Position, Regions, Resignation, RoleName, Successor,
};
use kevy_proto::election::NodeId;
use kevy_proto::mutant;

#[derive(Clone, Debug, Hash)]
pub(super) struct Writer {
    /// The followers in the last in-sync set that a majority has stored, if any.
    established: Option<Vec<NodeId>>,
    /// A newer in-sync set that a majority has not stored yet.
    proposed: Option<InSync>,
}

impl Writer {
    pub(super) fn is_established(&self) -> bool {
        self.established.is_some()
    }
}

impl Domain {
    /// Ends an election winner's catch-up. The caller must next log the first entry of the new term.
    ///
    /// # Panics
    /// Unless the duty is [`Duty::Ready`].
    pub fn begin_opening(&mut self) {
        assert_eq!(
            self.duty(),
            Duty::Ready,
            "a winner opens only with the best copy"
        );
        self.role = Role::Opening;
    }

    /// Makes this member the writer, after the host has logged `start`, the first record of the term. With scopes, that
    /// record must be durable, and `followers` lists members that have every acknowledged write, with their positions.
    ///
    /// # Panics
    /// Unless the duty is [`Duty::Open`].
    pub fn open(
        &mut self,
        peers: &Peers,
        start: Position,
        followers: Vec<(NodeId, Position)>,
        placement: Placement,
    ) {
        assert_eq!((self.duty(), start.term), (Duty::Open, self.term()));
        debug_assert!(
            followers.iter().all(|(id, _)| *id != peers.own_id()),
            "a writer does not wait for itself"
        );
        self.ballot.is_trusted = true;
        let established = (!peers.has_in_sync_sets()).then(Vec::new);
        self.role = Role::Writer(Writer {
            established,
            proposed: None,
        });
        if peers.has_in_sync_sets() {
            let (writer, shape) = (peers.own_id(), self.shape());
            self.propose_set(InSync {
                start,
                version: 0,
                writer,
                followers,
                end: start,
                shape,
                placement,
            });
        }
    }

    fn writer(&self) -> Option<&Writer> {
        let (Role::Writer(writer) | Role::HandingOver(writer, _)) = &self.role else {
            return None;
        };
        Some(writer)
    }

    /// Whether this member is the writer, and a majority has stored its last in-sync set.
    pub fn may_propose(&self) -> bool {
        self.writer()
            .is_some_and(|writer| writer.proposed.is_none())
    }

    /// Proposes a new in-sync set. Each follower must have every acknowledged write, and writes must already be waiting for it.
    ///
    /// # Panics
    /// Unless it [may propose](Domain::may_propose), and `end` lies in its term.
    pub fn propose(&mut self, followers: Vec<(NodeId, Position)>, end: Position) {
        assert!(self.may_propose(), "one set is proposed at a time");
        assert_eq!(end.term, self.term(), "a set ends in its writer's term");
        let last = self.in_sync().expect("a writer has a set").clone();
        self.propose_set(InSync {
            version: last.version.saturating_add(1),
            followers,
            end,
            ..last
        });
    }

    fn propose_set(&mut self, set: InSync) {
        self.ballot.in_sync = Regions::uniform(self.local.copies.stem(), Some(set.clone()));
        if let Role::Writer(writer) | Role::HandingOver(writer, _) = &mut self.role {
            writer.proposed = Some(set);
        }
    }

    /// Whether writes must wait for member `id`, because it is in the current or the proposed in-sync set.
    pub fn awaits(&self, id: &NodeId) -> bool {
        self.writer().is_some_and(|writer| {
            let proposed = writer
                .proposed
                .iter()
                .flat_map(|set| &set.followers)
                .map(|(member, _)| member);
            writer
                .established
                .iter()
                .flatten()
                .chain(proposed)
                .any(|member| member == id)
        })
    }

    pub(super) fn establish(&mut self, peers: &Peers) {
        let Some(set) = self.writer().and_then(|writer| writer.proposed.as_ref()) else {
            return;
        };
        // The proposed set takes effect once a majority has stored it in this term. Voters report their stored set, so every later
        // election winner then learns of it.
        let has_stored = |ballot: &Ballot| {
            ballot.term == self.term()
                && ballot.in_sync.only().and_then(Option::as_ref) == Some(set)
        };
        // Count only recent heartbeats. The sender of an old one may since have lost its disk, and with it the stored in-sync set.
        let is_recent = |index: &usize| {
            self.heard_after(*index)
                .is_some_and(|at| peers.now < at + peers.timing().lease)
        };
        let others = peers.others().filter(is_recent).filter(|index| {
            self.status_of(peers, *index)
                .is_some_and(|status| has_stored(&status.ballot))
        });
        let is_stored = self.durable().is_some_and(has_stored) && peers.quorum().is_met(others);
        mutant!(peers, UnstoredInSyncSet, is_stored = true);
        if is_stored && let Role::Writer(writer) | Role::HandingOver(writer, _) = &mut self.role {
            writer.established = writer
                .proposed
                .take()
                .map(|set| set.followers.iter().map(|(id, _)| *id).collect());
        }
    }

    /// Begins a hand-over: the caller must stop writes and wait until the successor has them all. Returns false unless this is the writer.
    pub fn begin_handover(&mut self, successor: Successor) -> bool {
        if let (RoleName::Writer, Role::Writer(writer)) = (self.role(), &self.role) {
            self.role = Role::HandingOver(writer.clone(), successor);
            return true;
        }
        false
    }

    /// The target of the hand-over that is under way.
    pub fn handover(&self) -> Option<Successor> {
        if let Role::HandingOver(_, successor) = self.role {
            Some(successor)
        } else {
            None
        }
    }

    /// Aborts the hand-over, which has not been announced to anybody yet.
    pub fn abort_handover(&mut self) {
        if let Role::HandingOver(writer, _) = &self.role {
            self.role = Role::Writer(writer.clone());
        }
    }

    /// Resigns in favour of the successor, which has all writes and is elected next. If it fails,
    /// an ordinary election follows.
    ///
    /// # Panics
    /// Unless a hand-over is under way.
    pub fn finish_handover(&mut self) {
        assert!(self.handover().is_some(), "a hand-over was begun");
        self.resign_in_favour_of(self.handover());
    }

    /// Gives up the term, if this member has won it.
    pub fn resign(&mut self) {
        if self.leads() {
            self.resign_in_favour_of(None);
        }
    }

    /// Gives up `term`, which this member won before its restart, so that the others need not wait until their promises have run out.
    /// The caller must have proof of that victory. A vote for itself is none, because another candidate may have won and may still lead.
    ///
    /// # Panics
    /// If this member leads a term.
    pub fn resign_after_restart(&mut self, term: u64) {
        assert!(!self.leads(), "a restarted member leads no term");
        let successor = None;
        self.resignation = self.resignation.max(Resignation { term, successor });
    }

    /// Gives up the term. The resignation need not be stored, because a restarted member never resumes leading an old term.
    pub(super) fn resign_in_favour_of(&mut self, successor: Option<Successor>) {
        assert!(
            self.leads(),
            "only a winner releases the promises of its term"
        );
        self.resignation = Resignation {
            term: self.term(),
            successor,
        };
        self.role = Role::FOLLOWER;
        self.lease.reset();
    }
}
