//! The cluster client on tokio.

use super::prelude::*;
use super::{AsyncClient, AsyncPipeline, AsyncSubscriber};
use crate::cluster::driver::Driver;
use crate::methods::cluster_methods;

/// The async counterpart of [`crate::ClusterClient`], for tokio.
///
/// ```no_run
/// # async fn example() -> kevy_client::KevyResult<()> {
/// use kevy_client::AsyncClusterClient;
///
/// let mut cc = AsyncClusterClient::connect("127.0.0.1", 6005).await?;
/// cc.set(b"user:42", b"alice").await?;
/// let removed = cc.del(&[b"a", b"b", b"c"]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct AsyncClusterClient {
    pub(super) driver: Driver<AsyncClient>,
}

cluster_methods!(AsyncClusterClient, AsyncClient, AsyncSubscriber, async);

impl AsyncClusterClient {
    /// Starts building a pipeline whose commands go to their keys' shards. Redirected commands are resent one by one, after the others.
    #[doc = example!(cc: "AsyncClusterClient", "let replies = cc.pipeline().cmd(&[\"INCR\", \"a\"]).cmd(&[\"INCR\", \"b\"]).execute().await?;")]
    pub fn pipeline(&mut self) -> AsyncPipeline<'_> {
        AsyncPipeline::of_cluster(self)
    }
}
