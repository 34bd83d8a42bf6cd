//! What clients are told about scopes: `MOVE-SCOPE`, `SCOPE LIST`, `INFO`.

use super::control::Control;
use super::{Event, Scoping, address};
use crate::base::{Caller, Env, Reply};
use bytes::Bytes;
use kevy_proto::election::NodeId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::scope::MoveId;
use kevy_scope::moving::Outcome;
use kevy_scope::{Posture, View};

/// What a client wants of scopes.
#[derive(Clone, Debug)]
pub enum ScopeRequest {
    /// `MOVE-SCOPE prefix from to`.
    Move(Bytes, NodeId, NodeId),
    /// `MOVE-SCOPE prefix STATUS`.
    Status(Bytes),
    /// `MOVE-SCOPE prefix ABORT`.
    Abort(Bytes),
    /// `MOVE-SCOPE-INGEST prefix frame`.
    Ingest(Bytes, Bytes),
    /// `SCOPE LIST`.
    List,
}

impl Scoping {
    /// Does what a client wants of scopes, on shard 0.
    pub(crate) fn request_of_scopes(
        &mut self,
        env: &mut Env,
        caller: Caller,
        request: ScopeRequest,
    ) {
        let Some(control) = self.control.as_deref_mut() else {
            return self.events.push(Event::Reply(
                caller,
                Reply::Failed(ErrorReply::text("LOADING this member is starting")),
            ));
        };
        match request {
            ScopeRequest::Move(prefix, source, target) => {
                control.want_move(env, caller, &prefix, source, target);
            }
            ScopeRequest::Status(prefix) => {
                let lines = control.status_of_move(env, &prefix);
                control.answer_lines(caller, lines);
            }
            ScopeRequest::Abort(prefix) => control.abort_move(env, caller, &prefix),
            ScopeRequest::Ingest(prefix, frame) => control.take_frame(env, caller, &prefix, &frame),
            ScopeRequest::List => {
                let lines = control.list_of_scopes(env, self.view.as_ref());
                control.answer_lines(caller, Ok(lines));
            }
        }
    }

    /// `INFO replication` of a member with scopes.
    pub(crate) fn scope_fields(&self, env: &Env) -> Vec<(&'static str, String)> {
        let Some(control) = self.control() else {
            return Vec::new();
        };
        let table = &control.ownership.config().table;
        let is_open = |scope| matches!(self.scope_posture(scope), Some(Posture::Open));
        let open = table.iter().filter(|(scope, _)| is_open(*scope)).count();
        let mut fields = vec![
            ("scopes", table.len().to_string()),
            ("scopes_open", open.to_string()),
        ];
        if let Some(status) = control.ownership.move_status(env.now().monotonic) {
            fields.push(("scope_move_prefix", control.prefix_of(status.scope).into()));
            fields.push(("scope_move_state", status.phase.to_string()));
            fields.push(("scope_move_to", status.to.to_string()));
            fields.push(("scope_move_keys", status.items.to_string()));
            fields.push(("scope_move_bytes", status.bytes.to_string()));
            fields.push((
                "scope_move_quiesced_ms",
                status.quiesced.as_millis().to_string(),
            ));
        }
        if let Some(report) = &control.last_move {
            let was_moved = report.outcome == Outcome::Committed;
            let last = if was_moved { "moved" } else { "aborted" };
            fields.push((
                "scope_last_move_prefix",
                control.prefix_of(report.scope).into(),
            ));
            fields.push(("scope_last_move", last.into()));
            fields.push(("scope_last_move_keys", report.items.to_string()));
            fields.push((
                "scope_last_move_quiesced_ms",
                report.quiesced.as_millis().to_string(),
            ));
        }
        fields
    }
}

impl Control {
    fn answer_lines(&mut self, caller: Caller, lines: Result<Vec<(String, String)>, ErrorReply>) {
        let words = |lines: Vec<(String, String)>| {
            lines
                .into_iter()
                .flat_map(|(name, value)| [name, value])
                .map(String::into_bytes)
                .collect()
        };
        self.events.push(Event::Reply(
            caller,
            lines.map(words).map_or_else(Reply::Failed, Reply::Words),
        ));
    }

    fn want_move(
        &mut self,
        env: &mut Env,
        caller: Caller,
        prefix: &[u8],
        source: NodeId,
        target: NodeId,
    ) {
        let (now, id) = (env.clock(), MoveId(env.rng().next_u64()));
        match self.ownership.begin_move(prefix, &source, &target, id, now) {
            Ok(()) => self.mover = Some(caller),
            Err(refusal) => {
                let text = refusal.to_string();
                self.reply(caller, Err(ErrorReply::Other(text.into())));
            }
        }
        self.carry_out_scope_effects(env);
    }

    fn abort_move(&mut self, env: &mut Env, caller: Caller, prefix: &[u8]) {
        let now = env.clock();
        let scope = self.ownership.config().table.find(prefix);
        let was_aborted = scope.is_some_and(|scope| self.ownership.abort_move(scope, now));
        let result = if was_aborted {
            Ok(())
        } else {
            Err(ErrorReply::quoting(
                "ERR no move of '",
                prefix,
                "' from this server can be aborted",
            ))
        };
        self.reply(caller, result);
        self.carry_out_scope_effects(env);
    }

    fn status_of_move(
        &self,
        env: &Env,
        prefix: &[u8],
    ) -> Result<Vec<(String, String)>, ErrorReply> {
        let table = &self.ownership.config().table;
        let Some(scope) = table.find(prefix) else {
            return Err(ErrorReply::quoting("ERR there is no scope '", prefix, "'"));
        };
        let mut lines = Vec::new();
        let mut line = |name: &str, value: String| lines.push((name.to_owned(), value));
        let status = self.ownership.move_status(env.now().monotonic);
        let receiving = self.ownership.receiving();
        if let Some(status) = status.filter(|status| status.scope == scope) {
            line("state", status.phase.to_string());
            line("to", status.to.to_string());
            line("keys", status.items.to_string());
            line("bytes", status.bytes.to_string());
            line("quiesced_ms", status.quiesced.as_millis().to_string());
        } else if let Some((_, items, bytes)) = receiving.filter(|(of, ..)| *of == scope) {
            line("state", "receiving".into());
            line("keys", items.to_string());
            line("bytes", bytes.to_string());
        } else if let Some(report) = self.last_move.as_ref().filter(|r| r.scope == scope) {
            let state = match &report.outcome {
                Outcome::Committed => "moved".into(),
                Outcome::Aborted(fault) => format!("aborted: {fault}"),
            };
            line("state", state);
            line("to", report.to.to_string());
            line("keys", report.items.to_string());
            line("bytes", report.bytes.to_string());
            line("quiesced_ms", report.quiesced.as_millis().to_string());
        } else {
            line("state", "none".into());
        }
        Ok(lines)
    }

    /// For each scope its prefix, and what there is to know of it.
    fn list_of_scopes(&self, env: &Env, view: Option<&View>) -> Vec<(String, String)> {
        let now = env.now().monotonic;
        let ownership = &self.ownership;
        let scopes = ownership.config().table.iter();
        let lines = scopes.map(|(scope, row)| {
            let record = ownership.record(scope);
            let mut text = format!(
                "owner={} state={} term={} writer={}",
                ownership.owner(scope, now),
                self.state_of_scope(view.map(|view| view.posture(scope))),
                record.term,
                row.writer
            );
            if let Some(fallback) = &row.fallback {
                text.push_str(" fallback=");
                text.push_str(&fallback.to_string());
            }
            if ownership.disagrees_with_table(scope) {
                text += " warning=[cluster] scopes names another writer: bring it up to date on all members";
            }
            (row.prefix.as_str().to_owned(), text)
        });
        lines.collect()
    }

    /// How a scope stands here; and if another member writes it, where: clients go there.
    fn state_of_scope(&self, posture: Option<Posture>) -> String {
        let state = match posture {
            Some(Posture::Open) => "open",
            Some(Posture::FirstWrite) => "taken over",
            Some(Posture::Elsewhere(node)) => {
                return format!("elsewhere at={}", address(&self.membership, &node));
            }
            Some(Posture::Moving(_)) => "moving",
            Some(Posture::Fenced) | None => "fenced",
        };
        state.to_owned()
    }
}
