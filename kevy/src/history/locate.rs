//! Finds the restore point in a data directory or a backup, and rebuilds the keys from the most up-to-date copy of each scope.

use super::Outcome;
use super::source::{Source, show_ranges};
use super::time::{LATEST, now, show};
use crate::transfer::Progress;
use kevy_log::history::{Cut, Moment, State, Timeline, restore};
use kevy_log::{Opener, at_once};
use kevy_proto::domain::Contents;
use std::collections::BTreeMap;

/// One server's snapshots and log, with the point up to which to replay it.
pub(super) struct Located {
    source: Source,
    cut: Cut,
    /// `--before` named a position in this server's log. It is preferred to more up-to-date logs, which may contain the write to be
    /// undone.
    is_named: bool,
}

fn scan(source: &mut Source, moment: Moment) -> Timeline {
    source.files.progress = Some(Progress::new("restore: searching", 0));
    let timeline = at_once(Timeline::scan(
        &mut source.files,
        &source.listing,
        Some(moment),
        None,
    ));
    source.warn_of_faults(&timeline);
    timeline
}

/// Returns the servers' logs (sources) that can be restored to `time`, and a description of the time ranges of all sources for error
/// messages.
fn covering(sources: Vec<Source>, time: u64) -> Outcome<(Vec<Located>, String)> {
    let (mut located, mut ranges) = (Vec::new(), Vec::new());
    for mut source in sources {
        // Check the cheap time bounds before scanning, since a backup can hold weeks of logs.
        let (first, last) = source.bounds();
        if !source.prefix.is_empty()
            && (1..=last).contains(&first)
            && !(first..=last).contains(&time)
        {
            ranges.push((first, last));
            continue;
        }
        let mut timeline = scan(&mut source, Moment::Until(time));
        if timeline.cuts.len() > 1 {
            let positions: Vec<_> = timeline
                .cuts
                .iter()
                .map(|cut| format!("{}{}", source.prefix, cut.before))
                .collect();
            return Err(format!("the clock was set back, and showed {} more than once: before the positions {}. Choose one with `kevy log`, and give --before", show(time), positions.join(" and ")).into());
        }
        // `last` is `u64::MAX` for a data directory, whose log is open-ended. Still reject a `time` in the future.
        timeline.cuts.retain(|_| last != u64::MAX || time <= now());
        ranges.append(&mut timeline.ranges);
        located.extend(timeline.cuts.pop().map(|cut| Located {
            source,
            cut,
            is_named: false,
        }));
    }
    Ok((located, show_ranges(ranges)))
}

/// The latest time to which any of the `sources` can be restored. Fails if damage hides later writes.
fn latest(sources: &mut [Source]) -> Outcome<u64> {
    let end_of = |source: &mut Source| match source.bounds().1 {
        0 | u64::MAX => {
            let timeline = at_once(Timeline::scan(
                &mut source.files,
                &source.listing,
                None,
                None,
            ));
            let end = timeline
                .ranges
                .last()
                .map_or(0, |&(_, end)| if end == u64::MAX { now() } else { end });
            let fault = timeline
                .faults
                .get(timeline.earlier_faults)
                .filter(|_| end > 0);
            (end, fault.map(|fault| source.files.describe(fault)))
        }
        end => (end, None),
    };
    match sources.iter_mut().map(end_of).max().unwrap_or_default() {
        (end, Some(fault)) => Err(format!("the latest writes cannot be restored: {fault}. For the keys before the damage, give --until {}", show(end)).into()),
        (end, None) => Ok(end),
    }
}

pub(super) fn at_time(mut sources: Vec<Source>, mut time: u64) -> Outcome<Vec<Located>> {
    if time == LATEST {
        time = latest(&mut sources)?;
        eprintln!("kevy: restoring the keys of {}", show(time));
    }
    match covering(sources, time)? {
        (located, ranges) if located.is_empty() => Err(format!(
            "{} is not in the history, which covers {ranges}",
            show(time)
        )
        .into()),
        (located, _) => {
            if located.iter().all(|source| source.cut.may_be_stale) {
                eprintln!(
                    "kevy: warning: the server may have been down or cut off at that time. If another server took writes then, restore from that one"
                );
            }
            Ok(located)
        }
    }
}

/// Finds the restore points for `--before <position>`. A backup has several logs (`sources`), one per `track-*` subdirectory, and the
/// position names one of them. That log is replayed up to the position, and each of the rest up to the time at which the position was
/// logged.
pub(super) fn before_position(mut sources: Vec<Source>, text: &str) -> Outcome<Vec<Located>> {
    let unknown = || {
        format!(
            "'{}' is not a position that can be restored. `kevy log` prints the positions",
            text.escape_debug()
        )
    };
    let found = sources.iter().enumerate().find_map(|(index, source)| {
        Some((index, text.strip_prefix(&source.prefix)?.parse().ok()?))
    });
    let (index, position) = found.ok_or_else(unknown)?;
    let mut source = sources.remove(index);
    let mut timeline = scan(&mut source, Moment::Before(position));
    let cut = timeline.cuts.pop().ok_or_else(|| {
        format!(
            "{}, and the history covers {}",
            unknown(),
            show_ranges(timeline.ranges)
        )
    })?;
    let mut located = covering(sources, cut.time)
        .map(|(others, _)| others)
        .unwrap_or_default();
    located.push(Located {
        source,
        cut,
        is_named: true,
    });
    Ok(located)
}

impl Located {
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
        Ok(at_once(restore(files, &self.cut, opener)).map_err(|fault| files.describe(&fault))?)
    }
}

/// Maps each scope prefix to the (term, offset) of its data, or to `None` if that is incomplete. Without scopes, the only prefix is empty.
fn ranks(state: &State) -> BTreeMap<String, Option<(u64, u64)>> {
    let Some(copies) = state.copies() else {
        let rank = state
            .position()
            .and_then(|at| Some((at.history.branch_of_entry(at.offset)?.epoch.0, at.offset)));
        return [(String::new(), Some(rank.unwrap_or_default()))].into();
    };
    let positions = copies.0.iter().map(|(_, regions)| {
        (
            regions.stem().to_string(),
            regions
                .only()
                .and_then(Contents::history)
                .map(kevy_proto::domain::History::position),
        )
    });
    positions
        .map(|(stem, position)| (stem, position.map(|at| (at.term, at.offset))))
        .collect()
}

/// Replays the chosen servers' logs. Each key prefix (scope) is restored from one server only, so the resulting states have disjoint
/// keys.
pub(super) fn rebuild(mut located: Vec<Located>, opener: &Opener) -> Outcome<Vec<State>> {
    if let [only] = &mut located[..]
        && only.source.prefix.is_empty()
    {
        let state = only.restore(Some(opener))?;
        for (stem, _) in ranks(&state).iter().filter(|(_, rank)| rank.is_none()) {
            eprintln!(
                "kevy: warning: this member had no complete copy of scope '{}' then. Restore that scope from its writer's directory",
                shown(stem)
            );
        }
        return Ok(vec![state]);
    }
    let (chosen, mut states) = (choose(&mut located)?, Vec::new());
    for (index, track) in located
        .iter_mut()
        .enumerate()
        .filter(|(index, _)| chosen.values().any(|chosen| chosen == index))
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
        state.libraries.retain(|_| chosen.get("") == Some(&index));
        states.push(state);
    }
    Ok(states)
}

/// Maps each scope prefix to the index of the source to restore it from: the one named by `--before`, or else the most up to date.
fn choose(located: &mut [Located]) -> Outcome<BTreeMap<String, usize>> {
    const REMEDY: &str = "Choose another time, or give the directory of one track as --from";
    let all = located
        .iter_mut()
        .map(|track| Ok(ranks(&track.restore(None)?)))
        .collect::<Outcome<Vec<_>>>()?;
    if all.iter().any(|ranks| !ranks.keys().eq(all[0].keys())) {
        return Err(format!("the members had different scopes then. {REMEDY}").into());
    }
    let best = |stem: &String| {
        let copies = all
            .iter()
            .enumerate()
            .filter_map(|(index, ranks)| Some((located[index].is_named, ranks[stem]?, index)));
        let (.., index) = copies.max().ok_or_else(|| {
            format!(
                "no track has a complete copy of scope '{}' then. {REMEDY}",
                shown(stem)
            )
        })?;
        Ok((stem.clone(), index))
    };
    all[0].keys().map(best).collect()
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
