use super::super::selection::{File, MOST_FILES, select};
use super::*;

const GB: u64 = 1 << 30;

/// A snapshot of `bytes` each `step_ms`, with a segment of that size after it. The last are in use.
fn files(count: u64, step_ms: u64, bytes: u64) -> Vec<File> {
    let pair = |number| {
        let stamp = Some(Stamp {
            time: number * step_ms,
            data_bytes: bytes,
            continues: true,
        });
        let forms = if number == count {
            [Form::Live; 2]
        } else {
            [Form::Kept, Form::Compressed]
        };
        [
            (Name::snapshot(1, number).with(forms[0]), stamp),
            (Name::segment(1, number).with(forms[1]), None),
        ]
    };
    let file = |(name, stamp)| File { name, bytes, stamp };
    (1..=count).flat_map(pair).map(file).collect()
}

#[test]
fn the_history_takes_a_quarter_of_the_free_space_and_leaves_a_fifth_of_the_volume_unless_it_is_pinned_or_sized()
 {
    let (sized, pinned) = (
        Limits {
            bytes: 50 * GB,
            ..HOUR
        },
        Limits {
            is_pinned: true,
            bytes: 1,
            ..HOUR
        },
    );
    // The history has 4 GB.
    for (limits, free, total, expected) in [
        (HOUR, 12, 20, (4, None)),
        (HOUR, 11, 20, (2, Some(Shortfall::Size))),
        (HOUR, 19, 100, (2, Some(Shortfall::Disk))),
        (sized, 5, 100, (4, None)),
        (pinned, 5, 100, (4, None)),
        (sized, 4, 100, (2, Some(Shortfall::Disk))),
        (pinned, 4, 100, (2, Some(Shortfall::Disk))),
    ] {
        let space = Space {
            free_bytes: free * GB,
            total_bytes: total * GB,
        };
        let (kept, shortfall) = select(&files(2, 1000, 2 * GB), limits, space, 3000);
        assert_eq!((kept.len(), shortfall), expected, "{limits:?} {space:?}");
    }
}

#[test]
fn a_pinned_history_does_not_age() {
    let kept = |is_pinned| {
        select(
            &files(2, 1000, 1),
            Limits { is_pinned, ..HOUR },
            Space::UNLIMITED,
            1 << 40,
        )
    };
    assert_eq!(
        [false, true].map(|is_pinned| kept(is_pinned).0.len()),
        [2, 4]
    );
    assert_eq!(kept(false).1, None);
}

#[test]
fn at_its_limit_of_files_the_history_loses_only_its_oldest_part() {
    let count = MOST_FILES as u64 + 10;
    let (kept, shortfall) = select(&files(count, 10, 1), HOUR, Space::UNLIMITED, count * 10);
    assert!(
        (MOST_FILES * 3 / 4..=MOST_FILES).contains(&kept.len()),
        "{}",
        kept.len()
    );
    assert_eq!(shortfall, Some(Shortfall::Files));
}

#[test]
fn a_shortfall_is_reported_until_the_history_is_long_enough_again() {
    let mut node = sample();
    node.archive.set_limits(Some(Limits { bytes: 1, ..HOUR }));
    let shortfalls = [3000, 5599, 5600].map(|time| {
        node.trim(time);
        node.archive.summary().shortfall
    });
    assert_eq!(
        shortfalls,
        [Some(Shortfall::Size), Some(Shortfall::Size), None]
    );
}
