//! The effects of commands: what the log keeps and replicas apply.

use alloc::vec::Vec;
use kevy_proto::log::{DATABASE_TAG, LABEL, RequestList, Requests};
use kevy_proto::resp::{Args, Span};

/// Collects the effects of commands as canonical requests, in order.
///
/// Each effect concerns the key at its argument 1 only (`FLUSHALL` has none), so that it can be logged by the key's
/// owner. A `RENAME` also writes its argument 2, and so comes behind a `DEL` of that key, in one keyspace with the other
/// ([`RenameByName`](crate::keyspace::RenameByName)). kevy's server also lets an effect compute its key from others. If nobody wants effects ([`Effects::off`]) collecting costs one branch.
///
/// An effect in another database than 0 begins with a [tag](kevy_proto::log::split_effect).
#[derive(Debug, Default)]
pub struct Effects {
    wanted: bool,
    wants_labels: bool,
    /// The database of the next effects.
    database: u32,
    list: RequestList,
    spans: Vec<Span>,
    /// For each effect, how many spans come before it.
    starts: Vec<usize>,
    /// The indexes of the effects that change nothing that anybody can watch.
    unnoticed: Vec<usize>,
    /// Changes since the start, also counted when effects are not wanted (`rdb_changes_since_last_save`).
    changes: u64,
    is_ambiguous: bool,
}

impl Effects {
    /// Counts changes and keeps nothing.
    pub fn off() -> Self {
        Self::default()
    }

    /// Keeps every effect.
    pub fn on() -> Self {
        Self {
            wanted: true,
            ..Self::default()
        }
    }

    /// Whether effects are kept: for commands whose effect costs something to build.
    pub fn wanted(&self) -> bool {
        self.wanted
    }

    /// Keeps effects from now on, or no longer. Those that are kept stay.
    pub fn want(&mut self, wanted: bool) {
        self.wanted = wanted;
    }

    /// Chooses the database of the effects that follow.
    #[inline]
    pub fn set_database(&mut self, database: u32) {
        self.database = database;
    }

    /// The database of the effects that follow.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Lets `emit` add effects in `database`, whichever is chosen.
    pub fn in_database<T>(&mut self, database: u32, emit: impl FnOnce(&mut Self) -> T) -> T {
        let chosen = core::mem::replace(&mut self.database, database);
        let result = emit(self);
        self.database = chosen;
        result
    }

    /// Adds an effect that other [`Effects`] have collected, in its own database.
    pub fn emit_again(&mut self, effect: Args<'_>) {
        self.in_database(0, |effects| effects.emit_with_tail(&[], effect.iter()));
    }

    /// Adds one effect.
    pub fn emit(&mut self, request: &[&[u8]]) {
        self.changes += 1;
        self.keep(request.iter().copied());
    }

    /// Adds one effect: `head` and then `tail`, which is read only if effects are wanted.
    pub(crate) fn emit_with_tail<'a>(
        &mut self,
        head: &[&'a [u8]],
        tail: impl IntoIterator<Item = &'a [u8]>,
    ) {
        self.changes += 1;
        self.keep(head.iter().copied().chain(tail));
    }

    /// Adds an effect that notifies no client, because it changes only how a value is stored.
    pub fn emit_unnoticed(&mut self, request: &[&[u8]]) {
        if self.wanted {
            self.unnoticed.push(self.starts.len());
        }
        self.keep(request.iter().copied());
    }

    /// Lets `emit` add effects of which nobody is told.
    pub(crate) fn unnoticed(&mut self, emit: impl FnOnce(&mut Self)) {
        let first = self.len();
        emit(self);
        self.unnoticed.extend(first..self.starts.len());
    }

    /// From now on the effects kept include [labels](LABEL).
    #[doc(hidden)]
    pub fn want_labels(&mut self) {
        self.wants_labels = true;
    }

    /// Lets `emit` add effects on `key` for which replicas publish `event`, or nothing if that is empty.
    #[inline]
    pub(crate) fn labelled(&mut self, key: &[u8], event: &str, emit: impl FnOnce(&mut Self)) {
        let first = self.len();
        emit(self);
        self.label(first, key, event);
    }

    /// As `labelled`, for the effects from number `first` on.
    #[inline]
    pub(crate) fn label(&mut self, first: usize, key: &[u8], event: &str) {
        if self.wants_labels {
            self.keep_label(self.len() - first, key, event);
        }
    }

    #[inline(never)]
    fn keep_label(&mut self, count: usize, key: &[u8], event: &str) {
        debug_assert!(event.is_empty() || crate::events::labelled(event.as_bytes()).is_some());
        self.emit_unnoticed(&[
            LABEL,
            key,
            itoa::Buffer::new().format(count).as_bytes(),
            event.as_bytes(),
        ]);
    }

    /// Appends the effects of `other`. They must have no database tags unless database 0 is selected here.
    pub(crate) fn append(&mut self, other: &mut Self) {
        other.iter().for_each(|effect| self.keep(effect.iter()));
        other.clear();
    }

    fn keep<'a>(&mut self, request: impl Iterator<Item = &'a [u8]>) {
        if !self.wanted {
            return;
        }
        let (first, begin) = (self.spans.len(), self.list.begin_request());
        self.starts.push(first);
        if self.database != 0 {
            self.keep_tag();
        }
        for arg in request {
            self.spans.push(self.list.push_word(arg));
        }
        self.list.end_request(begin, &mut self.spans[first..]);
    }

    /// The effects kept, as the log has them.
    #[doc(hidden)]
    #[inline]
    pub fn encoded(&self) -> Requests<'_> {
        self.list.requests()
    }

    /// Takes the effects kept with their buffer, unless that is much larger than they are.
    #[doc(hidden)]
    pub fn take_encoded(&mut self) -> Option<RequestList> {
        if self.list.is_sparse() {
            return None;
        }
        let list = core::mem::take(&mut self.list);
        self.clear();
        Some(list)
    }

    #[inline(never)]
    fn keep_tag(&mut self) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(self.database).as_bytes();
        let mut tag = [DATABASE_TAG; 11];
        tag[1..=digits.len()].copy_from_slice(digits);
        self.spans.push(self.list.push_word(&tag[..=digits.len()]));
    }

    /// Number of effects kept.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Whether no effect is kept.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Changes counted so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Takes the count of changes; it begins at zero again.
    pub fn take_changes(&mut self) -> u64 {
        core::mem::take(&mut self.changes)
    }

    /// Notes that the command's result may differ from Redis's: several are valid, or kevy can only
    /// approximate it.
    pub(crate) fn note_ambiguity(&mut self) {
        self.is_ambiguous = true;
    }

    /// Whether a command that was replayed since the last call may have stored another result where it first ran.
    pub fn take_ambiguity(&mut self) -> bool {
        core::mem::take(&mut self.is_ambiguous)
    }

    /// The effects kept, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Args<'_>> {
        self.starts.iter().enumerate().map(|(i, &start)| {
            let end = self.starts.get(i + 1).copied().unwrap_or(self.spans.len());
            Args::new(self.list.bytes(), &self.spans[start..end])
        })
    }

    /// The kept effects that clients may be notified of, in order.
    pub fn noticed(&self) -> impl Iterator<Item = Args<'_>> {
        let all = self.iter().enumerate();
        all.filter(|(number, _)| self.unnoticed.binary_search(number).is_err())
            .map(|(_, effect)| effect)
    }

    /// Forgets the effects kept; the count of changes goes on.
    pub fn clear(&mut self) {
        self.list.clear();
        self.spans.clear();
        self.starts.clear();
        self.unnoticed.clear();
    }

    /// Gives back the memory of earlier effects, if none is kept now.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self {
                wanted: self.wanted,
                wants_labels: self.wants_labels,
                database: self.database,
                changes: self.changes,
                ..Self::default()
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn effects_come_back_in_order() {
        let mut effects = Effects::on();
        effects.emit(&[b"SET", b"k", b"v"]);
        effects.emit(&[b"DEL", b"k"]);
        let seen: Vec<Vec<&[u8]>> = effects.iter().map(|args| args.iter().collect()).collect();
        assert_eq!(
            seen,
            [vec![&b"SET"[..], b"k", b"v"], vec![&b"DEL"[..], b"k"]]
        );
        effects.clear();
        assert!(effects.is_empty());
        assert_eq!(effects.changes(), 2);
    }

    #[test]
    fn silent_effects_are_logged_but_not_counted_as_changes() {
        let mut effects = Effects::on();
        effects.emit(&[b"SET", b"k", b"v"]);
        effects.emit_unnoticed(&[b"SETBIT", b"k", b"1", b"1"]);
        effects.emit(&[b"DEL", b"k"]);
        let noticed: Vec<&[u8]> = effects.noticed().map(|args| args.at(0)).collect();
        assert_eq!(noticed, [&b"SET"[..], b"DEL"]);
        assert_eq!((effects.len(), effects.changes()), (3, 2));
        effects.clear();
        effects.emit(&[b"DEL", b"k"]);
        assert_eq!(effects.noticed().count(), 1);
    }

    #[test]
    fn effects_are_not_kept_when_switched_off() {
        let mut effects = Effects::off();
        effects.emit(&[b"SET", b"k", b"v"]);
        assert!(effects.is_empty());
        assert_eq!(effects.changes(), 1);
    }
}
