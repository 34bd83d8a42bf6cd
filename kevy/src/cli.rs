//! Parses the command line, and builds a [`Configuration`] from the flags, the environment and the configuration file.
//!
//! Both usage errors from clap and invalid settings exit with code 2.

mod flags;
mod manual;
mod passwords;

use crate::analyze::Analyze;
use crate::backup::Backup;
use crate::changes::Changes;
use crate::check::Check;
use crate::compare::Compare;
use crate::export::Export;
use crate::history::{Log, Restore, Undo};
use crate::import::Import;
use crate::reset::Reset;
use crate::top::{Status, Top};
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use flags::{DirectiveFlags, join_values};
use kevy_config::redis::{INCLUDE, STANDARD_INPUT};
use kevy_config::{ConfigFile, Configuration, Fault, Inputs, Origin, text};
use kevy_engine::glob;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The action that the command line asks for.
pub(crate) enum Task {
    /// Run a server, with the path of its configuration file if it has one.
    Serve(Box<Configuration>, Option<PathBuf>),
    /// Create a data directory from Redis's RDB or AOF files.
    Import(Import),
    /// Write a data directory's keys to an RDB file.
    Export(Export),
    /// Fetch an RDB file from a running server, or continuously copy its log.
    Backup(Backup),
    /// Rebuild an earlier state.
    Restore(Restore),
    /// Reverse logged changes on a running server.
    Undo(Undo),
    /// Print the logged changes.
    Log(Log),
    /// Follow the change feed.
    Changes(Changes),
    /// Compare two running servers.
    Compare(Compare),
    /// Tell where the memory of a running server goes.
    Analyze(Analyze),
    /// Verify or repair a data directory.
    Check(Check),
    /// Move a stopped member's data out of the way, so that it rejoins its group as a new member.
    Reset(Reset),
    /// Show running servers in the terminal.
    Top(Top),
    /// Print the status of a replication group once.
    Status(Status),
    /// Exit with this code, because the work is already done or errors were reported.
    Leave(ExitCode),
}

/// A Redis-wire-compatible in-memory key-value server.
#[derive(Debug, Parser)]
#[command(name = "kevy", version = VERSION, after_help = AFTER_HELP)]
struct CommandLine {
    /// A kevy.toml or a redis.conf, or - for standard input; if absent `KEVY_CONFIG`, else kevy.toml if there is one
    #[arg(value_name = "FILE", conflicts_with = "config")]
    file: Option<PathBuf>,
    /// A - after the file adds the directives on standard input
    #[arg(value_name = "-", value_parser = [STANDARD_INPUT], hide = true)]
    more: Option<String>,
    /// The same as FILE
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
    #[command(flatten)]
    directives: DirectiveFlags,
    /// Print help with all flags
    #[arg(long, action = ArgAction::Help)]
    help_all: Option<bool>,
    #[command(subcommand)]
    command: Option<Subtask>,
}

#[derive(Debug, Subcommand)]
enum Subtask {
    /// Check the configuration: print every fault, or the effective settings as TOML. This converts a redis.conf
    CheckConfig {
        /// A kevy.toml or a redis.conf
        path: Option<PathBuf>,
    },
    /// Make a data directory of a Redis RDB file, append-only file or append-only directory
    Import(Import),
    /// Make a Redis RDB file of a data directory
    Export(Export),
    /// Make a Redis RDB file of a running server, as it is at one moment, or follow its history
    Backup(Backup),
    /// Rebuild the keys as they were at an earlier time, beside the running server
    Restore(Restore),
    /// Reverse a mistake on a running server or group
    #[command(
        after_help = "Exit codes: 0 if all is undone, 1 on a failure, 4 if keys were written again since."
    )]
    Undo(Undo),
    /// Print the changes of a running server, a data directory or a backup, with their times and positions
    Log(Log),
    /// Follow the committed changes of a running server or group, as JSON lines
    Changes(Changes),
    /// Compare the keys and functions of two running servers
    #[command(
        after_help = "Exit codes: 0 if they are equal, 1 if not, 3 if one fails, 4 if keys kept changing."
    )]
    Compare(Compare),
    /// Tell which keys take the memory of a running kevy, Redis or Valkey, and what compression would save
    Analyze(Analyze),
    /// Look through the data directory of a stopped server, or a backup
    #[command(after_help = "Exit codes: 0 if it is whole, 1 if not.")]
    Check(Check),
    /// Set the data of a stopped member aside, so that it joins its peers as a new one
    Reset(Reset),
    /// Show the shards of a running server and the members of its group, live
    #[command(after_help = TOP_KEYS)]
    Top(Top),
    /// Print the state of a server or a group, and its problems with their remedies
    #[command(
        after_help = "Exit codes: 0 if it is healthy, 1 if it has problems, 3 if the server does not answer."
    )]
    Status(Status),
    /// Print completions for a shell
    Completions {
        /// The shell that is to read them
        shell: clap_complete::Shell,
    },
    /// Write the manual pages, kevy.1 and one for each subcommand
    Man {
        /// An existing directory
        dir: PathBuf,
    },
}

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

const AFTER_HELP: &str = "Every setting has a flag, a key in kevy.toml and a variable KEVY_*: docs/CONFIGURATION.md. \
                          Flags override the environment, which overrides the file.";

/// The flags that `--help` lists. `--help-all` and the manual page have all.
const USUAL_FLAGS: &[&str] = &[
    "config",
    "port",
    "bind",
    "unixsocket",
    "dir",
    "threads",
    "accept-shards",
    "maxmemory",
    "maxmemory-policy",
    "no-aof",
    "appendfsync",
    "replicaof",
    "cluster",
    "cluster-node-id",
    "cluster-peers",
    "min-replicas-to-write",
    "metrics-listen",
    "help-all",
];

const TOP_KEYS: &str = "Keys: q quits, Tab shows the shards of the next server, p those of the primary, Up and Down scroll.";

/// The exit code for an invalid configuration. It matches clap's code for usage errors.
const EXIT_FAULTS: u8 = 2;

/// The configuration file that is read if none is named.
const DEFAULT_FILE: &str = "kevy.toml";

/// The maximum size of a configuration file. It is far above any real one, and only guards against exhausting memory.
const CONFIG_MAX_BYTES: u64 = 1 << 20;

/// Reads the command line, the environment and the configuration file. Runs `check-config`, `completions` and `man` directly.
pub(crate) fn task() -> Task {
    let words: Vec<_> = std::env::args_os().collect();
    passwords::hide(&words);
    let mut line = parse(words).unwrap_or_else(|error| error.exit());
    if let Some(path) = line.more {
        line.directives.0.insert(0, (INCLUDE, path));
    }
    let file = line.file.or(line.config);
    let is_plain = file.is_none() && line.directives.0.is_empty();
    let checked = match line.command {
        Some(Subtask::CheckConfig { path }) => Some(path),
        Some(_) if !is_plain => return Task::Leave(misplaced_flags()),
        Some(Subtask::Restore(restore)) => return Task::Restore(restore),
        Some(Subtask::Undo(undo)) => return Task::Undo(undo),
        Some(Subtask::Log(log)) => return Task::Log(log),
        Some(Subtask::Changes(changes)) => return Task::Changes(changes),
        Some(Subtask::Top(top)) => return Task::Top(top),
        Some(Subtask::Completions { shell }) => return Task::Leave(manual::completions(shell)),
        Some(Subtask::Man { dir }) => return Task::Leave(manual::pages(&dir)),
        Some(Subtask::Import(import)) => return Task::Import(import),
        Some(Subtask::Export(export)) => return Task::Export(export),
        Some(Subtask::Backup(backup)) => return Task::Backup(backup),
        Some(Subtask::Compare(compare)) => return Task::Compare(compare),
        Some(Subtask::Analyze(analyze)) => return Task::Analyze(analyze),
        Some(Subtask::Check(check)) => return Task::Check(check),
        Some(Subtask::Reset(reset)) => return Task::Reset(reset),
        Some(Subtask::Status(status)) => return Task::Status(status),
        None => None,
    };
    let only_check = checked.is_some();
    let named = checked.flatten().or(file);
    match effective_settings(named, line.directives) {
        Ok((configuration, _)) if only_check => Task::Leave(print_settings(&configuration)),
        Ok((mut configuration, file)) => {
            let threads = usize::from(configuration.settings.server.threads);
            configuration.settings.launch.overrides_threads = threads != usable_cores();
            Task::Serve(Box::new(configuration), file)
        }
        Err(faults) => {
            report("kevy: ", &faults);
            Task::Leave(ExitCode::from(EXIT_FAULTS))
        }
    }
}

fn parse(words: impl IntoIterator<Item = OsString>) -> Result<CommandLine, clap::Error> {
    let is_subcommand = |word: &str| word == "help" || Subtask::has_subcommand(word);
    let mut words: Vec<OsString> = words.into_iter().collect();
    // clap accepts the settings' flags only before a subcommand, so rewrite `kevy check-config --port 1` as `kevy --port 1
    // check-config`.
    let is_setting =
        |word: &OsString| word.as_encoded_bytes().starts_with(b"--") && word != "--help";
    if words.get(1).is_some_and(|word| word == "check-config") && words.iter().any(is_setting) {
        words[1..].rotate_left(1);
    }
    let words = join_values(words, is_subcommand);
    let has = |flag: &str| words.iter().any(|word| word == flag);
    let mut command = CommandLine::command();
    if has("--help") || has("-h") {
        command = with_usual_flags(command);
    }
    CommandLine::from_arg_matches(&command.try_get_matches_from(words)?)
}

/// Leaves only the usual flags in the help text. The others are still accepted.
fn with_usual_flags(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| {
        let is_usual = arg
            .get_long()
            .is_none_or(|flag| USUAL_FLAGS.contains(&flag));
        arg.hide(!is_usual)
    })
}

/// Reports the error of passing server flags to a subcommand that would ignore them.
fn misplaced_flags() -> ExitCode {
    eprintln!(
        "kevy: subcommands other than check-config take their flags after the subcommand, and no server flags"
    );
    ExitCode::from(EXIT_FAULTS)
}

/// Number of cores this process may use: CPU affinity and cgroup quotas respected.
fn usable_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The settings, and the absolute path of the configuration file.
fn effective_settings(
    named: Option<PathBuf>,
    flags: DirectiveFlags,
) -> Result<(Configuration, Option<PathBuf>), Vec<Fault>> {
    let (file, unreadable) = match config_file(named, std::env::var_os("KEVY_CONFIG")) {
        Ok(file) => (file, None),
        Err(fault) => (None, Some(fault)),
    };
    let path = file
        .as_ref()
        .filter(|file| file.name != STANDARD_INPUT)
        .and_then(|file| std::path::absolute(&file.name).ok());
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    let inputs = Inputs {
        file,
        environment: std::env::vars_os()
            .map(|(name, value)| (lossy(name), lossy(value)))
            .collect(),
        flags: flags.0,
    };
    let resolved = Configuration::resolve(&inputs, usable_cores(), &included_files);
    match unreadable {
        None => resolved.map(|settings| (settings, path)),
        Some(fault) => Err([vec![fault], resolved.err().unwrap_or_default()].concat()),
    }
}

/// Prints the effective settings as TOML. A closed pipe is not an error.
fn print_settings(configuration: &Configuration) -> ExitCode {
    report("kevy: warning: ", &configuration.warnings);
    match io::stdout().write_all(configuration.to_toml().as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn report(prefix: &str, faults: &[Fault]) {
    let mut lines = String::new();
    for fault in faults {
        lines.push_str(prefix);
        lines.push_str(&fault.to_string());
        lines.push('\n');
    }
    // A failed write cannot be reported anywhere, and the exit code still signals the faults.
    let _ = io::stderr().write_all(lines.as_bytes());
}

/// The configuration file: the one named on the command line, else in the environment, else the default if it exists.
fn config_file(
    flag: Option<PathBuf>,
    variable: Option<OsString>,
) -> Result<Option<ConfigFile>, Fault> {
    let variable = variable.filter(|value| !value.is_empty());
    if let Some(path) = flag {
        return read(&path, Origin::Flag("--config".into())).map(Some);
    }
    if let Some(path) = variable {
        return read(Path::new(&path), Origin::Environment("KEVY_CONFIG".into())).map(Some);
    }
    if Path::new(DEFAULT_FILE).exists() {
        return read(Path::new(DEFAULT_FILE), Origin::Default).map(Some);
    }
    Ok(None)
}

/// Reads the files of an `include` directive, sorted by name. The last component of the path may contain wildcards.
fn included_files(pattern: &str) -> Result<Vec<ConfigFile>, String> {
    let (directory, name) = pattern.rsplit_once('/').unwrap_or((".", pattern));
    let mut paths = vec![PathBuf::from(pattern)];
    if name.contains(['*', '?', '[']) {
        let entries =
            std::fs::read_dir(format!("{directory}/")).map_err(|error| error.to_string())?;
        let matching = entries.flatten().filter(|entry| {
            let found = entry.file_name();
            let found = found.as_encoded_bytes();
            found.starts_with(b".") == name.starts_with('.')
                && glob::matches(name.as_bytes(), found)
        });
        paths = matching.map(|entry| entry.path()).collect();
        paths.sort();
    }
    let files = paths.iter().map(|path| read(path, Origin::Default));
    files
        .map(|file| file.map_err(|fault| fault.problem))
        .collect()
}

fn read(path: &Path, origin: Origin) -> Result<ConfigFile, Fault> {
    let name = path.display().to_string();
    let mut bytes = Vec::new();
    let mut read_from =
        |source: &mut dyn Read| source.take(CONFIG_MAX_BYTES + 1).read_to_end(&mut bytes);
    let size = if name == STANDARD_INPUT {
        read_from(&mut io::stdin())
    } else {
        File::open(path).and_then(|mut file| read_from(&mut file))
    };
    match size {
        Ok(size) if size as u64 <= CONFIG_MAX_BYTES => Ok(ConfigFile {
            name,
            text: text::decode(&bytes),
        }),
        Ok(_) => Err(Fault::new(
            origin,
            format!("{name} is longer than {CONFIG_MAX_BYTES} bytes"),
            "name a configuration file",
        )),
        Err(error) => Err(Fault::new(
            origin,
            format!("cannot read {name}: {error}"),
            "name a configuration file that exists and can be read",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<CommandLine, clap::Error> {
        parse(["kevy"].iter().chain(arguments).map(OsString::from))
    }

    fn flags(arguments: &[&str]) -> Vec<(&'static str, String)> {
        let line = parsed(arguments);
        line.unwrap_or_else(|error| panic!("{error}")).directives.0
    }

    fn pairs(expected: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
        expected
            .iter()
            .map(|(flag, value)| (*flag, (*value).to_string()))
            .collect()
    }

    #[test]
    fn the_clap_definition_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn flag_values_are_passed_on_as_unvalidated_text() {
        assert_eq!(flags(&[]), pairs(&[]));
        assert_eq!(
            flags(&["--threads", "10", "--accept-shards=3", "--port", "x"]),
            pairs(&[
                ("--threads", "10"),
                ("--accept-shards", "3"),
                ("--port", "x")
            ])
        );
        assert_eq!(flags(&["--timeout", "-1"]), pairs(&[("--timeout", "-1")]));
    }

    #[test]
    fn boolean_flags_need_no_value() {
        assert_eq!(
            flags(&["--cluster", "--no-aof", "--hz", "20"]),
            pairs(&[("--cluster", "true"), ("--no-aof", "false"), ("--hz", "20")])
        );
        assert_eq!(
            flags(&["--cluster=false"]),
            pairs(&[("--cluster", "false")])
        );
    }

    #[test]
    fn several_addresses_may_be_bound() {
        let expected = pairs(&[("--bind", "127.0.0.1 ::1")]);
        assert_eq!(flags(&["--bind", "127.0.0.1", "::1"]), expected);
        assert_eq!(flags(&["--bind", "127.0.0.1 ::1"]), expected);
    }

    fn shown(line: &str, name: &str) -> String {
        let inputs = Inputs {
            flags: flags(&line.split('|').collect::<Vec<_>>()),
            ..Inputs::default()
        };
        let settings = Configuration::resolve(&inputs, 1, &included_files)
            .unwrap()
            .settings;
        let (_, value) = settings
            .config_get(&[name.as_bytes()], glob::matches)
            .remove(0);
        String::from_utf8(value).unwrap()
    }

    #[test]
    fn repeated_flags_and_quoted_values_mean_what_they_mean_in_redis() {
        for (line, name, expected) in [
            ("--maxmemory|1kb|--maxmemory|2kb", "maxmemory", "2048"),
            ("--bind|0.0.0.0|--bind|127.0.0.1", "bind", "127.0.0.1"),
            ("--no-aof|--appendonly|yes", "appendonly", "yes"),
            ("--appendonly|yes|--no-aof", "appendonly", "no"),
            (
                "--slave-priority|1|--replica-priority|2",
                "slave-priority",
                "2",
            ),
            (
                "--replica-priority|2|--slave-priority|1",
                "slave-priority",
                "1",
            ),
            (
                "--save|9|9|--save|\"\"|--save|60 1|--save|5|100",
                "save",
                "60 1 5 100",
            ),
            ("--save|9|9|--save|''", "save", ""),
            ("--io-threads|2|--io-threads|4", "io-threads", "4"),
        ] {
            assert_eq!(shown(line, name), expected, "{line}");
        }
    }

    #[test]
    fn a_value_may_be_named_like_a_subcommand() {
        let expected = flags(&["--dir=backup", "--save=60 1"]);
        assert_eq!(flags(&["--dir", "backup", "--save", "60", "1"]), expected);
    }

    #[test]
    fn redis_server_style_flags_are_accepted() {
        let line = "redis.conf --save 9 9 --save  --save 60 1 --save 5 100 --bind 127.0.0.1 -::1 --appendonly yes \
                    --replicaof h 1 --tls-cert-file x check-config";
        let line = parsed(&line.split(' ').collect::<Vec<_>>()).unwrap();
        let expected = pairs(&[
            ("save", "9 9"),
            ("save", ""),
            ("save", "60 1"),
            ("save", "5 100"),
            ("--bind", "127.0.0.1 -::1"),
            ("appendonly", "yes"),
            ("replicaof", "h 1"),
            ("tls-*", "x"),
        ]);
        assert_eq!(line.directives.0, expected);
        assert_eq!(line.file, Some("redis.conf".into()));
        assert!(matches!(
            line.command,
            Some(Subtask::CheckConfig { path: None })
        ));
    }

    #[test]
    fn an_invalid_command_line_exits_with_status_2() {
        for arguments in [
            &["--prot", "1"][..],
            &["check"],
            &["check", "a", "b"],
            &["--port"],
            &["x", "y"],
            &["x", "--config", "y"],
            &["--no-aof=1"],
        ] {
            let error = parsed(arguments).expect_err("no such flag");
            assert_eq!(error.exit_code(), i32::from(EXIT_FAULTS), "{arguments:?}");
        }
    }

    #[test]
    fn a_named_config_file_is_read_unless_it_is_missing_or_too_long() {
        let directory = std::env::temp_dir().join(format!("kevy-cli-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("some.toml");
        std::fs::write(&path, "[server]\nport = 7").unwrap();
        let file = config_file(Some(path.clone()), None).unwrap().unwrap();
        assert_eq!(file.text, "[server]\nport = 7");
        let from_variable = config_file(None, Some(path.clone().into()))
            .unwrap()
            .unwrap();
        assert_eq!(from_variable.name, path.display().to_string());

        std::fs::write(&path, vec![b'#'; CONFIG_MAX_BYTES as usize + 1]).unwrap();
        let too_long = config_file(Some(path.clone()), None).unwrap_err();
        assert!(too_long.to_string().starts_with("--config: "), "{too_long}");
        std::fs::remove_dir_all(&directory).unwrap();
        assert!(config_file(Some(path), None).is_err());
    }
}
