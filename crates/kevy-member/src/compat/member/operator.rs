//! The commands of operators.

use super::Member;
use crate::compat::moves::Move;
use kevy_proto::election::NodeId;
use kevy_proto::time::Instant;
use kevy_scope::{MoveRefusal, ScopeIndex, TakeoverRefusal};

impl Member {
    /// `MOVE-SCOPE <prefix> <from> <to>`. [`Action::MoveEnded`] follows.
    ///
    /// # Errors
    /// The reply, if the move is not begun.
    pub fn begin_move(
        &mut self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
        now: Instant,
    ) -> Result<(), String> {
        self.set_now(now);
        self.start_move(prefix, from, to, true)
    }

    pub(super) fn start_move(
        &mut self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
        is_requested: bool,
    ) -> Result<(), String> {
        if self.is_unhealthy(to) {
            return Err(format!(
                "ERR the disk of '{to}' is full, failing or hung, or a command there is stuck"
            ));
        }
        let cx = &mut self.cx;
        let checked = cx.ownership.check_move(prefix, from, to, cx.now);
        let scope = checked.map_err(|refusal| refusal.to_string())?;
        let is_candidate = cx
            .ownership
            .copy_of(scope, to)
            .is_none_or(|copy| copy.is_candidate);
        if cx.router.table().unscoped() == Some(scope) && !is_candidate {
            return Err(if self.is_server(to) == Some(false) {
                format!("ERR '{to}' is an embedded store, and cannot be the primary")
            } else {
                format!("ERR '{to}' is still handing the primary role over; retry later")
            });
        }
        let source = self.scopes[scope.index()].source.as_mut();
        match source.filter(|_| cx.ownership.is_serving(scope)) {
            Some(_) if self.moving.is_some() => return Err(MoveRefusal::Busy.to_string()),
            Some(source) => self.moving = Move::begin(cx, scope, *to, source, is_requested),
            None => return Err(MoveRefusal::Fenced.to_string()),
        }
        Ok(())
    }

    /// `MOVE-SCOPE <prefix> ABORT`. Returns whether there was a move that could still be called off.
    pub fn abort_move(&mut self, prefix: &[u8], now: Instant) -> bool {
        self.set_now(now);
        let scope = self.cx.router.table().find(prefix);
        let moving = self
            .moving
            .as_mut()
            .filter(|moving| Some(moving.scope()) == scope);
        let Some(Ok(report)) = moving.map(|moving| moving.abort(&mut self.cx)) else {
            return false;
        };
        self.end_move(report);
        self.carry_out_effects();
        true
    }

    /// Whether the keys that `SCOPE TAKEOVER <prefix>` would declare complete are a mixture of old and new values.
    pub fn has_mixed_copy(&self, prefix: &[u8]) -> bool {
        let ownership = &self.cx.ownership;
        let mut removed = ownership.regions().into_iter().filter(|of| !of.is_scope);
        match removed.find(|of| of.prefix.as_bytes() == prefix) {
            Some(region) => region.is_loading,
            None => self
                .find(prefix)
                .is_ok_and(|scope| ownership.copy(scope).is_loading),
        }
    }

    /// `SCOPE TAKEOVER <prefix>`.
    ///
    /// # Errors
    /// The reply, if it is refused.
    pub fn force_takeover(&mut self, prefix: &[u8], now: Instant) -> Result<(), String> {
        self.set_now(now);
        let (table, ownership) = (self.cx.router.table(), &self.cx.ownership);
        // A member without scopes that has seen no election has left them, or lost its disk.
        let electing = self.electors.ranks(now).into_iter();
        let electing = electing.filter_map(|(id, rank)| rank.map(|_| id));
        if let Some(scope) = table.find(prefix).or_else(|| table.lookup(prefix))
            && let Some(id) = (ownership.disagreeing().chain(electing))
                .find(|id| ownership.copy_of(scope, id).is_none())
        {
            return Err(format!(
                "ERR '{id}' is up with another [cluster] scopes setting, and may have newer keys; restart it with this one"
            ));
        }
        if let Some(result) = self.cx.ownership.force_merge(prefix, now) {
            result.map_err(|refusal| refusal.to_string())?;
            let prefix = prefix.escape_ascii();
            tracing::warn!(
                "An operator has declared this member's keys of the removed prefix '{prefix}' complete"
            );
            return Ok(());
        }
        let scope = self.find(prefix)?;
        let forced = self.cx.ownership.force_takeover(scope, now);
        if let Err(TakeoverRefusal::BetterCopy(id)) = forced
            && self.cx.ownership.copy(scope).is_loading
        {
            return Err(format!(
                "ERR the copy here is incomplete, and '{id}' has a complete one, which may be older; run SCOPE TAKEOVER there, or stop it to keep this one"
            ));
        }
        if let Err(TakeoverRefusal::BetterCopy(id)) = forced
            && self
                .cx
                .ownership
                .copy_of(scope, &id)
                .is_some_and(|of| of.complete.is_none())
        {
            return Err(format!(
                "ERR this server has no copy of the scope, and '{id}' has keys of it; run SCOPE TAKEOVER there, or stop it to begin without them"
            ));
        }
        forced.map_err(|refusal| refusal.to_string())?;
        let prefix = self.cx.prefix(scope);
        tracing::warn!("An operator has declared this member's keys of scope '{prefix}' complete");
        Ok(())
    }

    pub(crate) fn find(&self, prefix: &[u8]) -> Result<ScopeIndex, String> {
        let scope = self.cx.router.table().find(prefix);
        scope.ok_or_else(|| MoveRefusal::UnknownScope(prefix.to_vec()).to_string())
    }
}
