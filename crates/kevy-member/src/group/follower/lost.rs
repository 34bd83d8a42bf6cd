//! Finds the local keys with writes that a full sync would lose, by comparing the local replication history with the sender's.

use crate::LinkId;
use crate::group::context::Context;
use crate::keys::{Name, entries_of};
use kevy_elect::mark;
use kevy_elect::scope::ScopeIndex;
use kevy_engine::keyspace::key_of_staged_rename;
use kevy_proto::domain::{Contents, History, Purpose};
use kevy_proto::mutant;
use std::collections::BTreeSet;

/// The keys with unreplicated writes, which must be saved to a file before a full sync replaces them.
#[derive(Debug, Default)]
pub(super) enum LostKeys {
    #[default]
    None,
    /// The keys written locally since the two replication histories diverged, and the offset up to which the backlog has been searched for
    /// them. The backlog's size bounds their number.
    Listed(BTreeSet<Name>, u64),
    /// Any key whose value differs, because the diverged writes are unknown or include a flush or `SWAPDB`.
    Any,
}

impl LostKeys {
    /// Determines which local keys may have writes that `new`, the history of an incoming full sync, lacks. `old` is
    /// the local replication state of the keys to be replaced.
    pub(super) fn find<'a>(
        cx: &Context,
        scope: ScopeIndex,
        mut old: impl Iterator<Item = &'a Contents>,
        new: &History,
        purpose: Purpose,
    ) -> Self {
        let has_diverged = old.any(|contents| match contents {
            Contents::Empty | Contents::Partial | Contents::Installing(_) => false,
            Contents::Unknown => true,
            // An earlier full sync was interrupted, so the local offset is unknown. Assume that writes may be lost, unless the new sync
            // comes from the same writer's stream (`branch`).
            Contents::Loading(branch) => {
                let may_lose = purpose != Purpose::Follow || new.position().branch != *branch;
                mark!(partial_copy_saves_its_keys if may_lose);
                may_lose
            }
            Contents::Whole(history) => {
                history.position().branch != 0 && !new.includes(history.position())
            }
        });
        mutant!(cx.config, DiscardTail => return Self::None);
        if !has_diverged || !cx.config.has_disk {
            return Self::None;
        }
        let fork = cx.copy(scope).history().and_then(|own| own.fork(new));
        fork.map_or(Self::Any, |fork| Self::Listed(BTreeSet::new(), fork.offset))
    }

    /// Collects the keys of more diverged writes from the backlog. Returns whether the list is complete.
    pub(super) fn read(&mut self, cx: &mut Context, scope: ScopeIndex, link: LinkId) -> bool {
        while let Self::Listed(keys, offset) = self
            && *offset < cx.copy(scope).end()
        {
            match cx.read_records(scope, link, *offset) {
                Ok(records) if records.is_empty() => return false,
                Ok(records) => {
                    *offset += records.len() as u64;
                    let mut names_all = true;
                    records
                        .iter()
                        .flat_map(|(_, entry)| entries_of(entry))
                        .for_each(|requests| {
                            requests.for_each(|effect| {
                                let Some(name) = Name::of_effect(effect) else {
                                    names_all = false;
                                    return;
                                };
                                keys.insert(
                                    key_of_staged_rename(effect)
                                        .map(|to| Name::new(name.database, to))
                                        .unwrap_or(name),
                                );
                            });
                        });
                    if !names_all {
                        *self = Self::Any;
                    }
                }
                Err(_) => *self = Self::Any,
            }
        }
        true
    }

    pub(super) fn has_any(&self) -> bool {
        !matches!(self, Self::None)
    }

    pub(super) fn contains(&self, key: &Name) -> bool {
        match self {
            Self::None => false,
            Self::Listed(keys, _) => keys.contains(key),
            Self::Any => true,
        }
    }
}
