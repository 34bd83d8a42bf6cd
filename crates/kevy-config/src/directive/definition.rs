//! The columns of a row in the table of settings.

use super::Live;
use crate::Settings;
use crate::value::Kind;
use std::borrow::Cow;

/// One setting.
#[derive(Debug)]
pub struct Directive {
    /// The TOML table that contains the setting.
    pub section: &'static str,
    /// The key in that table.
    pub key: &'static str,
    /// The flag of the command line, with its dashes. A flag that starts with `--no-` takes no value and means false.
    pub flag: Option<&'static str>,
    /// The environment variable.
    pub env: Option<&'static str>,
    /// The name in `CONFIG GET` and `CONFIG SET`: Redis's, if Redis has the setting. Unique.
    pub name: &'static str,
    /// Redis's older or near-equivalent name for the setting, if any. `CONFIG GET` shows both names, and either may be set.
    pub alias: Option<&'static str>,
    /// A still older name, in the unit of `alias`.
    pub old_alias: Option<&'static str>,
    /// The factor from the alias's unit to the setting's own: 1000 where Redis counts seconds and kevy milliseconds.
    pub alias_factor: i64,
    /// How its value is written, bounded and stored.
    pub kind: Kind,
    /// A description of the valid values, if the one derived from `kind` is not good enough.
    pub expects: Option<&'static str>,
    /// Whether `CONFIG SET` changes it.
    pub live: Live,
    /// What the directive means, for the user.
    pub about: &'static str,
}

impl Directive {
    /// The value as `CONFIG GET` shows it for one of the row's names.
    pub(crate) fn redis_text(&self, settings: &Settings, name: &str) -> String {
        let text = self.kind.redis_text(settings);
        match text.parse::<u64>() {
            // Round up, so that a small value does not show as 0 in the alias's larger unit.
            Ok(number) if self.is_in_other_units(name) => {
                number.div_ceil(self.alias_factor as u64).to_string()
            }
            Ok(_) | Err(_) => text,
        }
    }

    /// Converts `value` from the unit of the given name or alias to the setting's own unit.
    pub(crate) fn in_own_units<'a>(&self, value: &'a str, name: &str) -> Cow<'a, str> {
        match value.parse::<i64>() {
            // Only a canonical number is converted. The next arm passes anything else on unchanged, for the parser to report.
            Ok(number) if self.is_in_other_units(name) && number.to_string() == value => {
                number.saturating_mul(self.alias_factor).to_string().into()
            }
            Ok(_) | Err(_) => value.into(),
        }
    }

    fn is_in_other_units(&self, name: &str) -> bool {
        self.alias_factor != 1 && name != self.name
    }

    /// The setting's names in `CONFIG`. Each is also a `redis.conf` directive, a flag and, in upper case, an environment variable.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + Clone + use<> {
        core::iter::once(self.name)
            .chain(self.alias)
            .chain(self.old_alias)
    }

    /// Describes the valid values, for messages and documentation.
    pub(crate) fn expects(&self) -> String {
        self.expects.map_or_else(|| self.kind.expects(), Into::into)
    }

    /// Its default as a TOML literal; `None` if it is unset by default.
    pub fn default_toml(&self) -> Option<String> {
        self.kind.toml_text(&Settings::default())
    }

    /// The value its flag stands for when no value follows; `None` if a value must follow.
    pub fn implied_value(&self) -> Option<&'static str> {
        let negated = self.flag.is_some_and(|flag| flag.starts_with("--no-"));
        matches!(self.kind, Kind::Switch(_)).then_some(if negated { "false" } else { "true" })
    }
}
