//! A key's eviction data under an LFU policy: a logarithmic counter, and when the key was last used (decision 0026).
//!
//! ```text
//! a counter below 16:  [minute: 17][0][counter: 4][tick within the minute: 4]
//! any other:           [minute: 17][1][counter: 8]
//! ```

use super::access::{CLOCK_MASK, READING_MINUTES};
use kevy_proto::time::UnixMillis;

const TICKS_PER_MINUTE: u32 = 16;
const TICK_MS: i64 = 60_000 / TICKS_PER_MINUTE as i64;
const MINUTE_SHIFT: u32 = 9;
const MINUTE_MASK: u32 = CLOCK_MASK >> MINUTE_SHIFT;
const HAS_HIGH_COUNT: u32 = 1 << 8;
/// The cap on a key's fine-grained idle time: two minutes. Longer idle times show in its decayed LFU counter or its idle minutes.
const MOST_IDLE_TICKS: u32 = 2 * TICKS_PER_MINUTE;

/// Encodes the LFU counter and the current time into a key's 26 bits of eviction data.
#[inline]
pub(super) fn pack(count: u8, now: UnixMillis) -> u32 {
    let (count, (minute, tick)) = (u32::from(count), minute_and_tick(now));
    let low = match count {
        ..16 => count << 4 | tick,
        _ => HAS_HIGH_COUNT | count,
    };
    minute << MINUTE_SHIFT | low
}

/// A key's LFU data, decoded relative to a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    /// The counter, less one for each decay period without an access.
    pub(super) count: u8,
    /// The number of minute boundaries crossed since the last access.
    pub(super) idle_minutes: u32,
    /// The idle time in sixteenths of a minute, at most [`MOST_IDLE_TICKS`].
    pub(super) idle_ticks: u8,
}

#[inline]
pub(super) fn read(clock: u32, now: UnixMillis, decay_minutes: u32) -> Reading {
    let (count, tick) = match clock & HAS_HIGH_COUNT {
        0 => (clock as u8 >> 4, clock % TICKS_PER_MINUTE),
        _ => (clock as u8, 0),
    };
    let (minute, tick_now) = minute_and_tick(now);
    let elapsed = minute.wrapping_sub(clock >> MINUTE_SHIFT) & MINUTE_MASK;
    let is_later = elapsed > MINUTE_MASK - READING_MINUTES;
    let idle_minutes = if is_later { 0 } else { elapsed };
    let periods = idle_minutes.checked_div(decay_minutes).unwrap_or(0);
    let idle_ticks = (idle_minutes * TICKS_PER_MINUTE + tick_now).saturating_sub(tick);
    Reading {
        count: count.saturating_sub(periods.min(255) as u8),
        idle_minutes,
        idle_ticks: idle_ticks.min(MOST_IDLE_TICKS) as u8,
    }
}

#[inline]
fn minute_and_tick(now: UnixMillis) -> (u32, u32) {
    let ticks = (now.0 / TICK_MS) as u32;
    let minute = (ticks / TICKS_PER_MINUTE) & MINUTE_MASK;
    (minute, ticks % TICKS_PER_MINUTE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time this many seconds into the last minute before the clock wraps.
    fn at(seconds: i64) -> UnixMillis {
        UnixMillis((230 * 131_072 - 1) * 60_000 + seconds * 1000)
    }

    #[test]
    fn every_counter_value_round_trips_at_any_time() {
        for (count, second) in (0..=255).flat_map(|count| (0..120).map(move |at| (count, at))) {
            let clock = pack(count, at(second));
            assert!(clock <= CLOCK_MASK);
            assert_eq!(read(clock, at(second), 1).count, count);
        }
    }

    #[test]
    fn a_key_with_a_low_lfu_counter_stores_its_idle_time_in_sixteenths_of_a_minute() {
        for (second, expected) in [
            (45, (6, 0, 0)),
            (53, (6, 0, 2)),
            (60, (5, 1, 4)),
            (600, (0, 10, 32)),
            (30, (6, 0, 0)),
        ] {
            let of = read(pack(6, at(45)), at(second), 1);
            assert_eq!((of.count, of.idle_minutes, of.idle_ticks), expected);
        }
    }
}
