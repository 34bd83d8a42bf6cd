//! The blocking pub/sub client.

use crate::PubsubEvent;
use crate::methods::subscriber_methods;
use crate::stream::Stream;
use crate::stream::prelude::*;
use driver::Driver;

pub(crate) mod driver;

/// A connection that receives published messages. In a cluster, every port delivers the messages of all shards.
///
/// [`subscribe`](Self::subscribe) and the related methods return once the server has acknowledged every
/// channel or pattern. Messages and acknowledgements that arrive meanwhile are queued. [`recv`](Self::recv)
/// waits forever, unless you call [`set_read_timeout`](Self::set_read_timeout).
///
/// ```no_run
/// use kevy_client::{PubsubEvent, Subscriber};
///
/// let mut subscriber = Subscriber::connect_channels("kevy://127.0.0.1:6004", &[b"news"])?;
/// for message in subscriber.messages() {
///     if let PubsubEvent::Message { channel, payload } = message? {
///         println!("{channel:?}: {payload:?}");
///     }
/// }
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct Subscriber {
    pub(crate) driver: Driver<Stream>,
}

subscriber_methods!(Subscriber);

impl Subscriber {
    /// Switches the connection to RESP3.
    ///
    /// # Errors
    ///
    /// As [`subscribe`](Self::subscribe).
    #[doc = example!(subscriber: "Subscriber", "subscriber.hello3()?;")]
    pub fn hello3(&mut self) -> KevyResult<()> {
        wait!(self.driver.hello3())
    }

    /// Sets the timeout of [`recv`](Self::recv). `None` waits forever.
    ///
    /// ```no_run
    /// use kevy_client::{KevyError, Subscriber};
    /// use std::time::Duration;
    ///
    /// let mut subscriber = Subscriber::connect("kevy://127.0.0.1:6004")?;
    /// subscriber.psubscribe(&[b"news:*"])?;
    /// subscriber.set_read_timeout(Some(Duration::from_secs(1)));
    /// match subscriber.recv_message() {
    ///     Err(KevyError::TimedOut) => println!("nothing new"),
    ///     message => println!("{:?}", message?),
    /// }
    /// # Ok::<(), kevy_client::KevyError>(())
    /// ```
    pub fn set_read_timeout(&mut self, timeout: Option<Duration>) {
        self.driver.read_timeout = timeout;
    }

    /// Returns an endless iterator over incoming events. Once the connection has failed, every item is an error.
    #[doc = example!(subscriber: "Subscriber", "for event in subscriber.events() {
    println!(\"{:?}\", event?);
}")]
    pub fn events(&mut self) -> impl Iterator<Item = KevyResult<PubsubEvent>> {
        std::iter::from_fn(|| Some(self.recv()))
    }

    /// Like [`events`](Self::events), but yields only messages.
    #[doc = example!(subscriber: "Subscriber", "for message in subscriber.messages() {
    println!(\"{:?}\", message?);
}")]
    pub fn messages(&mut self) -> impl Iterator<Item = KevyResult<PubsubEvent>> {
        std::iter::from_fn(|| Some(self.recv_message()))
    }
}
