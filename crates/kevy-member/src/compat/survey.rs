//! A walk at the start that finds out which scopes have keys here, if the member has no record of that.

use crate::compat::context::Context;
use crate::keys::{Cursor, Stores, walk};
use kevy_scope::ScopeIndex;

#[derive(Debug)]
pub(crate) struct Survey {
    cursor: Cursor,
    /// The scopes of which no key was found yet.
    wanted: Vec<ScopeIndex>,
}

impl Survey {
    pub(crate) fn begin(cx: &mut Context) -> Self {
        let scopes = cx.router.table().iter().map(|(scope, _)| scope);
        let mut wanted: Vec<_> = scopes.collect();
        for scope in &wanted {
            cx.ownership.note_keys(*scope, false);
        }
        wanted.retain(|scope| cx.ownership.has_unknown_keys(*scope));
        let cursor = Cursor::default();
        Self { cursor, wanted }
    }

    /// A follower that replaces a scope's keys makes them known.
    pub(crate) fn is_running(&self, cx: &Context) -> bool {
        let is_unknown = |scope: &ScopeIndex| cx.ownership.has_unknown_keys(*scope);
        !self.cursor.is_at_end() && self.wanted.iter().any(is_unknown)
    }

    pub(crate) fn step(&mut self, cx: &mut Context, stores: &mut dyn Stores) {
        self.wanted
            .retain(|scope| cx.ownership.has_unknown_keys(*scope));
        walk(stores, &mut self.cursor, |entry| {
            let scope = cx.router.table().lookup(entry.key());
            if let Some(at) = self.wanted.iter().position(|of| Some(*of) == scope) {
                cx.ownership.note_keys(self.wanted.swap_remove(at), true);
            }
            !self.wanted.is_empty()
        });
        stores.commit();
    }
}
