//! The released names of items that have been renamed.

impl crate::election::Discovery {
    /// The former name of [`Self::is_unhealthy`].
    #[deprecated(note = "renamed to `is_unhealthy`")]
    pub fn is_sick(&self, member: usize) -> bool {
        self.is_unhealthy(member)
    }
}
