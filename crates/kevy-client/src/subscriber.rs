//! A blocking connection that subscribes.

use crate::PubsubEvent;
use crate::methods::subscriber_methods;
use crate::stream::Stream;
use crate::stream::prelude::*;
use driver::Driver;

pub(crate) mod driver;

/// A connection that is told what others publish. In a cluster any port tells everything.
///
/// [`subscribe`](Self::subscribe) and its like return when the server has acknowledged every name; what comes meanwhile is
/// queued, acknowledgements too. [`recv`](Self::recv) waits for ever unless
/// [`set_read_timeout`](Self::set_read_timeout) says otherwise.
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
    /// Speaks RESP3 from here on.
    ///
    /// # Errors
    ///
    /// As [`subscribe`](Self::subscribe).
    #[doc = example!(subscriber: "Subscriber", "subscriber.hello3()?;")]
    pub fn hello3(&mut self) -> KevyResult<()> {
        wait!(self.driver.hello3())
    }

    /// Changes how long [`recv`](Self::recv) waits; `None` for ever.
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

    /// All events from here on; never ends, but errors come again and again when the connection has failed.
    #[doc = example!(subscriber: "Subscriber", "for event in subscriber.events() {
    println!(\"{:?}\", event?);
}")]
    pub fn events(&mut self) -> impl Iterator<Item = KevyResult<PubsubEvent>> {
        std::iter::from_fn(|| Some(self.recv()))
    }

    /// All messages from here on; as [`events`](Self::events).
    #[doc = example!(subscriber: "Subscriber", "for message in subscriber.messages() {
    println!(\"{:?}\", message?);
}")]
    pub fn messages(&mut self) -> impl Iterator<Item = KevyResult<PubsubEvent>> {
        std::iter::from_fn(|| Some(self.recv_message()))
    }
}
