//! A key that a chosen effect has changed, and what has become of it since.

use super::merge::{Counter, Merge, Present, Type, Writer};
use super::old_value::{Clock, KEY, OldValue, query, scratch_keyspace};
use crate::client::items;
use crate::history::change::{Change, request_of};
use kevy_log::history::Cause;
use kevy_proto::resp::RequestBuffer;

/// What has become of a key since the first chosen effect on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Only chosen effects, expiry and eviction have changed it.
    Pending,
    /// It was written again.
    Written,
    /// It has its old value again, as after an earlier run of this command.
    Undone,
    /// It had its old value again, and was written since.
    Superseded,
    /// This run has dealt with it.
    Finished,
}

/// What the undo does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The key gets its old value, or is removed if it had none.
    Restore,
    Merge,
    /// It stays, because it was written again.
    Stay,
    /// It stays, because data was moved between it and a key that stays or is not chosen.
    Hold,
    Nothing,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Target {
    pub(super) old: Option<OldValue>,
    pub(super) fate: Fate,
    /// It is false only if the key is known to be absent now.
    pub(super) may_exist: bool,
    /// The later writes have changed the elements of a collection, so `--merge` may help.
    pub(super) is_collection: bool,
    /// The replay keeps the key's present value, which a merge needs.
    pub(super) is_followed: bool,
    /// It is set while a key that was written again can be merged.
    pub(super) merge: Option<Box<Merge>>,
    /// It is set while a key that was written again may be a counter.
    pub(super) counter: Option<Counter>,
    /// This run has sent a write of the key.
    pub(super) is_sent: bool,
}

impl Target {
    pub(super) fn new(old: Option<OldValue>, is_followed: bool) -> Self {
        Self {
            old,
            fate: Fate::Pending,
            may_exist: true,
            is_collection: false,
            is_followed,
            merge: None,
            counter: None,
            is_sent: false,
        }
    }

    pub(super) fn note_chosen(&mut self, may_exist: bool) {
        self.may_exist = may_exist;
        self.fate = match self.fate {
            Fate::Pending | Fate::Undone => Fate::Pending,
            Fate::Written | Fate::Superseded => Fate::Written,
            Fate::Finished => unreachable!("all chosen effects are read before the first write"),
        };
    }

    pub(super) fn note_other(&mut self, may_exist: bool, is_undone: bool) {
        self.may_exist = may_exist;
        self.fate = match self.fate {
            Fate::Finished => Fate::Finished,
            _ if is_undone => Fate::Undone,
            Fate::Pending | Fate::Written => Fate::Written,
            Fate::Undone | Fate::Superseded => Fate::Superseded,
        };
    }

    /// Notes an effect on the key that is not chosen. An earlier run has left out what had expired by the time `expired_by`.
    pub(super) fn note_write(
        &mut self,
        key: &[u8],
        change: Change<'_>,
        may_exist: bool,
        expired_by: u64,
    ) {
        match (change.cause, &self.old) {
            _ if self.fate == Fate::Finished => {}
            (Cause::Read, _) => {}
            (Cause::Eviction, _) if self.fate == Fate::Undone => self.note_chosen(false),
            (Cause::Eviction | Cause::Expiry, _) => self.may_exist &= may_exist,
            // The writer may still have a key that this server has dropped from its copy.
            (Cause::Sync, _) => self.note_gap(),
            (Cause::Restore, Some(old)) => {
                let is_undone = old.is_restored_by(change, key, expired_by);
                self.note_other(may_exist, is_undone);
            }
            (Cause::Command | Cause::Rename | Cause::Restore, old) => {
                let was_absent = old.as_ref().is_none_or(|old| old.has_expired(expired_by));
                self.is_collection |= Type::of_effect(change.effect).is_some()
                    && old.as_ref().is_none_or(|old| old.is_collection);
                self.note_other(may_exist, was_absent && !may_exist);
            }
        }
    }

    /// Notes that the key may have been written in ways that the log does not show.
    pub(super) fn note_gap(&mut self) {
        self.note_other(true, false);
        self.stop_following();
    }

    pub(super) fn stop_following(&mut self) {
        (self.is_followed, self.merge, self.counter) = (false, None, None);
    }

    pub(super) fn finish(&mut self) {
        self.fate = Fate::Finished;
        self.stop_following();
    }

    /// Passes an effect to the key's counter, before the effect is noted.
    pub(super) fn count(&mut self, change: Change<'_>, writer: Writer) {
        if self.fate == Fate::Pending && !self.may_exist && writer == Writer::Application {
            self.counter = self.old.as_ref().and_then(Counter::of);
        }
        self.counter
            .take_if(|counter| !counter.take(change, writer));
    }

    /// Whether the key is a counter whose old count would not have expired.
    pub(super) fn is_counter(&self, clock: Clock) -> bool {
        self.counter.as_ref().is_some_and(Counter::is_proven)
            && (self.old.as_ref()).is_some_and(|old| old.revive(clock).is_some())
    }

    /// Passes an effect to the key's merge, before it is applied to the `present` value. `before` is the fate that the effect has found.
    pub(super) fn follow(
        &mut self,
        before: Fate,
        change: Change<'_>,
        mut writer: Writer,
        present: &mut Present<'_>,
    ) {
        if self.fate != Fate::Written || !self.is_followed {
            self.merge = None;
            return;
        } else if before == Fate::Pending {
            let keyspace = &mut self
                .old
                .as_ref()
                .map_or_else(|| scratch_keyspace(0), OldValue::load);
            self.merge = Merge::new(&mut Present {
                keyspace,
                place: (0, KEY),
            })
            .map(Box::new);
        } else if self.merge.is_none() && writer.is_reversed() {
            // The application has replaced the value, so the merge goes back only to what it had written.
            self.merge = Merge::new(present).map(Box::new);
        }
        // What has expired comes back unless its own deadline has passed, as when the mistake was to shorten it.
        if change.cause == Cause::Expiry {
            writer = Writer::Chosen;
        }
        // A `SPOP` of all members is logged as a `DEL`, but it is not meant for members that are missing.
        let mut popped = None;
        if change.sent.is_some_and(|it| it.command == "spop")
            && request_of(change.effect).at(0) == b"DEL"
        {
            let members = query(
                present.keyspace,
                present.place.0,
                &[b"SMEMBERS", present.place.1],
            );
            let members = items(&members)
                .iter()
                .filter_map(|it| Some(&it.as_bytes()?[..]));
            popped = Some(RequestBuffer::from_slices(
                [b"SREM", present.place.1].into_iter().chain(members),
            ));
        }
        let effect = popped.as_ref().map_or(change.effect, RequestBuffer::args);
        self.merge
            .take_if(|merge| !merge.take(effect, writer, present));
    }

    /// What the undo would do with the key, if no move concerned it.
    pub(super) fn action(
        &mut self,
        replaces: bool,
        clock: Clock,
        present: &mut Present<'_>,
    ) -> Action {
        match self.fate {
            Fate::Pending => Action::Restore,
            Fate::Written if replaces => Action::Restore,
            Fate::Written if self.is_followed && self.is_counter(clock) => Action::Merge,
            Fate::Written => match self.merge.as_mut().map(|it| it.is_possible(clock, present)) {
                Some(true) => Action::Merge,
                Some(false) | None => Action::Stay,
            },
            Fate::Undone | Fate::Superseded | Fate::Finished => Action::Nothing,
        }
    }
}
