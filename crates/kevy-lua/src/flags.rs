//! The first line of a script or library: `#!lua name=.. flags=..`
//! (<https://redis.io/docs/latest/develop/programmability/lua-api/#script-flags>).

use kevy_proto::resp::ErrorReply;

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags(u8);

/// Each flag with its name in a `#!lua flags=...` line.
const NAMES: [(ScriptFlags, &str); 5] = [
    (ScriptFlags::NO_WRITES, "no-writes"),
    (ScriptFlags::ALLOW_OOM, "allow-oom"),
    (ScriptFlags::ALLOW_STALE, "allow-stale"),
    (ScriptFlags::NO_CLUSTER, "no-cluster"),
    (ScriptFlags::CROSS_SLOT, "allow-cross-slot-keys"),
];

impl ScriptFlags {
    /// The script does not write.
    pub const NO_WRITES: Self = Self(1);
    /// The script may run when `maxmemory` is reached.
    pub const ALLOW_OOM: Self = Self(2);
    /// The script may run on a replica with stale data.
    pub(crate) const ALLOW_STALE: Self = Self(4);
    /// The script must not run in cluster mode.
    pub const NO_CLUSTER: Self = Self(8);
    /// The script's keys may be in several slots. kevy always allows that.
    pub(crate) const CROSS_SLOT: Self = Self(16);

    /// Parses the flags in a script's `#!` line. Returns `None` if the script has no such line.
    ///
    /// # Errors
    /// If the `#!` line is malformed, or has an unknown engine, option or flag.
    pub fn of_script(source: &[u8]) -> Result<Option<Self>, ErrorReply> {
        of_script(source).map(|(flags, _)| flags)
    }

    /// Whether all of `other` are set.
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The flag of this name.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let named = NAMES.iter().find(|(_, known)| known.as_bytes() == name);
        named.map(|(flag, _)| *flag)
    }

    /// The union of both sets of flags.
    #[must_use]
    pub(crate) fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let is_set = move |(flag, _): &&(Self, &str)| self.contains(*flag);
        NAMES.iter().filter(is_set).map(|(_, name)| *name)
    }
}

/// Splits a script into the flags of its `#!` line, if any, and its code. The code keeps that line's newline, to preserve line numbers.
///
/// # Errors
/// If the `#!` line is malformed, or has an unknown engine, option or flag.
pub(crate) fn of_script(source: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), ErrorReply> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let Some(end) = source.iter().position(|byte| *byte == b'\n') else {
        return Err(ErrorReply::text("ERR Invalid script shebang"));
    };
    let mut words = words(&source[..end]);
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(ErrorReply::quoting(
            "ERR Unexpected engine in script shebang: ",
            engine,
            "",
        ));
    }
    let mut flags = ScriptFlags::default();
    for word in words {
        let Some(list) = word.strip_prefix(b"flags=") else {
            return Err(ErrorReply::quoting(
                "ERR Unknown lua shebang option: ",
                word,
                "",
            ));
        };
        if list.is_empty() {
            continue;
        }
        for name in list.split(|byte| *byte == b',') {
            let unknown =
                || ErrorReply::quoting("ERR Unexpected flag in script shebang: ", name, "");
            flags = flags.with(ScriptFlags::named(name).ok_or_else(unknown)?);
        }
    }
    Ok((Some(flags), &source[end..]))
}

/// Splits a library into the name in its `#!` line and its code. The code keeps that line's newline, to preserve line numbers.
///
/// # Errors
/// If the `#!` line is missing or malformed, or the name is invalid.
pub(crate) fn of_library(source: &[u8]) -> Result<(String, &[u8]), ErrorReply> {
    if !source.starts_with(b"#!") {
        return Err(ErrorReply::text("ERR Missing library metadata"));
    }
    let Some(end) = source.iter().position(|byte| *byte == b'\n') else {
        return Err(ErrorReply::text("ERR Invalid library metadata"));
    };
    let line = &source[2..end];
    let mut words = words(line);
    // A space right after `#!` means that the engine name is empty.
    let engine = if line.first() == Some(&b' ') {
        b""
    } else {
        words.next().unwrap_or_default()
    };
    let mut name = None;
    for word in words {
        match word.strip_prefix(b"name=") {
            Some(_) if name.is_some() => {
                return Err(ErrorReply::text(
                    "ERR Invalid metadata value, name argument was given multiple times",
                ));
            }
            Some(given) => {
                let quoted = given
                    .strip_prefix(b"\"")
                    .and_then(|rest| rest.strip_suffix(b"\""));
                name = Some(quoted.unwrap_or(given));
            }
            None => {
                return Err(ErrorReply::quoting(
                    "ERR Invalid metadata value given: ",
                    word,
                    "",
                ));
            }
        }
    }
    let Some(name) = name else {
        return Err(ErrorReply::text("ERR Library name was not given"));
    };
    let Some(name) = valid_name(name) else {
        return Err(ErrorReply::text(INVALID_NAME));
    };
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(ErrorReply::quoting("ERR Engine '", engine, "' not found"));
    }
    Ok((name, &source[end..]))
}

/// The error for an invalid name of a library or function.
pub(super) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Returns the name of a library or function, if it is valid.
pub(super) fn valid_name(name: &[u8]) -> Option<String> {
    let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let is_valid = !name.is_empty() && name.iter().all(allowed);
    is_valid.then(|| String::from_utf8_lossy(name).into_owned())
}

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ' || *byte == b'\r' || *byte == b'\t')
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shebang_of_a_script_is_parsed_into_flags() {
        assert_eq!(of_script(b"return 1"), Ok((None, &b"return 1"[..])));
        let (flags, code) = of_script(b"#!lua flags=no-writes,allow-oom\nreturn 1").unwrap();
        let names: Vec<&str> = flags.unwrap().names().collect();
        assert_eq!(names, ["no-writes", "allow-oom"]);
        assert_eq!(code, b"\nreturn 1");
        for wrong in [
            "#!lua",
            "#!js\nx",
            "#!lua x\ny",
            "#!lua flags=no-writes,\nx",
        ] {
            assert!(of_script(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_shebang_of_a_library_must_have_a_valid_name() {
        let (name, code) = of_library(b"#!LUA name=lib_1\ncode").unwrap();
        assert_eq!((name.as_str(), code), ("lib_1", &b"\ncode"[..]));
        for wrong in [
            "code",
            "#!lua name=a",
            "#!lua\nx",
            "#!lua name=a-b\nx",
            "#!lua name=a b\nx",
        ] {
            assert!(of_library(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
