//! The released names of items that have been renamed.

pub use crate::JournalEvent as JournalNews;
pub use crate::ScrubEvent as ScrubNews;

impl crate::Journal {
    /// The former name of [`Self::poll_unhealthy`].
    #[deprecated(note = "renamed to `poll_unhealthy`")]
    pub fn poll_sickness(&mut self, now: kevy_proto::time::Instant) -> bool {
        self.poll_unhealthy(now)
    }
}
