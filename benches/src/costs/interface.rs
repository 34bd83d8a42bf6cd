//! Encodes the requests of a row for each of the ways in which a client can send them.

use clap::ValueEnum;
use serde::Serialize;

use super::rows::{Setting, Words};
use crate::control::encode;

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

pub(super) fn encoded(words: &Words) -> Vec<u8> {
    encode(words.iter().map(Vec::as_slice))
}

impl Setting<'_> {
    /// The encoded requests of one round of `row`.
    pub(super) fn requests(self, row: &str, interface: Interface) -> Vec<Vec<u8>> {
        let plain = |words: &[&str]| encode(words.iter().map(|word| word.as_bytes()));
        let commands = self.commands(row).into_iter().map(|words| encoded(&words));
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
}

#[cfg(test)]
mod tests {
    use super::*;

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
