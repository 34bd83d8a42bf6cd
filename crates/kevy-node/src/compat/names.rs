//! The released names of items that have been renamed.

pub use crate::base::ConnectionKind as Door;
pub use crate::host::WaitLimit as Patience;
pub use crate::replication::ReportedRole as Standing;
pub use crate::replication::RoleRequest as RoleWish;

impl crate::reply_order::ReplyOrder {
    /// The former name of [`Self::release_unheld`].
    #[deprecated(note = "renamed to `release_unheld`")]
    pub fn let_go(&mut self) {
        self.release_unheld();
    }
}
