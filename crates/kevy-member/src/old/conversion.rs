//! Converts formats 1 and 2 of `scopes.meta`. They count terms from 0, and version the data by *generations* instead of positions.

use super::{CopyState, Generation, ScopeState};
use crate::group::stem_of;
use kevy_elect::scope::ScopeTable;
use kevy_proto::domain::{
    Ballot, Contents, History, InSync, Placement, Position, Regions, Shape, State,
};
use kevy_proto::election::Vote;
use kevy_proto::scope::Prefix;

/// Maps an old data version (generation) to a position that ranks the same. Within a generation, the writer ranks highest.
fn position(generation: Generation, is_written: bool, branch: u64) -> Position {
    let offset = generation.number.min(u64::MAX / 8) * 2 + u64::from(is_written);
    Position {
        term: generation.term.0.saturating_add(1),
        offset,
        branch,
    }
}

/// Converts an old `scopes.meta` to the election state and each scope's replication state. `branch` is a random history id.
pub(crate) fn convert(
    old: &ScopeState,
    table: &ScopeTable,
    branch: u64,
) -> (State, Vec<Regions<Contents>>) {
    let mut copies = old.copies.clone();
    if copies.is_empty() {
        // Format 1 of `scopes.meta` has no replication state, so mark each scope's as unknown. The first elected writer then merges the
        // keys of all members.
        copies = table
            .iter()
            .map(|(_, row)| (row.prefix.clone(), CopyState::default()))
            .collect();
    }
    let stems: Vec<_> = copies
        .iter()
        .map(|(prefix, _)| stem_of(prefix.as_str()))
        .collect();
    let scopes = copies.iter().zip(&stems).map(|((prefix, copy), stem)| {
        convert_scope(old, table, (prefix, Shape::of(stem, &stems)), copy, branch)
    });
    let (ballots, contents) = scopes.unzip();
    let wanted = copies
        .iter()
        .zip(stems)
        .filter(|((_, copy), _)| copy.wants_back);
    (
        State {
            node: old.memory.node,
            ballots,
            misplaced: Vec::new(),
            origin: None,
            wanted_back: wanted.map(|(_, stem)| stem).collect(),
            saved: Vec::new(),
        },
        contents,
    )
}

fn convert_scope(
    old: &ScopeState,
    table: &ScopeTable,
    (prefix, shape): (&Prefix, Shape),
    copy: &CopyState,
    branch: u64,
) -> (Ballot, Regions<Contents>) {
    let (stem, own) = (stem_of(prefix.as_str()), old.memory.node);
    let configured = table
        .find(prefix.as_bytes())
        .map(|scope| table.scope(scope).writer);
    // Find the term in which this member wrote the scope, if it did. The old file may omit a scope that is still in term 0, which belongs
    // to its configured writer.
    let record = old
        .memory
        .scopes
        .iter()
        .find(|record| record.prefix == *prefix);
    let written_in = record.map_or((configured == Some(own)).then_some(0), |record| {
        record.data.map(|term| term.0)
    });
    let has_opened = copy.newest.number > 0;
    let contents = match copy
        .complete
        .filter(|_| has_opened && !copy.is_loading && !copy.is_unmerged)
    {
        Some(generation) => {
            let branch = if copy.is_received { 0 } else { branch };
            Contents::Whole(History::new(
                position(generation, written_in.is_some(), branch),
                Vec::new(),
            ))
        }
        None if copy.is_received && has_opened => Contents::Partial,
        None => Contents::Unknown,
    };
    // The old format has no in-sync set (the members with every acknowledged write), so each member derives one. The last writer's gets
    // the highest version, and so prevails.
    let written_in = written_in.filter(|_| !has_opened || copy.complete >= Some(copy.newest));
    let holder = record
        .map(|record| record.holder)
        .or(configured)
        .filter(|_| has_opened);
    let start = if has_opened {
        position(copy.newest, false, 0)
    } else {
        Position::default()
    };
    let set = written_in.map(|_| own).or(holder).map(|writer| InSync {
        start,
        version: written_in.map_or(0, |term| term.saturating_add(1)),
        writer,
        followers: Vec::new(),
        end: start,
        shape,
        placement: Placement {
            configured: configured.filter(|_| !copy.wants_back),
            is_takeover: record.is_some_and(|record| record.over.is_some()),
        },
    });
    let term = record
        .map_or(0, |record| record.term.0)
        .saturating_add(1)
        .max(start.term);
    let ballot = if old.memory.forgotten {
        Ballot::lost(&stem)
    } else {
        Ballot {
            term,
            vote: Vote::Unknown,
            is_trusted: !copy.is_copied_directory,
            in_sync: Regions::uniform(&stem, set),
            is_adopted: false,
        }
    };
    (ballot, Regions::uniform(&stem, contents))
}
