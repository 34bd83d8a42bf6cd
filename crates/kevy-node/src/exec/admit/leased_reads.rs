//! A primary or a scope's writer answers reads only under its lease, unless the connection has sent `READONLY`. At the start of a
//! [`Lapse`] the reads wait, and later they are refused.

use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::parse::command_table::{Found, Handler};
use crate::group::Group;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_member::{Lapse, is_read};
use kevy_proto::command::Kind;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, ErrorReply};
use std::time::Duration;

/// How often a read looks whether the lease is back.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(in crate::exec) const UNLEASED: ErrorReply = ErrorReply::text(
    "MASTERDOWN primary lost quorum, so its keys may be stale. Find the new primary, or send READONLY to read this copy",
);
/// Cluster clients look for another master when they get this code.
const UNLEASED_IN_CLUSTER: ErrorReply = ErrorReply::text(
    "CLUSTERDOWN primary lost quorum, so its keys may be stale. Find the new primary, or send READONLY to read this copy",
);

/// What a shard remembers of its lease for the sake of reads.
#[derive(Debug, Default)]
pub(in crate::exec) struct LeasedReads {
    lapse: Lapse,
    /// Clients may have connected to this member as the primary. That outlasts its role, until they are disconnected.
    has_clients_of_primary: bool,
}

impl Shard {
    /// Whether clients take this member for the writer of some keys, while another member may have replaced it.
    #[inline]
    pub(crate) fn lacks_lease(&self) -> bool {
        mutant!(self.env, UnleasedRead => return false);
        if let Some(scoping) = &self.scopes {
            return scoping.lacks_lease();
        }
        self.election.as_deref().is_some_and(|election| {
            let role = self.role();
            let is_primary = role.streams() && !role.is_replica();
            (is_primary || self.exec.leased_reads.has_clients_of_primary)
                && !election.lease().covers(self.env.now().monotonic)
                && !role.follows_redis()
        })
    }

    /// Whether this member must not call itself the master, unless the connection has sent `READONLY`.
    pub(in crate::exec) fn lacks_all_leases(&self) -> bool {
        let now = self.env.now().monotonic;
        self.lacks_lease()
            && (self.scopes.as_ref()).is_none_or(|scoping| scoping.lacks_all_leases(now))
    }

    /// Notes whether the lease holds. A member calls this whenever it has read the clock.
    pub(in crate::exec) fn review_lease(&mut self) {
        let (now, election) = (self.env.now().monotonic, self.election.as_deref());
        let leads = election.is_some_and(|election| election.lease().covers(now));
        if leads && !self.exec.leased_reads.has_clients_of_primary {
            // Only a member that has named itself as the primary disconnects its clients later.
            let view = self.shared.group.as_ref().map(Group::view);
            self.exec.leased_reads.has_clients_of_primary =
                view.is_some_and(|view| view.primary() == Some(view.own()));
        }
        let lacks_lease = self.lacks_lease();
        self.exec.leased_reads.lapse.note(lacks_lease, now);
    }

    /// Records that the clients were disconnected, so that those who come back see the member's new role.
    pub(crate) fn forget_clients_of_primary(&mut self) {
        self.exec.leased_reads.has_clients_of_primary = false;
    }

    /// The error for reads on a primary without scopes, once they no longer wait for its lease.
    pub(super) fn refusal_without_lease(&self) -> Option<ErrorReply> {
        (self.scopes.is_none() && self.lacks_lease() && !self.is_lapse_brief()).then_some(UNLEASED)
    }

    /// Whether reads still wait for the lease. In a hand-over they wait as long as writes do.
    fn is_lapse_brief(&self) -> bool {
        let lapse = self.exec.leased_reads.lapse;
        !lapse.wait_left(self.env.now().monotonic).is_zero() || self.clients.has_failover_pause()
    }

    /// Parks the session if its request is a read that may soon have the lease again. Returns whether it was parked.
    #[cold]
    pub(super) fn wait_for_lease(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let must_wait = self.is_lapse_brief() && self.request_lacks_lease(session, found, args);
        if must_wait {
            self.hold_for(session, RETRY_INTERVAL);
        }
        must_wait
    }

    /// Refuses a read that lacks the lease. A refused `EXEC` ends its transaction.
    #[cold]
    pub(super) fn admit_without_lease(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Result<(), ErrorReply> {
        if !self.request_lacks_lease(session, found, args) {
            return Ok(());
        }
        if found.handler.kind() == Kind::Exec {
            self.discard(session);
        }
        if matches!(session.peer.door, ConnectionKind::Shard(_)) {
            return Err(UNLEASED_IN_CLUSTER);
        }
        Err(UNLEASED)
    }

    fn request_lacks_lease(&self, session: &Session, found: Found, args: Args<'_>) -> bool {
        let lacks = |handler, args: Args<'_>| matches!(handler, Handler::Engine(command) if self.read_lacks_lease(command, args));
        match &session.queue {
            _ if session.client.readonly || session.is_sentinel => false,
            None => lacks(found.handler, args),
            // A command that is only queued reads nothing yet.
            Some(queue) => {
                found.handler.kind() == Kind::Exec
                    && queue.iter().any(|queued| {
                        lacks(
                            self.commands.found(queued.index).handler,
                            queued.request.args(),
                        )
                    })
            }
        }
    }

    /// Whether a command reads keys that this member believes it writes, without the lease for them.
    pub(in crate::exec) fn read_lacks_lease(&self, command: &Command, args: Args<'_>) -> bool {
        self.lacks_lease()
            && self.scopes.as_ref().map_or(is_read(command), |scoping| {
                let definitions = self.stores.shared_definitions();
                scoping.reads_unleased(definitions, command, args, self.env.now().monotonic)
            })
    }
}
