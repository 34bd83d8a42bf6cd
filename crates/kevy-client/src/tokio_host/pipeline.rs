//! The pipeline builder of the async clients.

use kevy_proto::resp::Reply;

use super::{AsyncClient, AsyncClusterClient};
use crate::examples::example;
use crate::link::LinkOwner;
use crate::{Call, KevyResult, Pipeline};

/// Commands that are sent without waiting for each other's replies. This is the async counterpart of [`Pipeline`].
///
/// ```no_run
/// # async fn example(mut client: kevy_client::AsyncClusterClient) -> kevy_client::KevyResult<()> {
/// let replies = client.pipeline().cmd(&["SET", "a", "1"]).cmd(&["INCR", "a"]).execute().await?;
/// assert_eq!(replies.len(), 2);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "it does nothing until it is executed"]
pub struct AsyncPipeline<'a> {
    target: Target<'a>,
    pipeline: Pipeline,
}

#[derive(Debug)]
enum Target<'a> {
    Client(&'a mut AsyncClient),
    Cluster(&'a mut AsyncClusterClient),
}

impl<'a> AsyncPipeline<'a> {
    pub(super) fn of_client(client: &'a mut AsyncClient) -> Self {
        Self::new(Target::Client(client))
    }

    pub(super) fn of_cluster(client: &'a mut AsyncClusterClient) -> Self {
        Self::new(Target::Cluster(client))
    }

    fn new(target: Target<'a>) -> Self {
        Self {
            target,
            pipeline: Pipeline::new(),
        }
    }

    /// Adds a command, given as its name and arguments. A cluster client treats the first argument as the key.
    #[doc = example!(pipeline: "AsyncPipeline<'_>", "let replies = pipeline.cmd(&[\"INCR\", \"n\"]).execute().await?;")]
    pub fn cmd<A: AsRef<[u8]>>(mut self, words: &[A]) -> Self {
        self.pipeline.cmd(words);
        self
    }

    /// Adds a [`Call`], which specifies its own routing key.
    #[doc = example!(pipeline: "AsyncPipeline<'_>", "let replies = pipeline.call(kevy_client::Call::write(\"INCR\").key(b\"n\")).execute().await?;")]
    pub fn call(mut self, call: Call) -> Self {
        self.pipeline.call(call);
        self
    }

    /// Sends the commands, and returns their replies in order. Error replies are returned as [`Reply::Error`].
    ///
    /// # Errors
    ///
    /// When the connection fails or times out. It is then unknown which commands ran.
    #[doc = example!(pipeline: "AsyncPipeline<'_>", "let replies = pipeline.cmd(&[\"INCR\", \"n\"]).execute().await?;")]
    pub async fn execute(self) -> KevyResult<Vec<Reply>> {
        let calls = self.pipeline.into_calls()?;
        match self.target {
            Target::Client(client) => client.link().run(&calls).await,
            Target::Cluster(client) => client.driver.run(&calls).await,
        }
    }
}
