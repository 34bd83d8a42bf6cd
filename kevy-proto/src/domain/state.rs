//! Format 3 of the text of `scopes.meta`. A member keeps it in [slots](crate::slotted), and also reads a file of the text alone.
//!
//! ```text
//! kevy scopes 3
//! node a
//! state 0161...       a `State` in its binary form, in hexadecimal
//! crc32c 1b2c3d4e     of all lines before
//! ```

use super::wire::{from_hex, wire_struct};
use super::{InSync, Regions, Stem, Wire, enclosing};
use crate::election::{NodeId, Vote};
use crate::sealed::{seal, unseal};
use crate::slotted;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::BytesMut;

/// The number of this format.
pub(crate) const STATE_FORMAT: u32 = 3;
/// The maximum length of the text.
pub const MAX_STATE_BYTES: usize = 4 * 1024 * 1024;

/// A member's durable election state for one scope, or for the keys outside all scopes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ballot {
    /// The newest term that the member knows.
    pub term: u64,
    /// Its vote in that term.
    pub vote: Vote,
    /// The member has every write that it has ever acknowledged.
    pub is_trusted: bool,
    /// The newest known set of members that have every acknowledged write, by key prefix. Groups without scopes do not track it.
    pub in_sync: Regions<Option<InSync>>,
    /// The in-sync sets came with the directory of another member, which had lost none.
    pub is_adopted: bool,
}

wire_struct!(Ballot {
    term,
    vote,
    is_trusted,
    in_sync,
    is_adopted
});

impl Ballot {
    /// The placeholder for a member that has no stored term and vote.
    pub fn lost(stem: &Stem) -> Self {
        Self {
            term: 0,
            vote: Vote::Unknown,
            is_trusted: false,
            in_sync: Regions::uniform(stem, None),
            is_adopted: false,
        }
    }

    /// A lost ballot with the in-sync sets of this one. They are facts about the group, whichever member has stored them.
    #[must_use]
    pub fn disowned(&self) -> Self {
        Self {
            in_sync: self.in_sync.clone(),
            is_adopted: !self.may_have_lost_sets(),
            ..Self::lost(self.in_sync.stem())
        }
    }

    /// Whether the data directory may lack an in-sync set that was once stored, because it has started without election state since.
    pub fn may_have_lost_sets(&self) -> bool {
        !(self.is_trusted || self.is_adopted)
    }

    /// Whether the member has no stored election state.
    pub fn is_lost(&self) -> bool {
        self.term == 0 && !self.is_trusted
    }

    /// Derives the election state of the scope with the prefix `stems[index]` from the `old` states, after `scopes` has changed. No key's
    /// term ever decreases.
    pub fn inherit(old: &[&Self], stems: &[Stem], index: usize) -> Option<Self> {
        let outer = old[enclosing(
            old.iter().map(|ballot| ballot.in_sync.stem()),
            &stems[index],
        )?];
        let inner = old
            .iter()
            .filter(|ballot| enclosing(stems, ballot.in_sync.stem()) == Some(index));
        Some(Self {
            term: inner
                .clone()
                .fold(outer.term, |term, ballot| term.max(ballot.term)),
            vote: Vote::Unknown,
            is_trusted: outer.is_trusted && inner.clone().all(|ballot| ballot.is_trusted),
            in_sync: Regions::inherit(old.iter().map(|ballot| &ballot.in_sync), stems, index)?,
            is_adopted: outer.is_adopted && inner.clone().all(|ballot| ballot.is_adopted),
        })
    }
}

/// Describes a file that preserves keys whose writes were never replicated to the next writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedKeys {
    /// The number in its name.
    pub number: u64,
    /// How many keys it has.
    pub keys: u64,
    /// Its length.
    pub bytes: u64,
}

wire_struct!(SavedKeys {
    number,
    keys,
    bytes
});

impl SavedKeys {
    /// Its name in the data directory.
    pub fn file(&self) -> String {
        format!("unreplicated-{}.resp", self.number)
    }

    /// Whether `name` is that of such a file.
    pub fn is_file(name: &str) -> bool {
        name.strip_prefix("unreplicated-")
            .and_then(|rest| rest.strip_suffix(".resp"))
            .is_some_and(|number| number.parse::<u64>().is_ok())
    }
}

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The member that wrote it.
    pub node: NodeId,
    /// The term and vote for each scope.
    pub ballots: Vec<Ballot>,
    /// The key prefixes that this member asks to become the writer of again, after it lost its election state or its data.
    pub wanted_back: Vec<Stem>,
    /// The files of unreplicated keys, the oldest first.
    pub saved: Vec<SavedKeys>,
    /// The key prefixes that this member follows because their only copy came with another member's data directory.
    pub misplaced: Vec<Stem>,
    /// The member that first had the data directory, if that is not `node`.
    pub origin: Option<NodeId>,
}

wire_struct!(State {
    node,
    ballots,
    wanted_back,
    saved,
    misplaced,
    origin
});

impl State {
    /// The text of the file.
    pub fn encode(&self) -> String {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        seal(&format!(
            "kevy scopes {STATE_FORMAT}\nnode {}\nstate {bytes:x}\n",
            self.node
        ))
    }

    /// Reads a file. Returns `None` if it is damaged, or has another format.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let text = unseal(slotted::content(file), MAX_STATE_BYTES)?
            .strip_prefix(&format!("kevy scopes {STATE_FORMAT}\n"))?;
        from_hex(text.lines().nth(1)?.strip_prefix("state ")?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Placement, Position, Shape};
    use super::*;
    use alloc::vec;

    const FILE: &[u8] = include_bytes!("../../../tests/data/scopes-format-3/scopes.meta");

    #[test]
    fn a_sample_state_file_in_format_3_round_trips() {
        let [a, b, c] = ["a", "b", "c"].map(|name| NodeId::new(name).unwrap());
        let at = |offset| Position {
            term: 3,
            offset,
            branch: 77,
        };
        let set = InSync {
            start: at(20),
            version: 2,
            writer: b,
            followers: vec![(c, at(25))],
            end: at(300),
            shape: Shape(9),
            placement: Placement {
                configured: Some(a),
                is_takeover: true,
            },
        };
        let ballot = Ballot {
            term: 3,
            vote: Vote::For(b),
            is_trusted: true,
            in_sync: Regions::uniform(&"bill:".into(), Some(set)),
            is_adopted: true,
        };
        let state = State {
            node: a,
            ballots: vec![Ballot::lost(&"".into()), ballot],
            wanted_back: vec!["bill:".into()],
            misplaced: vec!["auth:".into()],
            origin: Some(c),
            saved: vec![SavedKeys {
                number: 4,
                keys: 5,
                bytes: 120,
            }],
        };
        assert_eq!(state.encode().as_bytes(), FILE);
        assert_eq!(State::decode(FILE), Some(state));
    }

    #[test]
    fn a_corrupted_or_truncated_state_file_is_rejected() {
        for at in 0..FILE.len() {
            let mut changed = FILE.to_vec();
            changed[at] ^= 1;
            assert_eq!(
                (State::decode(&changed), State::decode(&FILE[..at])),
                (None, None)
            );
        }
    }
}
