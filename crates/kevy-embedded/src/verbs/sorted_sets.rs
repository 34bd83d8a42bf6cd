//! Commands for sorted sets. [`super`] expands this table into methods.

macro_rules! sorted_sets {
    ($emit:ident) => {
        $emit! {
            /// Adds members with their scores, or changes their scores. Returns how many are new.
            fn zadd(key: &[u8], members: &[(f64, &[u8])]) -> usize {
                with_scores(Call::new("ZADD").arg(key), members)
            }
            /// Removes members. Returns the number removed.
            fn zrem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::new("ZREM").arg(key).args(members)
            }
            /// The score of a member.
            fn zscore(key: &[u8], member: &[u8]) -> Option<f64> {
                Call::new("ZSCORE").arg(key).arg(member)
            }
            /// Adds `by` to the score of a member. Returns the new value.
            fn zincr_by(key: &[u8], by: f64, member: &[u8]) -> f64 {
                Call::new("ZINCRBY").arg(key).float(by).arg(member)
            }
            /// Returns the member's rank by ascending score, counted from 0.
            fn zrank(key: &[u8], member: &[u8]) -> Option<usize> {
                Call::new("ZRANK").arg(key).arg(member)
            }
            /// How many members the sorted set has.
            fn zcard(key: &[u8]) -> usize {
                Call::new("ZCARD").arg(key)
            }
            /// How many members have a score from `min` to `max`, both included.
            fn zcount(key: &[u8], min: f64, max: f64) -> usize {
                Call::new("ZCOUNT").arg(key).float(min).float(max)
            }
            /// The members from rank `start` to `stop`, both included; negative indices count from the end.
            fn zrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::new("ZRANGE").arg(key).number(start).number(stop)
            }
            /// As `zrange`, with their scores.
            fn zrange_with_scores(key: &[u8], start: i64, stop: i64) -> Vec<(Vec<u8>, f64)> {
                Call::new("ZRANGE").arg(key).number(start).number(stop).arg("WITHSCORES")
            }
            /// Removes and returns the member with the lowest score. The result is empty if the key does not exist.
            fn zpopmin(key: &[u8]) -> Vec<(Vec<u8>, f64)> {
                Call::new("ZPOPMIN").arg(key).count(1)
            }
            /// Stores the intersection of the sorted sets, with summed scores. Returns its size.
            fn zinterstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::new("ZINTERSTORE").arg(destination).count(keys.len()).args(keys)
            }
            /// Like `zinterstore`, but multiplies each set's scores by its weight (1 if `weights` is empty),
            /// and combines them with `aggregate`.
            fn zinterstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::new("ZINTERSTORE").arg(destination).count(keys.len()).args(keys), weights, aggregate)
            }
            /// Stores the union of the sorted sets, with summed scores. Returns its size.
            fn zunionstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::new("ZUNIONSTORE").arg(destination).count(keys.len()).args(keys)
            }
            /// Like `zunionstore`, but multiplies each set's scores by its weight (1 if `weights` is empty),
            /// and combines them with `aggregate`.
            fn zunionstore_with(destination: &[u8], keys: &[&[u8]], weights: &[f64], aggregate: Aggregate) -> usize {
                with_weights(Call::new("ZUNIONSTORE").arg(destination).count(keys.len()).args(keys), weights, aggregate)
            }
            /// Returns the size of the intersection of the sorted sets. Counting stops at `limit`.
            fn zintercard(keys: &[&[u8]], limit: Option<usize>) -> usize {
                with_limit(Call::new("ZINTERCARD").count(keys.len()).args(keys), limit)
            }
            /// The members from rank `start` to `stop` counted from the greatest score, both included.
            fn zrevrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::new("ZRANGE").arg(key).number(start).number(stop).arg("REV")
            }
            /// The members with a score from `min` to `max`, both included, with their scores.
            fn zrange_by_score(key: &[u8], min: f64, max: f64) -> Vec<(Vec<u8>, f64)> {
                Call::new("ZRANGE").arg(key).float(min).float(max).arg("BYSCORE").arg("WITHSCORES")
            }
            /// Removes the members with a score from `min` to `max`, both included. Returns the number removed.
            fn zremrangebyscore(key: &[u8], min: f64, max: f64) -> usize {
                Call::new("ZREMRANGEBYSCORE").arg(key).float(min).float(max)
            }
            /// Removes the members from rank `start` to `stop`, both included. Returns the number removed.
            fn zremrangebyrank(key: &[u8], start: i64, stop: i64) -> usize {
                Call::new("ZREMRANGEBYRANK").arg(key).number(start).number(stop)
            }
            /// Removes and returns the member with the highest score. The result is empty if the key does not exist.
            fn zpopmax(key: &[u8]) -> Vec<(Vec<u8>, f64)> {
                Call::new("ZPOPMAX").arg(key).count(1)
            }
        }
    };
}

pub(super) use sorted_sets;
