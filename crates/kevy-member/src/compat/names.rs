//! The released names of items that have been renamed.

impl crate::Identity {
    /// The former name of [`Self::is_unhealthy`].
    #[deprecated(note = "renamed to `is_unhealthy`")]
    pub fn is_sick(&self, now: kevy_proto::time::Instant) -> bool {
        self.is_unhealthy(now)
    }
}
