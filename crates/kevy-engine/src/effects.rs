//! Effects: the deterministic commands that describe a write to the log and to replicas.

use alloc::vec::Vec;
use kevy_proto::log::{CAUSE_LABELS, DATABASE_TAG, LABEL, RequestList, Requests};
use kevy_proto::resp::{Args, Span};

/// Collects *effects*, in order: the deterministic commands that are written to the log and sent to replicas for each write.
///
/// Each effect changes only the key at argument 1 (`FLUSHALL` has none), so the shard that owns the
/// key can log it. `RENAME` also writes argument 2, so it follows a `DEL` of that key and needs
/// both keys in one keyspace ([`RenameByName`](crate::keyspace::RenameByName)). The server also
/// allows effects that compute a value from other keys. When collection is disabled
/// ([`Effects::off`]), emitting an effect costs one branch.
///
/// An effect in another database than 0 begins with a [tag](kevy_proto::log::split_effect).
#[derive(Debug, Default)]
pub struct Effects {
    wanted: bool,
    labels: Labels,
    /// The database number that subsequently logged commands apply to.
    database: u32,
    list: RequestList,
    spans: Vec<Span>,
    /// For each logged command, the index in `spans` of the byte range of its first word.
    starts: Vec<usize>,
    /// The indexes of the logged commands that must not notify clients, for example through `WATCH`.
    unnoticed: Vec<usize>,
    /// The number of changes, for `rdb_changes_since_last_save`. They are counted even while no commands are collected for the log.
    changes: u64,
    is_ambiguous: bool,
}

/// Which [labels](LABEL) are logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Labels {
    #[default]
    None,
    /// Only the [`CAUSE_LABELS`].
    Causes,
    All,
}

impl Effects {
    /// Creates a collector that counts changes but discards the effects.
    pub fn off() -> Self {
        Self::default()
    }

    /// Creates a collector that stores every effect.
    pub fn on() -> Self {
        Self {
            wanted: true,
            ..Self::default()
        }
    }

    /// Whether commands are being collected for the log. Check this before building a log command that is expensive.
    pub fn wanted(&self) -> bool {
        self.wanted
    }

    /// Turns collection on or off. Effects that were already collected are retained.
    pub fn want(&mut self, wanted: bool) {
        self.wanted = wanted;
    }

    /// Selects the database that subsequently logged commands apply to.
    #[inline]
    pub fn set_database(&mut self, database: u32) {
        self.database = database;
    }

    /// The database that subsequently logged commands apply to.
    pub(crate) fn database(&self) -> u32 {
        self.database
    }

    /// Runs `emit` with `database` selected, then restores the previous selection.
    pub fn in_database<T>(&mut self, database: u32, emit: impl FnOnce(&mut Self) -> T) -> T {
        let chosen = core::mem::replace(&mut self.database, database);
        let result = emit(self);
        self.database = chosen;
        result
    }

    /// Logs a command taken from another `Effects`. It already names its database, so the one selected here is not added.
    pub fn emit_again(&mut self, effect: Args<'_>) {
        self.in_database(0, |effects| effects.emit_with_tail(&[], effect.iter()));
    }

    /// Records one command for the log and for replicas, and counts it as a change.
    pub fn emit(&mut self, request: &[&[u8]]) {
        self.changes += 1;
        self.keep(request.iter().copied());
    }

    /// Logs one command made of the words of `head` and then `tail`. `tail` is not iterated while collection is off.
    pub(crate) fn emit_with_tail<'a>(
        &mut self,
        head: &[&'a [u8]],
        tail: impl IntoIterator<Item = &'a [u8]>,
    ) {
        self.changes += 1;
        self.keep(head.iter().copied().chain(tail));
    }

    /// Logs a command that changes only how a value is stored, and so must not notify clients, for example through `WATCH`.
    pub fn emit_unnoticed(&mut self, request: &[&[u8]]) {
        if self.wanted {
            self.unnoticed.push(self.starts.len());
        }
        self.keep(request.iter().copied());
    }

    /// Runs `emit`, and marks the commands that it logs so that they do not notify clients, for example through `WATCH`.
    pub(crate) fn unnoticed(&mut self, emit: impl FnOnce(&mut Self)) {
        let first = self.len();
        emit(self);
        self.unnoticed.extend(first..self.starts.len());
    }

    /// Enables [labels](LABEL): extra log records that name the keyspace event that a replica should publish.
    pub fn want_labels(&mut self) {
        self.labels = Labels::All;
    }

    /// Enables at least the [`CAUSE_LABELS`].
    pub fn want_causes(&mut self) {
        self.labels = self.labels.max(Labels::Causes);
    }

    /// Labels the last `count` commands, which are on `key`, with one of the [`CAUSE_LABELS`].
    pub(crate) fn label_cause(&mut self, count: usize, key: &[u8], cause: &str) {
        if self.labels >= Labels::Causes {
            self.keep_label(count, key, cause);
        }
    }

    /// Runs `emit`, and tells replicas to publish the keyspace event `event` for the commands that it logs on `key`. An empty `event`
    /// suppresses their events.
    #[inline]
    pub(crate) fn labelled(&mut self, key: &[u8], event: &str, emit: impl FnOnce(&mut Self)) {
        let first = self.len();
        emit(self);
        self.label(first, key, event);
    }

    /// Sets the keyspace event that replicas publish for the commands already logged on `key`, from index `first` on.
    #[inline]
    pub(crate) fn label(&mut self, first: usize, key: &[u8], event: &str) {
        if self.labels == Labels::All {
            self.keep_label(self.len() - first, key, event);
        }
    }

    #[inline(never)]
    fn keep_label(&mut self, count: usize, key: &[u8], event: &str) {
        debug_assert!(
            event.is_empty()
                || CAUSE_LABELS.contains(&event)
                || crate::events::labelled(event.as_bytes()).is_some()
        );
        self.emit_unnoticed(&[
            LABEL,
            key,
            itoa::Buffer::new().format(count).as_bytes(),
            event.as_bytes(),
        ]);
    }

    /// Appends the logged commands of `other`. If they carry their own database numbers, database 0 must be selected here.
    pub(crate) fn append(&mut self, other: &mut Self) {
        other.iter().for_each(|effect| self.keep(effect.iter()));
        other.clear();
    }

    /// A collector for the effects of a command that runs elsewhere, and that [`Effects::adopt`] brings here later.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self {
            labels: self.labels,
            ..Self::on()
        }
    }

    /// Whether `other`, which comes from [`Effects::detached`], holds all that would be collected here now.
    pub fn may_adopt(&self, other: &Self) -> bool {
        self.labels == other.labels
    }

    /// Moves the effects and the count of changes of `other` here.
    pub fn adopt(&mut self, other: &mut Self) {
        self.changes += other.take_changes();
        if !self.wanted {
            return;
        }
        if self.is_empty() {
            core::mem::swap(&mut self.list, &mut other.list);
            core::mem::swap(&mut self.spans, &mut other.spans);
            core::mem::swap(&mut self.starts, &mut other.starts);
            core::mem::swap(&mut self.unnoticed, &mut other.unnoticed);
        } else {
            let first = self.len();
            self.unnoticed
                .extend(other.unnoticed.iter().map(|at| first + at));
            self.in_database(0, |effects| effects.append(other));
        }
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

    /// The collected effects, in the log's encoding.
    #[inline]
    pub fn encoded(&self) -> Requests<'_> {
        self.list.requests()
    }

    /// Moves the collected log commands out together with their buffer, to avoid a copy. Returns `None` and keeps them
    /// if much of the buffer is unused, since handing it over would waste memory.
    pub fn take_encoded(&mut self) -> Option<RequestList> {
        if self.list.is_sparse() {
            return None;
        }
        let list = core::mem::take(&mut self.list);
        self.clear();
        Some(list)
    }

    /// Prepares the buffer for the effect of a large request that is still arriving. See [`RequestList::prepare`].
    pub fn prepare(&mut self, total_bytes: usize, arrived: core::ops::Range<usize>) {
        self.list.prepare(total_bytes, arrived);
    }

    #[inline(never)]
    fn keep_tag(&mut self) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(self.database).as_bytes();
        let mut tag = [DATABASE_TAG; 11];
        tag[1..=digits.len()].copy_from_slice(digits);
        self.spans.push(self.list.push_word(&tag[..=digits.len()]));
    }

    /// The number of commands collected for the log.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Whether no commands have been collected for the log.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Changes counted so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the number of changes and resets it to zero.
    pub fn take_changes(&mut self) -> u64 {
        core::mem::take(&mut self.changes)
    }

    /// Flags that the command's result may differ from Redis's, because several results are valid
    /// or kevy only approximates it.
    pub(crate) fn note_ambiguity(&mut self) {
        self.is_ambiguous = true;
    }

    /// Returns and clears the flag that a replayed command may have stored a different result than
    /// on the server that first ran it.
    pub fn take_ambiguity(&mut self) -> bool {
        core::mem::take(&mut self.is_ambiguous)
    }

    /// Iterates over the commands collected for the log, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Args<'_>> {
        self.starts.iter().enumerate().map(|(i, &start)| {
            let end = self.starts.get(i + 1).copied().unwrap_or(self.spans.len());
            Args::new(self.list.bytes(), &self.spans[start..end])
        })
    }

    /// The collected effects (logged commands) that count as changes for clients, for example under `WATCH`, in order.
    pub fn noticed(&self) -> impl Iterator<Item = Args<'_>> {
        let all = self.iter().enumerate();
        all.filter(|(number, _)| self.unnoticed.binary_search(number).is_err())
            .map(|(_, effect)| effect)
    }

    /// Discards the collected effects without resetting the change counter.
    pub fn clear(&mut self) {
        self.list.clear();
        self.spans.clear();
        self.starts.clear();
        self.unnoticed.clear();
    }

    /// Frees the buffers if they hold no effects.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self {
                wanted: self.wanted,
                labels: self.labels,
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
    fn logged_commands_are_returned_in_order() {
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
    fn emit_unnoticed_logs_a_command_without_counting_it_as_a_keyspace_change() {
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
    fn no_commands_are_collected_for_the_log_while_collection_is_off() {
        let mut effects = Effects::off();
        effects.emit(&[b"SET", b"k", b"v"]);
        assert!(effects.is_empty());
        assert_eq!(effects.changes(), 1);
    }
}
