//! The cluster administration methods of [`Store`], which correspond to the server's `SCOPE` and `MOVE-SCOPE` commands.

use super::Member;
use crate::core::lock;
use crate::{KevyError, KevyResult, Store};
use kevy_elect::scope::{Answer, ScopeRole};
use kevy_proto::election::NodeId;
use std::time::Duration;

impl Store {
    fn member(&self) -> KevyResult<&Member> {
        self.core().check_use(false)?;
        let text = "the store is not a full member of a cluster; see with_elect_port_base";
        self.core()
            .member
            .as_deref()
            .ok_or_else(|| KevyError::Unsupported(text.to_owned()))
    }

    /// Waits until this store accepts writes to the scope (key prefix) of `key`, and returns whether it does. That
    /// takes 5 s in a new cluster. If a fallback member has written to the scope, it must hand the scope back first.
    ///
    /// # Errors
    /// [`KevyError::Unsupported`] unless the store is a full member.
    pub fn wait_for_scope(&self, key: &[u8], timeout: Duration) -> KevyResult<bool> {
        let (member, core) = (self.member()?, self.core());
        let Some(scope) = member.router.table().lookup(key) else {
            return Ok(false);
        };
        let scope_view = || {
            member.look(|view_state| {
                let view = view_state.view.as_ref()?;
                Some((
                    view.answer(scope, core.clock.monotonic()),
                    view.scope_role(scope),
                ))
            })
        };
        let is_open = || {
            scope_view().is_some_and(|(answer, _)| answer == Answer::Here)
                && member.feeds.good_followers(scope) >= member.policy.least_followers()
        };
        let is_taken_over =
            || scope_view().is_some_and(|(_, scope_role)| scope_role == ScopeRole::FirstWrite);
        let began = std::time::Instant::now();
        drop(member.wait_until(core, timeout, |_| is_open() || is_taken_over()));
        if is_taken_over() {
            member.request_first_write(scope);
            drop(member.wait_until(core, timeout.saturating_sub(began.elapsed()), |_| is_open()));
        }
        Ok(is_open())
    }

    /// Each scope's prefix, with its line of `SCOPE LIST`.
    ///
    /// # Errors
    /// [`KevyError::Unsupported`] unless the store is a full member.
    pub fn scope_list(&self) -> KevyResult<Vec<(String, String)>> {
        Ok(lock(&self.member()?.machine).list(self.core().clock.monotonic()))
    }

    /// Returns the scope-related fields of a server's `INFO replication`: followers, moves, and the files in
    /// which unreplicated keys were saved.
    ///
    /// # Errors
    /// [`KevyError::Unsupported`] unless the store is a full member.
    pub fn scope_info(&self) -> KevyResult<Vec<(&'static str, String)>> {
        Ok(lock(&self.member()?.machine).info(self.core().clock.monotonic()))
    }

    /// Moves a key prefix (scope) that this store writes to the member `to`, like `MOVE-SCOPE`. Returns once `to` has become the scope's
    /// writer.
    ///
    /// # Errors
    /// If the move is refused or fails, or another move is in progress.
    pub fn move_scope(&self, prefix: &str, to: &str) -> KevyResult<()> {
        let (member, core) = (self.member()?, self.core());
        let to =
            NodeId::new(to).map_err(|fault| KevyError::InvalidInput(format!("'{to}': {fault}")))?;
        if std::mem::replace(&mut lock(&member.requests).is_moving, true) {
            return Err(KevyError::Command(
                kevy_elect::scope::MoveRefusal::Busy.to_string(),
            ));
        }
        let own = member.router.membership().own().id;
        let begun =
            lock(&member.machine).begin_move(prefix.as_bytes(), &own, &to, core.clock.monotonic());
        member.wake();
        let mut requests = member.wait_until(core, Duration::MAX, |state| {
            begun.is_err() || state.move_result.is_some()
        });
        requests.is_moving = false;
        begun.map_err(KevyError::Command)?;
        requests
            .move_result
            .take()
            .ok_or(KevyError::Closed)?
            .map_err(KevyError::Command)
    }

    /// Forces this store to become the writer of a key prefix (scope) that has no writer, like `SCOPE TAKEOVER`. The store continues from
    /// its own copy of the scope's keys, so writes may be lost.
    ///
    /// # Errors
    /// If a member with a complete copy of the scope is up.
    pub fn take_over_scope(&self, prefix: &str) -> KevyResult<()> {
        let (member, now) = (self.member()?, self.core().clock.monotonic());
        let forced = lock(&member.machine).force_takeover(prefix.as_bytes(), now);
        member.wake();
        forced.map_err(KevyError::Command)
    }
}
