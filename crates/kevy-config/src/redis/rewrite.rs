//! `CONFIG REWRITE` of a `redis.conf`: a changed setting replaces its first line, or is appended. Redis must still
//! start with the file, so directives that it does not know get the prefix [`KEVY_ONLY`].

use super::file::{KEVY_ONLY, lines, split_line};
use super::takes_several_words;
use crate::ReplicationRole;
use crate::replication::CLIENT_PORT_SCHEME;
use crate::rewrite::{must_write, resolved};
use crate::{Row, Settings, rows};
use core::fmt::Write as _;

/// The settings that Redis 7.0 has under the same name and with the same meaning.
const IN_REDIS_7: &str = include_str!("in_redis_7.txt");
/// Settings that not every Redis can use: they need Redis 7.2, or a Redis Cluster.
const IN_SOME_REDIS: [&str; 3] = [
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "cluster-enabled",
];
const ROLE_NAMES: [&str; 2] = ["replication-role", "replication-upstream"];

/// The `redis.conf` part of [`Settings::rewritten`], which then verifies the result.
pub(crate) fn rewritten_conf(text: &str, wanted: &Settings) -> Result<String, String> {
    // A file that gets its first line for `appendonly` or `save` also gets Redis's default for the other. The second pass corrects that.
    with_changes(&with_changes(&with_ignored(text, wanted)?, wanted)?, wanted)
}

/// Writes the ignored directives whose values differ from those that `text` gives.
fn with_ignored(text: &str, wanted: &Settings) -> Result<String, String> {
    let (before, mut text) = (resolved(text, wanted)?, text.to_owned());
    for directive in wanted.ignored.changed_from(&before.ignored) {
        let (names, value) = (directive.names(), wanted.ignored.get(directive));
        let in_file = names.iter().find(|name| is_in_file(&text, name));
        let name = in_file.unwrap_or(&names[0]);
        let is_known = in_file.is_some() || is_in_redis_7(name);
        let mark = if is_known { "" } else { KEVY_ONLY };
        let line = mark.to_owned() + &line_of(name, value, takes_several_words(name));
        text = with_lines(&text, names, vec![line]);
    }
    Ok(text)
}

fn is_in_redis_7(name: &str) -> bool {
    IN_REDIS_7.split_ascii_whitespace().any(|it| it == name)
}

/// Whether Redis reads this directive in the file, which shows that the file's Redis version understands it.
fn is_in_file(text: &str, name: &str) -> bool {
    lines(text).any(|line| !line.trim().starts_with('#') && name_of(line) == name)
}

/// Writes the settings that differ from those that `text` gives.
fn with_changes(text: &str, wanted: &Settings) -> Result<String, String> {
    let before = resolved(text, wanted)?;
    let (old, new) = (&before, wanted);
    // Under `appendonly no`, the log is still enabled if the server replicates and has save points. A change to `save` or to the role
    // could therefore disable it, so `appendonly` must then be written explicitly.
    let may_lose_log = old.persistence.aof
        && (old.persistence.save != new.persistence.save
            || old.replication.role != new.replication.role);
    let mut text = text.to_owned();
    for row in rows()
        .filter(|row| must_write(row, wanted, &before) || may_lose_log && row.name == "appendonly")
    {
        text = if ROLE_NAMES.contains(&row.name) {
            with_role(&text, wanted)
        } else {
            with_lines(
                &text,
                &row.names().collect::<Vec<_>>(),
                lines_of(row, wanted, &text),
            )
        };
    }
    Ok(text)
}

/// Returns `text` with the directive of these `names` set to `value`, escaped as needed. A missing directive counts as empty.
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

/// Replaces the lines of the directives in `names` with `new`, or appends `new` if there are none.
fn with_lines(text: &str, names: &[&str], mut new: Vec<String>) -> String {
    let mut kept = Vec::new();
    for line in lines(text) {
        if names.contains(&&*name_of(line)) {
            kept.append(&mut new);
        } else {
            kept.push(line.to_owned());
        }
    }
    kept.append(&mut new);
    kept.join("\n") + "\n"
}

/// Rewrites the role and the upstream together, since one `replicaof` line sets both.
fn with_role(text: &str, wanted: &Settings) -> String {
    let replication = &wanted.replication;
    let upstream = replication.upstream.as_deref();
    let by_client_port = upstream
        .filter(|_| replication.role == ReplicationRole::Replica)
        .and_then(|upstream| upstream.strip_prefix(CLIENT_PORT_SCHEME)?.rsplit_once(':'));
    let new = if let Some((host, port)) = by_client_port {
        let host = host.trim_matches(['[', ']']);
        vec![format!("{} {port}", line_of("replicaof", host, false))]
    } else {
        let settings = [Some(replication.role.name()), upstream];
        let named = ROLE_NAMES.into_iter().zip(settings);
        named
            .filter_map(|(name, value)| Some(KEVY_ONLY.to_owned() + &line_of(name, value?, false)))
            .collect()
    };
    with_lines(
        text,
        &[&ROLE_NAMES[..], &["replicaof", "slaveof"]].concat(),
        new,
    )
}

/// Renders a setting as the nearest line that Redis accepts, if any, followed by a kevy-only line if that is not exact.
fn lines_of(row: Row, wanted: &Settings, text: &str) -> Vec<String> {
    if row.toml_text(wanted).is_none() {
        return Vec::new();
    }
    let (exact, may_have_spaces) = (
        row.config_text(wanted, row.name),
        takes_several_words(row.name),
    );
    let kevy_line = KEVY_ONLY.to_owned() + &line_of(row.name, &exact, may_have_spaces);
    let is_known =
        |name: &&str| is_in_redis_7(name) || IN_SOME_REDIS.contains(name) && is_in_file(text, name);
    let Some(name) = row.names().find(is_known) else {
        return vec![kevy_line];
    };
    let value = if name == "maxmemory-policy" {
        let policy = wanted.server.maxmemory_policy;
        policy.nearest_in_redis_7().name().into()
    } else {
        row.config_text(wanted, name)
    };
    let mut new = vec![line_of(name, &value, may_have_spaces)];
    new.extend((row.in_own_units(&value, name) != exact).then_some(kevy_line));
    new
}

fn line_of(name: &str, value: &str, may_have_spaces: bool) -> String {
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"'\\".contains(c);
    if !value.is_empty()
        && value
            .chars()
            .all(|c| is_plain(c) || c == ' ' && may_have_spaces)
    {
        return format!("{name} {value}");
    }
    // The texts of settings hold no control characters, so these two escapes are enough.
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("{name} \"{escaped}\"")
}
