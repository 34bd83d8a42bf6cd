//! The blocking cluster client.

use super::driver::Driver;
use crate::methods::cluster_methods;
use crate::stream::prelude::*;
use crate::{Client, Pipeline, Subscriber};

/// A blocking client with one connection to each shard, opened when first needed after the start.
///
/// Each command goes to the shard that owns its first key, so that no shard has to forward it; where servers share out writing by
/// prefix, to the one that writes the key. The client follows `MOVED`, `ASK` and `MISDIRECTED` (and remembers who writes a prefix),
/// waits when it is told `QUIESCED`, `TRYAGAIN`, `LOADING` or `CLUSTERDOWN`, and connects anew when a connection fails. A write that
/// may have been carried out is not sent again: its error is the caller's. It remembers every primary and replica that it has been
/// told of, so a call waits for a failover and goes on at the new primary, also when the seed is gone. All of that is bounded by [`ClusterOptions`].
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
    /// Sends commands to their shards without waiting between them, and gives their replies in order. What is redirected
    /// is sent again by itself, after the others.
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
    /// When a command failed in every way it can be carried out; what the others did is unknown then.
    pub fn pipeline(&mut self, fill: impl FnOnce(&mut Pipeline)) -> KevyResult<Vec<Reply>> {
        wait!(self.driver.run(&Pipeline::filled(fill)?))
    }
}
