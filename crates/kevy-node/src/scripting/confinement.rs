//! Whether a script can reach anything but its declared keys, judged by its text.

use kevy_engine::Command;
use kevy_lua::CallSite;
use kevy_proto::command::{Flags, Keys, Placement};

/// What a script can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confinement {
    /// Its declared keys.
    Keys,
    /// Its declared keys, and `TIME`. In a batch, a pipeline of such scripts could see the clock
    /// run backwards.
    KeysAndClock,
    None,
}

/// What the text of a script tells.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Analysis {
    pub(crate) confinement: Confinement,
    pub(crate) may_loop: bool,
    /// The script is likely to allocate far more than its request has bytes. Only a hint.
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

    /// What holds for every function of a library.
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

/// Whether a command can allocate by a number in its request, or by the values of other keys.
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
        // Renames may have to be staged, after a dry run.
        && !command.kind().renames();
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
    fn a_script_is_confined_if_every_key_of_every_call_is_declared() {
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
    fn a_script_that_may_reach_an_undeclared_key_is_not_confined() {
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
