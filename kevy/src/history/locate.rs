//! Finds the restore point in a data directory or a backup, and rebuilds the keys from the most up-to-date copy of each scope.

use super::Outcome;
use super::source::{Source, show_ranges};
use super::time::{LATEST, now, show};
use crate::transfer::{Progress, warn_of_missing_scopes};
use kevy_log::history::{Cut, Moment, State, Timeline, restore};
use kevy_log::{Opener, at_once};
use kevy_proto::domain::Contents;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A backup polls its servers in turn. One whose log ends more than this many milliseconds before another's was unreachable.
const POLL_SLACK_MS: u64 = 5000;
/// With scopes, `--before` refuses the log of a member that was this many milliseconds behind another.
const MAX_LAG_MS: u64 = 1000;

/// One server's snapshots and log, with the point up to which to replay it.
pub(super) struct Located {
    source: Source,
    cut: Cut,
    /// `--before` named a position in this server's log. It is preferred to more up-to-date logs, which may contain the write to be
    /// undone.
    is_named: bool,
    /// The log ends before the requested time. It can still have more of a scope than a follower that lagged when its writer failed.
    ends_early: bool,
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
    let (mut located, mut ranges, mut ended) = (Vec::<Located>::new(), Vec::new(), Vec::new());
    for mut source in sources {
        // Check the cheap time bounds before scanning, since a backup can hold weeks of logs.
        let (first, last) = source.bounds();
        if !source.prefix.is_empty()
            && (1..=last).contains(&first)
            && !(first..=last).contains(&time)
        {
            ranges.push((first, last));
            ended.extend((last < time).then_some((last, source)));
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
            ends_early: false,
        }));
    }
    // Add the last log of each server that has none for `time`.
    ended.sort_by_key(|(last, _)| Reverse(*last));
    for (last, source) in ended {
        if !located.is_empty()
            && located
                .iter()
                .all(|other| other.source.server() != source.server())
        {
            let found = covering(vec![source], last).unwrap_or_default().0;
            located.extend(found.into_iter().map(|found| Located {
                ends_early: true,
                ..found
            }));
        }
    }
    Ok((located, show_ranges(ranges)))
}

/// The latest time to which any of the `sources` can be restored, and any damage that hides later writes.
fn latest(sources: &mut [Source]) -> (u64, Option<String>) {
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
    sources.iter_mut().map(end_of).max().unwrap_or_default()
}

pub(super) fn at_time(sources: Vec<Source>, time: u64) -> Outcome<Vec<Located>> {
    if time == LATEST {
        return at_ends(sources);
    }
    match covering(sources, time)? {
        (located, ranges) if located.is_empty() => Err(format!(
            "{} is not in the history, which covers {ranges}",
            show(time)
        )
        .into()),
        (located, _) => Ok(located),
    }
}

/// Finds the end of each server's log. The logs in a backup end at different times, and with scopes each may be needed.
fn at_ends(sources: Vec<Source>) -> Outcome<Vec<Located>> {
    let mut servers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for source in sources {
        servers
            .entry(source.server().to_owned())
            .or_default()
            .push(source);
    }
    let mut servers: Vec<_> = servers
        .into_values()
        .map(|mut sources| (latest(&mut sources), sources))
        .collect();
    servers.sort_by_key(|((end, _), _)| Reverse(*end));
    let (newest, mut located) = (servers[0].0.0, Vec::new());
    for ((end, fault), sources) in servers {
        match fault {
            Some(fault) if end == newest => {
                return Err(format!("the latest writes cannot be restored: {fault}. For the keys before the damage, give --until {}", show(end)).into());
            }
            None if end == newest => located.extend(at_time(sources, end)?),
            // `choose` fails if a scope needs a log that is left out here.
            None => located.extend(at_time(sources, end).unwrap_or_default()),
            Some(_) => {}
        }
    }
    eprintln!("kevy: restoring the keys of {}", show(newest));
    Ok(located)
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
        ends_early: false,
    });
    Ok(located)
}

impl Located {
    fn restore(&mut self, opener: Option<&Opener>) -> Outcome<State> {
        if self.cut.may_be_stale && opener.is_some() {
            eprintln!(
                "kevy: warning: the server may have been down or cut off at that time. If another server took writes then, restore from that one"
            );
        }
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
type Ranks = BTreeMap<String, Option<(u64, u64)>>;

fn ranks(state: &State) -> Ranks {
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
        warn_of_missing_scopes(state.copies());
        return Ok(vec![state]);
    }
    let (chosen, mut states) = (choose(&mut located)?, Vec::new());
    // All members share the functions and search indexes, so those come from the newest log, or the one that `--before` names.
    let newest = chosen
        .values()
        .rev()
        .max_by_key(|index| (located[**index].is_named, located[**index].cut.time));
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
        if newest != Some(&index) {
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

/// Maps each scope prefix to the index of the source to restore it from: the one named by `--before`, or else the most up to date.
fn choose(located: &mut [Located]) -> Outcome<BTreeMap<String, usize>> {
    const REMEDY: &str = "Choose another time, or give the directory of one track as --from";
    let all = located
        .iter_mut()
        .map(|track| match track.restore(None) {
            Err(_) if track.ends_early => Ok(BTreeMap::new()),
            state => Ok(ranks(&state?)),
        })
        .collect::<Outcome<Vec<_>>>()?;
    if let Some(named) = located
        .iter()
        .position(|track| track.is_named)
        .filter(|named| all[*named].len() > 1)
    {
        refuse_lagging(located, named, &all[named])?;
    }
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
                is_named,
                all[*index][stem],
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

/// Fails if the member that `--before` names was catching up. It does so scope by scope, so its keys then are no state of the group.
fn refuse_lagging(located: &mut [Located], named: usize, own: &Ranks) -> Outcome<()> {
    let earlier = located[named].cut.time.saturating_sub(MAX_LAG_MS);
    for other in located
        .iter_mut()
        .filter(|other| !other.is_named && !other.ends_early)
    {
        let cut = scan(&mut other.source, Moment::Until(earlier)).cuts.pop();
        let state = cut.and_then(|cut| at_once(restore(&mut other.source.files, &cut, None)).ok());
        let is_ahead = |(stem, rank): &(String, _)| {
            own.get(stem).is_some_and(|own| own.is_some() && own < rank)
        };
        if let Some((stem, _)) = state.iter().flat_map(ranks).find(is_ahead) {
            return Err(format!(
                "that member was behind in scope '{}' then. Give the position with the earliest time that `kevy log` prints for the change, or --until with a time before it",
                shown(&stem)
            ).into());
        }
    }
    Ok(())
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
