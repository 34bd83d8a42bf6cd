//! Finds the entries of a stream that are too old for a backlog, without a time for each.

use kevy_proto::time::UnixMillis;
use std::time::Duration;

/// Notes the end of a stream once in each period. An entry is too old at the second such time after it, so after one to two periods.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ageing {
    noted_at: UnixMillis,
    noted_offset: u64,
    expired_offset: u64,
}

impl Ageing {
    /// Returns the offset up to which entries are too old. Call it regularly, with the offset of the newest entry.
    pub fn advance(&mut self, last_offset: u64, period: Duration, now: UnixMillis) -> u64 {
        if self.noted_at.distance(now) >= period {
            *self = Self {
                noted_at: now,
                noted_offset: last_offset,
                expired_offset: self.noted_offset,
            };
        }
        self.expired_offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_too_old_after_one_to_two_periods() {
        let mut ageing = Ageing::default();
        let mut at = |second: u64| {
            let now = UnixMillis(second.cast_signed() * 1000);
            ageing.advance(second, Duration::from_secs(10), now)
        };
        assert_eq!(
            [100, 109, 110, 119, 120].map(&mut at),
            [0, 0, 100, 100, 110]
        );
    }
}
