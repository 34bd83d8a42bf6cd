//! The async pub/sub client.

use super::prelude::*;
use super::stream::Stream;
use crate::PubsubEvent;
use crate::methods::subscriber_methods;
use crate::subscriber::driver::Driver;

/// The async counterpart of [`crate::Subscriber`], for tokio. [`recv`](Self::recv) waits forever. It is
/// cancel safe, so you can wrap it in a timeout without losing messages.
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
