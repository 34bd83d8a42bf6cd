//! Finds the keys whose last writes another copy lacks, by the positions of the two.

use crate::LinkId;
use crate::group::context::Context;
use crate::keys::{Name, entries_of};
use kevy_engine::keyspace::key_of_staged_rename;
use kevy_proto::domain::{Contents, History};
use kevy_scope::{Mutation, ScopeIndex};
use std::collections::BTreeSet;

/// The keys that a full sync has to save before it replaces them.
#[derive(Debug, Default)]
pub(super) enum LostKeys {
    #[default]
    None,
    /// The keys of the records between the fork and this offset. The backlog bounds them.
    Listed(BTreeSet<Name>, u64),
    /// Any key that differs, because the records are unknown or include a flush or a swap.
    Any,
}

impl LostKeys {
    /// Compares the regions `old` with the history that is to replace them.
    pub(super) fn find<'a>(
        cx: &Context,
        scope: ScopeIndex,
        mut old: impl Iterator<Item = &'a Contents>,
        new: &History,
    ) -> Self {
        let has_diverged = old.any(|contents| match contents {
            Contents::Empty | Contents::Partial | Contents::Installing(_) => false,
            Contents::Unknown => true,
            Contents::Whole(history) => {
                history.position().branch != 0 && !new.includes(history.position())
            }
        });
        if !has_diverged || !cx.config.has_disk || cx.is_mutant(Mutation::DiscardTail) {
            return Self::None;
        }
        let fork = cx.copy(scope).history().and_then(|own| own.fork(new));
        fork.map_or(Self::Any, |fork| Self::Listed(BTreeSet::new(), fork.offset))
    }

    /// Lists the keys of further records. Returns whether all are listed.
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
