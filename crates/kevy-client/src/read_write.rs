//! A primary and its replicas: writes go to the one, reads to the others.

use crate::methods::read_write_methods;
use crate::stream::Stream;
use crate::stream::prelude::*;
use driver::Driver;

pub(crate) mod driver;
mod router;

/// A blocking client of a primary and its replicas, or of several servers that share out writing by prefix.
///
/// Verbs that write go to the primary; those that read go to the replicas in turn, so they may miss what was written a
/// moment ago: [`request_read`](Self::request_read) with `consistent` asks the primary. A replica that fails is passed
/// over, and connected to anew when its turn comes again; without any replica the primary answers.
///
/// When the primary says that it is none any more (`READONLY`, `NOREPLICAS primary lost quorum`), or cannot be reached, the client
/// looks for the one that is, among the replicas, and goes on there; while the right to write is on its way (`QUIESCED`) it waits.
/// It tries 7 times, with waits of 5 to 80 ms; an election takes longer, and its errors come through: the next command looks again.
/// A command that may have been carried out is never sent twice.
///
/// Where servers share out writing by prefix (`[cluster] scopes`), name one as the primary and the others as its replicas. Each
/// command then goes to the server that writes its key, reads too, since no other one has it. The client learns who that is from
/// the primary, and from what it is told later (`MISDIRECTED`).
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
