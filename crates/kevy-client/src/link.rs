//! A socket with its conversation, for any host.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::time::Duration;

use kevy_proto::resp::Reply;

use crate::call::Wait;
use crate::examples::run_example;
use crate::pipeline::window;
use crate::protocol::{Conversation, Event};
use crate::{Access, Call, FromReply, KevyError, KevyResult, Options};
use kevy_proto::resp::values::no_error;

/// Bytes read from a socket at once.
const READ_BYTES: usize = 64 * 1024;

/// Pushes that are kept until somebody asks for them; the oldest are dropped beyond it.
#[doc = run_example!("assert_eq!(MAX_KEPT_PUSHES, 1024);")]
pub const MAX_KEPT_PUSHES: usize = 1024;

/// All that differs between the blocking host and tokio. The blocking host's futures block, and are ready when first polled.
///
/// `read` and `write` must be cancel safe, and report a timeout as [`io::ErrorKind::TimedOut`] or `WouldBlock`.
pub(crate) trait Socket: Debug + Sized {
    /// Whether the host's client lets its user take RESP3 pushes. If not, they are dropped.
    const KEEPS_PUSHES: bool;

    /// Connects, with the timeout of `options` for writes.
    async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self>;
    fn unix(path: &Path, options: &Options) -> KevyResult<Self>;
    fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()>;
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize>;
    async fn sleep(pause: Duration);
}

/// A public client around one link. A cluster client keeps these, because it lends them to its user.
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

    /// Whether the same command may be sent again: the fault is the connection's, and a write cannot have arrived.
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
    /// What the socket's read timeout is now.
    read_timeout: Option<Duration>,
    closed: bool,
    pushes: VecDeque<Vec<Reply>>,
}

impl<S: Socket> Link<S> {
    pub(crate) async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
        let stream = S::tcp(host, port, options).await?;
        Self::open(stream, Conversation::new(), options).await
    }

    /// Takes over a fresh socket, and says `HELLO 3` on it if the options want RESP3.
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
            pushes: VecDeque::new(),
        };
        if options.resp3 {
            link.hello3().await?;
        }
        Ok(link)
    }

    pub(crate) async fn hello3(&mut self) -> KevyResult<()> {
        let hello = Call::read("HELLO").arg("3");
        no_error(self.send(&hello).await?)?;
        Ok(())
    }

    pub(crate) async fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
        Ok(T::from_reply(self.send(call).await?)?)
    }

    pub(crate) async fn send(&mut self, call: &Call) -> KevyResult<Reply> {
        self.exchange(call).await.map_err(|failure| failure.error)
    }

    /// Sends one command and waits for its reply.
    pub(crate) async fn exchange(&mut self, call: &Call) -> Result<Reply, Failure> {
        let ready = call.check().and_then(|()| self.reset(call.wait()));
        ready.map_err(Failure::unsent)?;
        self.queue(call);
        self.flush().await.map_err(Failure::sent)?;
        self.receive().await.map_err(Failure::sent)
    }

    /// Runs a pipeline, window by window.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> KevyResult<Vec<Reply>> {
        self.reset(Wait::Usual)?;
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

    /// Adds a request. [`reset`](Self::reset) comes before the first.
    pub(crate) fn queue(&mut self, call: &Call) {
        self.conversation.request(call.words().iter());
    }

    /// Abandons earlier requests, whose callers timed out or were dropped, and sets the read timeout for the next ones.
    pub(crate) fn reset(&mut self, wait: Wait) -> KevyResult<()> {
        if self.closed {
            return Err(KevyError::Closed);
        }
        self.conversation.abandon();
        let timeout = match wait {
            Wait::Usual => self.timeout,
            Wait::Longer(more) => self.timeout.map(|usual| usual.saturating_add(more)),
            Wait::Forever => None,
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

    /// Transmits what waits for it.
    pub(crate) async fn flush(&mut self) -> KevyResult<()> {
        while !self.conversation.transmit().is_empty() {
            let written = self.stream.write(self.conversation.transmit()).await;
            let count = written.map_err(|error| self.failed(error.into()))?;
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
                Event::Reply(reply) => return Ok(reply),
                Event::Push(items) if S::KEEPS_PUSHES => self.keep(items),
                Event::Push(_) => {}
            }
        }
    }

    /// Waits for whatever comes next.
    pub(crate) async fn event(&mut self) -> KevyResult<Event> {
        loop {
            let polled = self.conversation.poll_event();
            if let Some(event) = polled.map_err(|error| self.failed(error))? {
                return Ok(event);
            }
            let read = self.stream.read(&mut self.chunk).await;
            let count = read.map_err(|error| self.failed(error.into()))?;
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
        error
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }
}
