//! A member's configuration, and the parts that its writer and follower sides share.

use crate::Policy;
use crate::compat::links::Links;
use crate::compat::storage::Storage;
use crate::rounds::{Barriers, Flushes};
use crate::{Action, Feeds, Identity, LinkId, Notice, Router};
use kevy_proto::election::NodeId;
use kevy_proto::group::GroupId;
use kevy_proto::log::checksum;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_scope::moving::CHUNK_BYTES;
use kevy_scope::{Mutation, Ownership, ScopeIndex, Timing};
use std::collections::VecDeque;
use std::sync::Arc;

/// How many bytes of records a follower applies in one step. A piece of a large value also ends the step.
pub(crate) const RECORDS_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) router: Arc<Router>,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) ownership: Ownership,
    /// None in a host that was written before groups had ids.
    pub(crate) identity: Option<Identity>,
    pub(crate) links: Links,
    pub(crate) storage: Storage,
    pub(crate) barriers: Barriers,
    pub(crate) flushes: Flushes,
    pub(crate) actions: VecDeque<Action>,
    pub(crate) policy: Policy,
    pub(crate) has_disk: bool,
    pub(crate) rng: Rng,
    /// The last reading of the clock.
    pub(crate) now: Instant,
}

impl Context {
    pub(crate) fn timing(&self) -> Timing {
        self.ownership.config().timing
    }

    pub(crate) fn own(&self) -> NodeId {
        self.ownership.config().own
    }

    pub(crate) fn member(&self, index: usize) -> NodeId {
        self.ownership.config().members[index]
    }

    pub(crate) fn prefix(&self, scope: ScopeIndex) -> &str {
        self.router.table().scope(scope).prefix.as_str()
    }

    /// Members that exchange a scope must agree on its keys, and on their group or else on who the members are.
    fn tables_checksum(&self, prefixes: u32, group: Option<GroupId>) -> u32 {
        let members = self.router.membership().checksum();
        prefixes ^ group.map_or(members, |id| checksum(id.as_bytes()))
    }

    /// Tells the scopes whose support counts.
    pub(crate) fn apply_quorum(&mut self) {
        if let Some(identity) = &self.identity {
            self.ownership.set_quorum(identity.quorum(), self.now);
        }
    }

    /// That checksum, for a subscription at a member that divides the keys by `prefixes`.
    pub(crate) fn tables_for(&self, member: usize, prefixes: u32) -> u32 {
        self.tables_checksum(
            prefixes,
            self.identity.as_ref().and_then(|of| of.group_for(member)),
        )
    }

    /// Whether a member that subscribes has sent the right one.
    pub(crate) fn accepts_tables(&self, member: usize, prefixes: u32, tables: u32) -> bool {
        let identity = self.identity.as_ref();
        tables == self.tables_checksum(prefixes, identity.and_then(Identity::group))
            || (tables == self.tables_checksum(prefixes, None)
                && !identity.is_some_and(|of| of.is_known_to(member)))
    }

    /// Whether flow control allows another frame of entries. What is under way must stay well within the backlog.
    pub(crate) fn has_window(&self, link: LinkId) -> bool {
        self.links
            .has_window(link, self.policy.backlog_bytes / 4 + 1)
    }

    /// About how many bytes of entries a frame has.
    pub(crate) fn frame_bytes(&self) -> usize {
        CHUNK_BYTES.min(self.policy.backlog_bytes / 16 + 1)
    }

    /// The same for a frame of records, which a follower applies in one step.
    pub(crate) fn records_bytes(&self) -> usize {
        self.frame_bytes().min(RECORDS_BYTES)
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.actions.push_back(Action::Notice(notice));
    }

    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.ownership.config().mutation == mutation
    }
}
