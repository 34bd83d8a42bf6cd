//! Builds [`Settings`] from the file, then the environment, then the flags, each overriding the previous. Checks across
//! several settings follow. All errors are collected and reported together.

use super::fault::{Fault, Origin, nearest, plain, quoted};
use super::redis::{self, DeferredDirectives};
use super::value::Invalid;
use super::{Include, MAX_SHARDS};
use crate::{Row, Settings, rows};
use std::collections::BTreeMap;

/// The unparsed configuration from all sources.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The configuration file, if there is one.
    pub file: Option<ConfigFile>,
    /// The environment. Only names that start with `KEVY_` are looked at; an empty value counts as unset.
    pub environment: Vec<(String, String)>,
    /// The flags in their order, with their values; see [`implied_value`](crate::Directive::implied_value) for flags given without one.
    /// A flag that uses a Redis directive's name is stored without its leading dashes.
    pub flags: Vec<(&'static str, String)>,
}

/// A configuration file that the caller has read.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    /// Its name, as messages show it.
    pub name: String,
    /// Its text.
    pub text: String,
}

/// The settings while they are being resolved, with the errors and warnings so far.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) settings: Settings,
    pub(super) faults: Vec<Fault>,
    pub(super) warnings: Vec<Fault>,
    pub(super) deferred: DeferredDirectives,
    /// The origin of each directive's latest value, by name.
    origins: BTreeMap<&'static str, Origin>,
    /// Directives with an invalid value. Checks across several settings skip them.
    faulty: Vec<&'static str>,
}

impl Draft {
    /// Reads and validates all inputs.
    pub(super) fn of(inputs: &Inputs, usable_cores: usize, include: Include<'_>) -> Self {
        let mut draft = Self::default();
        if let Some(file) = inputs
            .file
            .as_ref()
            .filter(|file| !redis::is_redis_conf(file))
        {
            draft.read_file(file);
        }
        let mut reading = draft.read_redis_confs(inputs, include);
        draft.read_environment(&inputs.environment);
        draft.read_flags(&inputs.flags, &mut reading);
        draft.settle_redis_names();
        if draft.settings.server.threads == 0 {
            draft.settings.server.threads = usable_cores.clamp(1, usize::from(MAX_SHARDS)) as u16;
        }
        draft.check_together();
        draft
    }

    /// Sets one directive, or records an error if the value is invalid.
    pub(super) fn set(&mut self, row: Row, text: &str, origin: Origin) {
        self.set_as(row, &key_of(row), text, origin);
    }

    /// Like [`Draft::set`], but error messages refer to the directive as `name`.
    pub(super) fn set_as(&mut self, row: Row, name: &str, text: &str, origin: Origin) {
        match row.set(&mut self.settings, text) {
            Ok(()) => {
                self.origins.insert(row.name, origin);
            }
            Err(Invalid::Because(reason)) => {
                let reason = reason.trim_end_matches('.');
                self.refuse(row, name, &format!("{}: {reason}", quoted(text)), origin);
            }
            Err(
                Invalid::NotAnInteger
                | Invalid::NotMemory
                | Invalid::OutOfRange { .. }
                | Invalid::NotASwitch
                | Invalid::NotOneOf(_),
            ) => self.refuse(row, name, &quoted(text), origin),
        }
    }

    /// Records a fault for a directive's invalid value.
    pub(super) fn refuse(&mut self, row: Row, name: &str, found: &str, origin: Origin) {
        self.faulty.push(row.name);
        let problem = format!("{name} cannot be {found}");
        self.fault(origin, problem, format!("give {}", row.expects()));
    }

    pub(super) fn fault(&mut self, origin: Origin, problem: String, advice: impl Into<String>) {
        self.faults.push(Fault::new(origin, problem, advice));
    }

    pub(super) fn warn(&mut self, origin: Origin, problem: String, advice: &str) {
        self.warnings.push(Fault::new(origin, problem, advice));
    }

    /// Whether any of these directives had an invalid value.
    pub(super) fn any_faulty(&self, names: &[&str]) -> bool {
        self.faulty.iter().any(|name| names.contains(name))
    }

    /// The origin of the first of these directives that was set.
    pub(super) fn origin_of(&self, names: &[&str]) -> Origin {
        let set = names.iter().find_map(|name| self.origins.get(name));
        set.cloned().unwrap_or(Origin::Default)
    }
}

impl Draft {
    fn read_environment(&mut self, environment: &[(String, String)]) {
        let ours = environment
            .iter()
            .filter(|(name, value)| name.starts_with("KEVY_") && !value.is_empty());
        for (name, value) in ours.filter(|(name, value)| !is_foreign(name, value)) {
            let origin = Origin::Environment(plain(name));
            let redis_name = name["KEVY_".len()..].replace('_', "-").to_ascii_lowercase();
            match rows().find(|row| row.env == Some(name)) {
                Some(row) => self.set(row, &redis::unquoted(row.name, value), origin),
                None if redis::is_known(&redis_name) && *name == variable(&redis_name) => {
                    self.set_by_name(&redis_name, &redis::unquoted(&redis_name, value), origin);
                }
                None => self.unknown_variable(name, origin),
            }
        }
    }

    fn unknown_variable(&mut self, name: &str, origin: Origin) {
        let own = rows().filter_map(|row| row.env).map(String::from);
        let known: Vec<String> = own.chain(rows().map(|row| variable(row.name))).collect();
        let known = known.iter().map(|name| name.trim_start_matches("KEVY_"));
        let advice = nearest(name.trim_start_matches("KEVY_"), known).map_or_else(
            || "unset it; docs/CONFIGURATION.md lists the variables".into(),
            |near| format!("did you mean KEVY_{near}?"),
        );
        // This is only a warning, because Kubernetes sets such variables for a service named `kevy-primary`.
        self.warn(origin, "unknown environment variable".into(), &advice);
    }

    fn read_flags(&mut self, flags: &[(&'static str, String)], reading: &mut redis::Reading<'_>) {
        for (flag, value) in flags {
            let origin = Origin::Flag((*flag).into());
            match rows().find(|row| row.flag == Some(flag)) {
                Some(row) => self.set(row, &redis::unquoted(row.name, value), origin),
                None if redis::is_known(flag) || *flag == redis::INCLUDE => {
                    self.read_directive_flag(flag, value, reading);
                }
                None => self.fault(
                    origin,
                    "unknown flag".into(),
                    "kevy --help-all lists the flags",
                ),
            }
        }
    }
}

/// Formats a setting as `[section] key`, for messages.
pub(super) fn key_of(row: Row) -> String {
    format!("[{}] {}", row.section, row.key)
}

/// The environment variable for a name of `CONFIG`.
pub(super) fn variable(name: &str) -> String {
    format!("KEVY_{}", name.replace('-', "_").to_ascii_uppercase())
}

/// Whether a `KEVY_` variable is known not to be a setting. `KEVY_CONFIG` and `KEVY_INCLUDE` name files, and the tests read
/// `KEVY_BLESS` and `KEVY_TEST_*`. For a service called `kevy`, Kubernetes sets `KEVY_SERVICE_HOST`,
/// `KEVY_PORT=tcp://10.0.0.1:6004`, `KEVY_PORT_6004_TCP` and the like in every pod.
fn is_foreign(name: &str, value: &str) -> bool {
    let starts = |prefix| name.starts_with(prefix);
    match name {
        "KEVY_CONFIG" | "KEVY_INCLUDE" | "KEVY_BLESS" => true,
        _ if name.ends_with("_PORT") && value.contains("://") => true,
        _ if starts("KEVY_TEST_") || starts("KEVY_SERVICE_") => true,
        _ => name
            .strip_prefix("KEVY_PORT_")
            .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit())),
    }
}

#[cfg(test)]
mod tests;
