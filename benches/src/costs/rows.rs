//! Reads the table of rows, and fills in its placeholders.

use clap::ValueEnum;
use serde::Serialize;

use crate::control::encode;

const TEXT: &str = include_str!("rows.txt");
/// The hash tags of the first shard and of the last, with any number of shards up to 4. With more, they are still on different ones.
const TAGS: [&str; 2] = ["{b}", "{a}"];
const MOST_ARGUMENTS: usize = 100;
const LIBRARY: &str = "#!lua name=costs
redis.register_function{function_name = 'read', callback = function(keys) return redis.call('GET', keys[1]) end, flags = {'no-writes'}}";
/// The SHA-1 of `return 1`.
const DIGEST: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
/// Calls the commands of a row, whose arguments are the keys and then the other words. `WORDS` names them.
const CALL: &str = "redis.call(WORDS)";

/// How the requests of a row reach the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Interface {
    Resp2,
    Resp3,
    /// Between MULTI and EXEC
    Multi,
    /// By redis.call, in a script that declares the keys
    Script,
}

/// The values of the placeholders.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting<'a> {
    pub(super) size: usize,
    /// Whether the keys with `%` are on another shard than those with `@`.
    pub(super) is_spread: bool,
    pub(super) payload: &'a [u8],
}

fn lines() -> impl Iterator<Item = &'static str> {
    (TEXT.lines()).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The rows that are timed.
pub(super) fn timed() -> impl Iterator<Item = &'static str> {
    lines().filter(|line| !line.starts_with(['+', '*', '!']))
}

/// Whether a row has keys that can be on several shards.
pub(super) fn can_spread(row: &str) -> bool {
    row.contains(" %")
}

/// Whether the command `name`, such as `client|id`, has a row or a reason why it has none.
pub(super) fn is_covered(name: &str) -> bool {
    let (container, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let is_timed = |request: &str| {
        let mut words = request.split_whitespace().map(str::to_ascii_lowercase);
        words.next().as_deref() == Some(container)
            && (subcommand.is_empty() || words.next().as_deref() == Some(subcommand))
    };
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => [name, container].contains(&pattern),
    };
    let mut excused = lines().filter_map(|line| Some(line.strip_prefix('!')?.split_once(':')?.0));
    timed().flat_map(|row| row.split(';')).any(is_timed)
        || excused.any(|names| names.split_whitespace().any(matches))
}

impl Setting<'_> {
    /// The requests that create the data, in batches.
    pub(super) fn filling(self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        lines().flat_map(move |line| {
            let (kind, requests) = line.split_at(1);
            let count = match kind {
                "+" => 1,
                "*" => self.size,
                _ => 0,
            };
            let numbered = move |number: usize| {
                let other = (number + self.size / 2).to_string();
                let row = (requests.replace("#I", &number.to_string())).replace("#J", &other);
                self.requests(&row, Interface::Resp2)
            };
            (0..count).step_by(MOST_ARGUMENTS).map(move |first| {
                (first..count.min(first + MOST_ARGUMENTS))
                    .flat_map(numbered)
                    .collect()
            })
        })
    }

    /// The encoded requests of one round of `row`.
    pub(super) fn requests(self, row: &str, interface: Interface) -> Vec<Vec<u8>> {
        let plain = |words: &[&str]| encode(words.iter().map(|word| word.as_bytes()));
        let commands = row.split(';').map(|request| {
            let words = request.split_whitespace();
            let words: Vec<_> = words.flat_map(|word| self.expand(word)).collect();
            encode(words.iter().map(Vec::as_slice))
        });
        match interface {
            Interface::Resp2 | Interface::Resp3 => commands.collect(),
            Interface::Multi => ([plain(&["MULTI"])]
                .into_iter()
                .chain(commands)
                .chain([plain(&["EXEC"])]))
            .collect(),
            Interface::Script => vec![self.script(row)],
        }
    }

    fn script(self, row: &str) -> Vec<u8> {
        let (mut lists, mut code) = ([Vec::new(), Vec::new()], String::new());
        for request in row.split(';') {
            let mut words = request.split_whitespace();
            let mut names = vec![format!("'{}'", words.next().unwrap_or_default())];
            for word in words {
                let at = usize::from(!word.starts_with(['@', '%']));
                for value in self.expand(word) {
                    lists[at].push(value);
                    names.push(format!("{}[{}]", ["KEYS", "ARGV"][at], lists[at].len()));
                }
            }
            code += &CALL.replace("WORDS", &names.join(","));
        }
        let head = ["EVAL".into(), code, lists[0].len().to_string()].map(String::into_bytes);
        encode(
            [&head[..], &lists[0], &lists[1]]
                .concat()
                .iter()
                .map(Vec::as_slice),
        )
    }

    fn expand(self, word: &str) -> Vec<Vec<u8>> {
        let few = self.size.min(MOST_ARGUMENTS);
        let each = |words: &dyn Fn(usize) -> Vec<String>| {
            (0..few).flat_map(words).map(String::into_bytes).collect()
        };
        let text = match word {
            "#E" => return each(&|at| vec![format!("e{at}")]),
            "#P" => return each(&|at| vec![format!("e{at}"), at.to_string()]),
            "#S" => return each(&|at| vec![at.to_string(), format!("e{at}")]),
            "#DUMP" => return vec![self.payload.to_vec()],
            "#K" => few.to_string(),
            "#V" => "abcdefgh".repeat(self.size),
            "#SHA" => DIGEST.into(),
            "#LIBRARY" => LIBRARY.into(),
            _ if let Some(key) = word.strip_prefix('@') => [TAGS[0], key].concat(),
            _ if let Some(key) = word.strip_prefix('%') => {
                [TAGS[usize::from(self.is_spread)], key].concat()
            }
            _ => (word.replace('~', " "))
                .replace("#N", &self.size.to_string())
                .replace("#M", &(self.size / 2).to_string()),
        };
        vec![text.into_bytes()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_of_the_reference_has_a_row_or_a_reason() {
        // Another test keeps the reference equal to the server's table of commands.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/COMMANDS.md");
        let reference = std::fs::read_to_string(path).unwrap();
        let names = (reference.lines())
            .filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0));
        let names: Vec<_> = names
            .map(|name| name.to_ascii_lowercase().replace(' ', "|"))
            .collect();
        let missing: Vec<_> = names.iter().filter(|name| !is_covered(name)).collect();
        assert!(names.len() > 400 && missing.is_empty(), "{missing:?}");
        assert!(!is_covered("getnew") && !is_covered("client|new"));
    }

    #[test]
    fn a_script_declares_the_keys_of_its_row() {
        let setting = Setting {
            size: 2,
            is_spread: true,
            payload: b"",
        };
        let code = "redis.call('COPY',KEYS[1],KEYS[2])redis.call('SADD',KEYS[3],ARGV[1],ARGV[2])";
        let expected = ["EVAL", code, "3", "{b}x", "{a}y", "{b}z", "e0", "e1"];
        assert_eq!(
            setting.requests("COPY @x %y; SADD @z #E", Interface::Script),
            [encode(expected.iter().map(|word| word.as_bytes()))]
        );
    }
}
