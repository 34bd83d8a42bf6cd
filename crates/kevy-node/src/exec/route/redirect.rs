//! `MOVED` redirections on per-shard ports. They point to the shard that owns the key, on the primary.

use super::forward::{may_write, push_keys};
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::{Found, Handler};
use crate::exec::run::keys::Call;
use crate::group::GroupView;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::slot::slot_of;
use std::sync::Arc;

const CLUSTER_DOWN: ErrorReply = ErrorReply::text("CLUSTERDOWN The cluster is down");

/// Which commands with keys a follower runs itself.
#[derive(Clone, Copy)]
enum LocalCommands {
    Nothing,
    Reads,
    ReadsAndScripts,
}

impl Shard {
    /// The replication group to present to cluster clients, if they can get all keys from its primary. With `None`,
    /// this server presents itself as the whole cluster.
    pub(in crate::exec) fn cluster_view(&self) -> Option<Arc<GroupView>> {
        let view = self.shared.group.as_ref()?.view();
        view.master().is_in_cluster.then_some(view)
    }

    /// Whether clients route by the slots of a master with another number of shards. Every port then serves every slot.
    #[cold]
    pub(super) fn has_other_slots_than_master(&self) -> bool {
        self.cluster_view()
            .is_some_and(|view| view.master().map != view.own().map)
    }

    /// Whether the session's port acts as a separate Redis Cluster node (`[cluster] node_local`).
    #[inline]
    pub(in crate::exec) fn is_node_local(&self, session: &Session) -> bool {
        matches!(session.peer.door, ConnectionKind::Shard(_)) && self.env.is_node_local()
    }

    /// `-MOVED` to the port of the shard that owns `key`.
    pub(in crate::exec) fn moved(&self, session: &Session, key: &[u8]) -> ErrorReply {
        self.moved_within(self.cluster_view().as_deref(), session, key)
    }

    fn moved_within(&self, view: Option<&GroupView>, session: &Session, key: &[u8]) -> ErrorReply {
        let slot = slot_of(key);
        let (host, port) = match view {
            Some(view) => {
                let member = view.primary().unwrap_or(view.own());
                (
                    member.host.clone(),
                    member.shard_port(member.map.owner(slot)),
                )
            }
            None => self.own_endpoint(self.env.map().owner(slot), session),
        };
        let address = format!("{host}:{port}");
        ErrorReply::Moved { slot, address }
    }

    /// The host and port at which clients reach `shard`. The host is `announce_host`, or else the address that this client connected to.
    pub(in crate::exec) fn own_endpoint(&self, shard: ShardId, session: &Session) -> (String, u16) {
        let seen = || {
            let ip = session.peer.local_ip;
            ip.map_or_else(|| "127.0.0.1".to_owned(), |ip| ip.to_string())
        };
        let settings = self.env.settings();
        let host = settings.cluster.announce_host.clone().unwrap_or_else(seen);
        (host, settings.announce_port_base() + 1 + shard.0)
    }

    /// On a follower's shard port: the reply that sends a command to the primary, if it belongs there.
    pub(in crate::exec) fn redirection_to_primary(
        &self,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> Option<ErrorReply> {
        if !self.is_follower_port(session) {
            return None;
        }
        let takes = if session.client.readonly {
            LocalCommands::ReadsAndScripts
        } else {
            LocalCommands::Nothing
        };
        // The role may have changed since the commands of a transaction were queued.
        let queue = session
            .queue
            .iter()
            .filter(|_| found.handler.kind() == Kind::Exec);
        let mut queued = queue.flat_map(|queue| queue.iter());
        let key = key_for_primary(found.handler, args, takes).or_else(|| {
            queued.find_map(|queued| {
                key_for_primary(
                    self.commands.found(queued.index).handler,
                    queued.request.args(),
                    takes,
                )
            })
        });
        self.redirect_key(session, key?)
    }

    /// Runs a script of a `READONLY` connection. On a follower, one that turns out to write is sent to the primary.
    pub(in crate::exec) fn run_script_or_redirect(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        call: Call<'_>,
    ) {
        let mut reply = BytesMut::new();
        self.run_planned(unit, call, &mut reply);
        let is_refused = self.is_follower_port(session) && reply.starts_with(b"-READONLY ");
        let key = key_for_primary(
            Handler::Engine(call.command),
            call.args,
            LocalCommands::Reads,
        );
        match key
            .filter(|_| is_refused)
            .and_then(|key| self.redirect_key(session, key))
        {
            Some(error) => self.reply_error(session, &error),
            None => session.finish_reply(reply),
        }
    }

    /// Whether reads are redirected too, as in Redis Cluster. A client that only reads would otherwise stay with a former primary, and
    /// miss writes.
    #[inline]
    pub(in crate::exec) fn redirects_reads(&self, session: &Session) -> bool {
        self.is_follower_port(session) && !session.client.readonly && self.env.elects()
    }

    fn is_follower_port(&self, session: &Session) -> bool {
        matches!(session.peer.door, ConnectionKind::Shard(_)) && self.is_replica()
    }

    fn redirect_key(&self, session: &Session, key: &[u8]) -> Option<ErrorReply> {
        let view = self.cluster_view()?;
        let primary = view.primary().filter(|primary| primary.id != view.own().id);
        Some(primary.map_or(CLUSTER_DOWN, |_| {
            self.moved_within(Some(&view), session, key)
        }))
    }
}

/// Returns the key by which to redirect a command to the primary, or `None` if the follower may run it.
fn key_for_primary(handler: Handler, args: Args<'_>, takes: LocalCommands) -> Option<&[u8]> {
    match handler {
        // Redirect `PUBLISH` too, since only a message from the primary reaches the subscribers of all members.
        Handler::Node(row) if row.kind.publishes() => args.get(1),
        Handler::Node(_) => None,
        Handler::Engine(row) => {
            let mut keys = Vec::new();
            let is_taken = match takes {
                LocalCommands::Nothing => false,
                LocalCommands::Reads => !may_write(row),
                LocalCommands::ReadsAndScripts => true,
            };
            if row.is_write() || !is_taken {
                push_keys(row, args, &mut keys);
            }
            keys.first().copied()
        }
    }
}
