//! One connection to one server, on tokio.

use super::AsyncPipeline;
use super::prelude::*;
use super::stream::Stream;
use crate::link::{Link, LinkOwner};
use crate::methods::client_methods;
use crate::transaction::outcome;
use crate::{Pipeline, TransactionReplies};

/// The async counterpart of [`crate::Client`], for tokio.
///
/// ```no_run
/// # async fn example() -> kevy_client::KevyResult<()> {
/// use kevy_client::AsyncClient;
///
/// let mut client = AsyncClient::connect("127.0.0.1", 6004).await?;
/// client.set(b"k", b"v").await?;
/// let replies = client.pipeline().cmd(&["INCR", "n"]).cmd(&["GET", "k"]).execute().await?;
/// assert_eq!(replies.len(), 2);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct AsyncClient {
    link: Link<Stream>,
}

client_methods!(AsyncClient, async);

impl AsyncClient {
    /// Starts building a pipeline.
    #[doc = example!(client: "AsyncClient", "let replies = client.pipeline().cmd(&[\"INCR\", \"n\"]).cmd(&[\"GET\", \"n\"]).execute().await?;")]
    pub fn pipeline(&mut self) -> AsyncPipeline<'_> {
        AsyncPipeline::of_client(self)
    }

    /// Runs commands atomically between `MULTI` and `EXEC`. Returns `None` if a watched key has changed. All
    /// keys are unwatched afterwards, even if the call fails or is cancelled.
    ///
    /// # Errors
    ///
    /// When the server refuses to queue a command, or the connection fails or times out.
    #[doc = example!(client: "AsyncClient", "let replies = client.transaction(|t| {
    t.cmd(&[\"INCR\", \"n\"]).cmd(&[\"GET\", \"n\"]);
}).await?;")]
    pub async fn transaction(
        &mut self,
        fill: impl FnOnce(&mut Pipeline),
    ) -> KevyResult<Option<TransactionReplies>> {
        let mut calls = vec![Call::write("MULTI")];
        let filled = Pipeline::filled(fill);
        calls.extend(filled.inspect_err(|_| self.link.set_transaction_abandoned(true))?);
        calls.push(Call::write("EXEC"));
        let replies = self.link.run(&calls).await?;
        // If the server refused `MULTI`, keys may still be watched. Unwatch them before the next command.
        self.link.set_transaction_abandoned(true);
        let replies = outcome(replies)?;
        Ok(replies.map(TransactionReplies::new))
    }
}

impl LinkOwner for AsyncClient {
    type Socket = Stream;

    fn new(link: Link<Stream>) -> Self {
        Self { link }
    }

    fn link(&mut self) -> &mut Link<Stream> {
        &mut self.link
    }
}
