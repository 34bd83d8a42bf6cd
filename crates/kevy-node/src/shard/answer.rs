//! Answers the administrative queries that shards send each other, for example for `INFO` and `CLIENT LIST`.

use super::Shard;
use crate::base::{Caller, Env, Slot};
use crate::clients::Session;
use crate::clients::filter::ClientFilter;
use crate::durability::SaveKind;
use crate::exec::{Answer, Query, Summary};
use crate::scopes::{STARTING, ScopeRequest, Scoping};
use crate::store::ScopeSet;
use bytes::Bytes;
use kevy_config::AppendFsync;
use kevy_elect::scope::UNSCOPED;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::ErrorReply;
use std::collections::BTreeSet;

impl Shard {
    /// Carries out `query` on this shard, and answers `caller`.
    pub(super) fn answer(&mut self, caller: Caller, query: Query) {
        if !matches!(query, Query::Control(_) | Query::Changes(_)) {
            self.prepare_answer(matches!(query, Query::Summary { .. }));
        }
        let answer = match query {
            Query::Summary { in_detail } => {
                if in_detail {
                    self.clients.count_load(&self.env);
                }
                Answer::Summary(self.summary_with(in_detail))
            }
            Query::Clients(filter) => Answer::Clients(self.client_lines(&filter)),
            Query::Kill(filter) => Answer::Count(self.kill(&filter)),
            Query::Unblock(connection, with_error) => {
                Answer::Count(self.unblock(connection, with_error))
            }
            Query::Configure => return self.take_settings(caller),
            Query::Control(request) => return self.answer_control(caller, request),
            Query::Changes(request) => return self.begin_changes(caller, request),
            Query::Ping => Answer::Done,
            Query::Histograms => Answer::Histograms(Box::new(self.metrics.histograms().clone())),
            Query::Sleep(duration) => self.sleep(duration),
            // The asking shard has already reset its own counters and those of the stores.
            Query::ResetStats if caller.0 == self.env.id() => Answer::Done,
            Query::ResetStats => {
                self.metrics.reset_stats(&self.env);
                Answer::Done
            }
            Query::SetActiveExpire(active) => {
                self.own_store().keyspace.set_active_expire(active);
                Answer::Done
            }
            Query::CountKeys(slot) => {
                Answer::Count(self.own_store().database(0).count_in_slot(slot))
            }
            Query::Keys(slot, limit) => {
                self.own_store();
                self.keys_in_slot(self.env.id(), slot, limit)
            }
            Query::Track {
                connection,
                prefixes,
                redirect,
            } => Answer::Count(self.begin_listening(connection, &prefixes, redirect)),
            Query::MonitorJoined(shard) => {
                self.clients.count_monitor(shard);
                Answer::Done
            }
            Query::Pause(mode, until) => {
                self.pause(mode, until);
                Answer::Done
            }
            Query::Unpause => {
                self.unpause();
                Answer::Done
            }
            // Shard 0 handles node-wide queries. The other shards only acknowledge them.
            _ if query.is_for_node() && self.env.id() != ShardId(0) => Answer::Done,
            Query::Save(kind, waits) => return self.answer_save(kind, waits, caller),
            Query::Reload { saves } => return self.reload(saves, caller),
            Query::ChangeRole(role_request) => return self.change_role(caller, &role_request),
            Query::Scopes(request) => return self.request_of_scopes(caller, request),
            Query::AwaitReplicas(question, until) => {
                return self.await_replicas(caller, &question, ScopeSet::default(), until);
            }
        };
        self.reply(caller, answer);
    }

    fn prepare_answer(&mut self, is_summary: bool) {
        self.withdraw_summary();
        self.follow_survey();
        // First apply pending library changes and log pending commits, so that the answer reflects all that the asking client has
        // written.
        self.scripts.sync_libraries();
        if self.replication.is_some() && is_summary {
            self.log_all();
        }
        self.update_figures();
        if !is_summary {
            self.stores.release();
        }
    }

    /// Latches this shard's store, and refreshes its lazily maintained statistics.
    pub(super) fn update_figures(&mut self) {
        let id = self.env.id();
        self.own_store().waiters.remove_served(id);
        self.gather_sharing();
    }

    pub(super) fn refuse_caller(&mut self, caller: Caller, text: &'static str) {
        self.reply(caller, Answer::Failed(ErrorReply::text(text)));
    }

    fn answer_save(&mut self, kind: SaveKind, waits: bool, caller: Caller) {
        let waiting = waits.then_some(caller);
        self.durability.look_for_dump();
        if kind == SaveKind::Save && self.durability.keeps_dump() {
            if let Some(refusal) = self.request_save(waiting) {
                return self.reply(caller, Answer::Failed(refusal));
            }
        } else if self
            .with_log(|log, _, _| log.want_snapshot(kind, waiting))
            .is_none()
            && waits
        {
            self.reply(caller, Answer::Count(1));
        }
        if !waits {
            self.reply(caller, Answer::Done);
        }
    }

    fn reload(&mut self, saves: bool, caller: Caller) {
        match self.with_log(|log, _, _| log.want_reload(saves, caller)) {
            Some(()) => self.drive_reload(),
            None => self.reply(caller, Answer::Count(1)),
        }
    }

    fn request_of_scopes(&mut self, caller: Caller, request: ScopeRequest) {
        if self.env.elects()
            && matches!(&request, ScopeRequest::Takeover(prefix) if prefix == UNSCOPED)
        {
            let forced = self.with_elector(|elector, cx| elector.force_takeover(cx.env.clock()));
            let answer = match forced {
                Some(Ok(risk)) => Answer::Keys(vec![risk.into_bytes()]),
                Some(Err(text)) => Answer::Failed(ErrorReply::Other(text.into())),
                None => Answer::Failed(STARTING),
            };
            return self.reply(caller, answer);
        }
        self.ask_scopes(caller, |scoping, env| {
            scoping.request_of_scopes(env, caller, request);
        });
    }

    /// Runs a command about scopes, which replies to `caller` itself. Refuses it if there are no scopes, or the log is not open yet.
    pub(super) fn ask_scopes(&mut self, caller: Caller, command: impl FnOnce(&mut Scoping, &Env)) {
        if !self.env.has_scopes() {
            self.refuse_caller(caller, "ERR this server has no [cluster] scopes");
        } else if self
            .with_scopes(|scoping, cx| command(scoping, cx.env))
            .is_none()
        {
            self.reply(caller, Answer::Failed(STARTING));
        }
    }

    /// `CLIENT UNBLOCK`. Returns the number of unblocked clients.
    fn unblock(&mut self, connection: ConnectionId, with_error: bool) -> usize {
        if self.unblock_asker(connection, with_error) {
            return 1;
        }
        (self.clients).unblock_client(&mut self.env, &mut self.metrics, connection, with_error)
    }

    /// Registers a connection's tracked prefixes. Returns 1 if the `redirect` target is on this
    /// shard.
    fn begin_listening(
        &mut self,
        connection: ConnectionId,
        prefixes: &[Bytes],
        redirect: Option<ConnectionId>,
    ) -> usize {
        if !prefixes.is_empty() {
            self.own_store().tracking.add_listener(connection, prefixes);
        }
        usize::from(redirect.is_some_and(|to| self.clients.has_connection(to)))
    }

    fn summary_with(&self, histograms: bool) -> Box<Summary> {
        Box::new(Summary {
            histograms: histograms.then(|| self.metrics.histograms().clone()),
            ..self.counters()
        })
    }

    fn take_settings(&mut self, caller: Caller) {
        let was_always = self.env.settings().persistence.fsync() == AppendFsync::Always;
        self.configure();
        self.own_store();
        self.clients
            .configure_store(&self.env, &mut self.stores, self.env.id());
        self.note_replicated();
        self.publish_admission();
        // After a switch to `always`, all earlier writes must be durable before the reply. That also applies if a
        // concurrent `CONFIG SET` has already applied the switch and is still waiting for the sync.
        let is_stricter = (!was_always || self.durability.has_callers())
            && self.env.settings().persistence.fsync() == AppendFsync::Always;
        if is_stricter {
            self.log_all();
        }
        if !is_stricter
            || self
                .with_own_log(|log, _, _| log.tell_once_stable(caller))
                .is_none()
        {
            self.reply(caller, Answer::Done);
        }
    }

    fn client_lines(&self, filter: &ClientFilter) -> Vec<(u64, String)> {
        (self.sessions_of(filter))
            .map(|session| (session.id.0, self.client_line(session)))
            .collect()
    }

    fn sessions_of(&self, filter: &ClientFilter) -> impl Iterator<Item = &Session> {
        let ids = filter.ids().unwrap_or_default().iter();
        let ids: BTreeSet<_> = ids.copied().map(ConnectionId).collect();
        let named = ids
            .into_iter()
            .filter_map(|id| self.clients.find_session(id));
        let all = self
            .clients
            .sessions()
            .take_while(|_| filter.ids().is_none());
        all.chain(named)
            .filter(|session| filter.suits(session, self.env.now().monotonic))
    }

    /// Closes the sessions that match `filter`. A session that waits for other shards, such as the sender of
    /// `CLIENT KILL`, gets its reply first.
    fn kill(&mut self, filter: &ClientFilter) -> usize {
        let victims: Vec<Slot> = self
            .sessions_of(filter)
            .map(|session| session.slot)
            .collect();
        for &slot in &victims {
            if self.clients.session(slot).is_some_and(|session| {
                session.waits_for_shards() && session.awaits_replicas.is_none() && !session.has_job
            }) {
                self.drain_when_answered(slot);
            } else {
                self.close(slot);
            }
        }
        victims.len()
    }

    fn drain_when_answered(&mut self, slot: Slot) {
        if let Some(session) = self.clients.session_mut(slot) {
            session.drain();
        }
    }
}
