//! How a group, with or without scopes, adds or removes a member (decision 0023).
//!
//! The `peers` setting only proposes a member list. Quorums come from the list that the group has stored, which changes in two steps:
//!
//! 1. All members of the new list run with it and have caught up. Any member that sees or hears of this stores it as the
//!    *next* list, and from then on needs a majority of both lists.
//! 2. Once a majority of the old members has stored the next list, it becomes the new version, and spreads with every message.

use crate::membership::checksum_of;
use crate::{Member, Membership, Mutation};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::group::{ListStatus, MemberList};
use kevy_proto::lease::Quorum;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

/// One member's view of the agreed member list, and of any change in progress.
#[derive(Clone, Debug)]
pub struct Reconfiguration {
    membership: Membership,
    down_after: Duration,
    list: MemberList,
    is_durable: bool,
    /// The time by which every lease and candidacy under an earlier member list has ended. The next membership change must wait until
    /// then.
    settled_at: Instant,
    is_ready: bool,
    /// The member list that each member last reported, and when, by member index.
    heard: Vec<Option<(ListStatus, Instant)>>,
    mutation: Mutation,
}

/// How a member's `peers` setting relates to the group's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The setting names the members of the group.
    None,
    /// The changed `peers` setting takes effect once these members have restarted with it and caught up.
    Pending(Vec<NodeId>),
    /// These members have a `peers` setting that matches neither this member's nor the group's list.
    Conflict(Vec<NodeId>),
    /// The `peers` setting is refused, because it differs from the group's list in more than one member.
    Refused,
}

impl Reconfiguration {
    /// Starts with the member `list`, which does not count as durable yet. Without a list, the `peers` setting is used.
    pub fn new(
        membership: Membership,
        list: Option<MemberList>,
        down_after: Duration,
        now: Instant,
    ) -> Self {
        let first = MemberList {
            members: membership.configured().to_vec(),
            ..MemberList::default()
        };
        Self {
            heard: vec![None; membership.members().len()],
            membership,
            down_after,
            list: list.unwrap_or(first),
            is_durable: false,
            settled_at: now + down_after,
            is_ready: false,
            mutation: Mutation::None,
        }
    }

    /// Injects a deliberate bug, for tests.
    pub fn set_mutation(&mut self, mutation: Mutation) {
        self.mutation = mutation;
    }

    /// The current member list. The caller stores it whenever it changes, and then calls [`Reconfiguration::handle_stored`].
    pub fn list(&self) -> &MemberList {
        &self.list
    }

    /// The checksum of the ids in the current member list.
    pub fn checksum(&self) -> u32 {
        checksum_of(&self.list.members)
    }

    /// Whether `configured`, the checksum of the `peers` setting of the server `id`, proposes to add that server. A group of one may add
    /// several at once, so it cannot check the setting.
    pub fn is_added_by(&self, id: NodeId, configured: u32) -> bool {
        let mut members = self.list.members.clone();
        members.push(id);
        members.sort_unstable();
        members.len() == 2 || checksum_of(&members) == configured
    }

    /// The quorum of the current list. After [`Reconfiguration::hear`], apply it before handling the rest of that message.
    pub fn quorum(&self) -> Quorum {
        let (table, own) = (&self.membership, self.membership.own_index());
        let place = |id: &NodeId| table.index_of(id);
        mutant!(self.mutation, QuorumOfSetting
            => return Quorum::new(own, table.configured().iter().map(place)));
        let quorum = Quorum::new(own, self.list.members.iter().map(place));
        if self.list.next.is_empty() {
            return quorum;
        }
        quorum.and(self.list.next.iter().map(place))
    }

    /// The members in both the old and the new list. A majority of them intersects every majority of either list.
    pub fn staying(&self) -> impl Iterator<Item = NodeId> {
        let next = Some(&self.list.next[..]).filter(|next| !next.is_empty());
        let next = next.or(self.proposal());
        let members = self.list.members.iter().copied();
        members.filter(move |id| next.is_none_or(|next| next.contains(id)))
    }

    /// Whether the group has agreed to remove the member `id`.
    pub fn is_removed(&self, id: &NodeId) -> bool {
        let (list, configured) = (&self.list, self.membership.configured());
        !list.members.contains(id) && !list.next.contains(id) && !configured.contains(id)
    }

    /// The list in `peers`, if it is a safe change: it adds or removes one member, or adds any number to a group of one.
    fn proposal(&self) -> Option<&[NodeId]> {
        let (old, new) = (&self.list.members, self.membership.configured());
        let kept = old.iter().filter(|id| new.contains(id)).count();
        let changes = old.len() + new.len() - 2 * kept;
        let grows_from_one = old.len() == 1 && kept == 1 && changes > 0;
        (changes == 1 || grows_from_one).then_some(new)
    }

    /// If a membership change is pending, the time up to which this member must have caught up with the group before it is ready.
    pub fn catch_up_since(&self) -> Option<Instant> {
        self.proposal().map(|_| self.settled_at)
    }

    /// Sets whether this member is ready for the membership change: it has caught up, and no writer is about to be removed.
    pub fn set_ready(&mut self, is_ready: bool, now: Instant) {
        self.is_ready = is_ready && self.catch_up_since().is_some_and(|since| since <= now);
        self.advance(now);
    }

    /// Whether all remaining members have dropped `id` from `peers`. If it is the primary, it must hand over now.
    pub fn is_leaving(&self, id: &NodeId, now: Instant) -> bool {
        self.agreed_proposal(now)
            .is_some_and(|new| !new.contains(id))
    }

    /// The proposed list, if all of its members are up and run with it. The change then needs no further restart.
    pub fn agreed_proposal(&self, now: Instant) -> Option<&[NodeId]> {
        let agrees = |status: &ListStatus| self.agrees(status);
        self.proposal()
            .filter(|new| self.lacking(new, now, agrees).is_empty())
    }

    /// Whether this member is about to become a voter of a group that survives no failure until then.
    pub fn is_needed_as_voter(&self, now: Instant) -> bool {
        let voters = &self.list.members;
        voters.len() < 3
            && !voters.contains(&self.membership.own().id)
            && self.agreed_proposal(now).is_some()
    }

    /// This member's view of the member list, which is sent with each heartbeat.
    pub fn status(&self) -> ListStatus {
        let mut status = ListStatus::default();
        status.list.clone_from(&self.list);
        if !self.is_durable {
            status.list.next.clear();
        }
        status.configured = self.membership.checksum();
        status.is_ready = self.is_ready && self.is_durable;
        status
    }

    /// The group member that member `to` has left out of its `peers` setting, if any. Its address is sent to `to`, which has no other way
    /// to learn it after losing its data directory.
    pub fn missing_from(&self, to: usize) -> Option<&Member> {
        let configured = self.heard[to].as_ref()?.0.configured;
        let list = &self.list;
        let all = [&list.members, &list.next]
            .into_iter()
            .max_by_key(|ids| ids.len())?;
        if configured == checksum_of(all) {
            return None;
        }
        let missing = all.iter().find(|id| {
            let others: Vec<_> = all.iter().copied().filter(|member| member != *id).collect();
            checksum_of(&others) == configured
        })?;
        Some(&self.membership.members()[self.membership.index_of(missing)?])
    }

    /// Handles the member list sent by the member at index `from`. Returns false if it contradicts ours: drop the message then.
    pub fn hear(&mut self, from: usize, status: &ListStatus, now: Instant) -> bool {
        let theirs = &status.list;
        self.heard[from] = Some((status.clone(), now));
        if theirs.version > self.list.version {
            self.adopt(theirs.clone(), now);
        } else if theirs.version == self.list.version {
            let is_new = !theirs.next.is_empty() && theirs.next != self.list.next;
            if theirs.members != self.list.members || (is_new && !self.list.next.is_empty()) {
                return false;
            }
            if is_new {
                self.prepare(theirs.next.clone());
            }
        }
        self.advance(now);
        true
    }

    /// Records that the member `list` has reached the disk.
    pub fn handle_stored(&mut self, list: &MemberList, now: Instant) {
        self.is_durable = *list == self.list;
        self.advance(now);
    }

    fn prepare(&mut self, next: Vec<NodeId>) {
        (self.list.next, self.is_durable) = (next, false);
    }

    fn adopt(&mut self, list: MemberList, now: Instant) {
        (self.list, self.is_durable, self.is_ready) = (list, false, false);
        self.settled_at = now + self.down_after;
    }

    fn advance(&mut self, now: Instant) {
        if !self.is_durable {
            return;
        }
        if self.list.next.is_empty() {
            let is_due = |new: &&[NodeId]| self.is_ready && self.awaited(new, now).is_empty();
            if let Some(new) = self.proposal().filter(is_due) {
                self.prepare(new.to_vec());
            }
            return;
        }
        // The next list takes effect once a majority of the old members has stored it.
        let old = &self.list.members;
        let stored = old.len()
            - self
                .lacking(old, now, |status| status.list == self.list)
                .len();
        let has_majority = stored > old.len() / 2;
        mutant!(self.mutation, ChangeWithoutMajority, has_majority = true);
        if has_majority && let Some(version) = self.list.version.checked_add(1) {
            let mut list = MemberList::default();
            (list.version, list.members) = (version, self.list.next.clone());
            self.adopt(list, now);
        }
    }

    fn agrees(&self, status: &ListStatus) -> bool {
        status.list.version == self.list.version && status.configured == self.membership.checksum()
    }

    fn awaited(&self, new: &[NodeId], now: Instant) -> Vec<NodeId> {
        self.lacking(new, now, |status| self.agrees(status) && status.is_ready)
    }

    /// The member list that member `id` last reported, if that was recent.
    fn said(&self, id: &NodeId, now: Instant) -> Option<&ListStatus> {
        let (status, at) = self.heard[self.membership.index_of(id)?].as_ref()?;
        (now < *at + self.down_after / 2).then_some(status)
    }

    /// The other members among `ids` that have no recent status that satisfies `is_wanted`.
    fn lacking(
        &self,
        ids: &[NodeId],
        now: Instant,
        is_wanted: impl Fn(&ListStatus) -> bool,
    ) -> Vec<NodeId> {
        let others = ids.iter().filter(|id| **id != self.membership.own().id);
        let lacking = others.filter(|id| !self.said(id, now).is_some_and(&is_wanted));
        lacking.copied().collect()
    }

    /// How this member's `peers` setting relates to the group's member list.
    pub fn change(&self, now: Instant) -> Change {
        let (list, configured) = (&self.list, self.membership.configured());
        if !list.next.is_empty() {
            return Change::Pending(
                self.lacking(&list.members, now, |status| status.list == *list),
            );
        }
        let Some(new) = self.proposal() else {
            return match (list.members == configured, self.is_durable) {
                (true, true) => Change::None,
                (true, false) => Change::Pending(vec![self.membership.own().id]),
                (false, _) => Change::Refused,
            };
        };
        let known = [self.checksum(), self.membership.checksum()];
        let is_third = |status: &ListStatus| !known.contains(&status.configured);
        let others = new.iter().copied();
        let others: Vec<_> = others
            .filter(|id| self.said(id, now).is_some_and(is_third))
            .collect();
        if !others.is_empty() {
            return Change::Conflict(others);
        }
        let mut awaited = self.awaited(new, now);
        awaited.extend((!self.is_ready).then_some(self.membership.own().id));
        awaited.sort_unstable();
        Change::Pending(awaited)
    }
}
