//! Puts replies together, and returns sessions from work.

pub(super) mod reply_limit;
pub(super) mod sessions;
