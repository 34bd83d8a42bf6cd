//! `save`: after how many seconds and changes a snapshot is due.

use super::Settings;
use super::value::Invalid;
use std::sync::LazyLock;

/// A snapshot is due once both the time and the number of changes since the last snapshot reach these values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    /// The seconds since the last snapshot.
    pub seconds: u64,
    /// The changes since the last snapshot.
    pub changes: u64,
}

/// Redis's default.
pub(crate) static REDIS_SAVE_POINTS: LazyLock<Vec<SavePoint>> =
    LazyLock::new(|| parse_save_points(crate::redis::SAVE_POINTS).unwrap_or_default());

const MAX_SAVE_POINTS: usize = 64;

impl Settings {
    /// When the RDB file is saved. Beside a log, an unset `save` means Redis's default, since a job may copy the file without `BGSAVE`.
    /// A member with scopes usually lacks some keys, and so cannot save.
    pub fn dump_save_points(&self) -> &[SavePoint] {
        let persistence = &self.persistence;
        let is_unset = persistence.save.is_empty() && !self.launch.declines_saves;
        if is_unset && persistence.aof && !self.has_scopes() {
            &REDIS_SAVE_POINTS
        } else {
            &persistence.save
        }
    }
}

/// Parses `<seconds> <changes> <seconds> <changes> ...`. Empty text means no save points.
pub(super) fn parse_save_points(text: &str) -> Result<Vec<SavePoint>, Invalid> {
    const INVALID: Invalid = Invalid::Because("Invalid save parameters");
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let (pairs, rest) = words.as_chunks::<2>();
    if !rest.is_empty() || pairs.len() > MAX_SAVE_POINTS {
        return Err(INVALID);
    }
    let parse = |[seconds, changes]: &[&str; 2]| {
        let seconds = seconds.parse().ok().filter(|seconds| *seconds >= 1);
        let (seconds, changes) = (seconds?, changes.parse().ok()?);
        Some(SavePoint { seconds, changes })
    };
    pairs
        .iter()
        .map(|pair| parse(pair).ok_or(INVALID))
        .collect()
}

/// The save points as `CONFIG GET` shows them.
pub(super) fn save_points_text(points: &[SavePoint]) -> String {
    let shown: Vec<String> = points
        .iter()
        .map(|point| format!("{} {}", point.seconds, point.changes))
        .collect();
    shown.join(" ")
}
