//! Renders the settings table as `docs/CONFIGURATION.md` and `kevy.toml.example`, and the effective settings as an equivalent `kevy.toml`.

use super::constants::CONSTANTS;
use super::directive::{Live, sections};
use super::sources::variable;
use crate::{Row, Settings, rows};
use core::fmt::Write as _;

/// The text of `docs/CONFIGURATION.md`.
pub fn configuration_markdown() -> String {
    let mut text = INTRODUCTION.to_string();
    for (section, about) in sections() {
        let _ = write!(text, "\n## `[{section}]`\n\n{about}\n{TABLE_HEAD}");
        for row in rows_of(section) {
            text.push_str(&markdown_row(row));
        }
    }
    text.push_str(CONSTANTS_HEAD);
    for constant in CONSTANTS.iter().filter(|constant| !constant.is_hidden) {
        let _ = writeln!(
            text,
            "| `{}` | `\"{}\"` | {} |",
            constant.name, constant.value, constant.about
        );
    }
    text
}

/// The text of `kevy.toml.example`: every directive with its default, commented out.
pub fn example_toml() -> String {
    let mut text = EXAMPLE_HEAD.to_string();
    for (section, about) in sections() {
        let _ = write!(text, "\n[{section}]\n# {about}\n");
        for row in rows_of(section) {
            let default = row.default_toml();
            let unset = if default.is_none() {
                "  # unset by default"
            } else {
                ""
            };
            let _ = write!(text, "\n{}# Give {}.\n", comment(row.about), row.expects());
            let value = default.unwrap_or_else(|| example_value(row).into());
            let _ = writeln!(text, "# {} = {value}{unset}", row.key);
        }
    }
    text
}

impl Settings {
    pub(super) fn toml_table(&self, section: &str, rows: impl Iterator<Item = Row>) -> String {
        let mut text = format!("[{section}]\n");
        for row in rows.filter(|row| row.section == section) {
            if let Some(value) = row.toml_text(self) {
                // A default is only a comment, so that the file follows the defaults of later releases.
                let is_default = row.default_toml().as_ref() == Some(&value);
                let mark = if is_default { "# " } else { "" };
                let _ = writeln!(text, "{mark}{} = {value}", row.key);
            }
        }
        text
    }
}

const INTRODUCTION: &str = "\
<!-- Generated from the tables in crates/kevy-config/src/directive/. `KEVY_BLESS=1 cargo test -p kevy` rewrites it. -->
# Configuration

A setting comes from the command line, else from the environment, else from the configuration file, else it has its default.

* **Command line**: `kevy --help-all` lists the flags. `--cluster` and `--no-aof` take no value (`--cluster=false` overrides the environment).
  Every setting has a flag and a variable under Redis's name, as in `--appendonly yes --save 60 1000 --bind 127.0.0.1 -::1` or `KEVY_APPENDFSYNC=always`.
  A flag and its value may be one argument, as in `\"--maxmemory 1gb\"`. If a flag is repeated, the last one counts, except that save points add up.
* **Environment**: an empty variable counts as unset. Switches are `1`, `yes`, `true`, `on` or `0`, `no`, `false`, `off`. A variable that
  starts with `KEVY_` and is not listed here gives a warning, since it may be a typing error. None is given for `KEVY_CONFIG`,
  `KEVY_BLESS`, `KEVY_TEST_*`, and what Kubernetes sets for a service called `kevy` (`KEVY_SERVICE_*`, `*_PORT=tcp://...`, `KEVY_PORT_6004_TCP` and so on).
* **File**: `kevy PATH` or `--config PATH`, else `KEVY_CONFIG`, else `kevy.toml` in the working directory if there is one. It is TOML or a
  [`redis.conf`](#redisconf); `kevy.toml.example` holds every key with its default. `kevy -` reads it from standard input, and `kevy PATH -` reads both.

`kevy check-config [PATH]` prints what the server would run with, as TOML, and starts nothing.
Faults in the configuration are all reported at once, one line each, with the place and what to do; the exit code is then 2.

**Sizes** are bytes with an optional unit, as in redis.conf: `1k` is 1000 bytes, `1kb` 1024, likewise `m`, `mb`, `g`, `gb`, in either case.

*Live* says whether `CONFIG SET` changes a setting while the server runs. `CONFIG REWRITE` writes
what is in force into the file; comments and order stay. Settings are UTF-8; comments may be in any encoding that extends ASCII.
The names of `CONFIG GET` and `CONFIG SET` are Redis's where Redis has the setting.

`CONFIG SET` also takes the [ignored directives](#redisconf) that Redis changes while it runs, and `CONFIG GET` gives their values back. They change nothing. It shows the other ignored directives only when it is given their full names.
`CONFIG REWRITE` saves them in a `redis.conf`, but not in a `kevy.toml`. A protection that kevy does not give, such as a password, is refused.

## redis.conf

    kevy /etc/redis/redis.conf                              # start with it
    kevy check-config /etc/redis/redis.conf > kevy.toml     # or convert it

A file is read as a `redis.conf` if its first setting has that form and its name does not end in `.toml`. Each `CONFIG` name below is a directive.
Redis's defaults then apply for `port` (6379), `dir` (the working directory) and `protected-mode`. If either `appendonly` or `save` is set, the other
has Redis's default too; with neither, kevy's log is on. The rules in this table hold for flags and variables too.

| directive | in kevy |
| --- | --- |
| `appendonly no` | no log, and Redis's default save points unless `save` is set. `--no-aof`, `KEVY_AOF` and `aof` imply none. With save points the data is saved as an RDB file ([Persistence](PERSISTENCE.md#without-the-log)); a server that replicates then keeps its log instead, with a warning |
| `save \"\"`, or a bare `--save` | no save points. Outside a `redis.conf` the log stays on, with a warning unless `appendonly` is set |
| `rename-command NAME \"\"` | adds the command to `disabled_commands`. Any other new name refuses the start |
| `requirepass`, `user`, `aclfile`, `tls-*` | refuse the start: kevy cannot give that protection. An empty password, `tls-port 0`, `tls-replication no`, `tls-cluster no` and an unrestricted default user are accepted |
| `protected-mode` | `yes` refuses the start if `bind` has an address that is not loopback. `no` in a `redis.conf` without `bind` listens on all addresses |
| `replicaof host port` | follows the kevy, [Redis or Valkey](REPLICATION.md#following-a-redis-or-a-valkey) whose clients connect there. In `kevy.toml` it is `upstream = \"redis://host:port\"` |
| `masterauth`, `masteruser` | are the password and the user for a Redis or Valkey that is followed; `primaryauth` and `primaryuser` mean the same. In `kevy.toml` they are keys of `[replication]`. `CONFIG SET` changes them for the next connection, and `CONFIG REWRITE` saves them |
| `dbfilename`, `appenddirname`, `appendfilename` | name the files of which the first start [loads one](MIGRATING.md#rediss-files-in-the-data-directory). With `appendonly no` only `dbfilename` counts. In `kevy.toml` they are the list `[persistence] redis_files` |
| `include` | reads other files, at most 64; the last part of the path may have wildcards. So does the flag `--include`, which does not change the defaults. `CONFIG REWRITE` is refused with either |
| `#@kevy directive value` | is a directive for kevy and a comment for Redis. `CONFIG REWRITE` writes in this form what Redis 7.0 does not know, so that Redis still starts with the file |
| `cluster-replica-no-failover yes` | means `replica-priority 0` |
| `hide-user-data-from-log yes`, `import-mode yes`, `unixsocketgroup`, `cluster-allow-pubsubshard-when-down no` | refuse the start, and say what to do instead |
| `sanitize-dump-payload`, `rdbchecksum`, `rdb-del-sync-files`, `repl-diskless-load`, `aof-timestamp-enabled`, `propagation-error-behavior`, `replica-ignore-disk-write-errors`, `no-appendfsync-on-rewrite`, `enable-protected-configs`, `enable-module-command` | are ignored, because kevy always takes the safe choice |
| other directives of Redis and Valkey | tune what kevy does not have. They are ignored, and listed in one warning. That includes the settings of the modules that come with Redis 8 |
| an unknown directive, or a value that kevy does not have | is a fault |
";

const TABLE_HEAD: &str = "
| Key | Flag | Environment | Default | Values | `CONFIG` name | Live | Meaning |
| --- | --- | --- | --- | --- | --- | --- | --- |
";

const CONSTANTS_HEAD: &str = "
## Overload

* **Descriptors.** At the start and on `CONFIG SET maxclients`, kevy raises `RLIMIT_NOFILE` to fit. If it cannot, the start lowers `maxclients`
  and `CONFIG SET` fails. The last 10 descriptors per shard are kept for files, and 16 more for replicas and members. A client that would take
  one gets `-ERR max number of clients reached`.
* **Output.** The hard limit of `client_output_buffer_limit` applies while a reply is produced. The command, script or transaction completes,
  its reply is dropped, and the client is closed. Published messages count against a subscriber once the script or transaction has ended.

## What never changes

`CONFIG GET` also answers for these, since clients ask.

| `CONFIG` name | Value | Meaning |
| --- | --- | --- |
";

const EXAMPLE_HEAD: &str = "\
# Every setting of kevy with its default. Copy this file to kevy.toml and uncomment what you change.
# The command line and the environment override it; docs/CONFIGURATION.md says how. `kevy check-config` checks it.
# Generated from the table of directives; `KEVY_BLESS=1 cargo test -p kevy` rewrites it.
";

/// Width of the example's comments, in characters.
const COMMENT_CHARS: usize = 110;

fn rows_of(section: &str) -> impl Iterator<Item = Row> {
    rows().filter(move |row| row.section == section)
}

fn markdown_row(row: Row) -> String {
    let code = |own: Option<&str>, by_name: String| match own {
        Some(own) if own != by_name => format!("`{own}`, `{by_name}`"),
        Some(_) | None => format!("`{by_name}`"),
    };
    let live = match row.live {
        Live::Yes => "yes",
        Live::Immutable | Live::Protected | Live::Fixed(_) => "no",
    };
    format!(
        "| `{}` | {} | {} | {} | {} | `{}` | {live} | {} |\n",
        row.key,
        code(row.flag, format!("--{}", row.name)),
        code(row.env, variable(row.name)),
        row.default_toml()
            .map_or("unset".into(), |value| format!("`{value}`")),
        row.expects()
            .replace('*', "\\*")
            .replace('|', "\\|")
            .replace('<', "\\<"),
        row.name,
        row.about,
    )
}

/// A value to show for a directive that is unset by default.
fn example_value(row: Row) -> &'static str {
    match row.name {
        "pidfile" => "\"/run/kevy/kevy.pid\"",
        "logfile" => "\"/var/log/kevy/kevy.log\"",
        "unixsocket" => "\"/run/kevy/kevy.sock\"",
        "cluster-announce-host" => "\"kevy.example\"",
        "cluster-node-id" => "\"a\"",
        "cluster-scopes" => "\"app:billing:=a|b, app:auth:=c\"",
        "cluster-peers" => "\"a@10.0.0.1:6204:6004,b@10.0.0.2:6204:6004,c@10.0.0.3:6204:6004\"",
        "cluster-follow" => "\"app:billing:\"",
        "accept-shards" | "min-replicas-to-write" => "1",
        "appendfsync" => "\"always\"",
        "maxmemory" => "\"1gb\"",
        _ => "6004",
    }
}

/// Wraps `text` into TOML comment lines.
fn comment(text: &str) -> String {
    let mut lines = String::from("#");
    let mut width = 1;
    for word in text.split(' ') {
        if width + 1 + word.len() > COMMENT_CHARS {
            lines.push_str("\n#");
            width = 1;
        }
        lines.push(' ');
        lines.push_str(word);
        width += 1 + word.len();
    }
    lines.push('\n');
    lines
}

#[cfg(test)]
mod tests {
    use super::super::{ConfigFile, Inputs};
    use super::*;

    fn resolved(text: &str) -> Settings {
        let (name, text) = ("kevy.toml".into(), text.into());
        let inputs = Inputs {
            file: Some(ConfigFile { name, text }),
            ..Inputs::default()
        };
        Settings::resolve(&inputs, 4).unwrap_or_else(|faults| panic!("{}", faults[0]))
    }

    #[test]
    fn the_example_file_yields_the_defaults_and_stays_valid_when_uncommented() {
        assert_eq!(resolved(&example_toml()), resolved(""));
        let is_setting =
            |line: &str| rows().any(|row| line.starts_with(&format!("# {} = ", row.key)));
        let uncommented: Vec<String> = example_toml()
            .lines()
            .map(|line| {
                if is_setting(line) {
                    line[2..].into()
                } else {
                    line.into()
                }
            })
            .collect();
        let settings = resolved(&uncommented.join("\n"));
        assert!(rows().all(|row| row.kind.toml_text(&settings).is_some()));
    }

    #[test]
    fn printed_settings_parse_to_the_same_settings() {
        let settings = resolved(
            "[server]\nbind = '::1 127.0.0.1'\nmaxmemory = '3gb'\naccept_shards = 2\ndir = '/a \"b\"'\nunixsocketperm = 750\n\
             client_output_buffer_limit = 'normal 1 2 3'\n[cluster]\nenabled = true\nport_base = 7000",
        );
        let configuration = crate::Configuration {
            has_default_dir: false,
            settings,
            warnings: Vec::new(),
            has_threads_of_machine: false,
        };
        assert_eq!(resolved(&configuration.to_toml()), configuration.settings);
    }

    #[test]
    fn every_directive_is_documented() {
        let text = configuration_markdown();
        for row in rows() {
            assert!(text.contains(&format!("| `{}` |", row.key)), "{}", row.key);
            assert!(!row.about.contains('|'), "{}", row.key);
        }
    }
}
