//! The async client for a primary and its replicas.

use super::prelude::*;
use super::stream::Stream;
use crate::methods::read_write_methods;
use crate::read_write::driver::Driver;

/// The async counterpart of [`crate::ReadWriteClient`], for tokio.
///
/// ```no_run
/// # async fn example() -> kevy_client::KevyResult<()> {
/// use kevy_client::AsyncReadWriteClient;
///
/// let replicas = [("10.0.0.2", 6004), ("10.0.0.3", 6004)];
/// let mut client = AsyncReadWriteClient::connect(("10.0.0.1", 6004), &replicas).await?;
/// client.set(b"k", b"v").await?;
/// let perhaps_old = client.get(b"k").await?;
/// let fresh = client.request_read(&["GET", "k"], true).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct AsyncReadWriteClient {
    driver: Driver<Stream>,
}

read_write_methods!(AsyncReadWriteClient, async);
