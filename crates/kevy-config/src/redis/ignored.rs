//! Directives of Redis, of its bundled modules and of Valkey that change nothing in kevy. Operators set them and compare what they read
//! back, so their values are kept.
//!
//! Each line of `ignored.txt` has a directive's names, what `CONFIG SET` takes, and the default.

use crate::Live;
use crate::value::{Invalid, parse_integer, parse_memory, parse_text};
use std::collections::BTreeMap;
use std::sync::LazyLock;

const MAX_TEXT_BYTES: usize = 1024;

static ALL: LazyLock<Vec<Ignored>> = LazyLock::new(|| {
    include_str!("ignored.txt")
        .lines()
        .map(Ignored::parse)
        .collect()
});

/// A directive that kevy only reads back.
#[derive(Debug)]
pub(crate) struct Ignored {
    /// The current name, followed by older ones.
    names: Vec<&'static str>,
    takes: Takes,
    default: &'static str,
}

/// What `CONFIG SET` accepts.
#[derive(Debug)]
enum Takes {
    Switch,
    Size,
    Text,
    Integer(i64, i64),
    OneOf(Vec<&'static str>),
    Nothing(Live),
    /// The directive is unknown to `CONFIG`, and only a file or a flag may have it.
    OnlyInFile,
}

/// The values that ignored directives were given, by their current names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IgnoredValues(BTreeMap<&'static str, String>);

impl Ignored {
    fn parse(line: &'static str) -> Self {
        let mut columns = line.splitn(3, ' ');
        let mut next = || columns.next().unwrap_or_default();
        let names = next().split('|').collect();
        let takes = match next() {
            "switch" => Takes::Switch,
            "size" => Takes::Size,
            "text" => Takes::Text,
            "immutable" => Takes::Nothing(Live::Immutable),
            "protected" => Takes::Nothing(Live::Protected),
            "file" => Takes::OnlyInFile,
            other => match other.split_once("..") {
                Some((min, max)) => Takes::Integer(
                    min.parse().unwrap_or(i64::MIN),
                    max.parse().unwrap_or(i64::MAX),
                ),
                None => Takes::OneOf(other.split('|').collect()),
            },
        };
        Self {
            names,
            takes,
            default: next(),
        }
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        ALL.iter()
    }

    /// Each name that `CONFIG` knows, with its directive.
    pub(crate) fn in_config() -> impl Iterator<Item = (&'static str, &'static Self)> {
        let known = Self::all().filter(|it| !matches!(it.takes, Takes::OnlyInFile));
        known.flat_map(|it| it.names.iter().map(move |name| (*name, it)))
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|it| it.names.contains(&name))
    }

    pub(crate) fn names(&self) -> &[&'static str] {
        &self.names
    }

    pub(crate) fn live(&self) -> Live {
        match self.takes {
            Takes::Nothing(live) => live,
            Takes::Switch
            | Takes::Size
            | Takes::Text
            | Takes::Integer(..)
            | Takes::OneOf(_)
            | Takes::OnlyInFile => Live::Yes,
        }
    }

    /// The value in the form in which Redis shows it.
    fn canonical(&'static self, text: &str) -> Result<String, Invalid> {
        let choose = |names: &[&str], fault| {
            let found = names.iter().find(|name| name.eq_ignore_ascii_case(text));
            found.map(ToString::to_string).ok_or(fault)
        };
        match &self.takes {
            Takes::Switch => choose(&["yes", "no"], Invalid::NotASwitch),
            Takes::OneOf(names) => choose(names, Invalid::NotOneOf(names)),
            Takes::Size => Ok(parse_memory(text)?.to_string()),
            Takes::Integer(min, max) => Ok(parse_integer(text, *min, *max)?.to_string()),
            Takes::Text | Takes::Nothing(_) | Takes::OnlyInFile if text.is_empty() => {
                Ok(String::new())
            }
            Takes::Text | Takes::Nothing(_) | Takes::OnlyInFile => parse_text(text, MAX_TEXT_BYTES),
        }
    }
}

impl IgnoredValues {
    pub(crate) fn get(&self, directive: &Ignored) -> &str {
        self.0
            .get(directive.names[0])
            .map_or(directive.default, String::as_str)
    }

    /// Keeps the value of a directive, unless it is invalid.
    pub(crate) fn set(&mut self, directive: &'static Ignored, text: &str) -> Result<(), Invalid> {
        self.0
            .insert(directive.names[0], directive.canonical(text)?);
        Ok(())
    }

    /// The directives that were given a value which `other` does not have.
    pub(crate) fn changed_from<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = &'static Ignored> {
        Ignored::in_config()
            .filter(|(name, it)| {
                *name == it.names[0] && self.0.contains_key(name) && self.get(it) != other.get(it)
            })
            .map(|(_, it)| it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directive::row::row_named;

    #[test]
    fn each_ignored_directive_takes_its_default_and_is_no_setting_of_kevy() {
        for directive in Ignored::all() {
            let default = directive.default;
            assert_eq!(
                directive.canonical(default).as_deref(),
                Ok(default),
                "{directive:?}"
            );
            assert!(directive.names.iter().all(|name| row_named(name).is_none()));
        }
    }
}
