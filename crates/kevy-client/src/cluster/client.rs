//! The blocking cluster client.

use super::driver::Driver;
use crate::methods::cluster_methods;
use crate::stream::prelude::*;
use crate::{Client, Pipeline, Subscriber};

/// A blocking client with one connection to each shard. After the initial connect, new connections are opened on demand.
///
/// Each command goes to the shard that owns its first key, so that no shard has to forward it. If key
/// prefixes are assigned to different servers (scopes), it goes to the server that writes the key. The client
/// follows `MOVED`, `ASK` and `MISDIRECTED`, and remembers the writer of each prefix. It waits and retries
/// after `QUIESCED`, `TRYAGAIN`, `LOADING` or `CLUSTERDOWN`, and reconnects when a connection fails.
///
/// A write that may have run is not resent: the caller gets the error. The client remembers the primaries and
/// replicas that it has seen, so a call can wait for a failover and continue on the new primary, even if the
/// seed node is gone. [`ClusterOptions`] limits all retries.
///
/// ```no_run
/// use kevy_client::ClusterClient;
///
/// let mut cc = ClusterClient::connect("127.0.0.1", 6005)?;
/// cc.set(b"user:42", b"alice")?;
/// let v = cc.get(b"user:42")?;
/// let n = cc.incr(b"counter")?;
/// let removed = cc.del(&[b"a", b"b", b"c"])?;
/// let reply = cc.request_keyed(b"mykey", &[b"STRLEN".to_vec(), b"mykey".to_vec()])?;
/// let reply = cc.request_unkeyed(&[b"PING".to_vec()])?;
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct ClusterClient {
    driver: Driver<Client>,
}

cluster_methods!(ClusterClient, Client, Subscriber);

impl ClusterClient {
    /// Pipelines commands to their shards, and returns the replies in order. Redirected commands are resent one by one, after the others.
    ///
    /// ```no_run
    /// # let mut cc = kevy_client::ClusterClient::connect("127.0.0.1", 6005)?;
    /// let replies = cc.pipeline(|p| {
    ///     for user in 0..1000 {
    ///         p.cmd(&["INCR", &format!("visits:{user}")]);
    ///     }
    /// })?;
    /// assert_eq!(replies.len(), 1000);
    /// # Ok::<(), kevy_client::KevyError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// When a command fails and cannot be retried any further. The outcome of the other commands is then unknown.
    pub fn pipeline(&mut self, fill: impl FnOnce(&mut Pipeline)) -> KevyResult<Vec<Reply>> {
        wait!(self.driver.run(&Pipeline::filled(fill)?))
    }
}
