//! Which shards a command needs: a pure decision from its row and its keys.

use kevy_engine::Command;
use kevy_engine::commands::sort_follows_patterns;
use kevy_engine::keyspace::Cursor;
use kevy_proto::command::{Flags, Keys, ONE_KEY, Placement};
use kevy_proto::resp::Args;
use kevy_proto::slot::SlotMap;

/// The shards that a command needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// This one.
    One(usize),
    /// The owners of its keys, in order, at least two: their entries have to meet.
    Owners(Vec<usize>),
    /// All of them, each for its own keys.
    Each,
    /// All of them: it tells which keys it looks at only once the entry it starts from is at hand.
    Followed,
}

impl Reach {
    pub(crate) fn of(command: &Command, args: Args<'_>, map: SlotMap) -> Self {
        if map.shards() == 1 {
            return Self::One(0);
        }
        match command.placement {
            Placement::Together
                if command.flags.contains(Flags::MOVABLEKEYS) && sort_follows_patterns(args) =>
            {
                Self::Followed
            }
            Placement::Together | Placement::Split(_) => by_keys(command.keys, args, map),
            Placement::EveryShard(_) => Self::Each,
            Placement::Cursor(position) => Self::One(by_cursor(args.at(position), map)),
            Placement::Session | Placement::Node => Self::One(0),
        }
    }
}

fn by_keys(keys: Keys, args: Args<'_>, map: SlotMap) -> Reach {
    if keys == ONE_KEY {
        return Reach::One(map.owner_of_key(args.at(1)).index());
    }
    let mut positions = Vec::new();
    keys.positions(args, &mut positions);
    let owner = |position: &usize| map.owner_of_key(args.at(*position)).index();
    let mut owners: Vec<usize> = positions.iter().map(owner).collect();
    owners.sort_unstable();
    owners.dedup();
    match owners.as_slice() {
        // Without keys a command only has something to refuse, or nothing to do with keys.
        [] => Reach::One(0),
        [owner] => Reach::One(*owner),
        _ => Reach::Owners(owners),
    }
}

/// A cursor that names no shard is answered by the first; the command then says that it is at its end, or invalid.
fn by_cursor(cursor: &[u8], map: SlotMap) -> usize {
    let cursor = std::str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse().ok());
    cursor
        .map(Cursor::partition)
        .filter(|index| *index < usize::from(map.shards()))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_log::COMMANDS;
    use kevy_proto::resp::RequestBuffer;

    fn reach(words: &[&str]) -> Reach {
        let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        let command = COMMANDS.find(request.args()).unwrap();
        Reach::of(command, request.args(), SlotMap::new(4))
    }

    #[test]
    fn commands_need_the_owners_of_their_keys() {
        assert_eq!(reach(&["get", "foo"]), Reach::One(2));
        assert_eq!(reach(&["mset", "foo", "1", "{foo}b", "2"]), Reach::One(2));
        assert_eq!(reach(&["rename", "a", "b"]), Reach::Owners(vec![0, 3]));
        assert_eq!(reach(&["dbsize"]), Reach::Each);
        assert_eq!(reach(&["sort", "k", "by", "w_*"]), Reach::Followed);
        assert_eq!(reach(&["scan", "0"]), Reach::One(0));
        assert_eq!(reach(&["scan", "x"]), Reach::One(0));
        assert_eq!(reach(&["object", "help"]), Reach::One(0));
    }
}
