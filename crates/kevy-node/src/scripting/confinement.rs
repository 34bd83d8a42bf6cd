//! Whether a script can reach anything but its declared keys, judged by its text.

use kevy_engine::Command;
use kevy_lua::CallSite;
use kevy_proto::command::{Flags, Keys, Placement};

/// What a script can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confinement {
    /// Its declared keys.
    Keys,
    /// Those, and `TIME`. In a batch, a pipeline of such scripts could see the clock run backwards.
    KeysAndClock,
    None,
}

/// What the text of a script tells.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Analysis {
    pub(crate) confinement: Confinement,
    pub(crate) may_loop: bool,
}

impl Analysis {
    pub(super) const UNKNOWN: Self = Self {
        confinement: Confinement::None,
        may_loop: true,
    };

    pub(super) fn of(source: &[u8]) -> Self {
        kevy_lua::outline(source).map_or(Self::UNKNOWN, |outline| Self {
            confinement: outline
                .calls()
                .iter()
                .map(of_call)
                .max()
                .unwrap_or(Confinement::Keys),
            may_loop: outline.may_loop(),
        })
    }
}

fn of_call(call: &CallSite) -> Confinement {
    let is_named = |name: &str| call.command().eq_ignore_ascii_case(name.as_bytes());
    let mut commands = kevy_engine::commands::families().flatten();
    match commands.find(|command| is_named(command.name)) {
        Some(command) if has_only_declared_keys(command, call) => Confinement::Keys,
        None if is_named("time") => Confinement::KeysAndClock,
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
        // These may have to be staged, after a dry run.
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
    fn any_other_way_to_a_key_leaves_it_unconfined() {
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
