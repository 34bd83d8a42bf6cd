//! What clients are told about scopes: `SCOPE LIST`, `MOVE-SCOPE STATUS`, `INFO`.

use crate::Member;
use crate::compat::member::Scope;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Term, decode_ingest};
use kevy_proto::time::Instant;
use kevy_scope::moving::{Outcome, TargetRefusal};
use kevy_scope::{ScopeIndex, ScopeRole, View};
use std::collections::BTreeSet;

/// Names and values.
type Lines = Vec<(String, String)>;

impl Member {
    /// `SCOPE LIST`: for each configured scope its prefix, and what there is to know of it.
    pub fn list(&self, now: Instant) -> Lines {
        let (view, table) = (self.cx.ownership.view(now), self.cx.router.table());
        let named = self
            .scopes
            .iter()
            .filter(|scope| table.unscoped() != Some(scope.index));
        let line = |scope: &Scope| {
            (
                self.cx.prefix(scope.index).to_owned(),
                self.describe(scope, &view, now),
            )
        };
        named.map(line).collect()
    }

    fn describe(&self, scope: &Scope, view: &View, now: Instant) -> String {
        let (cx, index) = (&self.cx, scope.index);
        let row = cx.router.table().scope(index);
        let state = match view.scope_role(index) {
            ScopeRole::Open => "open".into(),
            ScopeRole::FirstWrite => "taken over".into(),
            ScopeRole::Elsewhere(node) => format!("elsewhere at={}", cx.router.address(&node)),
            ScopeRole::Moving(_) => "moving".into(),
            ScopeRole::Fenced if view.is_vacant(index) => "vacant".into(),
            ScopeRole::Fenced => "fenced".into(),
        };
        let (owner, term) = (
            cx.ownership.owner(index, now),
            cx.ownership.record(index).term,
        );
        let mut words = vec![format!(
            "owner={owner} state={state} term={term} writer={}",
            row.writer
        )];
        words.extend(row.fallback.map(|fallback| format!("fallback={fallback}")));
        if cx.ownership.disagrees_with_table(index) {
            words.push(
                "warning=[cluster] scopes names another writer: bring it up to date on all members"
                    .into(),
            );
        }
        words.extend(self.copy_state(scope).map(|state| format!("copy={state}")));
        words.join(" ")
    }

    /// What this member has of a scope that it does not write.
    fn copy_state(&self, scope: &Scope) -> Option<&'static str> {
        let ownership = &self.cx.ownership;
        let (copy, is_saved) = (
            ownership.copy(scope.index),
            ownership.is_copy_saved(scope.index),
        );
        if ownership.record(scope.index).holder == self.cx.own()
            || !ownership.wants_copy(scope.index)
        {
            return None;
        }
        Some(match copy.complete {
            None if copy.is_loading => "loading",
            None => "none",
            Some(_) if !copy.is_received => "outdated",
            // A rolling restart waits for this state.
            Some(_)
                if is_saved
                    && scope.follower.has_position()
                    && ownership.is_eligible(scope.index) =>
            {
                "standby"
            }
            Some(_) => "complete",
        })
    }

    /// `MOVE-SCOPE <prefix> STATUS`.
    ///
    /// # Errors
    /// The reply, if there is no such scope.
    pub fn move_status(&self, prefix: &[u8]) -> Result<Lines, String> {
        let (cx, scope) = (&self.cx, self.find(prefix)?);
        let moving = self
            .moving
            .as_ref()
            .filter(|moving| moving.scope() == scope);
        let last = self
            .last_move
            .as_ref()
            .filter(|report| report.scope == scope);
        let (state, to, copied, quiesced) = if let Some(status) = moving.map(|of| of.status(cx)) {
            let copied = (status.items, status.bytes);
            (
                status.phase.to_string(),
                Some(status.to),
                Some(copied),
                Some(status.quiesced),
            )
        } else if cx.ownership.is_move_target(scope) {
            let loaded = self.scopes[scope.index()].follower.loaded();
            (
                "receiving".into(),
                None,
                Some(loaded.unwrap_or_default()),
                None,
            )
        } else if let Some(report) = last {
            let state = match &report.outcome {
                Outcome::Committed => "moved".into(),
                Outcome::Aborted(fault) => format!("aborted: {fault}"),
            };
            (
                state,
                Some(report.to),
                Some((report.items, report.bytes)),
                Some(report.quiesced),
            )
        } else {
            ("none".into(), None, None, None)
        };
        let lines = [
            ("state", Some(state)),
            ("to", to.map(|to| to.to_string())),
            ("keys", copied.map(|(keys, _)| keys.to_string())),
            ("bytes", copied.map(|(_, bytes)| bytes.to_string())),
            ("quiesced_ms", quiesced.map(|of| of.as_millis().to_string())),
        ];
        let lines = lines.into_iter();
        Ok(lines
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect())
    }

    /// The reply to `MOVE-SCOPE-INGEST <prefix> <frame>` on the client port. Only a member of release 0.1.0 sends it there, and its
    /// keys may be those of a fallback that took over empty, so they must not replace any.
    pub fn refuse_ingest(&self, prefix: &[u8], frame: &[u8]) -> String {
        match (self.cx.router.table().find(prefix), decode_ingest(frame)) {
            (None, _) => TargetRefusal::UnknownScope(prefix.to_vec()).to_string(),
            (_, Err(fault)) => TargetRefusal::Frame(fault).to_string(),
            (_, Ok(_)) => {
                "ERR this server takes moves on its election port only; upgrade the source".into()
            }
        }
    }

    /// The member that writes the keys under no scope, if one is known.
    pub fn primary(&self) -> Option<NodeId> {
        let scope = self.cx.router.table().unscoped()?;
        let holder = self.cx.ownership.record(scope).holder;
        self.cx
            .router
            .membership()
            .index_of(&holder)
            .map(|_| holder)
    }

    /// As [`Member::primary`], with its term, while it is up and accepts writes.
    pub fn serving_primary(&self, now: Instant) -> Option<(NodeId, Term)> {
        let (ownership, scope) = (&self.cx.ownership, self.cx.router.table().unscoped()?);
        let holder = self.primary()?;
        let serves = if holder == self.cx.own() {
            ownership.is_serving(scope) && ownership.is_leased(scope, now)
        } else {
            ownership.copy_of(scope, &holder)?.is_serving
        };
        serves.then_some((holder, ownership.record(scope).term))
    }

    /// How far this member is with moving the keys under no scope away.
    #[doc(hidden)]
    pub fn failover_phase(&self) -> Option<kevy_scope::moving::MovePhase> {
        let status = self.moving.as_ref()?.status(&self.cx);
        (self.cx.router.table().unscoped() == Some(status.scope)).then_some(status.phase)
    }

    /// Whether another member is a server and not an embedded store; none unless it is heard.
    pub fn is_server(&self, id: &NodeId) -> Option<bool> {
        let scope = self.cx.router.table().unscoped()?;
        // Only servers stand by for the keys under no scope.
        Some(self.cx.ownership.copy_of(scope, id)?.is_follower)
    }

    /// A follower that could take a scope of this member over now.
    pub fn standby(&self, scope: ScopeIndex) -> Option<NodeId> {
        let mut followers = self.scopes[scope.index()]
            .source
            .iter()
            .flat_map(super::source::Source::followers);
        let found = followers.find(|(_, state)| *state == "standby");
        found.map(|(member, _)| self.cx.member(member))
    }

    /// Whether a connected follower lacks writes of this member: a shutdown should wait for it.
    pub fn is_follower_behind(&self) -> bool {
        let mut sources = self.scopes.iter().filter_map(|scope| scope.source.as_ref());
        sources.any(|source| source.is_follower_behind(&self.cx))
    }

    /// The fields of `INFO replication`.
    pub fn info(&self, now: Instant) -> Vec<(&'static str, String)> {
        let (cx, view) = (&self.cx, self.cx.ownership.view(now));
        let unscoped = cx.router.table().unscoped();
        let named = || {
            self.scopes
                .iter()
                .filter(|scope| unscoped != Some(scope.index))
        };
        let open = named().filter(|scope| view.scope_role(scope.index) == ScopeRole::Open);
        let followed = named().filter(|scope| scope.follower.is_connected());
        let followers = self.scopes.iter().flat_map(|scope| {
            let followers = scope
                .source
                .iter()
                .flat_map(super::source::Source::followers);
            followers
                .map(|(at, state)| format!("{}={}@{state}", cx.prefix(scope.index), cx.member(at)))
        });
        let saved = || {
            self.scopes
                .iter()
                .filter_map(|scope| scope.follower.saved())
        };
        let files: Vec<_> = saved().map(|saved| saved.file.as_str()).collect();
        let copy = unscoped.and_then(|scope| self.copy_state(&self.scopes[scope.index()]));
        let lags = self.scopes.iter().map(|of| cx.feeds.lock(of.index).lag());
        let mut fields = vec![
            ("scopes", named().count().to_string()),
            ("scopes_open", open.count().to_string()),
            ("scopes_followed", followed.count().to_string()),
            (
                "scopes_primary",
                self.primary().map(|id| id.to_string()).unwrap_or_default(),
            ),
            ("scopes_primary_copy", copy.unwrap_or_default().into()),
            (
                "scopes_starting",
                u8::from(cx.ownership.is_blank()).to_string(),
            ),
            (
                "scopes_down",
                joined(
                    cx.ownership
                        .config()
                        .members
                        .iter()
                        .filter(|id| cx.ownership.is_down(id)),
                ),
            ),
            ("scope_followers", followers.collect::<Vec<_>>().join(",")),
            ("scope_follower_lag", lags.sum::<u64>().to_string()),
            (
                "scope_unreplicated_keys",
                saved().map(|saved| saved.keys).sum::<u64>().to_string(),
            ),
            ("scope_unreplicated_files", files.join(",")),
        ];
        fields.extend(self.info_of_edits(now));
        fields.extend(self.info_of_moves());
        fields.extend(cx.identity.iter().flat_map(|of| of.info(now)));
        fields
    }

    /// What keeps scopes closed after an edit of the table, or in a new group.
    fn info_of_edits(&self, now: Instant) -> [(&'static str, String); 3] {
        let (ownership, scopes) = (&self.cx.ownership, || self.scopes.iter().map(|of| of.index));
        let held = scopes().filter(|scope| ownership.record(*scope).holder == self.cx.own());
        let missing = held.flat_map(|scope| ownership.missing_prefixes(scope));
        let gathering = scopes().filter(|scope| ownership.is_gathering(*scope));
        let awaited = gathering.flat_map(|scope| ownership.awaited_members(scope));
        [
            (
                "scopes_differing_members",
                joined(self.differing_members(now)),
            ),
            ("scopes_missing_prefixes", joined(missing)),
            ("scopes_awaited_members", joined(awaited)),
        ]
    }

    fn info_of_moves(&self) -> Vec<(&'static str, String)> {
        let (cx, mut fields) = (&self.cx, Vec::new());
        if let Some(status) = self.moving.as_ref().map(|moving| moving.status(cx)) {
            fields.extend([
                ("scope_move_prefix", cx.prefix(status.scope).into()),
                ("scope_move_state", status.phase.to_string()),
                ("scope_move_to", status.to.to_string()),
                ("scope_move_keys", status.items.to_string()),
                ("scope_move_bytes", status.bytes.to_string()),
                (
                    "scope_move_quiesced_ms",
                    status.quiesced.as_millis().to_string(),
                ),
            ]);
        }
        if let Some(report) = &self.last_move {
            let was_moved = report.outcome == Outcome::Committed;
            fields.extend([
                ("scope_last_move_prefix", cx.prefix(report.scope).into()),
                (
                    "scope_last_move",
                    if was_moved { "moved" } else { "aborted" }.into(),
                ),
                ("scope_last_move_keys", report.items.to_string()),
                (
                    "scope_last_move_quiesced_ms",
                    report.quiesced.as_millis().to_string(),
                ),
            ]);
        }
        fields
    }
}

/// Each once, in order, with commas between them.
fn joined(items: impl Iterator<Item = impl ToString>) -> String {
    let texts: BTreeSet<_> = items.map(|item| item.to_string()).collect();
    Vec::from_iter(texts).join(",")
}
