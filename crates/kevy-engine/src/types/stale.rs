//! Keeps a Redis replica identical when it would execute a logged command differently from kevy, by sending it the whole value.
//!
//! That concerns some commands of modules, and `XSETID` with `MAXDELETEDID 0-0`, an id that Redis ignores.

use super::ModuleType;
use crate::keyspace::{Entry, HIDDEN_AT};
use crate::number::parse_i64;
use crate::rdb::payload;
use crate::{Effects, Keyspace};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use kevy_proto::resp::Args;

/// The databases and keys for which a write was withheld from a Redis replica, so that their values must be resent whole.
///
/// A key is normally resent within milliseconds of its write. It stays longer only while its large value is being logged in chunks, so the limit on
/// such transfers bounds the set.
#[derive(Debug, Default)]
pub struct StaleKeys(BTreeSet<(u32, Vec<u8>)>);

/// Whether the value is of a type that may have to be resent.
pub(crate) fn may_be_stale(entry: &Entry) -> bool {
    entry.module_type().is_some() || entry.type_name() == "stream"
}

impl StaleKeys {
    /// Whether no value is waiting to be resent to the replica.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether to forward `command` to the Redis replica. If not, its key is marked to be resent whole. This must be called for
    /// every logged command, in order.
    #[inline]
    pub fn admit(&mut self, database: u32, command: Args<'_>) -> bool {
        let module = ModuleType::of_command(command.at(0));
        let is_portable = module.is_none_or(|module| (module.is_portable)(command));
        let resets_deleted_id =
            command.at(0) == b"XSETID" && command.iter().skip(3).eq([&b"MAXDELETEDID"[..], b"0-0"]);
        if is_portable && !resets_deleted_id && self.is_empty() {
            return true;
        }
        let key = (database, command.get(1).unwrap_or_default().to_vec());
        if resets_deleted_id {
            self.0.insert(key);
            false
        } else if module.is_none() {
            self.track(key, command);
            true
        } else if is_portable {
            !self.0.contains(&key)
        } else {
            self.0.insert(key);
            false
        }
    }

    /// Updates the set of keys to resend for a command that deletes, renames or moves keys.
    fn track(&mut self, key: (u32, Vec<u8>), command: Args<'_>) {
        let database_at = |at| parse_i64(command.at(at)).unwrap_or_default() as u32;
        match command.at(0) {
            b"DEL" => _ = self.0.remove(&key),
            b"RENAME" if self.0.remove(&key) => _ = self.0.insert((key.0, command.at(2).to_vec())),
            b"MOVE" if self.0.remove(&key) => _ = self.0.insert((database_at(2), key.1)),
            b"FLUSHALL" => self.0.clear(),
            b"FLUSHDB" => self.0.retain(|(database, _)| *database != key.0),
            b"SWAPDB" => {
                let (one, other) = (database_at(1), database_at(2));
                let swap = |(database, name)| match database {
                    _ if database == one => (other, name),
                    _ if database == other => (one, name),
                    _ => (database, name),
                };
                self.0 = core::mem::take(&mut self.0).into_iter().map(swap).collect();
            }
            _ => {}
        }
    }

    /// Emits the value of each key whose writes were withheld from the replica. `keyspace` must reflect exactly the commands passed to
    /// `admit` so far.
    pub fn resend(&mut self, keyspace: &mut Keyspace, effects: &mut Effects) {
        self.0.retain(|(database, key)| {
            keyspace.in_database(*database, |keyspace| {
                // Keep the key in the set for a later call if its value is not complete yet. A large value that is
                // logged in chunks is absent, or hidden by the deadline `HIDDEN_AT`, until its last chunk.
                let Some(entry) = keyspace
                    .held(key)
                    .filter(|entry| entry.deadline() != Some(HIDDEN_AT))
                else {
                    return true;
                };
                if let Some(payload) = entry
                    .module_type()
                    .and_then(|_| payload::of(entry, i64::MIN))
                {
                    let mut digits = itoa::Buffer::new();
                    let deadline = digits.format(entry.deadline().map_or(0, |at| at.0));
                    effects.set_database(*database);
                    effects.emit(&[
                        b"RESTORE",
                        key,
                        deadline.as_bytes(),
                        &payload,
                        b"REPLACE",
                        b"ABSTTL",
                    ]);
                } else if may_be_stale(entry) {
                    effects.set_database(*database);
                    entry.emit_effects(effects);
                }
                false
            })
        });
    }
}
