//! A client that sends writes to a primary and reads to its replicas.

use crate::methods::read_write_methods;
use crate::stream::Stream;
use crate::stream::prelude::*;
use driver::Driver;

pub(crate) mod driver;
mod router;

/// A blocking client for a primary and its replicas, or for several servers that each write their own key prefixes.
///
/// Writes go to the primary. Reads go to the replicas round-robin, so they may miss recent writes. To read
/// from the primary, use [`request_read`](Self::request_read) with `consistent`. A replica that fails is
/// skipped, and reconnected on its next turn. If no replica is available, the primary serves the read.
///
/// If the primary is unreachable or no longer accepts writes (`READONLY`, `NOREPLICAS primary lost quorum`),
/// the client looks for the new primary among the replicas and continues there. During a hand-over
/// (`QUIESCED`) it waits. It makes 7 attempts, 5 to 80 ms apart. An election takes longer, so the caller gets
/// errors meanwhile, and each new command searches again. A write that may have run is never resent.
///
/// If key prefixes are assigned to different servers (`[cluster] scopes`), pass one server as the primary and the
/// others as replicas. Each command then goes to the server that writes its key. Reads go there too, since other
/// servers may lack the key. The client learns the writers from the primary, and from `MISDIRECTED` replies.
///
/// ```no_run
/// use kevy_client::ReadWriteClient;
///
/// let mut client = ReadWriteClient::connect(("10.0.0.1", 6004), &[("10.0.0.2", 6004)])?;
/// client.set(b"k", b"v")?;
/// let perhaps_old = client.get(b"k")?;
/// let fresh = client.request_read(&["GET", "k"], true)?;
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct ReadWriteClient {
    driver: Driver<Stream>,
}

read_write_methods!(ReadWriteClient);
