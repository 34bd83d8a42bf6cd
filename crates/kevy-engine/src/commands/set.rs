//! Sets: members added, removed and looked up ([`members`]), drawn at random ([`random`]), and sets combined ([`algebra`]).

pub(super) mod algebra;
pub(super) mod members;
pub(super) mod random;

use super::columns::in_group;
use crate::Command;
use kevy_proto::command::{Flags, Keys, Spec};

/// The metadata that most set commands share.
const fn row(name: &'static str, arity: i32, flags: Flags, keys: Keys, run: crate::Run) -> Command {
    Spec {
        name,
        arity,
        flags,
        keys,
        since: "1.0.0",
        complexity: "O(1)",
        run,
        ..in_group("set")
    }
}
