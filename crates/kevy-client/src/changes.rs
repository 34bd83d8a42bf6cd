//! The blocking reader of the change feed.

use crate::stream::{Stream, block_on};
use crate::{ChangeBatch, KevyResult};
use driver::Driver;

pub(crate) mod driver;
mod options;

pub use options::ChangeOptions;

/// An endless iterator over the committed changes of a server or a group, which needs `changes yes`.
///
/// The reader asks another member when one fails. Each item has some events, possibly none, and the cursor that follows them. Store
/// that cursor together with what you make of the events, and give it to [`connect`](Self::connect) after a restart.
///
/// ```no_run
/// use kevy_client::{ChangeOptions, ChangeReader};
///
/// let members = [("10.0.0.1", 6004), ("10.0.0.2", 6004), ("10.0.0.3", 6004)];
/// let options = ChangeOptions::default().with_prefix(b"user:");
/// for batch in ChangeReader::connect(&members, "0", &options)? {
///     let batch = batch?;
///     for change in &batch.events {
///         println!("{:?} {:?}", change.key, change.effect);
///     }
///     println!("resume at {}", batch.cursor);
/// }
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
///
/// An error leaves the reader where it was, so the next item tries again. It is [`KevyError::Protocol`](crate::KevyError::Protocol)
/// with the code `CHANGESGONE` or `CHANGESLOST` if the cursor cannot be continued.
#[derive(Debug)]
pub struct ChangeReader {
    driver: Driver<Stream>,
}

impl ChangeReader {
    /// Connects to the first of `members` that accepts `cursor`. That is `"$"` for the changes from now on, `"0"` for all keys first, or
    /// the cursor of an earlier batch.
    ///
    /// ```no_run
    /// use kevy_client::{ChangeOptions, ChangeReader};
    ///
    /// let changes = ChangeReader::connect(&[("127.0.0.1", 6004)], "$", &ChangeOptions::default())?;
    /// # Ok::<(), kevy_client::KevyError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// If no member can be reached, or if the request is refused.
    pub fn connect(
        members: &[(&str, u16)],
        cursor: &str,
        options: &ChangeOptions,
    ) -> KevyResult<Self> {
        let driver = block_on(Driver::connect(members, cursor, options))?;
        Ok(Self { driver })
    }
}

impl Iterator for ChangeReader {
    type Item = KevyResult<ChangeBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.driver.next_batch()))
    }
}
