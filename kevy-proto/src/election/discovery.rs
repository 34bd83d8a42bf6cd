//! Keeps the latest announcement of each member, in groups with or without scopes.

use super::Announcement;
use crate::replication::Epoch;
use crate::time::Instant;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

/// For how long a follower repeats a request for a failover, since any heartbeat may be lost.
const REQUEST_FOR: Duration = Duration::from_secs(1);

/// The client addresses and other details that this member sends with heartbeats, and the latest from each other member.
#[derive(Debug)]
pub struct Discovery {
    own: Announcement,
    heard: Vec<Option<Announcement>>,
    changes: u64,
    request_ends: Instant,
}

impl Discovery {
    /// Creates the state for a group of `members` members, none of which is heard yet.
    pub fn new(own: Announcement, members: usize) -> Self {
        Self {
            own,
            heard: vec![None; members],
            changes: 0,
            request_ends: Instant::default(),
        }
    }

    /// Returns the announcement to send with a heartbeat at `now`, after dropping an expired failover request.
    pub fn announcement(&mut self, now: Instant) -> &Announcement {
        self.own.failover.take_if(|_| self.request_ends <= now);
        &self.own
    }

    /// This member's announcement, for the caller to update. The next heartbeats carry the change.
    pub fn own_mut(&mut self) -> &mut Announcement {
        &mut self.own
    }

    /// Asks the primary of `epoch` to hand over. Returns false if that request is already pending.
    pub fn request_failover(&mut self, epoch: Epoch, now: Instant) -> bool {
        let is_new = self.announcement(now).failover != Some(epoch);
        if is_new {
            (self.own.failover, self.request_ends) = (Some(epoch), now + REQUEST_FOR);
        }
        is_new
    }

    /// Stores a member's announcement. If it requests a failover, returns the epoch whose primary should hand over.
    pub fn hear(&mut self, from: usize, mut announcement: Announcement) -> Option<Epoch> {
        let request = announcement.failover.take();
        (announcement.hello, announcement.list) = (None, None);
        if self.heard[from].as_ref() != Some(&announcement) {
            self.heard[from] = Some(announcement);
            self.changes += 1;
        }
        request
    }

    /// The last announcement of each member, by member index.
    pub fn heard(&self) -> &[Option<Announcement>] {
        &self.heard
    }

    /// Whether the latest announcement of the member at this index reported a failing disk or a stuck shard.
    pub fn is_unhealthy(&self, member: usize) -> bool {
        self.heard[member]
            .as_ref()
            .is_some_and(|announcement| announcement.is_sick)
    }

    /// The number of times that another member's announcement has changed.
    pub fn changes(&self) -> u64 {
        self.changes
    }
}
