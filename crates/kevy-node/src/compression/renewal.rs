//! Decides when a class of values needs a new dictionary.
//!
//! Newly compressed values are counted in windows of an eighth of the class. Training is due when a window's ratio differs clearly from
//! the ratio just after the last training. Otherwise it is due each time the bytes since the last such change have grown fourfold, which
//! finds the changes that leave the ratio alone, and costs next to nothing in the long run.

/// The window is the class's size divided by this number.
const WINDOW_PART: u64 = 8;
/// A ratio has changed if it has risen or fallen by this factor.
const CHANGE: f64 = 1.15;
const GROWTH: u64 = 4;

/// The sizes of some values before and after compression.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turnover {
    pub(super) plain_bytes: u64,
    pub(super) compressed_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Renewal {
    window: Turnover,
    /// The ratio of the first window after the last training.
    usual_ratio: Option<f64>,
    /// The plain bytes of all windows since the ratio last changed, and the number at which training is due again.
    since_bytes: u64,
    due_bytes: u64,
}

impl Renewal {
    /// Counts newly compressed values, and returns whether training is due. The class has `class_bytes` when expanded.
    pub(super) fn add(&mut self, new: Turnover, class_bytes: u64, least_window_bytes: u64) -> bool {
        self.window.plain_bytes += new.plain_bytes;
        self.window.compressed_bytes += new.compressed_bytes;
        if self.window.plain_bytes < least_window_bytes.max(class_bytes / WINDOW_PART) {
            return false;
        }
        let window = std::mem::take(&mut self.window);
        let ratio = window.plain_bytes as f64 / window.compressed_bytes as f64;
        let usual = *self.usual_ratio.get_or_insert(ratio);
        if ratio > usual * CHANGE || ratio < usual / CHANGE {
            (self.since_bytes, self.due_bytes) = (0, 0);
        }
        self.since_bytes += window.plain_bytes;
        if self.since_bytes < self.due_bytes {
            return false;
        }
        (self.due_bytes, self.usual_ratio) = (GROWTH * self.since_bytes, None);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of the windows after which training is due, among `count` that compress to `percent` of their size.
    fn due(renewal: &mut Renewal, count: usize, percent: u64) -> Vec<usize> {
        let window = Turnover {
            plain_bytes: 100,
            compressed_bytes: percent,
        };
        (1..=count)
            .filter(|_| renewal.add(window, 800, 1))
            .collect()
    }

    #[test]
    fn training_becomes_rare_while_the_data_stays_alike_and_is_prompt_when_it_changes() {
        let mut renewal = Renewal::default();
        assert_eq!(due(&mut renewal, 1000, 30), [1, 4, 16, 64, 256]);
        assert_eq!(due(&mut renewal, 10, 33), []);
        assert_eq!(due(&mut renewal, 10, 50), [1, 4]);
    }
}
