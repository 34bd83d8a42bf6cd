//! Static analysis of whether a script is *confined*: it accesses only the keys declared in `KEYS`.

use kevy_engine::Command;
use kevy_lua::CallSite;
use kevy_proto::command::{Flags, Keys, Placement};

/// The state that a script can access. `None` means that no restriction is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confinement {
    /// Its declared keys.
    Keys,
    /// The script's declared keys, and `TIME`. If a pipeline of such scripts ran on several stores in parallel, it could see the clock
    /// run backwards.
    KeysAndClock,
    None,
}

/// The result of statically analyzing a script's source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Analysis {
    pub(crate) confinement: Confinement,
    pub(crate) may_loop: bool,
    /// Whether the script is likely to allocate far more than the size of its request. Only a hint.
    pub(crate) may_amplify: bool,
}

impl Analysis {
    pub(super) const UNKNOWN: Self = Self {
        confinement: Confinement::None,
        may_loop: true,
        may_amplify: true,
    };

    pub(super) fn of(source: &[u8]) -> Self {
        Self::of_outline(kevy_lua::outline(source))
    }

    /// Analyzes a library as a whole. The result holds for each of its functions.
    pub(super) fn of_library(source: &[u8]) -> Self {
        Self::of_outline(kevy_lua::outline_library(source))
    }

    fn of_outline(outline: Option<kevy_lua::Outline>) -> Self {
        outline.map_or(Self::UNKNOWN, |outline| Self {
            confinement: outline
                .calls()
                .iter()
                .map(of_call)
                .max()
                .unwrap_or(Confinement::Keys),
            may_loop: outline.may_loop(),
            may_amplify: outline.repeats_strings()
                || outline.calls().iter().filter_map(command_of).any(amplifies),
        })
    }
}

fn command_of(call: &CallSite) -> Option<&'static Command> {
    let mut commands = kevy_engine::commands::families().flatten();
    commands.find(|command| call.command().eq_ignore_ascii_case(command.name.as_bytes()))
}

/// Whether a command's allocation depends on a numeric argument or on other keys' values, rather than on the request's size.
fn amplifies(command: &Command) -> bool {
    let reads_others = command.placement == Placement::Together
        && !matches!(command.keys, Keys::Range { last: 1, .. });
    command.flags.contains(Flags::DENYOOM)
        && (reads_others || command.flags.contains(Flags::AMPLIFIES))
}

fn of_call(call: &CallSite) -> Confinement {
    match command_of(call) {
        Some(command) if has_only_declared_keys(command, call) => Confinement::Keys,
        None if call.command().eq_ignore_ascii_case(b"time") => Confinement::KeysAndClock,
        Some(_) | None => Confinement::None,
    }
}

fn has_only_declared_keys(command: &Command, call: &CallSite) -> bool {
    let Keys::Range { first, last, step } = command.keys else {
        return false;
    };
    let is_plain = command.subcommands.is_empty()
        && matches!(command.placement, Placement::Together | Placement::Split(_))
        && !command.flags.contains(Flags::MOVABLEKEYS)
        // A script that renames keys must lock all stores, because it may need a dry run to find large values and log them in advance.
        && !command.kind.renames();
    let (end, has_open_keys) = match last {
        0.. => (last as usize + 1, false),
        _ => (call.len(), call.is_open()),
    };
    let mut positions = (first as usize..end).step_by(step.max(1) as usize);
    is_plain
        && positions.all(|position| call.is_declared_key(position))
        && (!has_open_keys || call.is_declared_key(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confinement(call: &str) -> Confinement {
        Analysis::of(format!("return redis.call({call})").as_bytes()).confinement
    }

    #[test]
    fn a_script_that_takes_all_keys_from_the_keys_table_is_classified_as_using_only_those() {
        for call in [
            "'INCR', KEYS[1]",
            "'set', KEYS[1], ARGV[1], 'PX', tonumber(ARGV[2])",
            "'mset', KEYS[1], 'a', KEYS[2], 'b'",
            "'del', unpack(KEYS)",
            "'lmove', KEYS[1], KEYS[2], 'LEFT', 'LEFT'",
        ] {
            assert_eq!(confinement(call), Confinement::Keys, "{call}");
        }
        assert_eq!(confinement("'time'"), Confinement::KeysAndClock);
    }

    #[test]
    fn a_script_that_may_access_more_than_its_declared_keys_is_classified_as_unrestricted() {
        for call in [
            "'get', ARGV[1]",
            "'get', unpack(ARGV)",
            "'mset', KEYS[1], 'a', 'other', 'b'",
            "'mset', KEYS[1], unpack(ARGV)",
            "'lmove', KEYS[1], 'other', 'LEFT', 'LEFT'",
            "'sort', KEYS[1], 'GET', 'other*'",
            "'sort_ro', KEYS[1], 'GET', 'other*'",
            "'georadius', KEYS[1], 0, 0, 1, 'm', 'STORE', 'other'",
            "'zunionstore', KEYS[1], 1, 'other'",
            "'object', KEYS[1], 'other'",
            "'rename', KEYS[1], KEYS[2]",
            "'keys', KEYS[1]",
            "'publish', KEYS[1], 'm'",
            "'select', 1",
        ] {
            assert_eq!(confinement(call), Confinement::None, "{call}");
        }
    }
}
