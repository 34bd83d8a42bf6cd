//! Generates a command-line flag for each setting. clap passes the values on as text, so that an invalid one
//! is reported together with all other configuration errors.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use kevy_config::redis;
use kevy_config::{Kind, Row, rows};
use std::ffi::OsString;

/// The placeholder for any `--tls-*` flag, since all are rejected with the same error.
const TLS: &str = "tls-*";
/// The TLS flags that are parsed individually, because a value that disables TLS is accepted.
const TLS_SWITCHES: [&str; 3] = ["tls-port", "tls-replication", "tls-cluster"];
/// The settings that only tests and benchmarks need. No help text lists them.
const FOR_TESTS: [&str; 2] = ["assumed-cores", "value-compression-eager"];

/// The flags that were given, in their order, with their values: kevy's own with their dashes, Redis's names without.
#[derive(Debug)]
pub(super) struct DirectiveFlags(pub(super) Vec<(&'static str, String)>);

/// The Redis names of a setting, excluding one that equals kevy's own flag.
fn redis_names(row: Row) -> impl Iterator<Item = &'static str> {
    let own = row.flag.map(|flag| flag.trim_start_matches('-'));
    row.names().filter(move |name| Some(*name) != own)
}

fn other_names() -> impl Iterator<Item = &'static str> {
    redis::other_names().chain([TLS]).chain(TLS_SWITCHES)
}

impl Args for DirectiveFlags {
    fn augment_args(mut command: Command) -> Command {
        for row in rows() {
            command = command.args(row.flag.map(|flag| own_argument(row, flag)));
            for name in redis_names(row) {
                let is_hidden = name != row.name || FOR_TESTS.contains(&name);
                command = command.arg(argument(name).help(help(row)).hide(is_hidden));
            }
        }
        let include = argument(redis::INCLUDE);
        command = command.arg(include.value_name("PATH").help("Read a further redis.conf"));
        command.args(other_names().map(|name| match name {
            "replicaof" => argument(name).help("Follow the kevy, Redis or Valkey at HOST PORT"),
            "masterauth" => {
                argument(name).help("The password of the Redis or Valkey that is followed")
            }
            "masteruser" => argument(name).help("The user for that password"),
            _ => argument(name).hide(true),
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for DirectiveFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |id: &'static str| {
            let values = matches.get_many::<String>(id)?;
            Some((matches.indices_of(id)?.zip(values)).map(move |(at, value)| (at, id, value)))
        };
        let ids = rows().flat_map(|row| row.flag.into_iter().chain(redis_names(row)));
        let ids = ids.chain(other_names()).chain([redis::INCLUDE]);
        let mut all: Vec<_> = ids.filter_map(given).flatten().collect();
        // The last flag of a setting counts, under whichever name it is given.
        all.sort_unstable();
        Ok(Self(
            all.into_iter()
                .map(|(_, id, value)| (id, value.clone()))
                .collect(),
        ))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Defines a flag with one value. The value is kept as text, and validated later with the other settings.
fn argument(id: &'static str) -> Arg {
    Arg::new(id)
        .long(id.trim_start_matches('-'))
        .action(ArgAction::Append)
        .value_name("VALUE")
        // Treat the `-1` in `--timeout -1` as a value and not as a flag, so that it is reported like any invalid setting.
        .allow_negative_numbers(true)
}

fn own_argument(row: Row, flag: &'static str) -> Arg {
    let arg = argument(flag).help(help(row));
    match (&row.kind, row.implied_value()) {
        (_, Some("false")) => arg
            .help(format!("Do not {}", first_sentence(row).to_lowercase()))
            .allow_negative_numbers(false)
            .num_args(0)
            .default_missing_value("false"),
        (_, Some(implied)) => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value(implied),
        (Kind::Addresses(_), None) => arg.value_name("ADDRESS"),
        (_, None) => arg,
    }
}

fn first_sentence(row: Row) -> &'static str {
    let first = row.about.split(". ").next().unwrap_or(row.about);
    first.trim_end_matches('.')
}

/// The help text of a flag: the first sentence of its directive's description, and its default.
fn help(row: Row) -> String {
    let first = first_sentence(row);
    match row.default_toml() {
        Some(default) => format!("{first} [default: {}]", default.trim_matches('"')),
        None => first.into(),
    }
}

/// Splits a single argument such as `"--maxmemory 1gb"`, which `redis-server` accepts, into the flag and its value.
fn split_flag(word: OsString) -> Vec<OsString> {
    let parts = word.to_str().and_then(|text| text.split_once(' '));
    let Some((flag, value)) =
        parts.filter(|(flag, _)| flag.starts_with("--") && !flag.contains('='))
    else {
        return vec![word];
    };
    let value = value.trim();
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    vec![flag.into(), unquoted.unwrap_or(value).into()]
}

/// Puts a flag with one of Redis's names into lower case, since `redis-server` takes them in any.
fn in_lower_case(word: OsString) -> OsString {
    let name = word.to_str().and_then(|text| text.strip_prefix("--"));
    let mut known = rows()
        .flat_map(kevy_config::Directive::names)
        .chain(redis::other_names());
    let found = name.and_then(|name| known.find(|known| known.eq_ignore_ascii_case(name)));
    found.map_or(word, |name| format!("--{name}").into())
}

/// Rewrites `redis-server`'s multi-word values (`--save 60 1`) as single arguments (`--save=60 1`). Stops at a subcommand.
pub(super) fn join_values(
    words: impl IntoIterator<Item = OsString>,
    is_subcommand: impl Fn(&str) -> bool,
) -> Vec<OsString> {
    let is_value = |word: &str| {
        let is_file = matches!(word.rsplit_once('.'), Some((_, "conf" | "toml")));
        !(is_file
            || word.starts_with("--")
            || matches!(word, "-h" | "-V" | redis::STANDARD_INPUT)
            || is_subcommand(word))
    };
    let (mut words, mut joined) = (
        words
            .into_iter()
            .flat_map(split_flag)
            .map(in_lower_case)
            .peekable(),
        Vec::new(),
    );
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let Some(name) = text.strip_prefix("--").filter(|name| !name.contains('=')) else {
            let is_last = is_subcommand(text);
            joined.push(word);
            if is_last {
                break;
            }
            continue;
        };
        let is_switch =
            rows().any(|row| row.flag == Some(text) && row.implied_value() == Some("true"));
        // A flag that requires a value takes the next word even if that is the name of a subcommand, as in `--dir backup`.
        let takes_one_word = name == "config"
            || rows().any(|row| {
                row.implied_value().is_none() && (row.flag == Some(text) || row.name == name)
            });
        let mut values = Vec::new();
        while let Some(value) = words.next_if(|next| match next.to_str() {
            Some(next) if is_switch => values.is_empty() && matches!(next, "yes" | "no"),
            Some(next) if redis::takes_several_words(name) => is_value(next),
            Some(next) => takes_one_word && values.is_empty() && is_subcommand(next),
            None => false,
        }) {
            values.push(value.to_string_lossy().into_owned());
        }
        joined.push(match &values[..] {
            _ if redis::is_for_tls(name) && !TLS_SWITCHES.contains(&name) => {
                format!("--{TLS}").into()
            }
            [] if name == "save" => "--save=".into(),
            [] => word,
            _ => format!("{text}={}", values.join(" ")).into(),
        });
    }
    joined.extend(words);
    joined
}
