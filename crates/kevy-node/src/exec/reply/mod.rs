//! Assembles replies, and puts sessions back into the table after their requests have run.

pub(super) mod reply_limit;
pub(super) mod sessions;
