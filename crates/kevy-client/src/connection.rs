//! A connection named by a URL.

use crate::stream::prelude::*;
use crate::url::{Place, Target};
use crate::{Client, Pipeline, Transaction, url};

/// A connection to the store that a URL names. Only servers are supported so far.
///
/// | URL | opens |
/// | --- | --- |
/// | `kevy://host[:port][/db]`, `redis://..` | TCP, port 6379 unless given; `/db` is selected |
/// | `tcp://host[:port]` | TCP, without sending `SELECT` |
/// | `unix:///path` | a Unix socket |
/// | `mem://`, `file://` | refused: open an in-process store with `kevy-embedded` |
/// | `rediss://`, `user:password@` | refused: kevy has no TLS and no users |
///
/// ```
/// use kevy_client::{Connection, KevyError};
///
/// let refused = Connection::connect("rediss://127.0.0.1:6004");
/// assert!(matches!(refused, Err(KevyError::Unsupported(_))));
/// ```
///
/// ```no_run
/// use kevy_client::Connection;
///
/// let mut connection = Connection::connect("kevy://127.0.0.1:6004")?;
/// connection.set(b"k", b"v")?;
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum Connection {
    /// A server.
    Remote(Client),
}

impl Connection {
    /// Connects to `url` with the default [`Options`].
    ///
    /// # Errors
    ///
    /// [`crate::KevyError::InvalidInput`] for a malformed URL, and [`crate::KevyError::Unsupported`] for an
    /// unsupported one. Otherwise as [`Client::connect`].
    #[doc = example!(connection: "Connection", "connection = kevy_client::Connection::connect(\"kevy://127.0.0.1:6004\")?;")]
    pub fn connect(url: &str) -> KevyResult<Self> {
        Self::connect_with(url, &Options::default())
    }

    /// Connects to `url` with the given options.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    #[doc = example!(connection: "Connection", "let options = kevy_client::Options::default().with_resp3();
connection = kevy_client::Connection::connect_with(\"unix:///run/kevy.sock\", &options)?;")]
    pub fn connect_with(url: &str, options: &Options) -> KevyResult<Self> {
        let Target { place, database } = url::parse(url)?;
        let mut client = match place {
            Place::Tcp { host, port } => Client::connect_with(&host, port, options)?,
            Place::Unix(path) => Client::connect_unix(path, options)?,
        };
        if let Some(database) = database {
            client.call::<()>(&Call::read("SELECT").arg(database.to_string()))?;
        }
        Ok(Self::Remote(client))
    }

    fn client(&mut self) -> &mut Client {
        match self {
            Self::Remote(client) => client,
        }
    }

    /// Runs a command and converts its reply to `T`.
    ///
    /// # Errors
    ///
    /// As [`Client::call`].
    #[doc = example!(connection: "Connection", "let length: usize = connection.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))?;")]
    pub fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
        self.client().call(call)
    }

    /// Runs a command given as its name and arguments. An error reply is returned as [`Reply::Error`].
    ///
    /// # Errors
    ///
    /// As [`Client::request`].
    #[doc = example!(connection: "Connection", "let reply = connection.request(&[\"XLEN\", \"log\"])?;")]
    pub fn request<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
        self.client().request(words)
    }

    /// Sends commands as a pipeline, and returns their replies in order.
    ///
    /// # Errors
    ///
    /// As [`Client::pipeline`].
    #[doc = example!(connection: "Connection", "let replies = connection.pipeline(|p| {
    p.cmd(&[\"INCR\", \"n\"]).cmd(&[\"GET\", \"n\"]);
})?;")]
    pub fn pipeline(&mut self, fill: impl FnOnce(&mut Pipeline)) -> KevyResult<Vec<Reply>> {
        self.client().pipeline(fill)
    }

    /// Watches keys (`WATCH`). The next transaction runs only if none of them has changed.
    ///
    /// # Errors
    ///
    /// As [`Client::call`].
    #[doc = example!(connection: "Connection", "connection.watch(&[b\"stock\"])?;")]
    pub fn watch(&mut self, keys: &[&[u8]]) -> KevyResult<()> {
        self.client().watch(keys)
    }

    /// Stops watching all keys (`UNWATCH`).
    ///
    /// # Errors
    ///
    /// As [`Client::call`].
    #[doc = example!(connection: "Connection", "connection.unwatch()?;")]
    pub fn unwatch(&mut self) -> KevyResult<()> {
        self.client().unwatch()
    }

    /// Begins a transaction.
    ///
    /// # Errors
    ///
    /// As [`Client::call`].
    #[doc = example!(connection: "Connection", "let mut transaction = connection.multi()?;
transaction.incr(b\"n\");
let replies = transaction.exec()?;")]
    pub fn multi(&mut self) -> KevyResult<Transaction<'_>> {
        self.client().multi()
    }
}

verb_methods!(connection: Connection, for_each_verb, for_each_verb_of_many_keys);
