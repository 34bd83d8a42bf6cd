//! With scopes, shard 0 passes published messages and function libraries on to the other servers, over a forwarding link of its own.

use super::Shard;
use crate::scopes::{Link, Scoping};
use kevy_proto::ids::ConnectionId;
use kevy_replicate::PUBLICATION_BYTES;

/// The connection id under which this node forwards its own messages to other members. No client has it.
const NOBODY: ConnectionId = ConnectionId(0);

impl Shard {
    /// Sends published messages to the other members, just before replication takes them.
    pub(super) fn send_publications_to_members(&mut self) {
        if self.clients.own_relayed().next().is_none() {
            return;
        }
        let (members, mut has_dropped) = (self.other_servers(), false);
        let (clients, env) = (&self.clients, &mut self.env);
        for member in members {
            let send = |link: &mut Link| {
                for one in clients.own_relayed() {
                    let sharded = if one.sharded { b"1" } else { b"0" };
                    if link.unsent_bytes() < PUBLICATION_BYTES {
                        link.send(
                            &[b"SCOPE", b"PUBLISH", &one.channel, &one.message, sharded],
                            None,
                        );
                    } else {
                        has_dropped = true;
                    }
                }
            };
            if let Some(links) = self.scopes.as_deref_mut().map(Scoping::forwarding_mut) {
                links.send(env, (NOBODY, member), send);
            }
        }
        let warning =
            "Dropping published messages for another member, which does not take them fast enough";
        if has_dropped && self.env.logs_refusal(&warning) {
            tracing::warn!("{warning}");
        }
    }

    /// Sends the libraries to the other members after a change, and in the cron. A new link gets
    /// all libraries, so a member that was down catches up.
    pub(super) fn send_libraries_to_members(&mut self) {
        let Some(definitions) = self.stores.feeds().map(|feeds| feeds.definitions()) else {
            return;
        };
        let Some(stored) = definitions.stored_library_times() else {
            return;
        };
        self.scripts.restore_change_times(stored);
        definitions.apply_collected();
        if let Some(control) = self.scopes.as_deref_mut().and_then(Scoping::control_mut) {
            let version = self.scripts.library_change_count();
            (control.member()).set_libraries(version, || self.scripts.library_changes());
        }
        if !self.scripts.has_library_changes() && definitions.version() == 0 {
            return;
        }
        let (members, now) = (self.other_servers(), self.env.now().monotonic);
        if let Some(links) = self.scopes.as_deref_mut().map(Scoping::forwarding_mut) {
            for member in members {
                let send = |link: &mut Link| link.share_libraries(&self.scripts, definitions, now);
                links.send(&mut self.env, (NOBODY, member), send);
            }
        }
    }

    /// The indexes of the other members that are up and have a client port.
    fn other_servers(&self) -> Vec<usize> {
        let Some((group, router)) = self.shared.group.as_ref().zip(self.env.router()) else {
            return Vec::new();
        };
        // A link that does not name the group is a client's, and may not pass anything on.
        if self.env.identity().is_none() {
            return Vec::new();
        }
        let (view, others) = (group.view(), router.membership().others());
        others
            .filter(|at| view.members()[*at].is_up && !view.members()[*at].is_embedded)
            .collect()
    }
}
