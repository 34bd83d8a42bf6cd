//! What becomes of a release: all shards let go what they were to, or none does.

use super::CutSearch;
use crate::Release;
use kevy_proto::ids::ShardId;

impl CutSearch {
    /// A shard has let go what it was to, and will apply it before anything else. Only now what its parts say of earlier ones is
    /// known to hold here.
    pub(crate) fn handle_released(&mut self, shard: ShardId, release: &Release) {
        for part in release.parts.iter().filter(|part| part.shard == shard) {
            let lane = self.lanes.get_mut(shard.index());
            let news = lane.and_then(|lane| lane.settle(&part.key, part.settled_below));
            if let Some(from) = news {
                self.review_settled(&part.key, from..part.settled_below);
            }
        }
        self.end_parts(shard, release);
    }

    /// Not all shards have what they were to let go: none of them does. `kept` are those that have theirs. Returns who has to start
    /// over: these, and whoever takes part in what was found since, which counts on what is called off.
    pub(crate) fn call_off(&mut self, release: &Release, kept: &[ShardId]) -> Vec<ShardId> {
        let mut again = kept.to_vec();
        for (shard, ..) in &release.shards {
            self.handle_refused(*shard, release);
        }
        while let Some(next) = self.releases.pop_front() {
            for (shard, ..) in &next.shards {
                self.handle_refused(*shard, &next);
                again.push(*shard);
            }
        }
        again.sort_unstable();
        again.dedup();
        again
    }

    /// A shard does not let go what it was to: it has lost it meanwhile, or another has.
    pub(super) fn handle_refused(&mut self, shard: ShardId, release: &Release) {
        let generation = release.shards.iter().find(|(other, ..)| *other == shard);
        let (Some((_, generation, _)), Some(lane)) = (generation, self.lanes.get(shard.index()))
        else {
            return;
        };
        let again = (lane.generation > *generation).then_some(lane.received);
        let lost = release.parts.iter().filter(|part| {
            part.shard == shard && again.is_none_or(|received| received < part.offset)
        });
        for part in lost {
            let forgotten = !self.transactions.contains_key(&part.key);
            let transaction = self.transaction(part.key, &part.participants, shard);
            if forgotten {
                transaction.inside.clone_from(&transaction.participants);
            }
            transaction.inside.retain(|other| *other != shard);
        }
        self.end_parts(shard, release);
    }

    fn end_parts(&mut self, shard: ShardId, release: &Release) {
        for part in release.parts.iter().filter(|part| part.shard == shard) {
            if let Some(left) = self.under_way.get_mut(&part.key) {
                *left -= 1;
                if *left == 0 {
                    self.under_way.remove(&part.key);
                }
            }
            self.review(&part.key);
        }
    }
}
