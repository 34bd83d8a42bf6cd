//! Reports the state of scopes for `SCOPE LIST`, `MOVE-SCOPE STATUS` and `INFO`.

use super::Member;
use super::elections::shown;
use crate::group::placement::{is_invited, is_standby, writer};
use crate::group::scope::Scope;
use crate::group::view::is_gone;
use kevy_elect::group::Obstacle;
use kevy_elect::scope::moving::{MovePhase, Outcome};
use kevy_elect::scope::{MoveRefusal, ScopeIndex, ScopeRole};
use kevy_proto::domain::{RoleName, SavedKeys};
use kevy_proto::election::{Discovery, NodeId};
use kevy_proto::group::GroupId;
use kevy_proto::scope::Term;
use kevy_proto::time::Instant;
use std::collections::BTreeSet;

/// The name and value pairs of a reply.
type Lines = Vec<(String, String)>;

impl Member {
    pub(super) fn unscoped(&self) -> &Scope {
        self.scopes
            .last()
            .expect("the keys under no scope come last")
    }

    fn named(&self) -> impl Iterator<Item = &Scope> {
        self.scopes[..self.scopes.len() - 1].iter()
    }

    fn scope_role(&self, scope: &Scope) -> ScopeRole {
        self.view
            .as_ref()
            .map_or(ScopeRole::Fenced, |view| view.scope_role(scope.index))
    }

    /// Whether a restart is needed to reach a group member that is missing from `peers`. See
    /// [`Identity::needs_restart`](crate::Identity::needs_restart).
    pub fn needs_restart(&self) -> bool {
        self.cx.identity.needs_restart()
    }

    /// The id of this member's group, once it is known.
    pub fn group_id(&self) -> Option<GroupId> {
        self.cx.identity.group()
    }

    /// Whether the group has agreed to remove the member `id`.
    pub fn is_removed(&self, id: &NodeId) -> bool {
        self.cx.identity.members().is_removed(id)
    }

    /// The client addresses and other details that the other members have sent with their heartbeats.
    pub fn discovery(&self) -> &Discovery {
        &self.discovery
    }

    /// The live members whose `scopes` setting has different prefixes from this member's, or is empty.
    pub(crate) fn differing_members(&self, _now: Instant) -> impl Iterator<Item = NodeId> {
        let peers = self.cx.peers();
        let differs = |index: &usize| {
            self.cx
                .group
                .domains()
                .iter()
                .any(|domain| domain.differing_status_of(peers, *index).is_some())
        };
        peers.others().filter(differs).map(|index| peers.id(index))
    }

    /// The member that writes the keys under no scope, with its term, while it is up and accepts writes.
    pub fn serving_primary(&self, now: Instant) -> Option<(NodeId, Term)> {
        let (cx, scope) = (&self.cx, self.unscoped().index);
        let index = writer(cx, scope)
            .filter(|index| *index != cx.peers().own() || cx.domain(scope).may_acknowledge(now))?;
        Some((cx.peers().id(index), Term(cx.domain(scope).term())))
    }

    /// The latest time, up to `now`, of which this member is known to have every acknowledged write to the keys that it keeps.
    pub fn current_at(&self, now: Instant) -> Option<Instant> {
        let times = self.scopes.iter().map(|it| it.current_at(&self.cx, now));
        times.min().flatten()
    }

    /// The phase of this member's running `FAILOVER`, which moves the keys outside any scope.
    pub fn failover_phase(&self) -> Option<MovePhase> {
        Some(self.unscoped().handover.as_ref()?.status(self.cx.now).phase)
    }

    /// Whether the connection to the member at `index` is open. It closes as soon as that member's process ends.
    pub fn is_connected(&self, index: usize) -> bool {
        self.heartbeats.is_open(index)
    }

    /// Whether member `id` is a server rather than an embedded store. `None` without a recent heartbeat from it.
    pub fn is_server(&self, id: &NodeId) -> Option<bool> {
        self.cx.status_by_id(self.unscoped().index, id)?;
        // Only servers announce a token for keep-alive connections, so it tells them from embedded stores.
        Some(
            self.discovery.heard()[self.cx.peers().index_of(id)?]
                .as_ref()?
                .keep_alive
                .is_some(),
        )
    }

    /// A follower that could take a scope of this member over now.
    pub fn standby(&self, scope: ScopeIndex) -> Option<NodeId> {
        self.scopes[scope.index()]
            .source()?
            .standby(&self.cx)
            .map(|index| self.cx.peers().id(index))
    }

    /// Whether a connected follower lacks writes of this member, or another member is about to get writes that only this one has. A
    /// shutdown should wait for it.
    pub fn is_follower_behind(&self) -> bool {
        let is_behind = |scope: &Scope| {
            scope
                .source()
                .is_some_and(|source| source.lag(&self.cx) > 0)
                || self.transferred_to_others(scope).is_some()
        };
        self.scopes.iter().any(is_behind)
            || !self.cx.feeds.is_consumed(&self.cx.feeds.ends(|_| true))
    }

    /// `SCOPE LIST`: the prefix and a status line for each configured scope.
    pub fn list(&self, _now: Instant) -> Lines {
        self.named()
            .map(|scope| (self.cx.prefix(scope.index).to_owned(), self.describe(scope)))
            .collect()
    }

    /// `SCOPE POSITIONS`: for each prefix, with the empty one, the address of its writer, or its position if this member writes it.
    pub fn positions(&self) -> Lines {
        let line = |scope: &Scope| {
            let state = match (self.scope_role(scope), self.cx.copy(scope.index).position()) {
                (ScopeRole::Open | ScopeRole::FirstWrite, Some(at)) => {
                    format!("term={} offset={} branch={}", at.term, at.offset, at.branch)
                }
                (ScopeRole::Elsewhere(node), _) => format!("at={}", self.cx.router.address(&node)),
                (
                    ScopeRole::Open
                    | ScopeRole::FirstWrite
                    | ScopeRole::Moving(_)
                    | ScopeRole::Fenced,
                    _,
                ) => String::new(),
            };
            (self.cx.stem(scope.index).to_string(), state)
        };
        self.scopes.iter().map(line).collect()
    }

    fn describe(&self, scope: &Scope) -> String {
        let (cx, row) = (&self.cx, self.cx.row(scope.index));
        let (owner, state) = match self.scope_role(scope) {
            ScopeRole::Open => (cx.own(), "open".into()),
            ScopeRole::FirstWrite => (cx.own(), "taken over".into()),
            ScopeRole::Elsewhere(node) => {
                // Clients are sent to the fallback of a writer that is down. If that is down too, it has not taken over.
                let node = if is_gone(cx, node) {
                    scope.holder(cx)
                } else {
                    node
                };
                (node, format!("elsewhere at={}", cx.router.address(&node)))
            }
            ScopeRole::Moving(node) => (node, "moving".into()),
            ScopeRole::Fenced
                if self
                    .view
                    .as_ref()
                    .is_some_and(|view| view.is_vacant(scope.index)) =>
            {
                (cx.own(), "vacant".into())
            }
            ScopeRole::Fenced => (cx.own(), "fenced".into()),
        };
        let mut words = vec![format!(
            "owner={owner} state={state} term={} writer={}",
            shown(cx.domain(scope.index).term()),
            row.writer
        )];
        words.extend(row.fallback.map(|fallback| format!("fallback={fallback}")));
        if ![Some(row.writer), row.fallback].contains(&Some(scope.holder(cx))) {
            words.push(
                "warning=[cluster] scopes names another writer: bring it up to date on all members"
                    .into(),
            );
        }
        words.extend(self.copy_state(scope).map(|state| format!("copy={state}")));
        words.join(" ")
    }

    /// The state of this member's copy of a scope that it follows.
    pub(super) fn copy_state(&self, scope: &Scope) -> Option<&'static str> {
        let (cx, copy, domain) = (
            &self.cx,
            self.cx.copy(scope.index),
            self.cx.domain(scope.index),
        );
        if scope.holder(cx) == cx.own() || !domain.local().preferences.follows {
            return None;
        }
        // A rolling restart waits until the copy is reported as current. So require a catch-up in this run, rather than trusting the
        // state from before the restart.
        let has_caught_up = domain.caught_up_at().is_some() && domain.unsaved().is_none();
        Some(match copy.position() {
            _ if scope.follower.is_loading() => "loading",
            None if copy.is_empty() => "none",
            None => "loading",
            Some(_) if scope.is_outdated(cx) => "outdated",
            Some(_)
                if has_caught_up
                    && is_standby(cx, scope.index)
                    && domain.local().preferences.priority.is_some() =>
            {
                "standby"
            }
            Some(_) => "complete",
        })
    }

    /// `MOVE-SCOPE <prefix> STATUS`.
    ///
    /// # Errors
    /// The error reply, if there is no such scope.
    pub fn move_status(&self, prefix: &[u8]) -> Result<Lines, String> {
        let scope = self
            .cx
            .router
            .table()
            .find(prefix)
            .ok_or_else(|| MoveRefusal::UnknownScope(prefix.to_vec()).to_string())?;
        let running = self
            .moving()
            .map(|moving| moving.status(self.cx.now))
            .filter(|status| status.scope == scope);
        let last = self
            .last_move
            .as_ref()
            .filter(|report| report.scope == scope);
        let is_receiving = is_invited(&self.cx, scope) && !self.cx.domain(scope).leads();
        let (state, report) = match (&running, last.map(|report| &report.outcome)) {
            (Some(status), _) => (status.phase.to_string(), Some(status)),
            _ if is_receiving => ("receiving".into(), None),
            (None, Some(Outcome::Committed)) => ("moved".into(), last),
            (None, Some(Outcome::Aborted(fault))) => (format!("aborted: {fault}"), last),
            (None, None) => ("none".into(), None),
        };
        let received = is_receiving.then(|| {
            self.scopes[scope.index()]
                .follower
                .loaded()
                .unwrap_or_default()
        });
        let copied = report
            .map(|report| (report.items, report.bytes))
            .or(received);
        let lines = [
            ("state", Some(state)),
            ("to", report.map(|report| report.to.to_string())),
            ("keys", copied.map(|(keys, _)| keys.to_string())),
            ("bytes", copied.map(|(_, bytes)| bytes.to_string())),
            (
                "quiesced_ms",
                report.map(|report| report.quiesced.as_millis().to_string()),
            ),
        ];
        Ok(lines
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect())
    }

    /// The fields of `INFO replication`.
    pub fn info(&self, now: Instant) -> Vec<(&'static str, String)> {
        let (cx, peers) = (&self.cx, self.cx.peers());
        let saved = || self.scopes.iter().flat_map(|scope| scope.follower.saved());
        let lags = self
            .scopes
            .iter()
            .filter_map(|scope| Some(scope.source()?.lag(cx)));
        let is_starting = !self.is_running()
            || cx
                .group
                .domains()
                .iter()
                .any(|domain| domain.role() == RoleName::Recovering);
        let mut fields = vec![
            ("scopes", self.named().count().to_string()),
            (
                "scopes_open",
                self.named()
                    .filter(|scope| self.scope_role(scope) == ScopeRole::Open)
                    .count()
                    .to_string(),
            ),
            (
                "scopes_followed",
                self.named()
                    .filter(|scope| scope.follower.is_connected())
                    .count()
                    .to_string(),
            ),
            (
                "scopes_primary",
                joined(Some(self.unscoped().holder(cx)).filter(|id| peers.index_of(id).is_some())),
            ),
            (
                "scopes_primary_copy",
                joined(self.copy_state(self.unscoped())),
            ),
            ("scopes_starting", u8::from(is_starting).to_string()),
            (
                "scopes_down",
                joined(
                    peers
                        .others()
                        .filter(|index| peers.is_down(*index))
                        .map(|index| peers.id(index)),
                ),
            ),
            ("scope_followers", self.followers()),
            ("scope_follower_lag", lags.sum::<u64>().to_string()),
            (
                "scope_unreplicated_keys",
                saved()
                    .map(|saved| saved.keys)
                    .fold(0, u64::saturating_add)
                    .to_string(),
            ),
            (
                "scope_unreplicated_files",
                joined(saved().map(SavedKeys::file)),
            ),
        ];
        fields.extend(self.info_of_directory());
        fields.extend(self.info_of_edits(now));
        fields.extend(self.info_of_moves());
        fields.extend(cx.identity.info(now));
        fields
    }

    fn followers(&self) -> String {
        let (cx, peers) = (&self.cx, self.cx.peers());
        let followers = self.scopes.iter().flat_map(|scope| {
            let followers = scope
                .source()
                .into_iter()
                .flat_map(|source| source.followers(cx));
            followers.map(|(index, state)| {
                format!("{}={}@{state}", cx.prefix(scope.index), peers.id(index))
            })
        });
        followers.collect::<Vec<_>>().join(",")
    }

    /// The `INFO` fields of a member that has started on another member's data directory.
    fn info_of_directory(&self) -> [(&'static str, String); 2] {
        let (cx, directory) = (&self.cx, &self.directory);
        let misplaced = self
            .named()
            .filter(|scope| scope.intent.keeps_misplaced_copy(cx, scope.index));
        [
            (
                "scopes_directory_of",
                joined(directory.origin.filter(|_| directory.is_adopting)),
            ),
            (
                "scopes_misplaced",
                joined(misplaced.map(|scope| cx.prefix(scope.index))),
            ),
        ]
    }

    /// The `INFO` fields that explain why scopes have no writer after a change of `scopes`, or in a new group.
    fn info_of_edits(&self, now: Instant) -> [(&'static str, String); 3] {
        let (cx, mut missing, mut awaited) = (&self.cx, Vec::new(), Vec::new());
        for scope in self
            .scopes
            .iter()
            .map(|scope| scope.index)
            .filter(|scope| writer(cx, *scope).is_none())
        {
            let domain = cx.domain(scope);
            if domain.local().preferences.priority.is_some()
                && domain.role() != RoleName::Recovering
            {
                missing.extend(domain.ballot().in_sync.stems().skip(1).filter(|stem| {
                    domain.leads() || domain.obstacle_of(cx.peers(), stem).is_some()
                }));
                if let Some(Obstacle::AwaitsMembers(members)) = domain.obstacle(cx.peers()) {
                    awaited.extend(members);
                }
            }
        }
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
        if let Some(status) = self.moving().map(|moving| moving.status(cx.now)) {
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
            fields.extend([
                ("scope_last_move_prefix", cx.prefix(report.scope).into()),
                (
                    "scope_last_move",
                    if report.outcome == Outcome::Committed {
                        "moved"
                    } else {
                        "aborted"
                    }
                    .into(),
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

/// Joins the items with commas, sorted and without duplicates.
fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    let texts: BTreeSet<_> = items.into_iter().map(|item| item.to_string()).collect();
    Vec::from_iter(texts).join(",")
}
