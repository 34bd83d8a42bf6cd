//! `masterauth` and `masteruser`. They are kept out of the settings table, whose values must be text and may appear in error messages.

use super::live::failed;
use super::redis;
use super::rewrite::with_toml_key;
use core::fmt::{self, Write as _};
use kevy_proto::resp::{Args, ErrorReply};
use toml_edit::Value;

/// The Redis and Valkey names of the password setting, then those of the user setting. They are also keys in `[replication]`.
pub(crate) const NAMES: [[&str; 2]; 2] =
    [["masterauth", "primaryauth"], ["masteruser", "primaryuser"]];
pub(super) const SECTION: &str = "replication";
/// The names of the password setting.
pub const PASSWORD_NAMES: [&str; 2] = NAMES[0];
/// What clients see in place of a secret.
const REDACTED: &[u8] = b"(redacted)";

/// The password and user for logging in to a Redis or Valkey primary. An empty value means unset.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials([Vec<u8>; 2]);

/// The index of a name in [`NAMES`], ignoring case.
pub(crate) fn position(name: &[u8]) -> Option<usize> {
    let is_it = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
    NAMES.iter().position(|names| names.iter().any(is_it))
}

/// Argument `at` of a request as `MONITOR` and `SLOWLOG` show it: user names and passwords are replaced.
pub fn redacted(args: Args<'_>, at: usize) -> &[u8] {
    let is = |at, word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
    let is_secret = (at > 0 && is(0, b"auth"))
        || (at > 2 && is(0, b"hello") && (is(at - 1, b"auth") || is(at - 2, b"auth")))
        || (at > 2 && is(0, b"config") && position(args.at(at - 1)).is_some());
    if is_secret { REDACTED } else { args.at(at) }
}

impl Credentials {
    /// The value of `masterauth`, which is empty if it is not set.
    pub fn password(&self) -> &[u8] {
        &self.0[0]
    }

    /// The value of `masteruser`, which is empty if it is not set.
    pub fn user(&self) -> &[u8] {
        &self.0[1]
    }

    /// Each name with its value for `CONFIG GET`. Clients need no password for kevy, so they learn only whether one is set.
    pub(crate) fn shown(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let password = if self.password().is_empty() {
            b""
        } else {
            REDACTED
        };
        let all = NAMES.iter().zip([password, self.user()]);
        all.flat_map(|(names, value)| names.map(|name| (name, value)))
    }

    /// Sets the password or the user. Returns false if `name` is not in [`NAMES`].
    pub(super) fn set(&mut self, name: &str, value: &str) -> bool {
        let at = position(name.as_bytes());
        at.map(|at| self.0[at] = value.into()).is_some()
    }

    /// Applies the credentials among the arguments of a `CONFIG SET`, and removes them from the list. Returns whether there were any.
    pub(crate) fn extract(&mut self, arguments: &mut Vec<&[u8]>) -> Result<bool, ErrorReply> {
        let (mut seen, mut next) = ([false; 2], 0);
        while let Some(&[name, value]) = arguments.get(next..next + 2) {
            let Some(at) = position(name) else {
                next += 2;
                continue;
            };
            if core::mem::replace(&mut seen[at], true) {
                return Err(failed(NAMES[at][0], "duplicate parameter"));
            }
            // A tool that sets again what `CONFIG GET` has given it must not destroy the password.
            if value != REDACTED {
                self.0[at] = value.to_vec();
            }
            arguments.drain(next..next + 2);
        }
        Ok(seen.contains(&true))
    }

    /// The lines for `[replication]` of a `kevy.toml`.
    pub(super) fn to_toml(&self) -> String {
        let mut text = String::new();
        for ([key, _], value) in NAMES.iter().zip(&self.0) {
            if !value.is_empty() {
                let value = Value::from(&*String::from_utf8_lossy(value));
                let _ = writeln!(text, "{key} = {value}");
            }
        }
        text
    }

    /// Returns the text of a configuration file, updated with these credentials.
    ///
    /// # Errors
    /// If a value is not UTF-8, or the text is not a valid configuration file.
    pub(crate) fn rewritten(&self, text: &str) -> Result<String, String> {
        let mut text = text.to_owned();
        for (names, value) in NAMES.iter().zip(&self.0) {
            let value = str::from_utf8(value).map_err(|_| format!("{} is not UTF-8", names[0]))?;
            text = if redis::is_redis_conf(&super::rewrite::file_of(&text)) {
                redis::with_text(&text, names, value)
            } else {
                let text = with_toml_key(&text, (SECTION, names[1]), "")?;
                with_toml_key(&text, (SECTION, names[0]), value)?
            };
        }
        Ok(text)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, Inputs};

    fn resolved(text: &str) -> Configuration {
        let inputs = Inputs {
            file: Some(crate::rewrite::file_of(text)),
            ..Inputs::default()
        };
        Configuration::resolve(&inputs, 1, &|_| Err(String::new())).unwrap()
    }

    #[test]
    fn masteruser_and_masterauth_survive_config_rewrite_and_conversion_to_toml() {
        let mut set = Credentials::default();
        let mut arguments: Vec<&[u8]> = vec![b"MasterAuth", b"a \"b\"\n\\\xc3\xa9", b"hz", b"5"];
        assert_eq!(set.extract(&mut arguments), Ok(true));
        assert_eq!(arguments, [&b"hz"[..], b"5"]);
        for text in [
            "primaryauth old\nmasteruser me\n",
            "[replication]\nmasteruser = 'me'\n",
        ] {
            assert_eq!(
                resolved(text).settings.replication.credentials.user(),
                b"me"
            );
            let rewritten = resolved(&set.rewritten(text).unwrap());
            assert_eq!(rewritten.settings.replication.credentials, set);
            assert_eq!(
                resolved(&rewritten.to_toml())
                    .settings
                    .replication
                    .credentials,
                set
            );
        }
        assert_eq!(Credentials::default().rewritten("hz 5").unwrap(), "hz 5");
    }
}
