//! The change feed as its clients see it: the cursors and the replies of `CHANGES`, and what its errors ask a reader to do.

mod cursor;
mod reply;
mod rotation;

pub use cursor::{Cursor, LogCursor, SnapshotCursor};
pub use reply::{Change, ChangeBatch, KeyValue};
pub use rotation::{Failure, Remedy, Rotation};

/// The code of the error for a cursor whose changes the server no longer has.
pub const GONE: &str = "CHANGESGONE";
/// The code of the error for a cursor that follows writes which were undone.
pub const LOST: &str = "CHANGESLOST";
