//! Finds the restore point in each log of a data directory or a backup.

use super::Outcome;
use super::source::{Source, show_ranges};
use super::time::{LATEST, now, show};
use crate::transfer::Progress;
use kevy_log::history::{Cut, Moment, Timeline};
use kevy_log::{DirectoryFault, at_once};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// One server's snapshots and log, with the point up to which to replay it.
pub(super) struct Located {
    pub(super) source: Source,
    pub(super) cut: Cut,
    /// The cut lies just before the entry that `--before` names.
    pub(super) is_named: bool,
    /// The log ends before the requested time. It can still have more of a scope than a follower that lagged when its writer failed.
    pub(super) ends_early: bool,
    /// Comparing the logs has shown that this server's clock was behind: it has writes that their writer made after the restore point.
    pub(super) has_later_writes: bool,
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
/// messages. `named` is a log whose restore point is known already.
fn covering(
    sources: Vec<Source>,
    time: u64,
    named: Option<Located>,
) -> Outcome<(Vec<Located>, String)> {
    let (mut located, mut ranges, mut ended) = (Vec::from_iter(named), Vec::new(), Vec::new());
    let mut later = Vec::new();
    for mut source in sources {
        // Check the cheap time bounds before scanning, since a backup can hold weeks of logs.
        let (first, last) = source.bounds();
        if !source.prefix.is_empty()
            && (1..=last).contains(&first)
            && !(first..=last).contains(&time)
        {
            ranges.push((first, last));
            if last < time {
                ended.push((last, source));
            } else {
                later.push((first, source));
            }
            continue;
        }
        let named = located.first().filter(|track| track.is_named);
        if named.is_some_and(|named| named.source.server() == source.server()) {
            later.push((time + 1, source));
            continue;
        }
        let mut timeline = scan(&mut source, Moment::Until(time));
        settle_clock_step(&source, &mut timeline.cuts, named.is_some())?;
        // `last` is `u64::MAX` for a data directory, whose log is open-ended. Still reject a `time` in the future.
        timeline.cuts.retain(|_| last != u64::MAX || time <= now());
        ranges.append(&mut timeline.certain_ranges());
        located.extend(timeline.cuts.pop().map(|cut| Located {
            source,
            cut,
            is_named: false,
            ends_early: false,
            has_later_writes: false,
        }));
    }
    add_later_writes(&mut located, later);
    // Add the last log of each server that has none for `time`.
    ended.sort_by_key(|(last, _)| Reverse(*last));
    for (last, source) in ended {
        if !located.is_empty()
            && located
                .iter()
                .all(|other| other.source.server() != source.server())
        {
            let found = covering(vec![source], last, None).unwrap_or_default().0;
            located.extend(found.into_iter().map(|found| Located {
                ends_early: true,
                ..found
            }));
        }
    }
    Ok((located, show_ranges(ranges)))
}

/// Handles a time that one log shows more than once. That is an error, unless the user has `named` a position already.
fn settle_clock_step(source: &Source, cuts: &mut Vec<Cut>, named: bool) -> Outcome<()> {
    if cuts.len() < 2 {
        return Ok(());
    }
    let positions: Vec<_> = cuts
        .iter()
        .map(|cut| format!("{}{}", source.prefix, cut.before))
        .collect();
    let what = format!(
        "the clock was set back, and showed {} more than once: before the positions {}",
        show(cuts[0].time),
        positions.join(" and ")
    );
    if !named {
        return Err(format!("{what}. Choose one with `kevy log`, and give --before").into());
    }
    eprintln!("kevy: warning: {what}. The first is used");
    cuts.truncate(1);
    Ok(())
}

/// Completes [`Cut::later_writes`] from each server's next log. `later` has the logs that go on after the restore point, oldest first,
/// each with the time from which to read it.
fn add_later_writes(located: &mut [Located], mut later: Vec<(u64, Source)>) {
    if located.len() < 2 {
        return;
    }
    for track in located {
        let is_next = |source: &Source| {
            source.server() == track.source.server() && source.prefix > track.source.prefix
        };
        if let Some((time, source)) = later.iter_mut().find(|(_, source)| is_next(source)) {
            let cut = scan(source, Moment::Until(*time)).cuts.pop();
            track
                .cut
                .later_writes
                .extend(cut.into_iter().flat_map(|cut| cut.later_writes));
        }
    }
}

/// The latest time to which any of the `sources` can be restored, and any damage that hides later writes.
fn latest(sources: &mut [Source]) -> (u64, Option<String>) {
    let mut claims: Vec<_> = sources
        .iter_mut()
        .map(|source| (source.bounds().1, source))
        .collect();
    // A backup can hold weeks of logs, so those that say they end earlier than another are not read.
    claims.sort_by_key(|(end, _)| Reverse(if *end == 0 { u64::MAX } else { *end }));
    let mut found = (0, None);
    for (claim, source) in claims {
        if (1..=found.0).contains(&claim) {
            break;
        }
        let timeline = at_once(Timeline::scan(
            &mut source.files,
            &source.listing,
            None,
            None,
        ));
        let end = match timeline.ranges.last() {
            Some(&(_, end)) if end < u64::MAX => end,
            Some(_) | None => timeline.last_time,
        };
        // A backup is complete only up to the millisecond before its last check, but can hold writes of that millisecond too.
        if (1..end).contains(&claim) {
            source.listing.end_with_last_frame();
        }
        // A file that a backup lacks may just not have been copied yet. The scan for the restore point warns of it.
        let is_backup = !source.prefix.is_empty() || claim < u64::MAX;
        let is_damage =
            |fault: &&_| end > 0 && !(is_backup && matches!(fault, DirectoryFault::Missing(_)));
        let fault = timeline
            .faults
            .get(timeline.earlier_faults)
            .filter(is_damage);
        found = found.max((end, fault.map(|fault| source.files.describe(fault))));
    }
    found
}

pub(super) fn at_time(sources: Vec<Source>, time: u64) -> Outcome<Vec<Located>> {
    if time == LATEST {
        return at_ends(sources);
    }
    match covering(sources, time, None)? {
        (located, ranges) if located.is_empty() => Err(format!(
            "{} is not in the history, which covers {ranges}",
            show(time)
        )
        .into()),
        (located, _) => Ok(located),
    }
}

/// Finds the end of each server's log. The logs in a backup end at different times, and with scopes each may be needed.
fn at_ends(mut sources: Vec<Source>) -> Outcome<Vec<Located>> {
    Source::skip_unfinished_tracks(&mut sources)?;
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
            None if newest == 0 => located.extend(at_time(sources, end).map_err(|_| {
                "the source has no write that can be restored. If it is a copy, finish that. `kevy check` names the files"
            })?),
            None if end == newest => located.extend(at_time(sources, end)?),
            // `choose` fails if a scope needs a log that is left out here.
            None => located.extend(at_time(sources, end).unwrap_or_default()),
            Some(_) => {}
        }
    }
    // No write is too late for the latest state.
    located
        .iter_mut()
        .for_each(|track| track.cut.later_writes.clear());
    eprintln!(
        "kevy: restoring the keys of {}, where the source ends",
        show(newest)
    );
    Ok(located)
}

/// Finds the restore points for `--before <position>`. A backup has several logs (`sources`), one per `track-*` subdirectory, and the
/// position names one of them. The log of the entry's writer is replayed up to the entry, and each of the rest up to its time.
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
    let mut timeline = scan(&mut sources[index], Moment::Before(position));
    let cut = timeline.cuts.pop().ok_or_else(|| {
        format!(
            "{}, and the history covers {}",
            unknown(),
            show_ranges(timeline.certain_ranges())
        )
    })?;
    let (index, cut) = at_writer(&mut sources, index, cut);
    let source = sources.remove(index);
    match &cut.next {
        // Without scopes the named log has all keys.
        None => sources.clear(),
        Some(next) if next.positions.is_empty() => eprintln!(
            "kevy: warning: the keys are those of {}, when this member logged that change. Another member may have logged it earlier",
            show(cut.time)
        ),
        Some(_) => {}
    }
    let time = cut.time;
    let named = Located {
        source,
        cut,
        is_named: true,
        ends_early: false,
        has_later_writes: false,
    };
    Ok(covering(sources, time, Some(named))?.0)
}

/// Moves a cut before a scope's write from a follower's log to its writer's. A follower receives each scope with its own delay, so
/// neither its keys nor its clock show when the write was made. Returns the index of the source, and the cut in it.
fn at_writer(sources: &mut [Source], named: usize, cut: Cut) -> (usize, Cut) {
    let received = cut.next.as_ref().filter(|next| !next.is_own);
    let Some(&(shape, position)) = received.and_then(|next| next.positions.first()) else {
        return (named, cut);
    };
    // A backup can hold weeks of logs, so those nearest in time come first.
    let mut others: Vec<_> = (0..sources.len()).filter(|index| *index != named).collect();
    others.sort_by_cached_key(|index| {
        let (first, last) = sources[*index].bounds();
        first
            .saturating_sub(cut.time)
            .max(cut.time.saturating_sub(last))
    });
    let mut earliest = (named, cut);
    for index in others {
        match scan(&mut sources[index], Moment::BeforeRecord(shape, position))
            .cuts
            .pop()
        {
            Some(cut) if cut.next.as_ref().is_some_and(|next| next.is_own) => return (index, cut),
            Some(cut) if cut.time < earliest.1.time => earliest = (index, cut),
            Some(_) | None => {}
        }
    }
    eprintln!(
        "kevy: warning: another member made that change, and its log is not here. Only the scope of the change is restored to just before it; other scopes may be older or newer. If the change has several positions, give the earliest"
    );
    earliest.1.later_writes.push((shape, position));
    earliest
}
