//! Watches what each member has synced, and checks the commit points against that.

use crate::checks::Violation;
use crate::turmoil_host::SimulatedDisk;
use kevy_elect::Event;
use kevy_node::events::NodeEvent;
use std::cell::RefCell;
use std::time::Duration;

/// A member removes its history within this time after its disk was full.
const TRIMMED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::cluster) struct Commits(RefCell<Vec<Member>>);

struct Member {
    disk: SimulatedDisk,
    /// The epoch that it has won last.
    won: u64,
    /// The epoch and the offset of the best entry that it has ever synced.
    synced: (u64, u64),
    /// A full sync or a full disk may have taken the entries up to this offset from its history. It is `None` until a sync has ended.
    replaced_up_to: Option<u64>,
}

impl Commits {
    pub(in crate::cluster) fn add_member(&self, disk: &SimulatedDisk) {
        self.0.borrow_mut().push(Member {
            disk: disk.clone(),
            won: 0,
            synced: (0, 0),
            replaced_up_to: None,
        });
    }

    pub(in crate::cluster) fn see_event(
        &self,
        member: usize,
        event: NodeEvent<'_>,
    ) -> Result<(), Violation> {
        let all = &mut *self.0.borrow_mut();
        let own = &mut all[member];
        if let NodeEvent::Election(Event::Won(epoch)) = event {
            own.won = epoch;
        } else if let NodeEvent::Hidden = event {
            own.replaced_up_to = None;
        } else if let NodeEvent::Durable(epoch, offset) = event {
            own.synced = own.synced.max((epoch, offset));
            own.replaced_up_to
                .take_if(|_| own.disk.was_full_within(TRIMMED_WITHIN));
            own.replaced_up_to.get_or_insert(own.synced.1.max(offset));
        } else if let NodeEvent::Committed(offset) = event {
            // Only an entry of the primary's own epoch makes a member outrank every copy that lacks the committed ones.
            let entry = (own.won, offset);
            if all.iter().filter(|it| it.synced >= entry).count() <= all.len() / 2 {
                let synced: Vec<_> = all.iter().map(|it| it.synced).collect();
                let what =
                    format!("n{member} commits {entry:?}, and the members have synced {synced:?}");
                return Err(Violation::new("commit_needs_majority", what));
            }
        }
        Ok(())
    }

    /// Whether the history of `member` has a reason to lack the entry at `offset`.
    pub(super) fn may_lack(&self, member: usize, offset: u64) -> bool {
        (self.0.borrow()[member].replaced_up_to).is_none_or(|last| offset <= last)
    }
}
