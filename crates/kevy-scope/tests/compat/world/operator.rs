//! Simulated operator actions: shutdowns, scope moves and copying data directories.

use super::{World, id, index_of};
use kevy_scope::ScopeIndex;

impl World {
    /// Stops a member cleanly, without a hand-over.
    pub(crate) fn shut_down(&mut self, member: usize) {
        let process = self.process(member);
        process.store.synced = process.store.log.len();
        let is_log_intact = !process.member.may_lack_writes();
        self.crash(member);
        self.sites[member].is_log_intact = is_log_intact;
    }

    /// Sends `MOVE-SCOPE` to every member. Only the writer accepts it.
    pub(crate) fn move_scope(&mut self, scope: ScopeIndex, to: usize) {
        let prefix = self.table.scope(scope).prefix.clone();
        for from in self.running() {
            let now = self.clock(from);
            _ = self
                .process(from)
                .member
                .begin_move(prefix.as_bytes(), &id(from), &id(to), now);
            self.drive(from);
        }
    }

    /// Begins a shutdown of a member, or with `is_aborted` calls it off.
    pub(crate) fn resign(&mut self, member: usize, is_aborted: bool) {
        let now = self.clock(member);
        let Some(process) = &mut self.sites[member].process else {
            return;
        };
        if is_aborted {
            process.member.withdraw_resignations(now);
        } else if process.member.resign(now) {
            self.observer.count("resigned");
        }
        self.drive(member);
    }

    pub(crate) fn abort(&mut self, scope: ScopeIndex) {
        let prefix = self.table.scope(scope).prefix.clone();
        for member in self.running() {
            let now = self.clock(member);
            self.process(member)
                .member
                .abort_move(prefix.as_bytes(), now);
            self.drive(member);
        }
    }

    /// The manual hand-back: copies the directory of a fallback that has accepted writes to the writer, which is down.
    pub(crate) fn copy_back(&mut self, scope: ScopeIndex) {
        let row = self.table.scope(scope).clone();
        if self.was_edited {
            return;
        }
        let Some(fallback) = row.fallback.map(index_of) else {
            return;
        };
        let writer = index_of(row.writer);
        let held = self.sites[fallback].recorded(row.prefix.as_str());
        let wrote = held.is_some_and(|held| {
            held.holder == id(fallback) && held.data.is_some() && held.given.is_none()
        });
        // Overwriting the writer's directory must not destroy the state of any other scope.
        let alone = self.table.iter().all(|(other, row)| {
            let record = self.sites[writer].recorded(row.prefix.as_str());
            let unfinished = record.is_some_and(|record| {
                record.given.is_some() || record.leftover || record.staged.is_some()
            });
            let data = record.and_then(|record| record.data).is_some();
            other == scope || !(unfinished || data || row.writer == id(writer))
        });
        // A writer that has taken the scope back has the only current keys.
        let own = self.sites[writer].recorded(row.prefix.as_str());
        let is_superseded = own.and_then(|of| of.data) > held.and_then(|of| of.data);
        if !wrote || is_superseded || !alone || self.sites[writer].process.is_some() {
            return;
        }
        self.observer.count("directory copied");
        self.observer.copy_is_old |= self.sites[fallback].process.is_some();
        let source = &self.sites[fallback];
        let (file, keys) = (source.file.clone(), source.durable_keys());
        (self.sites[writer].file, self.sites[writer].snapshot) = (file, keys);
    }
}
