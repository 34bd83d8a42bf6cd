//! The released names of items that have been renamed.

pub use crate::ScopeRole as Posture;

impl crate::View {
    /// The former name of [`Self::scope_role`].
    #[deprecated(note = "renamed to `scope_role`")]
    pub fn posture(&self, scope: crate::ScopeIndex) -> Posture {
        self.scope_role(scope)
    }
}
