//! Values that the metadata of many commands share.

use crate::Command;
use kevy_proto::command::{Cost, Flags, Keys, Kind, ONE_KEY, Placement, Spec};
use kevy_proto::resp::ErrorReply;

/// The key positions of a command whose arguments are `subcommand key`.
pub(crate) const KEY_OF_SUBCOMMAND: Keys = Keys::Range {
    first: 2,
    last: 2,
    step: 1,
};
/// The key positions of a command whose arguments are `numkeys key ...`.
pub(super) const COUNTED_KEYS: Keys = Keys::Counted {
    count_at: 1,
    extra_first: 0,
};
/// The key positions of a command whose arguments are `timeout numkeys key ...`.
pub(super) const COUNTED_AFTER_TIMEOUT: Keys = Keys::Counted {
    count_at: 2,
    extra_first: 0,
};
/// The key positions of a command whose arguments are `destination numkeys key ...`.
pub(super) const DESTINATION_AND_COUNTED: Keys = Keys::Counted {
    count_at: 2,
    extra_first: 1,
};

/// The default metadata for a command of `group`: one key at argument 1, execution on that key's
/// shard, and no subcommands.
///
/// The other fields are placeholders that each command overrides.
pub(crate) const fn in_group(group: &'static str) -> Command {
    Spec {
        group,
        keys: ONE_KEY,
        placement: Placement::Together,
        subcommands: &[],
        name: "",
        arity: 0,
        flags: Flags::NONE,
        kind: Kind::Other,
        since: "",
        complexity: "",
        cost: Cost::Unstated,
        summary: "",
        syntax: "",
        tips: &[],
        run: |_, _| Err(ErrorReply::Syntax),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::families;

    #[test]
    fn every_command_has_complete_metadata() {
        let commands = families().flatten();
        for row in commands.flat_map(|row| row.subcommands.iter().chain([row])) {
            let texts = [row.name, row.since, row.complexity, row.summary];
            assert!(!texts.contains(&""), "{texts:?}");
            assert_ne!(row.arity, 0, "{}", row.name);
            let is_container = !row.subcommands.is_empty();
            assert!(is_container || row.flags != Flags::NONE, "{}", row.name);
        }
    }
}
