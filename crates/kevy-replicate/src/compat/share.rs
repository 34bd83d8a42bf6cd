//! A stream that tells of all keys, followed by a node of several shards (`single_source`): each of them reads all of it, counts
//! all of its entries, and takes what concerns its own keys.
//!
//! Each entry is a transaction whose parts have all come when each shard has come to it: [`crate::Together`] lets them go at once.

use crate::{Contained, Incoming, Position, Share, TransactionKey};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::HistoryId;

impl Share {
    /// Cuts an entry down to this shard's requests, which may be none.
    pub(crate) fn cut(self, entry: &mut Incoming) {
        if self.shards > 1 {
            entry.payload = self.own_entry(&entry.payload);
        }
    }

    /// The name of entry `offset` as a transaction over several shards.
    pub(crate) fn transaction(offset: u64) -> TransactionId {
        TransactionId {
            coordinator: ShardId(0),
            sequence: offset,
        }
    }

    /// What the state at `position` contains: everything before, on every shard that has come as far.
    pub fn contained(self, position: &Position) -> Contained {
        let tip = position.history.tip().map_or(HistoryId(0), |tip| tip.id);
        let others = (0..self.shards).map(ShardId);
        let others = others.filter(|other| *other != self.shard);
        let next = Self::transaction(position.offset + 1);
        Contained {
            settled_below: vec![(tip, next.coordinator, next.sequence)],
            parts: Vec::<(TransactionKey, Vec<ShardId>)>::new(),
            others: others.map(|other| (other, position.offset)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::share::requests_of;
    use bytes::BytesMut;
    use kevy_proto::log::push_effects;
    use kevy_proto::replication::{Epoch, History};
    use kevy_proto::resp::RequestBuffer;

    fn entry(requests: &[&[&str]]) -> Incoming {
        let buffer =
            |words: &&[&str]| RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        let requests: Vec<_> = requests.iter().map(buffer).collect();
        let mut payload = BytesMut::new();
        push_effects(&mut payload, requests.iter().map(RequestBuffer::args));
        Incoming {
            offset: 7,
            epoch: Epoch(0),
            payload: payload.freeze(),
            void: false,
        }
    }

    fn words(entry: &Incoming) -> Vec<String> {
        let mut words = Vec::new();
        requests_of(&entry.payload).for_each(|args| {
            let all: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
            words.push(all.join(" "));
        });
        words
    }

    /// With four shards `a` belongs to the last, `b` to the first, `foo` to the third.
    fn cut(shard: u16, requests: &[&[&str]]) -> Vec<String> {
        let reader = Share {
            shard: ShardId(shard),
            shards: 4,
        };
        let mut entry = entry(requests);
        reader.cut(&mut entry);
        words(&entry)
    }

    #[test]
    fn each_shard_takes_what_concerns_its_keys() {
        let both: &[&[&str]] = &[&["SET", "a", "1"], &["SET", "b", "2"], &["DEL", "a"]];
        let a = vec!["SET a 1".to_owned(), "DEL a".to_owned()];
        assert_eq!(cut(3, both), a);
        assert_eq!(cut(0, both), vec!["SET b 2".to_owned()]);
        assert!(cut(1, both).is_empty());
        let group: &[&[&str]] = &[&["XGROUP", "CREATE", "foo", "g", "0"]];
        let all = vec!["XGROUP CREATE foo g 0".to_owned()];
        assert_eq!(cut(2, group), all);
        assert!(cut(1, group).is_empty());
        let flush = vec!["FLUSHALL".to_owned()];
        for shard in 0..4 {
            assert_eq!(cut(shard, &[&["FLUSHALL"]]), flush);
        }
        assert!(cut(0, &[]).is_empty());
    }

    #[test]
    fn a_state_contains_all_that_came_before() {
        let share = Share {
            shard: ShardId(1),
            shards: 3,
        };
        let history = History::begin(HistoryId(9), Epoch(0), 0);
        let contained = share.contained(&Position {
            history,
            offset: 20,
        });
        assert_eq!(
            contained.settled_below,
            [(HistoryId(9), ShardId(0), 21)],
            "the first that is not in it is the 21st"
        );
        assert_eq!(contained.others, [(ShardId(0), 20), (ShardId(2), 20)]);
        assert!(contained.parts.is_empty());
    }
}
