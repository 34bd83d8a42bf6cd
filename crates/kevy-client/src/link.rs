//! A connection: a socket with its protocol state. The blocking and tokio clients share this code.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::time::Duration;

use kevy_proto::resp::Reply;

use crate::bracket::{Bracket, Open};
use crate::call::Wait;
use crate::cluster::redirect::is_redirect;
use crate::examples::run_example;
use crate::pipeline::window;
use crate::protocol::{Conversation, Event};
use crate::{Access, Call, FromReply, KevyError, KevyResult, Options, script};
use kevy_proto::resp::values::no_error;

/// Bytes read from a socket at once.
const READ_BYTES: usize = 64 * 1024;

/// The maximum number of unread RESP3 push messages that a client keeps. Beyond it, the oldest are dropped.
#[doc = run_example!("assert_eq!(MAX_KEPT_PUSHES, 1024);")]
pub const MAX_KEPT_PUSHES: usize = 1024;

/// The I/O operations, which are all that differs between the blocking and tokio clients. In the blocking
/// implementation, each future blocks the thread and is ready when first polled.
///
/// `read` and `write` must be cancel safe, and report a timeout as [`io::ErrorKind::TimedOut`] or `WouldBlock`.
pub(crate) trait Socket: Debug + Sized {
    /// Whether the client that uses this socket exposes RESP3 push messages. If not, they are dropped.
    const KEEPS_PUSHES: bool;

    /// Connects, and sets `options.timeout` as the write timeout.
    async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self>;
    fn unix(path: &Path, options: &Options) -> KevyResult<Self>;
    fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()>;
    /// Whether the server has closed the connection and left nothing to read. Does not wait.
    fn has_ended(&self) -> bool;
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize>;
    async fn sleep(pause: Duration);
}

/// A public client type that wraps one [`Link`]. The cluster client stores these instead of bare links, because `shard_of` returns them.
pub(crate) trait LinkOwner {
    type Socket: Socket;

    fn new(link: Link<Self::Socket>) -> Self;
    fn link(&mut self) -> &mut Link<Self::Socket>;
}

/// A request that failed, and whether the server may have seen it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) error: KevyError,
    pub(crate) sent: bool,
}

impl Failure {
    pub(crate) fn sent(error: KevyError) -> Self {
        Self { error, sent: true }
    }

    pub(crate) fn unsent(error: KevyError) -> Self {
        Self { error, sent: false }
    }

    /// Whether the failure is transient and a retry is safe: the command was never sent, or it is a read whose connection broke.
    pub(crate) fn is_passing(&self, access: Access) -> bool {
        match self.error {
            KevyError::Io(_) | KevyError::Closed => !self.sent || access == Access::Read,
            KevyError::TimedOut => !self.sent,
            KevyError::Store(_)
            | KevyError::Protocol(_)
            | KevyError::ReadOnly
            | KevyError::InvalidInput(_)
            | KevyError::NotFound
            | KevyError::Unsupported(_) => false,
        }
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Link<S> {
    stream: S,
    conversation: Conversation,
    chunk: Box<[u8]>,
    timeout: Option<Duration>,
    /// The read timeout that is currently set on the socket.
    read_timeout: Option<Duration>,
    closed: bool,
    bracket: Bracket,
    /// Whether a command has failed or been redirected since the last call of [`take_doubt`](Self::take_doubt).
    is_doubted: bool,
    pushes: VecDeque<Vec<Reply>>,
}

impl<S: Socket> Link<S> {
    pub(crate) async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
        let stream = S::tcp(host, port, options).await?;
        Self::open(stream, Conversation::new(), options).await
    }

    /// Like [`tcp`](Self::tcp), but waits at most `limit` for the connection, and at most `limit` for the reply to `HELLO`.
    pub(crate) async fn tcp_within(
        host: &str,
        port: u16,
        options: &Options,
        limit: Duration,
    ) -> KevyResult<Self> {
        let mut brief = options.clone();
        (brief.connect_timeout, brief.resp3) = (options.connect_timeout.min(limit), false);
        let mut link = Self::tcp(host, port, &brief).await?;
        if options.resp3 {
            no_error(link.send(&hello3_call().within(Some(limit))).await?)?;
        }
        Ok(link)
    }

    /// Wraps a newly connected socket, and sends `HELLO 3` if the options ask for RESP3.
    pub(crate) async fn open(
        mut stream: S,
        conversation: Conversation,
        options: &Options,
    ) -> KevyResult<Self> {
        stream.set_read_timeout(options.timeout)?;
        let mut link = Self {
            stream,
            conversation,
            chunk: vec![0; READ_BYTES].into(),
            timeout: options.timeout,
            read_timeout: options.timeout,
            closed: false,
            bracket: Bracket::default(),
            is_doubted: false,
            pushes: VecDeque::new(),
        };
        if options.resp3 {
            link.hello3().await?;
        }
        Ok(link)
    }

    pub(crate) async fn hello3(&mut self) -> KevyResult<()> {
        no_error(self.send(&hello3_call()).await?)?;
        Ok(())
    }

    pub(crate) async fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
        Ok(T::from_reply(self.send(call).await?)?)
    }

    pub(crate) async fn send(&mut self, call: &Call) -> KevyResult<Reply> {
        let outcome = self.exchange(call).await;
        outcome.map_err(|failure| self.reported(failure.error))
    }

    /// Whether `reply` can be trusted if it is a redirect. A script can write and then fail with the same text, so for scripts the server
    /// must give the same error to a harmless probe script with the same keys.
    pub(crate) async fn vouches_for(&mut self, call: &Call, reply: &Reply) -> bool {
        let Some(probe) = script::probe(call, reply) else {
            return true;
        };
        let probed = self.exchange(&probe).await;
        probed.is_ok_and(|probed| script::is_same_refusal(reply, &probed))
    }

    /// Sends one command and waits for its reply.
    pub(crate) async fn exchange(&mut self, call: &Call) -> Result<Reply, Failure> {
        let ready = call.check().and_then(|()| self.begin([call], call.wait()));
        ready.map_err(Failure::unsent)?;
        self.queue(call);
        self.flush().await.map_err(Failure::sent)?;
        self.receive().await.map_err(Failure::sent)
    }

    /// Runs a pipeline in batches of limited size, and reads each batch's replies before sending the next.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> KevyResult<Vec<Reply>> {
        let replies = self.run_windows(calls).await;
        replies.map_err(|error| self.reported(error))
    }

    async fn run_windows(&mut self, calls: &[Call]) -> KevyResult<Vec<Reply>> {
        self.begin(calls, Wait::Usual)?;
        let mut replies = Vec::with_capacity(calls.len());
        let mut rest = calls;
        while !rest.is_empty() {
            let (now, later) = rest.split_at(window(rest));
            now.iter().for_each(|call| self.queue(call));
            self.flush().await?;
            for _ in now {
                replies.push(self.receive().await?);
            }
            rest = later;
        }
        Ok(replies)
    }

    /// Resets the connection for a caller who will [`queue`](Self::queue) these commands and [`receive`](Self::receive) their replies.
    pub(crate) fn begin<'a>(
        &mut self,
        calls: impl IntoIterator<Item = &'a Call>,
        wait: Wait,
    ) -> KevyResult<()> {
        self.reset(wait)?;
        self.bracket.begin(calls.into_iter());
        Ok(())
    }

    /// Appends a request to the output buffer. Call [`reset`](Self::reset) before the first request of a call.
    pub(crate) fn queue(&mut self, call: &Call) {
        self.conversation.request(call.words().iter());
    }

    /// Prepares the connection for a new call. Abandons the requests of calls that timed out or were
    /// cancelled, ends any transaction that they left open, and sets the read timeout.
    pub(crate) fn reset(&mut self, wait: Wait) -> KevyResult<()> {
        if self.closed {
            return Err(KevyError::Closed);
        }
        for name in self.bracket.settle() {
            self.conversation.request([name.as_bytes()].into_iter());
        }
        self.conversation.abandon();
        let timeout = match wait {
            Wait::Usual => self.timeout,
            Wait::Longer(more) => self.timeout.map(|usual| usual.saturating_add(more)),
            Wait::Forever => None,
            Wait::AtMost(limit) => Some(self.timeout.map_or(limit, |usual| usual.min(limit))),
        };
        self.set_read_timeout(timeout)
    }

    pub(crate) fn set_read_timeout(&mut self, timeout: Option<Duration>) -> KevyResult<()> {
        if timeout != self.read_timeout {
            self.stream.set_read_timeout(timeout)?;
            self.read_timeout = timeout;
        }
        Ok(())
    }

    /// Writes all buffered requests to the socket.
    pub(crate) async fn flush(&mut self) -> KevyResult<()> {
        while !self.conversation.transmit().is_empty() {
            let written = self.stream.write(self.conversation.transmit()).await;
            let count = written.map_err(|error| self.failed(socket_error(error)))?;
            if count == 0 {
                return Err(self.failed(KevyError::Closed));
            }
            self.conversation.transmitted(count);
        }
        Ok(())
    }

    /// Waits for the reply to the oldest unanswered request.
    pub(crate) async fn receive(&mut self) -> KevyResult<Reply> {
        loop {
            match self.event().await? {
                Event::Reply(reply) => {
                    self.bracket.handle_reply(&reply);
                    self.is_doubted |= is_redirect(&reply);
                    return Ok(reply);
                }
                Event::Push(items) if S::KEEPS_PUSHES => self.keep(items),
                Event::Push(_) => {}
            }
        }
    }

    /// Waits for the next reply or push message.
    pub(crate) async fn event(&mut self) -> KevyResult<Event> {
        loop {
            let polled = self.conversation.poll_event();
            if let Some(event) = polled.map_err(|error| self.failed(error))? {
                return Ok(event);
            }
            let read = self.stream.read(&mut self.chunk).await;
            let count = read.map_err(|error| self.failed(socket_error(error)))?;
            if count == 0 {
                return Err(self.failed(KevyError::Closed));
            }
            self.conversation.handle_bytes(&self.chunk[..count]);
        }
    }

    fn keep(&mut self, push: Vec<Reply>) {
        if self.pushes.len() == MAX_KEPT_PUSHES {
            self.pushes.pop_front();
        }
        self.pushes.push_back(push);
    }

    pub(crate) fn take_push(&mut self) -> Option<Vec<Reply>> {
        self.pushes.pop_front()
    }

    /// Marks the connection as closed if the error ends it. A timeout does not: the late reply is dropped when it comes.
    fn failed(&mut self, error: KevyError) -> KevyError {
        self.closed |= error.ends_connection();
        self.is_doubted = true;
        error
    }

    /// Passes on an error that is returned to the user. If the connection is closed, clears the transaction
    /// state, since the error tells the user that any `MULTI` or `WATCH` is lost.
    fn reported(&mut self, error: KevyError) -> KevyError {
        if self.closed {
            self.bracket = Bracket::default();
        }
        error
    }

    /// Returns the `MULTI` and `WATCH` state that the next command will find. On a closed connection, it is
    /// the state that the user expects.
    pub(crate) fn transaction(&self) -> Open {
        self.bracket.open()
    }

    /// Sets whether `MULTI` and `WATCH` must be ended before the next command.
    pub(crate) fn set_transaction_abandoned(&mut self, is_abandoned: bool) {
        self.bracket.set_abandoned(is_abandoned);
    }

    /// Returns whether a command has failed or been redirected since the last call, and clears the flag.
    pub(crate) fn take_doubt(&mut self) -> bool {
        std::mem::take(&mut self.is_doubted)
    }

    /// Whether the connection is closed, as far as can be detected without sending.
    pub(crate) fn has_ended(&self) -> bool {
        self.closed || self.stream.has_ended()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }
}

fn hello3_call() -> Call {
    Call::read("HELLO").arg("3")
}

/// Converts a socket error. `ETIMEDOUT` is a connection failure and not a reply timeout: it means that the
/// kernel has dropped the connection, for example after unanswered keepalive probes.
fn socket_error(error: io::Error) -> KevyError {
    if error.raw_os_error() == Some(libc::ETIMEDOUT) {
        return KevyError::Io(error);
    }
    error.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_keepalive_probes_end_the_connection_and_a_timeout_does_not() {
        let ends = |error| socket_error(error).ends_connection();
        assert!(ends(io::Error::from_raw_os_error(libc::ETIMEDOUT)));
        assert!(!ends(io::Error::from_raw_os_error(libc::EAGAIN)));
        assert!(!ends(io::ErrorKind::TimedOut.into()));
    }
}
