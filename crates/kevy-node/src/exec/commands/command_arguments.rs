//! The arguments in `COMMAND DOCS`, from which redis-cli builds its hints. The `syntax` of a command has this notation:
//!
//! ```text
//! name  @key  #integer  %double  ~pattern  ^unix-time     a value of that type
//! WORD  '*'                                               a token alone
//! WORD=value  WORD=(...)                                  a token before something
//! (a b)  (a | b)  [a]                                     a block, a choice, something optional
//! a+  a++                                                 repeated, with its token only once or each time
//! ```

use super::command::Columns;
use crate::exec::parse::command_table::Named;
use kevy_proto::resp::Encoder;

const TYPES: [(char, &str); 5] = [
    ('@', "key"),
    ('#', "integer"),
    ('%', "double"),
    ('~', "pattern"),
    ('^', "unix-time"),
];

/// One argument, or a group of them.
#[derive(Debug, Default)]
pub(super) struct Argument {
    name: String,
    kind: &'static str,
    token: Option<&'static str>,
    flags: Vec<&'static str>,
    parts: Vec<Self>,
}

/// The arguments of a command.
pub(super) fn of(named: &Named) -> Vec<Argument> {
    let mut syntax = Columns::of(named.handler).syntax;
    sequence(&mut syntax)
}

fn eat(rest: &mut &'static str, sign: char) -> bool {
    rest.strip_prefix(sign)
        .map(|behind| *rest = behind)
        .is_some()
}

fn sequence(rest: &mut &'static str) -> Vec<Argument> {
    let mut arguments = Vec::new();
    loop {
        *rest = rest.trim_start();
        if rest.is_empty() || rest.starts_with(['|', ')', ']']) {
            return arguments;
        }
        let mut argument = single(rest);
        for flag in ["multiple", "multiple_token"] {
            argument.flags.extend(eat(rest, '+').then_some(flag));
        }
        arguments.push(argument);
    }
}

fn single(rest: &mut &'static str) -> Argument {
    let is_optional = eat(rest, '[');
    if is_optional || eat(rest, '(') {
        let mut choices = vec![group("block", sequence(rest))];
        while eat(rest, '|') {
            choices.push(group("block", sequence(rest)));
        }
        assert!(
            eat(rest, if is_optional { ']' } else { ')' }),
            "brackets match"
        );
        let mut argument = group("oneof", choices);
        argument.flags.extend(is_optional.then_some("optional"));
        return argument;
    }
    let quoted = rest.strip_prefix('\'').and_then(|behind| behind.find('\''));
    let length = quoted
        .map(|at| at + 2)
        .or_else(|| rest.find([' ', '=', '+', ')', ']']));
    let word;
    (word, *rest) = rest.split_at(length.unwrap_or(rest.len()));
    if eat(rest, '=') {
        return Argument {
            token: Some(word),
            ..single(rest)
        };
    }
    let is_token = quoted.is_some() || word.starts_with(|first: char| first.is_ascii_uppercase());
    let typed = TYPES
        .into_iter()
        .find_map(|(sign, kind)| Some((word.strip_prefix(sign)?, kind)));
    let (name, kind) = typed.unwrap_or((
        word.trim_matches('\''),
        if is_token { "pure-token" } else { "string" },
    ));
    Argument {
        name: name.to_ascii_lowercase(),
        kind,
        token: is_token.then_some(name),
        ..Argument::default()
    }
}

/// Groups `parts` into one argument. A single part is returned as it is.
fn group(kind: &'static str, parts: Vec<Argument>) -> Argument {
    <[_; 1]>::try_from(parts).map_or_else(
        |parts| Argument {
            name: format!("{}-{kind}", parts[0].name),
            kind,
            parts,
            ..Argument::default()
        },
        |[only]| only,
    )
}

/// Writes the arguments as `COMMAND DOCS` shows them.
pub(super) fn describe(arguments: &[Argument], reply: &mut Encoder<'_>) {
    reply.array(arguments.len());
    for argument in arguments {
        let is_group = !argument.parts.is_empty();
        let texts = [
            Some(("name", &*argument.name)),
            Some(("type", argument.kind)),
            (!is_group).then_some(("display_text", &*argument.name)),
            argument.token.map(|token| ("token", token)),
        ];
        let (is_key, has_flags) = (argument.kind == "key", !argument.flags.is_empty());
        reply.map(
            texts.iter().flatten().count()
                + usize::from(is_key)
                + usize::from(has_flags)
                + usize::from(is_group),
        );
        for (name, text) in texts.into_iter().flatten() {
            reply.bulk(name.as_bytes());
            reply.bulk(text.as_bytes());
        }
        if is_key {
            reply.bulk(b"key_spec_index");
            reply.integer(0);
        }
        if has_flags {
            reply.bulk(b"flags");
            reply.set(argument.flags.len());
            argument.flags.iter().for_each(|flag| reply.simple(flag));
        }
        if is_group {
            reply.bulk(b"arguments");
            describe(&argument.parts, reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::parse::command_table::{CommandTable, Handler};

    fn fewest_words(argument: &Argument) -> usize {
        let parts = argument.parts.iter().map(fewest_words);
        let own = match argument.kind {
            _ if argument.flags.contains(&"optional") => return 0,
            "block" => parts.sum(),
            "oneof" => parts.min().unwrap(),
            kind => usize::from(kind != "pure-token"),
        };
        own + usize::from(argument.token.is_some())
    }

    #[test]
    fn the_syntax_of_every_command_agrees_with_its_arity() {
        let (table, mut differing) = (CommandTable::new(), Vec::new());
        for named in table
            .all()
            .iter()
            .filter(|named| named.subcommands.is_empty())
        {
            let arity = match named.handler {
                Handler::Engine(row) => row.arity,
                Handler::Node(row) => row.arity,
            };
            let arguments: usize = of(named).iter().map(fewest_words).sum();
            if named.full_name.split('|').count() + arguments != arity.unsigned_abs() as usize {
                differing.push(named.full_name);
            }
        }
        // Expected exceptions: the `GEOSEARCH` syntax makes the center optional, since a polygon needs none. Every
        // filter of `CLIENT KILL` is optional too. `HOTKEYS START` has Redis's arity, and an error of its own without `METRICS`.
        assert_eq!(
            differing,
            [
                "geosearch",
                "geosearchstore",
                "client|kill",
                "hotkeys|start"
            ]
        );
    }

    #[test]
    fn the_syntax_of_every_command_is_parsed_to_its_end() {
        for named in CommandTable::new().all() {
            let mut syntax = Columns::of(named.handler).syntax;
            sequence(&mut syntax);
            assert_eq!(syntax, "", "{}", named.full_name);
        }
    }
}
