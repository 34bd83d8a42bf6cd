//! The released names of items that have been renamed.

pub use crate::UpstreamFilter as Aim;
pub use crate::psync::ReplicaHello as Applicant;

impl crate::Sink {
    /// The former name of [`Self::upstream_filter`].
    #[deprecated(note = "renamed to `upstream_filter`")]
    pub fn aim(&self) -> Aim {
        self.upstream_filter()
    }

    /// The former name of [`Self::set_upstream_filter`].
    #[deprecated(note = "renamed to `set_upstream_filter`")]
    pub fn set_aim(&mut self, aim: Aim) {
        self.set_upstream_filter(aim);
    }
}
