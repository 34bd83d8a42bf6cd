//! What the members of a group have announced, whether they elect a primary or have scopes.

use super::Announcement;
use crate::replication::Epoch;
use crate::time::Instant;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

/// For how long a follower repeats a request for a failover, since any heartbeat may be lost.
const REQUEST_FOR: Duration = Duration::from_secs(1);

/// This member's announcement, and the last of each other member.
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

    /// What goes with a heartbeat at `now`.
    pub fn announcement(&mut self, now: Instant) -> &Announcement {
        self.own.failover.take_if(|_| self.request_ends <= now);
        &self.own
    }

    /// Asks the primary of `epoch` to hand over. False if that is being asked already.
    pub fn request_failover(&mut self, epoch: Epoch, now: Instant) -> bool {
        let is_new = self.announcement(now).failover != Some(epoch);
        if is_new {
            (self.own.failover, self.request_ends) = (Some(epoch), now + REQUEST_FOR);
        }
        is_new
    }

    /// Takes a member's announcement. Returns the epoch whose primary it asks to hand over.
    pub fn hear(&mut self, from: usize, mut announcement: Announcement) -> Option<Epoch> {
        let request = announcement.failover.take();
        (announcement.hello, announcement.list) = (None, None);
        if self.heard[from].as_ref() != Some(&announcement) {
            self.heard[from] = Some(announcement);
            self.changes += 1;
        }
        request
    }

    /// The last announcement of each member, in the order of the table.
    pub fn heard(&self) -> &[Option<Announcement>] {
        &self.heard
    }

    /// Whether the member at this place has last said that its disk is sick.
    pub fn is_unhealthy(&self, member: usize) -> bool {
        self.heard[member]
            .as_ref()
            .is_some_and(|announcement| announcement.is_sick)
    }

    /// How often the announcements of other members have changed.
    pub fn changes(&self) -> u64 {
        self.changes
    }
}
