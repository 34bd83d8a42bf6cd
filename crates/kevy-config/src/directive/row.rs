//! A row of the table, whichever part of the [`Configuration`] holds its value.

use super::{Directive, Live, directives, startup};
use crate::eviction::{POLICIES, base_policy};
use crate::file::toml_value_text;
use crate::kind::{Invalid, Kind, optional_addresses, toml_string};
use crate::{Configuration, Settings, Startup};
use std::borrow::Cow;
use toml::de::DeValue;

fn policy_name(of: &Configuration) -> &'static str {
    of.startup
        .eviction
        .policy_name(of.settings.server.maxmemory_policy)
}

/// Any setting.
#[derive(Clone, Copy, Debug)]
pub struct Row(Part);

#[derive(Clone, Copy, Debug)]
enum Part {
    Settings(&'static Directive),
    Startup(&'static Directive<Startup>),
}

/// Every setting: [`directives`], then those of [`Startup`].
pub fn rows() -> impl Iterator<Item = Row> + Clone {
    let startup = startup::ROWS.iter().map(|row| Row(Part::Startup(row)));
    directives().map(Row::from).chain(startup)
}

impl From<&'static Directive> for Row {
    fn from(row: &'static Directive) -> Self {
        Self(Part::Settings(row))
    }
}

macro_rules! of_directive {
    ($self:ident, |$row:ident| $value:expr) => {
        match $self.0 {
            Part::Settings($row) => $value,
            Part::Startup($row) => $value,
        }
    };
}

macro_rules! columns {
    ($($column:ident: $type:ty),*) => {$(
        #[doc = concat!("[`Directive::", stringify!($column), "`].")]
        pub fn $column(self) -> $type {
            of_directive!(self, |row| row.$column)
        }
    )*};
}

impl Row {
    columns!(section: &'static str, key: &'static str, name: &'static str, about: &'static str, live: Live);
    columns!(alias: Option<&'static str>, flag: Option<&'static str>, env: Option<&'static str>);

    /// Its names in `CONFIG`.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        core::iter::once(self.name()).chain(self.alias())
    }

    /// Its default as a TOML literal; `None` if it is unset by default.
    pub fn default_toml(self) -> Option<String> {
        of_directive!(self, |row| row.default_toml())
    }

    /// The row of a name in lower case.
    pub(crate) fn by_name(name: &str) -> Option<Self> {
        rows().find(|row| row.names().any(|own| own == name))
    }

    pub(crate) fn expects(self) -> String {
        of_directive!(self, |row| row.expects())
    }

    pub(crate) fn is_switch(self) -> bool {
        of_directive!(self, |row| matches!(row.kind, Kind::Switch(_)))
    }

    pub(crate) fn is_size(self) -> bool {
        of_directive!(self, |row| matches!(row.kind, Kind::Memory { .. }))
    }

    fn is_addresses(self) -> bool {
        of_directive!(self, |row| matches!(row.kind, Kind::Addresses(_)))
    }

    /// Whether this is `maxmemory-policy`. Its released enum cannot grow, so newer values are kept
    /// in [`Startup`].
    fn is_policy(self) -> bool {
        self.name() == "maxmemory-policy"
    }

    pub(crate) fn in_own_units<'a>(self, value: &'a str, name: &str) -> Cow<'a, str> {
        of_directive!(self, |row| row.in_own_units(value, name))
    }

    /// A value of the TOML file as [`Row::set`] takes it; `None` if its type does not suit.
    pub(crate) fn text_of(self, value: &DeValue<'_>) -> Option<String> {
        of_directive!(self, |row| toml_value_text(&row.kind, value))
    }

    pub(crate) fn set(
        self,
        settings: &mut Settings,
        startup: &mut Startup,
        text: &str,
    ) -> Result<(), Invalid> {
        match self.0 {
            // Warnings cannot be turned off, so `nothing` means `warning`.
            Part::Settings(row)
                if row.name == "loglevel" && text.eq_ignore_ascii_case("nothing") =>
            {
                row.kind.set(settings, "warning")?;
            }
            Part::Settings(row) if row.name == "unixsocket" && text.is_empty() => {
                settings.server.unixsocket = None;
            }
            Part::Settings(row) if self.is_policy() => {
                let text = base_policy(text).map_or(text, |base| base.name());
                (row.kind.set(settings, text)).map_err(|_| Invalid::NotOneOf(POLICIES))?;
            }
            Part::Settings(row) => row.kind.set(settings, text)?,
            Part::Startup(row) => row.kind.set(startup, text)?,
        }
        if self.is_addresses() {
            startup.optional_addresses = optional_addresses(text);
        } else if self.is_policy() {
            startup.eviction.set_policy(text);
        }
        Ok(())
    }

    /// The value as `CONFIG GET` shows it under one of the row's names.
    pub(crate) fn redis_text(self, of: &Configuration, name: &str) -> String {
        let text = match self.0 {
            _ if self.is_policy() => policy_name(of).into(),
            Part::Settings(row) => row.redis_text(&of.settings, name),
            Part::Startup(row) => row.redis_text(&of.startup, name),
        };
        self.mark_optional(text, " ", of)
    }

    /// The value for a `redis.conf`, before quoting.
    pub(crate) fn conf_text(self, of: &Configuration) -> String {
        self.redis_text(of, self.name())
    }

    /// The value as a TOML literal; `None` if it is not set.
    pub(crate) fn toml_text(self, of: &Configuration) -> Option<String> {
        let text = match self.0 {
            _ if self.is_policy() => Some(toml_string(policy_name(of))),
            Part::Settings(row) => row.kind.toml_text(&of.settings),
            Part::Startup(row) => row.kind.toml_text(&of.startup),
        };
        Some(self.mark_optional(text?, "\"", of))
    }

    /// Puts a `-` before each address that the machine need not have.
    fn mark_optional(self, text: String, delimiter: &str, of: &Configuration) -> String {
        if !self.is_addresses() {
            return text;
        }
        let mark = |word: &str| match word.parse() {
            Ok(address) if of.startup.optional_addresses.contains(&address) => format!("-{word}"),
            Ok(_) | Err(_) => word.to_owned(),
        };
        text.split(delimiter)
            .map(mark)
            .collect::<Vec<_>>()
            .join(delimiter)
    }
}
