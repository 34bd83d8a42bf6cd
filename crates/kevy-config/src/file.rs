//! Reads `kevy.toml`. An error in one line does not stop the others from being checked.

use super::credentials;
use super::directive::{self};
use super::fault::{Origin, nearest, plain};
use super::sources::{ConfigFile, Draft, key_of};
use super::value::Kind;
use crate::{Row, rows};
use core::ops::Range;
use std::collections::BTreeSet;
use toml::de::{DeTable, DeValue};

impl Draft {
    /// Applies the file's settings, and records its errors in line order.
    pub(super) fn read_file(&mut self, file: &ConfigFile) {
        let earlier = self.faults.len();
        let (table, errors) = DeTable::parse_recoverable(&file.text);
        let mut lines = Lines::of(file);
        for error in errors {
            let line = lines.number(error.span().unwrap_or_default());
            // Report each line only once, since one mistake can cause several parser errors.
            if lines.broken.insert(line) {
                let problem = format!("not TOML: {}", error.message().replace('\n', ", "));
                self.fault(
                    lines.origin(line),
                    problem,
                    "write key = value, or [section]",
                );
            }
        }
        for (key, value) in table.get_ref() {
            self.read_top(key, value.get_ref(), &lines);
        }
        self.faults[earlier..].sort_by_key(|fault| fault.origin.line());
    }

    fn read_top(&mut self, key: &Key<'_>, value: &DeValue<'_>, lines: &Lines<'_>) {
        let (line, name) = (lines.number(key.span()), key.get_ref());
        let is_section = sections().any(|section| section == name);
        match value {
            DeValue::Table(entries) if is_section => self.read_section(name, entries, lines),
            _ if lines.broken.contains(&line) => {}
            DeValue::Table(_) => self.unknown_section(name, lines.origin(line)),
            DeValue::String(_)
            | DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Boolean(_)
            | DeValue::Datetime(_)
            | DeValue::Array(_) => self.unknown_at_top(name, is_section, lines.origin(line)),
        }
    }

    fn read_section(&mut self, section: &str, entries: &DeTable<'_>, lines: &Lines<'_>) {
        for (key, value) in entries {
            let line = lines.number(key.span());
            if lines.broken.contains(&line) {
                continue;
            }
            if !is_utf8(value.get_ref()) {
                let problem = format!("the value of {} is not UTF-8", plain(key.get_ref()));
                self.fault(lines.origin(line), problem, "save the file as UTF-8");
                continue;
            }
            match rows().find(|row| row.section == section && row.key == key.get_ref()) {
                Some(row) => self.set_from_toml(row, value.get_ref(), lines.origin(line)),
                None if self.set_list_or_secret(
                    (section, key.get_ref()),
                    value.get_ref(),
                    lines.origin(line),
                ) => {}
                None if section == "replication" && key.get_ref() == "single_source" => {
                    self.ignore(crate::redis::SINGLE_SOURCE, lines.origin(line));
                }
                None => self.unknown_key(section, key.get_ref(), lines.origin(line)),
            }
        }
    }

    fn set_from_toml(&mut self, row: Row, value: &DeValue<'_>, origin: Origin) {
        let unset = || {
            value
                .as_str()
                .filter(|text| row.is_auto(text))
                .map(Into::into)
        };
        if let Some(text) = toml_value_text(&row.kind, value).or_else(unset) {
            self.set(row, &text, origin);
        } else {
            let found = format!("{} {}", article(value.type_str()), value.type_str());
            self.refuse(row, &key_of(row), &found, origin);
        }
    }

    fn unknown_section(&mut self, section: &str, origin: Origin) {
        let near = nearest(section, sections()).map(|near| format!("did you mean [{near}]?"));
        let problem = format!("unknown section [{}]", plain(section));
        self.fault(origin, problem, near.unwrap_or_else(list_of_sections));
    }

    fn unknown_at_top(&mut self, key: &str, is_section: bool, origin: Origin) {
        let problem = format!("{} is outside any section", plain(key));
        let known = rows().find(|row| row.key == key);
        let advice = match known {
            Some(row) => format!("write it below [{}]", row.section),
            None if is_section => format!("write [{key}] on a line of its own, once"),
            None => list_of_sections(),
        };
        self.fault(origin, problem, advice);
    }

    fn unknown_key(&mut self, section: &str, key: &str, origin: Origin) {
        let problem = format!("unknown key [{section}] {}", plain(key));
        let here = rows().filter(|row| row.section == section);
        let secrets = credentials::NAMES
            .iter()
            .filter(|_| section == credentials::SECTION);
        let here = here.map(|row| row.key).chain(secrets.map(|names| names[0]));
        let elsewhere = rows().find(|row| row.key == key && section != "metrics");
        let advice = if let Some(row) = elsewhere {
            format!("{} belongs below [{}]", row.key, row.section)
        } else if let Some(near) = nearest(key, here.clone()) {
            format!("did you mean {near}?")
        } else {
            let keys: Vec<&str> = here.collect();
            format!("the keys of [{section}] are {}", keys.join(", "))
        };
        self.fault(origin, problem, advice);
    }
}

type Key<'a> = toml::Spanned<std::borrow::Cow<'a, str>>;

fn is_utf8(value: &DeValue<'_>) -> bool {
    let mut items = value.as_array().into_iter().flatten();
    value.as_str().is_none_or(crate::text::was_utf8) && items.all(|item| is_utf8(item.get_ref()))
}

fn sections() -> impl Iterator<Item = &'static str> + Clone {
    directive::sections().map(|(name, _)| name)
}

fn list_of_sections() -> String {
    let sections: Vec<String> = sections().map(|name| format!("[{name}]")).collect();
    format!("the sections are {}", sections.join(", "))
}

/// Maps byte offsets to line numbers, and records the lines with syntax errors.
struct Lines<'a> {
    name: &'a str,
    /// Offset of each line's first byte.
    starts: Vec<usize>,
    /// The lines that are not valid TOML, counted from 1.
    broken: BTreeSet<usize>,
}

impl<'a> Lines<'a> {
    fn of(file: &'a ConfigFile) -> Self {
        let ends = file.text.match_indices('\n').map(|(end, _)| end + 1);
        Self {
            name: &file.name,
            starts: core::iter::once(0).chain(ends).collect(),
            broken: BTreeSet::new(),
        }
    }

    /// The line on which these bytes start, counted from 1.
    fn number(&self, span: Range<usize>) -> usize {
        debug_assert_eq!(self.starts.first(), Some(&0), "line 1 starts at offset 0");
        self.starts.partition_point(|start| *start <= span.start)
    }

    fn origin(&self, line: usize) -> Origin {
        Origin::File {
            name: self.name.into(),
            line,
        }
    }
}

fn article(noun: &str) -> &'static str {
    if noun.starts_with(['a', 'e', 'i', 'o', 'u']) {
        "an"
    } else {
        "a"
    }
}

/// Converts a TOML value to the text that [`Kind`] parses. Returns `None` if its type does not suit the kind.
fn toml_value_text(kind: &Kind, value: &DeValue<'_>) -> Option<String> {
    match kind {
        Kind::Integer { .. } => integer_text(value),
        Kind::Memory { .. } => integer_text(value).or_else(|| value.as_str().map(Into::into)),
        Kind::Mode(_) => mode_digits(value).or_else(|| value.as_str().map(Into::into)),
        Kind::Switch(_) => value.as_bool().map(|on| on.to_string()),
        Kind::Addresses(_) => value.as_str().map(Into::into).or_else(|| words(value)),
        Kind::Notation { .. } if let Some(float) = value.as_float() => Some(float.as_str().into()),
        Kind::Choice { .. } | Kind::Text { .. } | Kind::OutputLimits(_) | Kind::Notation { .. } => {
            value.as_str().map(Into::into)
        }
    }
}

fn integer_text(value: &DeValue<'_>) -> Option<String> {
    let integer = value.as_integer()?;
    let number = i128::from_str_radix(integer.as_str(), integer.radix()).ok()?;
    Some(number.to_string())
}

/// `770` and `0o770` both mean the octal digits 770.
fn mode_digits(value: &DeValue<'_>) -> Option<String> {
    let integer = value.as_integer()?;
    matches!(integer.radix(), 8 | 10).then(|| integer.as_str().into())
}

fn words(value: &DeValue<'_>) -> Option<String> {
    let items: Option<Vec<&str>> = value
        .as_array()?
        .iter()
        .map(|item| item.get_ref().as_str())
        .collect();
    Some(items?.join(" "))
}
