//! The async reader of the change feed.

use super::stream::Stream;
use crate::changes::driver::Driver;
use crate::examples::example;
use crate::{ChangeBatch, ChangeOptions, KevyResult};

/// The async counterpart of [`crate::ChangeReader`], for tokio.
///
/// ```no_run
/// # async fn example() -> kevy_client::KevyResult<()> {
/// use futures_lite::StreamExt;
/// use kevy_client::{AsyncChangeReader, ChangeOptions};
///
/// let reader = AsyncChangeReader::connect(&[("127.0.0.1", 6004)], "0", &ChangeOptions::default()).await?;
/// let mut batches = std::pin::pin!(reader.into_stream());
/// while let Some(batch) = batches.try_next().await? {
///     println!("{} events before {}", batch.events.len(), batch.cursor);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct AsyncChangeReader {
    driver: Driver<Stream>,
}

impl AsyncChangeReader {
    /// Connects to the first of `members` that accepts `cursor`, as [`ChangeReader::connect`](crate::ChangeReader::connect) does.
    ///
    /// ```no_run
    /// # async fn example() -> kevy_client::KevyResult<()> {
    /// use kevy_client::{AsyncChangeReader, ChangeOptions};
    ///
    /// let reader = AsyncChangeReader::connect(&[("127.0.0.1", 6004)], "$", &ChangeOptions::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If no member can be reached, or if the request is refused.
    pub async fn connect(
        members: &[(&str, u16)],
        cursor: &str,
        options: &ChangeOptions,
    ) -> KevyResult<Self> {
        let driver = Driver::connect(members, cursor, options).await?;
        Ok(Self { driver })
    }

    /// Waits until there are events or the cursor has advanced. It is cancel safe.
    ///
    /// # Errors
    ///
    /// If no member has answered for [`ChangeOptions::retry_for`], or if the request is refused.
    #[doc = example!(reader: "AsyncChangeReader", "println!(\"{:?}\", reader.next_batch().await?.events);")]
    pub async fn next_batch(&mut self) -> KevyResult<ChangeBatch> {
        self.driver.next_batch().await
    }

    /// Returns an endless stream of the results of [`next_batch`](Self::next_batch).
    #[doc = example!(reader: "AsyncChangeReader", "let batches = std::pin::pin!(reader.into_stream());")]
    pub fn into_stream(self) -> impl futures_lite::Stream<Item = KevyResult<ChangeBatch>> + Send {
        futures_lite::stream::unfold(self, async |mut reader| {
            Some((reader.next_batch().await, reader))
        })
    }
}
