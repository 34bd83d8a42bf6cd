//! A typed interface to `MULTI` and `EXEC`.

use std::collections::VecDeque;

use kevy_proto::resp::Reply;

use crate::examples::{example, run_example};
use crate::link::LinkOwner;
use crate::stream::block_on;
use crate::verbs::with_keys;
use crate::{Call, Client, FromReply, KevyError, KevyResult};
use kevy_proto::resp::values::{elements, is_null, no_error};

/// A transaction under construction. Commands are buffered in the client until `exec` sends them all.
///
/// Dropping it sends `DISCARD`.
///
/// ```no_run
/// # let mut client = kevy_client::Client::connect("127.0.0.1", 6004)?;
/// client.watch(&[b"stock"])?;
/// let stock = client.get(b"stock")?;
/// let mut transaction = client.multi()?;
/// transaction.incr_by(b"stock", -1).get(b"stock");
/// match transaction.exec_watched_typed()? {
///     Some(mut replies) => println!("{stock:?} then {}", replies.next_int()?),
///     None => println!("somebody else was quicker"),
/// }
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct Transaction<'a> {
    client: &'a mut Client,
    calls: Vec<Call>,
    ended: bool,
}

impl<'a> Transaction<'a> {
    /// Creates the transaction after the server has accepted `MULTI`.
    pub(crate) fn new(client: &'a mut Client) -> Self {
        Self {
            client,
            calls: Vec::new(),
            ended: false,
        }
    }

    /// Queues a command.
    #[doc = example!(transaction: "Transaction<'_>", "transaction.queue(kevy_client::Call::write(\"XADD\").key(b\"log\").arg(\"*\").arg(\"event\").arg(\"started\"));")]
    pub fn queue(&mut self, call: Call) -> &mut Self {
        self.calls.push(call);
        self
    }

    /// Queues a command given as its name and arguments.
    ///
    /// # Errors
    ///
    /// [`KevyError::InvalidInput`] if `words` is empty.
    #[doc = example!(transaction: "Transaction<'_>", "transaction.cmd(&[\"LPUSH\", \"queue\", \"first\"])?;")]
    pub fn cmd<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<&mut Self> {
        Ok(self.queue(Call::from_args(words)?))
    }

    /// Queues `SET`. Read its reply with [`TransactionReplies::next_ok`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.set(b\"name\", b\"Alice\");")]
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> &mut Self {
        self.queue(Call::write("SET").key(key).arg(value))
    }

    /// Queues `GET`. Read its reply with [`TransactionReplies::next_bulk`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.get(b\"name\");")]
    pub fn get(&mut self, key: &[u8]) -> &mut Self {
        self.queue(Call::read("GET").key(key))
    }

    /// Queues `DEL`. Read its reply with [`TransactionReplies::next_int`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.del(&[b\"a\", b\"b\"]);")]
    pub fn del(&mut self, keys: &[&[u8]]) -> &mut Self {
        self.queue(Call::write("DEL").keys(keys))
    }

    /// Queues `EXISTS`. Read its reply with [`TransactionReplies::next_int`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.exists(&[b\"a\", b\"b\"]);")]
    pub fn exists(&mut self, keys: &[&[u8]]) -> &mut Self {
        self.queue(Call::read("EXISTS").keys(keys))
    }

    /// Queues `INCR`. Read its reply with [`TransactionReplies::next_int`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");")]
    pub fn incr(&mut self, key: &[u8]) -> &mut Self {
        self.queue(Call::write("INCR").key(key))
    }

    /// Queues `INCRBY`. Read its reply with [`TransactionReplies::next_int`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr_by(b\"n\", -1);")]
    pub fn incr_by(&mut self, key: &[u8], by: i64) -> &mut Self {
        self.queue(Call::write("INCRBY").key(key).number(by))
    }

    /// Queues `MGET`. Read its reply with [`TransactionReplies::next_array_of_bulks`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.mget(&[b\"a\", b\"b\"]);")]
    pub fn mget(&mut self, keys: &[&[u8]]) -> &mut Self {
        self.queue(Call::read("MGET").keys(keys))
    }

    /// Queues `MSET`. Read its reply with [`TransactionReplies::next_ok`].
    #[doc = example!(transaction: "Transaction<'_>", "transaction.mset(&[(b\"a\", b\"1\"), (b\"b\", b\"2\")]);")]
    pub fn mset(&mut self, pairs: &[(&[u8], &[u8])]) -> &mut Self {
        self.queue(with_keys(Call::write("MSET"), pairs))
    }

    /// Runs the queued commands atomically, and returns their replies.
    ///
    /// # Errors
    ///
    /// When the server refuses to queue a command (then none of them runs), or the connection fails.
    /// [`KevyError::Protocol`] when a watched key has changed.
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");
let replies = transaction.exec()?;")]
    pub fn exec(self) -> KevyResult<Vec<Reply>> {
        self.exec_watched()?
            .ok_or_else(|| KevyError::Protocol("a watched key has changed".to_owned()))
    }

    /// Like [`exec`](Self::exec), but returns the replies with typed accessors.
    ///
    /// # Errors
    ///
    /// As [`exec`](Self::exec).
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");
let sum = transaction.exec_typed()?.next_int()?;")]
    pub fn exec_typed(self) -> KevyResult<TransactionReplies> {
        self.exec().map(TransactionReplies::new)
    }

    /// Runs the queued commands atomically. If a watched key has changed, runs none of them and returns `None`.
    ///
    /// # Errors
    ///
    /// As [`exec`](Self::exec).
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");
if transaction.exec_watched()?.is_none() {
    println!(\"a watched key has changed\");
}")]
    pub fn exec_watched(mut self) -> KevyResult<Option<Vec<Reply>>> {
        self.calls.iter().try_for_each(Call::check)?;
        self.end();
        self.calls.push(Call::write("EXEC"));
        outcome(block_on(self.client.link().run(&self.calls))?)
    }

    /// Like [`exec_watched`](Self::exec_watched), but returns the replies with typed accessors.
    ///
    /// # Errors
    ///
    /// As [`exec`](Self::exec).
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");
if let Some(mut replies) = transaction.exec_watched_typed()? {
    println!(\"{}\", replies.next_int()?);
}")]
    pub fn exec_watched_typed(self) -> KevyResult<Option<TransactionReplies>> {
        Ok(self.exec_watched()?.map(TransactionReplies::new))
    }

    /// Discards the queued commands, and unwatches all keys.
    ///
    /// # Errors
    ///
    /// When the connection fails.
    #[doc = example!(transaction: "Transaction<'_>", "transaction.incr(b\"n\");
transaction.discard()?;")]
    pub fn discard(mut self) -> KevyResult<()> {
        self.end();
        self.client.call(&Call::write("DISCARD"))
    }

    /// Disables the automatic `DISCARD`, because the caller is about to end the transaction with its own `EXEC` or `DISCARD`.
    fn end(&mut self) {
        self.ended = true;
        self.client.link().set_transaction_abandoned(false);
    }
}

/// Extracts a transaction's results from `replies`, which holds the replies to the queued commands followed
/// by the reply to `EXEC`. Returns `None` if a watched key has changed.
pub(crate) fn outcome(mut replies: Vec<Reply>) -> KevyResult<Option<Vec<Reply>>> {
    let executed = replies.pop().ok_or(KevyError::Closed)?;
    // A queued command's own error is more useful than `EXECABORT`.
    for reply in replies {
        no_error(reply)?;
    }
    // Errors within the reply to `EXEC` are passed on to the caller.
    let executed = no_error(executed)?;
    if is_null(&executed) {
        return Ok(None);
    }
    Ok(Some(elements(executed)?))
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.ended && !self.client.is_closed() {
            self.end();
            // `drop` cannot report an error. A broken connection reports it at its next use.
            let _: KevyResult<()> = self.client.call(&Call::write("DISCARD"));
        }
    }
}

/// The replies of a transaction, taken one by one in the order of its commands.
///
/// ```
/// use kevy_client::{Reply, TransactionReplies};
///
/// let mut replies = TransactionReplies::new(vec![Reply::OK, Reply::Integer(2), Reply::Null]);
/// replies.next_ok()?;
/// assert_eq!(replies.next_int()?, 2);
/// assert_eq!(replies.next_bulk()?, None);
/// replies.expect_empty()?;
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug)]
pub struct TransactionReplies {
    replies: VecDeque<Reply>,
}

impl TransactionReplies {
    /// Wraps the replies that [`Transaction::exec`] returned.
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::OK]);
assert_eq!(replies.remaining(), 1);")]
    pub fn new(replies: Vec<Reply>) -> Self {
        Self {
            replies: replies.into(),
        }
    }

    /// How many replies are left.
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::OK]);
replies.next_ok()?;
assert_eq!(replies.remaining(), 0);")]
    pub fn remaining(&self) -> usize {
        self.replies.len()
    }

    /// The next reply as a value of type `T`.
    ///
    /// # Errors
    ///
    /// [`KevyError::NotFound`] when no reply is left. Otherwise as [`FromReply::from_reply`].
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Integer(2)]);
assert_eq!(replies.next_as::<usize>()?, 2);")]
    pub fn next_as<T: FromReply>(&mut self) -> KevyResult<T> {
        Ok(T::from_reply(self.raw()?)?)
    }

    /// The next reply, which is `OK`.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::OK]);
replies.next_ok()?;")]
    pub fn next_ok(&mut self) -> KevyResult<()> {
        self.next_as()
    }

    /// Returns `true` if the next reply is `OK`, and `false` if it is nil, as for `SET .. NX`.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::OK, Reply::Null]);
assert!(replies.next_ok_or_nil()?);
assert!(!replies.next_ok_or_nil()?);")]
    pub fn next_ok_or_nil(&mut self) -> KevyResult<bool> {
        Ok(self.next_as::<Option<()>>()?.is_some())
    }

    /// The next reply, an integer.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Integer(2)]);
assert_eq!(replies.next_int()?, 2);")]
    pub fn next_int(&mut self) -> KevyResult<i64> {
        self.next_as()
    }

    /// The next reply, a string or nil.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Bulk(\"v\".into())]);
assert_eq!(replies.next_bulk()?, Some(b\"v\".to_vec()));")]
    pub fn next_bulk(&mut self) -> KevyResult<Option<Vec<u8>>> {
        self.next_as()
    }

    /// The next reply, an array of strings or nils.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Array(vec![Reply::Null])]);
assert_eq!(replies.next_array_of_bulks()?, [None]);")]
    pub fn next_array_of_bulks(&mut self) -> KevyResult<Vec<Option<Vec<u8>>>> {
        self.next_as()
    }

    /// The next reply, a line of text.
    ///
    /// # Errors
    ///
    /// As [`next_as`](Self::next_as).
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Simple(\"string\".into())]);
assert_eq!(replies.next_simple()?, \"string\");")]
    pub fn next_simple(&mut self) -> KevyResult<String> {
        self.next_as()
    }

    /// Returns the next reply without converting it, even if it is an error reply.
    ///
    /// # Errors
    ///
    /// [`KevyError::NotFound`] when none is left.
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::Integer(2)]);
assert_eq!(replies.raw()?, Reply::Integer(2));")]
    pub fn raw(&mut self) -> KevyResult<Reply> {
        self.replies.pop_front().ok_or(KevyError::NotFound)
    }

    /// Checks that every reply has been taken.
    ///
    /// # Errors
    ///
    /// [`KevyError::Protocol`] when some are left.
    #[doc = run_example!("let mut replies = TransactionReplies::new(vec![Reply::OK]);
assert!(replies.expect_empty().is_err());
replies.next_ok()?;
replies.expect_empty()?;")]
    pub fn expect_empty(&self) -> KevyResult<()> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(KevyError::Protocol(format!("{left} replies were not read"))),
        }
    }
}
