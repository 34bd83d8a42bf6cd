//! The admission checks of a request, in order. The checks of the node's state for reads and writes are in `refusal`.

use super::prepare::Next;
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::Intent;
use crate::exec::control::message::Message;
use crate::exec::parse::command_table::{Found, Handler};
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::exec::route::forward::push_keys;
use crate::exec::run::depending::UNREPLICATED;
use crate::exec::scripting::busy_error;
use crate::replication::{LOADING, NOREPLICAS};
use crate::scopes::messages::ScopeMessage;
use crate::shard::Shard;
use crate::store::{ScopeSet, hash_key};
use core::net::SocketAddr;
use core::ops::Range;
use kevy_config::Permission;
use kevy_engine::Command;
use kevy_engine::executor::follows_patterns;
use kevy_member::Refusal;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply};

type Admitted = Result<(), ErrorReply>;

impl Shard {
    /// Whether a request may run, be queued or be forwarded. A command on keys also needs [`Shard::admit_access`] when it runs.
    #[inline]
    pub(in crate::exec) fn admit(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
        next: Next,
    ) -> Admitted {
        if next == Next::Busy && !found.handler.flags().contains(Flags::ALLOW_BUSY) {
            let script = self.env.config().process.scripts.first();
            return Err(busy_error(script.is_some_and(|script| script.is_function)));
        }
        if found.handler.flags().contains(Flags::ADMIN) {
            self.admit_debugging(session, found)?;
        }
        // The Sentinel port answers regardless of the state of the data.
        if !session.is_sentinel && self.durability.is_starting() {
            self.admit_while_loading(found.handler)?;
        }
        if !session.is_sentinel && self.role().streams() {
            if let Some(redirection) = self.redirection_to_primary(session, found, args) {
                if found.handler.kind() == Kind::Exec {
                    self.discard(session);
                }
                return Err(redirection);
            }
            self.admit_by_role(found.handler)?;
            if self.lacks_lease() && !matches!(next, Next::Forward(_)) {
                self.admit_without_lease(session, found, args)?;
            }
        }
        if session.is_sentinel || session.is_restricted() || session.is_monitor {
            self.admit_by_mode(session, found, args)?;
        }
        if self.env.has_scopes() && !matches!(next, Next::Forward(_)) {
            self.admit_by_scopes(session, found, args)?;
        }
        Ok(())
    }

    /// Refuses a command with these flags if the node's state or `maxmemory` forbids it. The caller must hold the latches of its stores.
    #[inline(never)]
    pub(in crate::exec) fn admit_access(&self, flags: Flags, is_out_of_memory: bool) -> Admitted {
        if flags.contains(Flags::WRITE) {
            self.refusal(Intent::Write).map_or(Ok(()), Err)?;
        } else {
            self.refusal(Intent::Read).map_or(Ok(()), Err)?;
        }
        if is_out_of_memory && flags.contains(Flags::DENYOOM) {
            return Err(ErrorReply::OutOfMemory);
        }
        Ok(())
    }

    /// Whether the general route would admit these decoded requests, which a shortcut has admitted. Only debug builds ask.
    #[inline]
    pub(in crate::exec) fn general_route_admits(
        &mut self,
        window: &Window,
        requests: Range<usize>,
        input: &[u8],
    ) -> bool {
        // `Shard::check_admission` proves that nothing is refused in the first case.
        !(self.may_refuse() || self.scopes.is_some())
            || self.agrees_with_all(window, requests, input)
    }

    #[cold]
    fn agrees_with_all(
        &mut self,
        window: &Window,
        mut requests: Range<usize>,
        input: &[u8],
    ) -> bool {
        requests.all(|at| self.agrees_with_shortcut(window.get(at), window.args(at, input)))
    }

    fn agrees_with_shortcut(&mut self, request: &Decoded, args: Args<'_>) -> bool {
        let Handler::Engine(command) = request.found.handler else {
            return true;
        };
        let admitted = self.admit_access(command.flags, false);
        if admitted
            .and_then(|()| self.admit_keys(command, args))
            .is_ok()
        {
            return true;
        }
        // Another shard may have changed the node's state meanwhile. The shortcut must then refuse the request now too.
        let (writes, mut keys) = (request.traits.may_write, Vec::new());
        push_keys(command, args, &mut keys);
        !(self.allowed().includes(writes) && keys.iter().all(|key| self.scope_admits(key, writes)))
    }

    /// Refuses a command if this member does not serve its keys' scopes, or if a written scope has too few replicas.
    pub(in crate::exec) fn admit_keys(&mut self, command: &Command, args: Args<'_>) -> Admitted {
        self.admit_further_keys(command, args, &mut ScopeSet::default())
    }

    /// Like [`Shard::admit_keys`], for a call of a script. `written` collects the scopes that the script writes. Their replicas are
    /// counted only once, so that a replica that fails meanwhile cannot stop the script halfway.
    pub(in crate::exec) fn admit_further_keys(
        &mut self,
        command: &Command,
        args: Args<'_>,
        written: &mut ScopeSet,
    ) -> Admitted {
        let Some(scoping) = &self.scopes else {
            return Ok(());
        };
        let touched = scoping.admit(command, args, self.env.now().monotonic);
        if let Err(Refusal::FirstWrite(scope, _)) = touched {
            let message = ScopeMessage::FirstWrite(scope);
            self.send(ShardId(0), Message::Scope(Box::new(message)));
        }
        for scope in touched?.scopes.into_iter().filter(|_| command.is_write()) {
            if !written.contains(scope) && self.lacks_followers(scope) {
                return Err(NOREPLICAS);
            }
            written.add(ScopeSet::of(scope));
        }
        if self.shows_hidden_write(command, args) {
            return Err(UNREPLICATED);
        }
        Ok(())
    }

    /// Whether a command could show a write that has timed out, and that a take-over of its scope may still undo.
    fn shows_hidden_write(&self, command: &Command, args: Args<'_>) -> bool {
        let Some(feeds) = self
            .stores
            .feeds()
            .filter(|feeds| feeds.has_hidden_writes())
        else {
            return false;
        };
        let mut keys = Vec::new();
        push_keys(command, args, &mut keys);
        // A script may derive other keys from those that it declares. It must be refused before it or its transaction has written, so
        // any hidden write in their scopes counts.
        let is_script = command.kind.is_script();
        let reads_any_key =
            (keys.is_empty() && kevy_member::is_read(command)) || follows_patterns(command, args);
        let is_hidden = |key: &&[u8]| feeds.is_hidden(key, (!is_script).then(|| hash_key(key)));
        !command.flags.contains(Flags::LOADING) && (reads_any_key || keys.iter().any(is_hidden))
    }

    /// Checks that this primary accepts writes, apart from `maxmemory`. With scopes, only the keys under no scope count.
    pub(crate) fn admit_primary_writes(&self) -> Admitted {
        self.admit_access(Flags::WRITE, false)?;
        let Some(scoping) = &self.scopes else {
            return Ok(());
        };
        match scoping.unfenced_unscoped(self.env.now().monotonic) {
            None => Err(Refusal::FENCED),
            Some(scope) if self.lacks_followers(scope) => Err(NOREPLICAS),
            Some(_) => Ok(()),
        }
    }

    /// Refuses `DEBUG` unless `enable-debug-command` allows it.
    #[cold]
    fn admit_debugging(&self, session: &Session, found: Found) -> Admitted {
        if !self.commands.all()[found.index]
            .full_name
            .starts_with("debug")
        {
            return Ok(());
        }
        let (peer, permission) = (&session.peer, self.env.settings().server.debug_command);
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        let is_local =
            peer.door == ConnectionKind::Unix || peer.address.parse().is_ok_and(is_loopback);
        if permission == Permission::Yes || permission == Permission::Local && is_local {
            return Ok(());
        }
        Err(ErrorReply::text(
            "ERR DEBUG command not allowed. To allow it, set enable-debug-command to yes, or to local for clients of this machine, and restart the server",
        ))
    }

    #[cold]
    fn admit_while_loading(&self, handler: Handler) -> Admitted {
        let flags = handler.flags();
        if flags.contains(Flags::LOADING) {
            return Ok(());
        }
        if self.durability.startup_fault().is_none() {
            return Err(LOADING);
        }
        let needs_log = flags.contains(Flags::WRITE)
            || flags.contains(Flags::ADMIN)
            || matches!(handler.kind(), Kind::Wait | Kind::Position);
        self.refusal(Intent::Write)
            .filter(|_| needs_log)
            .map_or(Ok(()), Err)
    }

    fn admit_by_role(&self, handler: Handler) -> Admitted {
        let refusal = match handler {
            Handler::Engine(row) => self.role_refusal(row.is_write()),
            Handler::Node(row) if row.flags.contains(Flags::LOADING) => None,
            Handler::Node(row) if row.is_write() => self.role_refusal(true),
            // `REPLICAOF` is never refused with `LOADING` here: it is the only way to recover if
            // the Redis primary's snapshot could not be loaded.
            Handler::Node(row) if row.kind == Kind::ReplicaOf && self.follows_redis() => None,
            Handler::Node(_) => self.role().is_hidden().then_some(LOADING),
        };
        refusal.map_or(Ok(()), Err)
    }

    /// Limits Sentinel-port sessions, RESP2 subscribers and monitors to the commands allowed in their mode.
    #[cold]
    fn admit_by_mode(&self, session: &Session, found: Found, args: Args<'_>) -> Admitted {
        let named = &self.commands.all()[found.index];
        let has = |flag| found.handler.flags().contains(flag);
        if session.is_sentinel
            && !self
                .commands
                .top_level(named)
                .flags()
                .contains(Flags::SENTINEL)
        {
            let after = "': this is the Sentinel port; SENTINEL GET-MASTER-ADDR-BY-NAME tells where to send it";
            return Err(ErrorReply::quoting(
                "ERR unknown command '",
                args.at(0),
                after,
            ));
        }
        if session.is_restricted() && !has(Flags::ALLOW_SUBSCRIBED) {
            let after = "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            return Err(ErrorReply::quoting(
                "ERR Can't execute '",
                named.full_name.as_bytes(),
                after,
            ));
        }
        if session.is_monitor
            && (has(Flags::WRITE) || has(Flags::READONLY) || has(Flags::MAY_REPLICATE))
        {
            return Err(ErrorReply::text(
                "ERR Replica can't interact with the keyspace",
            ));
        }
        Ok(())
    }

    /// Checks that this member serves the scopes of the request's keys. `EXEC` rechecks all queued commands, and runs
    /// none if one is refused.
    fn admit_by_scopes(&mut self, session: &mut Session, found: Found, args: Args<'_>) -> Admitted {
        let is_exec = found.handler.kind() == Kind::Exec;
        if self.may_forward(session) {
            // Do not check a command that is only being queued: `EXEC` may forward the whole
            // transaction to another member.
            if session.queue.is_some() && !is_exec {
                return Ok(());
            }
            self.refusal_after_forwarding(session, found, args)
                .map_or(Ok(()), Err)?;
        }
        let mut admit = |index, args: Args<'_>| match self.commands.found(index).handler {
            Handler::Engine(command) => self.admit_keys(command, args),
            Handler::Node(_) => Ok(()),
        };
        let Some(queue) = session.queue.as_ref().filter(|_| is_exec) else {
            return admit(found.index, args);
        };
        let admitted = queue
            .iter()
            .try_for_each(|queued| admit(queued.index, queued.request.args()));
        admitted.inspect_err(|_| self.discard(session))
    }
}
