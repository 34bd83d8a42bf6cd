//! The part of `kevy check` that verifies the files kept for point-in-time recovery.

use super::Outcome;
use super::source::{Source, show_ranges};
use crate::transfer::Progress;
use kevy_log::at_once;
use kevy_log::history::{Timeline, verify_snapshots};
use std::fmt::Write;
use std::path::Path;

/// Verifies the files that `kevy restore` needs. Returns a report with a line per source and per error, and whether all are intact.
pub(crate) fn verify(directory: &Path) -> Outcome<(String, bool)> {
    let (mut text, mut is_whole) = (String::new(), true);
    for Source {
        prefix,
        listing,
        mut files,
    } in Source::open_all(directory)?
    {
        files.progress = Some(Progress::new("check: reading the history", 0));
        let timeline = at_once(Timeline::scan(
            &mut files,
            &listing,
            None,
            Some(&mut |_, _, _| true),
        ));
        let ranges = timeline.certain_ranges();
        let faults = at_once(verify_snapshots(&mut files, &listing))
            .into_iter()
            .chain(timeline.faults);
        let mut faults: Vec<_> = faults.map(|fault| files.describe(&fault)).collect();
        faults.dedup();
        if !prefix.is_empty() && listing.names.first().is_none_or(|name| name.is_segment) {
            faults.push("its snapshot is missing".into());
        }
        let name = prefix.strip_suffix(':').unwrap_or("history");
        writeln!(
            text,
            "{name}: {} files, covering {}",
            listing.names.len(),
            show_ranges(ranges)
        )?;
        faults
            .iter()
            .try_for_each(|fault| writeln!(text, "  cannot be restored from: {fault}"))?;
        is_whole &= faults.is_empty();
    }
    Ok((text, is_whole))
}
