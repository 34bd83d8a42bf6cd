//! One blocking connection to one server.

use std::path::Path;

use crate::link::{Link, LinkOwner, Socket};
use crate::methods::client_methods;
use crate::protocol::Conversation;
use crate::stream::Stream;
use crate::stream::prelude::*;
use crate::{Pipeline, Transaction};

/// A blocking client with one connection, to any port of any server.
///
/// The client remains usable after a timeout, and discards the late reply. After a connection error, every
/// call returns [`crate::KevyError::Closed`], and you must create a new client.
///
/// ```no_run
/// use kevy_client::Client;
///
/// let mut client = Client::connect("127.0.0.1", 6004)?;
/// client.set(b"user:42", b"alice")?;
/// assert_eq!(client.get(b"user:42")?, Some(b"alice".to_vec()));
/// client.hset(b"h", &[(b"field", b"value")])?;
/// let job = client.blpop(&[b"queue"], Some(std::time::Duration::from_secs(5)))?;
/// let replies = client.pipeline(|p| {
///     p.cmd(&["INCR", "n"]).cmd(&["INCR", "n"]);
/// })?;
/// assert_eq!(replies.len(), 2);
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct Client {
    link: Link<Stream>,
}

client_methods!(Client);

impl Client {
    /// Connects to a Unix socket.
    ///
    /// ```no_run
    /// use kevy_client::{Client, Options};
    ///
    /// let mut client = Client::connect_unix("/run/kevy.sock", &Options::default())?;
    /// client.ping()?;
    /// # Ok::<(), kevy_client::KevyError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// As [`connect_with`](Self::connect_with).
    pub fn connect_unix(path: impl AsRef<Path>, options: &Options) -> KevyResult<Self> {
        let stream = Stream::unix(path.as_ref(), options)?;
        wait!(Link::open(stream, Conversation::new(), options)).map(Self::new)
    }

    /// Sends commands as a pipeline, and returns their replies in order. Error replies are returned as [`Reply::Error`].
    ///
    /// # Errors
    ///
    /// When the connection fails or times out. It is then unknown which commands ran.
    #[doc = example!(client: "Client", "let replies = client.pipeline(|p| {
    p.cmd(&[\"INCR\", \"n\"]).cmd(&[\"GET\", \"n\"]);
})?;")]
    pub fn pipeline(&mut self, fill: impl FnOnce(&mut Pipeline)) -> KevyResult<Vec<Reply>> {
        wait!(self.link.run(&Pipeline::filled(fill)?))
    }

    /// Begins a transaction. All keys are unwatched when it ends for any reason, even if this call fails.
    ///
    /// # Errors
    ///
    /// As [`call`](Self::call).
    #[doc = example!(client: "Client", "let mut transaction = client.multi()?;
transaction.incr(b\"n\").get(b\"n\");
let replies = transaction.exec()?;")]
    pub fn multi(&mut self) -> KevyResult<Transaction<'_>> {
        let begun = self.call::<()>(&Call::write("MULTI"));
        // The transaction counts as abandoned until it ends properly, since it could be leaked without being dropped.
        self.link.set_transaction_abandoned(true);
        begun?;
        Ok(Transaction::new(self))
    }

    /// Switches the connection to RESP3.
    ///
    /// # Errors
    ///
    /// As [`call`](Self::call).
    #[doc = example!(client: "Client", "client.hello3()?;")]
    pub fn hello3(&mut self) -> KevyResult<()> {
        wait!(self.link.hello3())
    }

    /// Returns the oldest RESP3 push message that was received while reading replies. Its first element names
    /// the kind of push. At most [`crate::MAX_KEPT_PUSHES`] are kept.
    ///
    /// ```no_run
    /// # let mut client = kevy_client::Client::connect("127.0.0.1", 6004)?;
    /// client.hello3()?;
    /// client.request(&["CLIENT", "TRACKING", "ON"])?;
    /// let value = client.get(b"k")?;
    /// client.ping()?;
    /// while let Some(push) = client.take_push() {
    ///     println!("{push:?}: what was read is old");
    /// }
    /// # Ok::<(), kevy_client::KevyError>(())
    /// ```
    pub fn take_push(&mut self) -> Option<Vec<Reply>> {
        self.link.take_push()
    }
}

impl LinkOwner for Client {
    type Socket = Stream;

    fn new(link: Link<Stream>) -> Self {
        Self { link }
    }

    fn link(&mut self) -> &mut Link<Stream> {
        &mut self.link
    }
}
