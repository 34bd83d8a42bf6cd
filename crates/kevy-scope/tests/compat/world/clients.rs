//! Clients that write a new key each time.

use super::site::Key;
use super::{World, id};
use kevy_member::Written;
use kevy_scope::{Answer, ScopeIndex, ScopeRole};

/// A write that has not been acknowledged yet.
pub(super) struct Write {
    pub(super) scope: ScopeIndex,
    key: Key,
    written: Written,
}

impl World {
    /// Perhaps writes to a random scope. Returns whether the member's state machine must run.
    pub(super) fn maybe_write(&mut self, member: usize) -> bool {
        if self.rng.below(1000) >= self.writes {
            return false;
        }
        let count = self.table_of(member).len() as u64;
        let chosen = self.rng.below(count) as usize;
        let (scope, _) = self.table_of(member).iter().nth(chosen).expect("a scope");
        let now = self.clock(member);
        let process = self.process(member);
        if process.view.scope_role(scope) == ScopeRole::FirstWrite {
            process.member.handle_first_write(scope, now);
            return true;
        }
        self.write(member, scope)
    }

    pub(crate) fn random_scope(&mut self) -> ScopeIndex {
        let chosen = self.rng.below(self.scopes().count() as u64);
        self.scopes().nth(chosen as usize).expect("a scope")
    }

    /// Returns whether the write was accepted.
    pub(crate) fn write(&mut self, member: usize, scope: ScopeIndex) -> bool {
        let now = self.clock(member);
        if self.process(member).view.answer(scope, now) != Answer::Here {
            return false;
        }
        let key = loop {
            let (number, table) = (self.rng.next_u64(), self.table_of(member));
            let key = format!("{}{number}", table.scope(scope).prefix).into_bytes();
            if table.lookup(&key) == Some(scope) {
                break key;
            }
        };
        self.observer.accepted.insert(key.clone());
        let process = self.process(member);
        let written = process.store.write(&key);
        assert!(!written.is_empty(), "an open scope records its writes");
        process.unacknowledged.push(Write {
            scope,
            key,
            written,
        });
        true
    }

    /// Acknowledges the writes that every standby has, if the lease still holds. No take-over may lose them.
    pub(super) fn acknowledge(&mut self, member: usize) {
        let (now, min_replicas) = (self.clock(member), self.options.min_replicas);
        let process = self.process(member);
        let is_ready = |write: &mut Write| {
            process.view.may_acknowledge(write.scope, now)
                && process
                    .store
                    .feeds
                    .is_replicated(&write.written, min_replicas)
        };
        let ready: Vec<_> = process.unacknowledged.extract_if(.., is_ready).collect();
        for write in ready {
            self.observer.count("write acknowledged");
            let is_fallback = self.table_of(member).scope(write.scope).fallback == Some(id(member));
            if !(is_fallback && self.observer.copy_is_old) {
                self.observer.acknowledged.insert(write.key);
            }
        }
    }
}
