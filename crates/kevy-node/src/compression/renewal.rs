//! Decides when a class of values needs a new dictionary.
//!
//! Each training tells which ratio the class has as a whole. Values that compress clearly worse add up to an *excess*, and training is due
//! when a dictionary that suits them could save a good part of the class's memory. Training is also due by routine, which finds the changes
//! that leave the ratio alone. Both become rarer with each training that brings nothing.

/// An excess calls for training once it is the class's memory divided by this number.
const EXCESS_PART: u64 = 16;
/// Values add to the excess only beyond this multiple of their expected size, since the ratio of the samples is not exact.
const TOLERANCE: f64 = 1.15;
/// After a successful training, the next one by routine follows this part of the class.
const ROUTINE_PART: u64 = 4;
/// The pause between trainings for an excess doubles this many times at most. They then take a sixth of the time that compression takes.
const MOST_DOUBLINGS: u32 = 9;

/// The sizes of some values before and after compression.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(super) struct Turnover {
    pub(super) plain_bytes: u64,
    pub(super) compressed_bytes: u64,
    /// The part of `plain_bytes` that was not compressed before.
    pub(super) new_bytes: u64,
}

/// The sums count from the moment when the last training's samples were asked for.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// The compressed size of the last samples, as a part of their plain size.
    expected: Option<f64>,
    new_bytes: u64,
    excess_bytes: u64,
    /// The number of new bytes at which training is due by routine.
    routine_bytes: u64,
    /// How many trainings in a row have brought no better dictionary.
    failures: u32,
}

impl Renewal {
    pub(super) fn add(&mut self, values: Turnover) {
        self.new_bytes += values.new_bytes;
        if let Some(part) = self.expected {
            let tolerated = (values.plain_bytes as f64 * part * TOLERANCE) as u64;
            self.excess_bytes =
                (self.excess_bytes + values.compressed_bytes).saturating_sub(tolerated);
        }
    }

    /// Returns whether a training must begin. The class takes `stored_bytes`, and less than `least_bytes` is not worth a training.
    pub(super) fn take_due(&mut self, stored_bytes: u64, least_bytes: u64) -> bool {
        let has_changed = self.excess_bytes >= (stored_bytes / EXCESS_PART).max(least_bytes / 2)
            && self.new_bytes >= (least_bytes << self.failures.min(MOST_DOUBLINGS)) - least_bytes;
        let is_due = has_changed || self.new_bytes >= self.routine_bytes.max(least_bytes);
        if is_due {
            (self.new_bytes, self.excess_bytes) = (0, 0);
        }
        is_due
    }

    /// Notes the end of a training. With the dictionary that is current now, its samples shrink to the part `expected`.
    pub(super) fn note_trained(
        &mut self,
        is_better: bool,
        expected: Option<f64>,
        class_bytes: u64,
    ) {
        self.expected = expected;
        let least_routine_bytes = class_bytes / ROUTINE_PART;
        if is_better {
            // All values are compressed again, so what is left of the excess is counted anew.
            (self.failures, self.routine_bytes, self.excess_bytes) = (0, least_routine_bytes, 0);
        } else {
            self.failures += 1;
            self.routine_bytes = (2 * self.routine_bytes).max(least_routine_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `count` values of 100 bytes, which shrink to `percent`, to a class of 16,000 bytes that shrink to a fifth. Returns the numbers
    /// of those after which training is due. No training brings a better dictionary.
    fn due(renewal: &mut Renewal, count: usize, percent: u64) -> Vec<usize> {
        let value = Turnover {
            plain_bytes: 100,
            compressed_bytes: percent,
            new_bytes: 100,
        };
        let is_due = |_: &usize| {
            renewal.add(value);
            let is_due = renewal.take_due(3200, 100);
            if is_due {
                renewal.note_trained(false, Some(0.2), 16_000);
            }
            is_due
        };
        (1..=count).filter(is_due).collect()
    }

    #[test]
    fn training_becomes_rare_while_the_data_stays_alike_and_is_prompt_when_it_changes() {
        let mut renewal = Renewal::default();
        assert_eq!(due(&mut renewal, 1000, 22), [1, 41, 121, 281, 601]);
        assert_eq!(due(&mut renewal, 10, 90), [3]);
    }

    #[test]
    fn values_that_no_dictionary_suits_cause_few_trainings() {
        let mut renewal = Renewal::default();
        due(&mut renewal, 2000, 90);
        assert!(due(&mut renewal, 5110, 90).len() <= 10);
    }
}
