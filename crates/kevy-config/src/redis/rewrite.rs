//! `CONFIG REWRITE` of a `redis.conf`: a setting that differs takes the place of its first line, or is appended.

use super::file::{lines, split_line};
use super::takes_several_words;
use crate::Configuration;
use crate::directive::{Row, rows};
use crate::rewrite::{must_write, resolved};
use core::fmt::Write as _;

/// As [`rewritten`](crate::rewrite::rewritten), without its last check.
pub(crate) fn rewritten(text: &str, wanted: &Configuration) -> Result<String, String> {
    let before = resolved(text, &wanted.settings)?;
    let (old, new) = (&before.settings, &wanted.settings);
    // A server that replicates keeps its log under `appendonly no` only while it has save points.
    let may_lose_log = old.persistence.aof
        && (old.persistence.save != new.persistence.save
            || old.replication.role != new.replication.role);
    let mut text = text.to_owned();
    for row in rows() {
        if must_write(row, wanted, &before) || may_lose_log && row.name() == "appendonly" {
            text = with_row(&text, row, wanted);
        }
    }
    Ok(text)
}

/// `text` with the directive of these names set to any `value`. An empty one is the default.
pub(crate) fn with_text(text: &str, names: &[&str], value: &str) -> String {
    let is_it = |line: &&str| names.contains(&&*name_of(line));
    let old = lines(text)
        .rfind(is_it)
        .and_then(|line| split_line(line).ok()?);
    if old.map(|(_, words)| words.join(" ")).unwrap_or_default() == value {
        return text.to_owned();
    }
    let kept: Vec<&str> = lines(text).filter(|line| !is_it(line)).collect();
    let mut text = format!("{}\n{} \"", kept.join("\n"), names[0]);
    for byte in value.bytes() {
        if byte.is_ascii_graphic() && !b"\"\\".contains(&byte) {
            text.push(byte.into());
        } else {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text.trim_start().to_owned() + "\"\n"
}

pub(crate) fn has_includes(text: &str) -> bool {
    lines(text).any(|line| name_of(line) == "include")
}

fn name_of(line: &str) -> String {
    split_line(line).ok().flatten().unwrap_or_default().0
}

fn with_row(text: &str, row: Row, wanted: &Configuration) -> String {
    let is_role = matches!(row.name(), "replication-role" | "replication-upstream");
    let mut new = row.toml_text(wanted).map(|_| line_of(row, wanted));
    let (old, mut lines) = (lines(text), Vec::new());
    for line in old {
        let name = name_of(line);
        if name == row.name() || row.alias() == Some(&name) {
            lines.extend(new.take());
        } else if !(is_role && matches!(&*name, "replicaof" | "slaveof")) {
            lines.push(line.to_owned());
        }
    }
    lines.extend(new);
    lines.join("\n") + "\n"
}

fn line_of(row: Row, wanted: &Configuration) -> String {
    let value = row.conf_text(wanted);
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"'\\".contains(c);
    let may_have_spaces = takes_several_words(row.name());
    if !value.is_empty()
        && value
            .chars()
            .all(|c| is_plain(c) || c == ' ' && may_have_spaces)
    {
        return format!("{} {value}", row.name());
    }
    // The texts of settings hold no control characters, so these two escapes are enough.
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("{} \"{escaped}\"", row.name())
}
