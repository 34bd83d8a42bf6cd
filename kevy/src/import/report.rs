//! The summary of the data that an import has loaded and skipped.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

/// Counts of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The number of keys imported.
    pub(super) keys: u64,
    /// The number of function libraries imported.
    pub(super) libraries: u64,
    /// The number of AOF commands replayed.
    pub(super) requests: u64,
    /// Keys that had expired.
    pub(super) expired: u64,
    /// Empty collections, which bugs in old versions of Redis have left.
    pub(super) empty: u64,
    /// The number of skipped items of each kind, such as `SCRIPT` and `PUBLISH` commands and keys of unsupported types.
    pub(super) not_kept: BTreeMap<String, u64>,
    /// The RDB keys and AOF commands skipped in each database other than `--database`.
    pub(super) elsewhere: BTreeMap<u64, Elsewhere>,
    /// The length of an incomplete command or transaction at the end of the last AOF.
    pub(super) torn_bytes: u64,
    /// The length of an unreadable end of the last AOF.
    pub(super) corrupt_bytes: u64,
    /// How many scripts have ended with an error, and the first error.
    pub(super) failed_scripts: Option<(u64, String)>,
    /// The number of bytes after the end marker of an RDB file.
    pub(super) trailing_bytes: u64,
    /// RDB files without a checksum.
    pub(super) unchecked: u64,
    /// The version of an RDB file that is newer than those that are known.
    pub(super) newer_version: Option<u16>,
    /// The number of commands whose result here may differ from that on the source server, and the name and key of the first.
    pub(super) ambiguous: Option<(u64, String)>,
}

/// The number of keys and commands skipped in one database that is not imported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Elsewhere {
    pub(super) keys: u64,
    pub(super) requests: u64,
}

impl Report {
    /// Counts one skipped item of the kind `what`.
    pub(super) fn not_kept(&mut self, what: &str) {
        *self.not_kept.entry(what.to_owned()).or_default() += 1;
    }

    /// Describes the skipped databases, for the report.
    pub(super) fn elsewhere(&self) -> String {
        let words = self.elsewhere.iter().map(|(database, found)| {
            let mut parts = Vec::new();
            if found.keys > 0 {
                parts.push(format!("{} keys", found.keys));
            }
            if found.requests > 0 {
                parts.push(format!("{} requests", found.requests));
            }
            format!("database {database}: {}", parts.join(" and "))
        });
        words.collect::<Vec<_>>().join(", ")
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "imported {} keys", self.keys)?;
        if self.libraries > 0 {
            write!(f, " and {} function libraries", self.libraries)?;
        }
        if self.requests > 0 {
            write!(f, " ({} commands replayed)", self.requests)?;
        }
        let mut left_out = |count: u64, what: &str| match count {
            0 => Ok(()),
            _ => write!(f, "\nleft out: {count} {what}"),
        };
        left_out(self.expired, "expired keys")?;
        left_out(self.empty, "keys without elements")?;
        left_out(
            self.torn_bytes,
            "bytes of an unfinished request or transaction at the end",
        )?;
        left_out(self.corrupt_bytes, "unreadable bytes at the end")?;
        left_out(self.trailing_bytes, "bytes after the end of the RDB file")?;
        for (what, count) in &self.not_kept {
            left_out(*count, what)?;
        }
        if !self.elsewhere.is_empty() {
            write!(f, "\nleft out: {}", self.elsewhere())?;
        }
        if let Some(version) = self.newer_version {
            write!(
                f,
                "\nwarning: RDB version {version} is newer than this kevy, which knew all of its records"
            )?;
        }
        if let Some((count, first)) = &self.ambiguous {
            write!(
                f,
                "\nwarning: {count} commands may have stored another result than at the source, first {first}. Import a dump to get the source's"
            )?;
        }
        if let Some((count, first)) = &self.failed_scripts {
            write!(
                f,
                "\nwarning: {count} scripts have failed, the first with {}",
                first.escape_debug()
            )?;
        }
        match self.unchecked {
            0 => Ok(()),
            _ => write!(f, "\nnote: the RDB file has no checksum to check"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_import_report_lists_the_skipped_data() {
        let mut report = Report {
            keys: 7,
            expired: 2,
            ..Report::default()
        };
        assert_eq!(
            report.to_string(),
            "imported 7 keys\nleft out: 2 expired keys"
        );
        report.expired = 0;
        report.not_kept("SCRIPT");
        report.not_kept("SCRIPT");
        let found = Elsewhere {
            keys: 3,
            requests: 1,
        };
        report.elsewhere.insert(5, found);
        let expected =
            "imported 7 keys\nleft out: 2 SCRIPT\nleft out: database 5: 3 keys and 1 requests";
        assert_eq!(report.to_string(), expected);
    }
}
