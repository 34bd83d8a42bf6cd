//! A connection that subscribes, on tokio.

use super::prelude::*;
use super::stream::Stream;
use crate::PubsubEvent;
use crate::methods::subscriber_methods;
use crate::subscriber::driver::Driver;

/// The twin of [`crate::Subscriber`] on tokio. [`recv`](Self::recv) waits for ever; put a timeout around it if need be: it
/// loses nothing when it is dropped.
///
/// ```no_run
/// # async fn example() -> kevy_client::KevyResult<()> {
/// use kevy_client::AsyncSubscriber;
///
/// let mut subscriber = AsyncSubscriber::connect("kevy://127.0.0.1:6004").await?;
/// subscriber.subscribe(&[b"news"]).await?;
/// println!("{:?}", subscriber.recv_message().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct AsyncSubscriber {
    pub(super) driver: Driver<Stream>,
}

subscriber_methods!(AsyncSubscriber, async);
