//! The released types that describe a setting. Each method converts to the server's type of the same name, and calls that.

use super::Settings;
use crate::value::{self, Invalid};
use crate::{Live, OutputLimits, internal};
use core::net::IpAddr;
use std::borrow::Cow;

/// One setting, whose value is kept in an `S`.
#[derive(Debug)]
pub struct Directive<S = Settings> {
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
    /// The factor from the alias's unit to the setting's own: 1000 where Redis counts seconds and kevy milliseconds.
    pub alias_factor: i64,
    /// How its value is written, bounded and stored.
    pub kind: Kind<S>,
    /// A description of the valid values, if the one derived from `kind` is not good enough.
    pub expects: Option<&'static str>,
    /// Whether `CONFIG SET` changes it.
    pub live: Live,
    /// What the directive means, for the user.
    pub about: &'static str,
}

/// How a directive's value is written, what bounds it, and which field it sets.
#[derive(Debug)]
pub enum Kind<S = Settings> {
    /// A decimal number.
    Integer {
        /// Smallest value.
        min: i64,
        /// Largest value.
        max: i64,
        /// The unit, in the plural; empty for a plain number.
        unit: &'static str,
        /// The field.
        field: Field<i64, S>,
    },
    /// A number of bytes, perhaps with a unit: `64mb`, `1gb`, `1k`.
    Memory {
        /// Smallest value in bytes.
        min: u64,
        /// Largest value in bytes.
        max: u64,
        /// The field.
        field: Field<u64, S>,
    },
    /// Permission bits in octal: `770`.
    Mode(Field<u32, S>),
    /// True or false.
    Switch(Field<bool, S>),
    /// One of several names.
    Choice {
        /// The names, as a user writes them.
        names: &'static [&'static str],
        /// The field, as a position in `names`.
        field: Field<usize, S>,
    },
    /// IP addresses to listen on.
    Addresses(Field<Vec<IpAddr>, S>),
    /// A path or a host: any text without control characters.
    Text {
        /// Longest text in bytes.
        max_bytes: usize,
        /// A description for error messages, such as "a path".
        what: &'static str,
        /// The field.
        field: Field<String, S>,
    },
    /// Limits on waiting output, one class after another: `normal 0 0 0 pubsub 32mb 8mb 60`.
    OutputLimits(Field<OutputLimits, S>),
    /// A value with a notation of its own.
    Notation {
        /// Stores the value that the text stands for.
        parse: fn(&mut S, &str) -> Result<(), Invalid>,
        /// The value in its canonical form, which `parse` reads.
        show: fn(&S) -> String,
        /// A description of the valid values.
        expects: &'static str,
    },
}

/// A field of `S`, read and written as a `T`.
#[derive(Debug)]
pub struct Field<T, S = Settings> {
    /// The value; `None`: not set.
    pub read: fn(&S) -> Option<T>,
    /// Stores a value that its kind has checked.
    pub write: fn(&mut S, T),
}

impl<S: Default> Directive<S> {
    /// The value as `CONFIG GET` shows it for one of the row's names.
    pub fn redis_text(&self, settings: &S, name: &str) -> String {
        self.to_live().redis_text(settings, name)
    }

    /// Converts `value` from the unit of the given name or alias to the setting's own unit.
    pub fn in_own_units<'a>(&self, value: &'a str, name: &str) -> Cow<'a, str> {
        self.to_live().in_own_units(value, name)
    }

    /// The setting's names in `CONFIG`. Each is also a `redis.conf` directive, a flag and, in upper case, an environment variable.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + Clone {
        self.to_live().names()
    }

    /// Describes the valid values, for messages and documentation.
    pub fn expects(&self) -> String {
        self.to_live().expects()
    }

    /// Its default as a TOML literal; `None` if it is unset by default.
    pub fn default_toml(&self) -> Option<String> {
        self.to_live().default_toml()
    }

    /// The value its flag stands for when no value follows; `None` if a value must follow.
    pub fn implied_value(&self) -> Option<&'static str> {
        self.to_live().implied_value()
    }

    fn to_live(&self) -> internal::Directive<S> {
        internal::Directive {
            section: self.section,
            key: self.key,
            flag: self.flag,
            env: self.env,
            name: self.name,
            alias: self.alias,
            alias_factor: self.alias_factor,
            kind: self.kind.to_live(),
            expects: self.expects,
            live: self.live,
            about: self.about,
        }
    }
}

impl<S> Kind<S> {
    /// Sets the field of `settings` to the value that `text` stands for.
    ///
    /// # Errors
    /// If `text` is not a valid value of this kind. `settings` is then unchanged.
    pub fn set(&self, settings: &mut S, text: &str) -> Result<(), Invalid> {
        self.to_live().set(settings, text)
    }

    /// The field's value as `CONFIG GET` shows it; empty if it is not set.
    pub fn redis_text(&self, settings: &S) -> String {
        self.to_live().redis_text(settings)
    }

    /// The field's value as a TOML literal; `None` if it is not set.
    pub fn toml_text(&self, settings: &S) -> Option<String> {
        self.to_live().toml_text(settings)
    }

    /// Describes the valid values, for messages and documentation: "an integer from 1 to 65535".
    pub fn expects(&self) -> String {
        self.to_live().expects()
    }

    fn to_live(&self) -> value::Kind<S> {
        match *self {
            Self::Integer {
                min,
                max,
                unit,
                ref field,
            } => value::Kind::Integer {
                min,
                max,
                unit,
                field: field.to_live(),
            },
            Self::Memory {
                min,
                max,
                ref field,
            } => value::Kind::Memory {
                min,
                max,
                field: field.to_live(),
            },
            Self::Choice { names, ref field } => value::Kind::Choice {
                names,
                field: field.to_live(),
            },
            Self::Text {
                max_bytes,
                what,
                ref field,
            } => value::Kind::Text {
                max_bytes,
                what,
                field: field.to_live(),
            },
            Self::Mode(ref field) => value::Kind::Mode(field.to_live()),
            Self::Switch(ref field) => value::Kind::Switch(field.to_live()),
            Self::Addresses(ref field) => value::Kind::Addresses(field.to_live()),
            Self::OutputLimits(ref field) => value::Kind::OutputLimits(field.to_live()),
            Self::Notation {
                parse,
                show,
                expects,
            } => value::Kind::Notation {
                parse,
                show,
                expects,
            },
        }
    }
}

impl<T, S> Field<T, S> {
    fn to_live(&self) -> value::Field<T, S> {
        value::Field {
            read: self.read,
            write: self.write,
        }
    }
}
