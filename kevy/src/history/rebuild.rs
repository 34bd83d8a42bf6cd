//! Rebuilds the keys at a restore point from the most up-to-date copy of each scope.

use super::Outcome;
use super::locate::Located;
use super::time::show;
use crate::transfer::{Progress, check_scopes};
use kevy_log::history::{State, restore};
use kevy_log::{Opener, at_once};
use kevy_node::replication::is_half_loaded;
use kevy_proto::domain::{Contents, Copies, History, Position, Shape};
use std::collections::BTreeMap;

/// A backup polls its servers in turn. One whose log ends more than this many milliseconds before another's was unreachable.
const POLL_SLACK_MS: u64 = 5000;
/// A server that has logged nothing for this many milliseconds may have been cut off from its primary, or replaced by another.
const QUIET_MS: u64 = 2000;
const REMEDY: &str = "Choose another time, or give the directory of one track as --from";

impl Located {
    /// Warns if the log cannot show that its server had all writes of the restore point.
    fn warn_if_stale(&self, state: &State) {
        let (cut, path) = (&self.cut, self.source.files.path.display());
        let replicates = state.position().is_some() || state.copies().is_some();
        // A backup follows whichever server takes the writes, and a position names a state of this very log.
        let is_quiet = replicates
            && self.source.prefix.is_empty()
            && !self.is_named
            && cut.time > cut.active_at + QUIET_MS;
        let what = match cut.log_end {
            Some(end) => format!(
                "the log in {path} ends at {}, and its server may have been down or cut off since",
                show(end)
            ),
            None if cut.may_be_stale => {
                format!("the server of {path} may have been down or cut off at that time")
            }
            None if is_quiet => format!(
                "the server of {path} had logged no write since {}, and may have been cut off",
                show(cut.active_at)
            ),
            None => return,
        };
        eprintln!(
            "kevy: warning: {what}. If another server took writes then, restore from that one"
        );
    }

    fn restore(&mut self, opener: Option<&Opener>) -> Outcome<State> {
        let files = &mut self.source.files;
        files.progress = Some(Progress::new(
            if opener.is_some() {
                "restore: replaying"
            } else {
                "restore: comparing tracks"
            },
            0,
        ));
        let state =
            at_once(restore(files, &self.cut, opener)).map_err(|fault| files.describe(&fault))?;
        if opener.is_some() {
            self.warn_if_stale(&state);
        }
        // The timeline leaves such times out, unless its first snapshot was taken during the load.
        if opener.is_some() && state.position().is_some_and(is_half_loaded) {
            return Err("the keys were then only a part of a Redis's snapshot. Choose a time before that full sync".into());
        }
        let is_record = (self.cut.next.as_ref()).is_some_and(|next| !next.positions.is_empty());
        if self.is_named && !is_record && is_replacing_keys(&state) {
            return Err("that position lies in a full sync or a move of a scope. Give the position of the change in the log of its writer, or --until".into());
        }
        Ok(state)
    }
}

/// Maps each scope prefix to the (term, offset) of its data, or to `None` if that is incomplete. Without scopes, the only prefix is empty.
type Ranks = BTreeMap<String, Option<(u64, u64)>>;

fn ranks(state: &State, later_writes: &[(Shape, Position)]) -> Outcome<Ranks> {
    let Some(copies) = state.copies() else {
        let rank = state
            .position()
            .and_then(|at| Some((at.history.branch_of_entry(at.offset)?.epoch.0, at.offset)));
        return Ok([(String::new(), Some(rank.unwrap_or_default()))].into());
    };
    ranks_of_scopes(copies, later_writes)
}

/// A copy with one of the `later_writes` has no rank: its member's clock was behind that of the writer.
fn ranks_of_scopes(copies: &Copies, later_writes: &[(Shape, Position)]) -> Outcome<Ranks> {
    let mut ranks = Ranks::new();
    for (shape, regions) in &copies.0 {
        let (stem, history) = (regions.stem(), regions.only().and_then(Contents::history));
        let mut rank = history
            .map(History::position)
            .map(|at| (at.term, at.offset));
        for (_, write) in later_writes.iter().filter(|(of, _)| of == shape) {
            match history.filter(|history| history.includes(*write)) {
                None => {}
                Some(history) if history.position().branch == write.branch => rank = None,
                // By the clocks, the next writer began before the last one had ended. Either copy could split a transaction.
                Some(_) => return Err(format!("scope '{}' changed its writer about then, and the members' clocks disagree on the order. {REMEDY}", shown(stem)).into()),
            }
        }
        ranks.insert(stem.to_string(), rank);
    }
    Ok(ranks)
}

/// Replays the chosen servers' logs. Each key prefix (scope) is restored from one server only, so the resulting states have disjoint
/// keys.
pub(super) fn rebuild(
    mut located: Vec<Located>,
    opener: &Opener,
    allows_partial: bool,
) -> Outcome<Vec<State>> {
    if let [only] = &mut located[..]
        && only.source.prefix.is_empty()
    {
        let state = only.restore(Some(opener))?;
        check_scopes(state.copies(), allows_partial)?;
        return Ok(vec![state]);
    }
    let (chosen, mut states) = (choose(&mut located)?, Vec::new());
    // All members share the functions and search indexes, so those come from the log that `--before` names. Otherwise they come from the
    // one that was written last, since a member that is stalled or cut off misses their changes.
    let newest = (0..located.len()).max_by_key(|index| {
        let Located {
            is_named,
            ends_early,
            has_later_writes,
            cut,
            ..
        } = &located[*index];
        let is_chosen = chosen.values().any(|chosen| chosen == index);
        // Without scopes, the definitions are part of the one replicated log.
        (
            is_named,
            is_chosen || chosen.len() > 1 && !ends_early,
            !has_later_writes,
            cut.active_at,
            is_chosen,
        )
    });
    for (index, track) in located
        .iter_mut()
        .enumerate()
        .filter(|(index, _)| chosen.values().chain(&newest).any(|chosen| chosen == index))
    {
        let mut state = track.restore(Some(opener))?;
        // Keep only the keys whose scope is restored from this server. A key's scope is its longest matching prefix, which is the last
        // match in the sorted map.
        retain(&mut state, |entry| {
            chosen
                .iter()
                .rfind(|(stem, _)| entry.key().starts_with(stem.as_bytes()))
                .is_some_and(|(_, chosen)| *chosen == index)
        });
        if newest != Some(index) {
            state.libraries.clear();
            state
                .keyspace
                .iter_mut()
                .for_each(kevy_engine::Keyspace::drop_indexes);
        }
        states.push(state);
    }
    Ok(states)
}

/// Maps each scope prefix to the index of the source that has its most up-to-date copy.
fn choose(located: &mut [Located]) -> Outcome<BTreeMap<String, usize>> {
    let all = rank_all(located)?;
    // The logs may end at different times. Without scopes only the newest counts, since servers outside a group share no epochs.
    let times = located.iter().map(|track| track.cut.time);
    let (newest, table) = times
        .zip(&all)
        .max()
        .expect("some log covers the restore point");
    let has_scopes = table.len() > 1;
    let slack = if has_scopes { POLL_SLACK_MS } else { 0 };
    let is_current =
        |index: usize| !located[index].ends_early && located[index].cut.time + slack >= newest;
    let has_same_scopes = |index: &usize| all[*index].keys().eq(table.keys());
    if (0..all.len()).any(|index| is_current(index) && !has_same_scopes(&index)) {
        return Err(format!("the members had different scopes then. {REMEDY}").into());
    }
    for track in located
        .iter()
        .filter(|track| has_scopes && track.ends_early)
    {
        eprintln!(
            "kevy: warning: {} ends at {}. Later writes of that member are restored only if a follower had them",
            track.source.files.path.display(),
            show(track.cut.time)
        );
    }
    let best = |stem: &String| {
        let copies = (0..all.len()).filter(|index| {
            has_same_scopes(index)
                && all[*index][stem].is_some()
                && (has_scopes || is_current(*index))
        });
        let is_covered = copies.clone().any(|index| !located[index].ends_early);
        let best = copies.max_by_key(|index| {
            // A server that restarted from an older directory claims the time that it was down, so it loses a tie.
            let Located { is_named, cut, .. } = &located[*index];
            (
                all[*index][stem],
                is_named,
                is_current(*index),
                !cut.may_be_stale,
            )
        });
        let index = best.filter(|_| is_covered).ok_or_else(|| {
            format!(
                "no track has a complete copy of scope '{}' then. {REMEDY}",
                shown(stem)
            )
        })?;
        if !is_current(index) {
            eprintln!(
                "kevy: warning: the backup of scope '{}' ends at {}",
                shown(stem),
                show(located[index].cut.time)
            );
        }
        Ok((stem.clone(), index))
    };
    table.keys().map(best).collect()
}

fn rank_all(located: &mut [Located]) -> Outcome<Vec<Ranks>> {
    let covering = located.iter().filter(|track| !track.ends_early);
    let later_writes: Vec<_> = covering
        .flat_map(|track| track.cut.later_writes.clone())
        .collect();
    let ranks_of = |track: &mut Located| match track.restore(None) {
        Err(_) if track.ends_early => Ok(Ranks::new()),
        state => {
            let state = state?;
            let in_time = ranks(&state, &later_writes)?;
            track.has_later_writes = in_time != ranks(&state, &[])?;
            Ok(in_time)
        }
    };
    located.iter_mut().map(ranks_of).collect()
}

/// Whether some scope's keys are being replaced by a full sync, or deleted after a move.
fn is_replacing_keys(state: &State) -> bool {
    let scopes = state.copies().into_iter().flat_map(|copies| &copies.0);
    scopes
        .flat_map(|(_, regions)| regions.values())
        .any(|contents| contents.is_partial() || matches!(contents, Contents::Installing(_)))
}

fn shown(stem: &str) -> &str {
    if stem.is_empty() { "*" } else { stem }
}

/// Removes the keys that `stays` does not accept.
pub(super) fn retain(
    state: &mut State,
    mut stays: impl FnMut(&kevy_engine::keyspace::Entry) -> bool,
) {
    let Some(keyspace) = &mut state.keyspace else {
        return;
    };
    for (database, key) in keyspace.keys_where(|_, entry| !stays(entry)) {
        keyspace.in_database(database, |keyspace| keyspace.delete(&key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::domain::Regions;

    #[test]
    fn a_copy_with_a_later_write_is_left_out_and_is_an_error_if_the_writer_has_changed_since() {
        let at = |term, offset| Position {
            term,
            offset,
            branch: term,
        };
        let contents = Contents::Whole(History::new(at(2, 9), vec![at(1, 5)]));
        let copies = Copies(vec![(Shape(7), Regions::uniform(&"a:".into(), contents))]);
        let rank = |write| ranks_of_scopes(&copies, &[(Shape(7), write)]).map(|ranks| ranks["a:"]);
        assert_eq!(rank(at(2, 10)).unwrap(), Some((2, 9)));
        assert_eq!(rank(at(1, 6)).unwrap(), Some((2, 9)));
        assert_eq!(rank(at(2, 9)).unwrap(), None);
        assert!(rank(at(1, 5)).is_err());
    }
}
