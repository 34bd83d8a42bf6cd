//! Looks up the engine's commands by name.

use super::families;
use crate::Command;
use alloc::format;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_proto::resp::{Args, ErrorReply};

/// Longest name of a command.
const LONGEST_NAME: usize = 32;

/// The engine's commands by name.
#[derive(Debug)]
pub struct CommandIndex(HashMap<&'static str, &'static Command, FixedState>);

impl Default for CommandIndex {
    fn default() -> Self {
        Self(families().flatten().map(|row| (row.name, row)).collect())
    }
}

impl CommandIndex {
    /// Finds the command or subcommand that `args` name, and checks its arity.
    ///
    /// # Errors
    /// Unknown command or subcommand, wrong number of arguments, worded as Redis does.
    pub fn find(&self, args: Args<'_>) -> Result<&'static Command, ErrorReply> {
        let mut lower = [0; LONGEST_NAME];
        let found = lower_case(args.at(0), &mut lower).and_then(|name| self.0.get(name));
        let command = *found.ok_or_else(|| ErrorReply::unknown_command(args))?;
        let Some(given) = args.get(1).filter(|_| !command.subcommands.is_empty()) else {
            let accepted = command.accepts(args.len()).then_some(command);
            return accepted.ok_or_else(|| ErrorReply::WrongArity(command.name.into()));
        };
        let mut rows = command.subcommands.iter();
        let row = rows.find(|row| row.name.as_bytes().eq_ignore_ascii_case(given));
        let row = row.ok_or_else(|| ErrorReply::unknown_subcommand(given, command.name))?;
        let accepted = row.accepts(args.len()).then_some(row);
        accepted.ok_or_else(|| ErrorReply::WrongArity(format!("{}|{}", command.name, row.name)))
    }
}

fn lower_case<'a>(name: &[u8], lower: &'a mut [u8; LONGEST_NAME]) -> Option<&'a str> {
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    core::str::from_utf8(lower).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned;
    use alloc::string::{String, ToString};
    use alloc::vec::Vec;
    use kevy_proto::log::key_of_effect;
    use kevy_proto::resp::RequestBuffer;

    fn found(words: &[&str]) -> Result<&'static str, String> {
        let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        CommandIndex::default()
            .find(request.args())
            .map(|row| row.name)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_key_of_a_logged_command_matches_the_command_metadata() {
        for words in [
            &["SET", "k", "v"][..],
            &["XGROUP", "CREATE", "k", "g", "0"],
            &["XGROUP", "DESTROY", "k", "g"],
            &["XCLAIM", "k", "g", "c", "0", "1-1"],
            &["HPEXPIREAT", "k", "1", "FIELDS", "1", "f"],
            &["FLUSHALL"],
        ] {
            let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
            let args = request.args();
            let command = CommandIndex::default().find(args).unwrap();
            let mut positions = Vec::new();
            command.keys.positions(args, &mut positions);
            let key = positions.first().map(|position| args.at(*position));
            assert_eq!(key_of_effect(args), key, "{words:?}");
        }
    }

    #[test]
    fn lookup_ignores_case_and_reports_unknown_commands_and_wrong_arity() {
        assert_eq!(found(&["GeT", "k"]), Ok("get"));
        assert_eq!(found(&["xgroup", "CREATE", "s", "g", "0"]), Ok("create"));
        assert_eq!(
            found(&["get"]),
            Err("ERR wrong number of arguments for 'get' command".to_owned())
        );
        assert_eq!(
            found(&["object", "freq"]),
            Err("ERR wrong number of arguments for 'object|freq' command".to_owned())
        );
        assert!(found(&["nosuch"]).is_err());
        assert!(found(&[]).is_err());
        assert!(found(&["object", "nosuch", "k"]).is_err());
    }
}
