//! Feeds a [`Subscription`] from a connection. The blocking and tokio subscribers share this code.

use std::time::Duration;

use crate::call::Wait;
use crate::link::{Link, Socket};
use crate::protocol::Conversation;
use crate::url::{Place, parse};
use crate::{Call, KevyResult, Options, PubsubEvent, Subscription};

#[derive(Debug)]
pub(crate) struct Driver<S> {
    link: Link<S>,
    pub(crate) subscription: Subscription,
    /// The timeout for receiving a message. Waiting for an acknowledgement uses the link's own timeout.
    pub(super) read_timeout: Option<Duration>,
}

impl<S: Socket> Driver<S> {
    pub(crate) async fn connect(url: &str, options: &Options) -> KevyResult<Self> {
        match parse(url)?.place {
            Place::Tcp { host, port } => Self::tcp(&host, port, options).await,
            Place::Unix(path) => Self::open(S::unix(&path, options)?, options).await,
        }
    }

    pub(crate) async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
        Self::open(S::tcp(host, port, options).await?, options).await
    }

    async fn open(stream: S, options: &Options) -> KevyResult<Self> {
        Ok(Self {
            link: Link::open(stream, Conversation::listening(), options).await?,
            subscription: Subscription::new(),
            read_timeout: None,
        })
    }

    /// Sends a subscribe or unsubscribe command, and waits for all its acknowledgements.
    pub(crate) async fn acknowledged(&mut self, call: &Call) -> KevyResult<()> {
        self.transmit(call).await?;
        while !self.subscription.is_acknowledged() {
            self.take().await?;
        }
        Ok(())
    }

    pub(super) async fn hello3(&mut self) -> KevyResult<()> {
        self.transmit(&Call::read("HELLO").arg("3")).await?;
        while self.subscription.take_reply().is_none() {
            self.take().await?;
        }
        Ok(())
    }

    pub(crate) async fn recv(&mut self) -> KevyResult<PubsubEvent> {
        loop {
            if let Some(event) = self.subscription.poll_event() {
                return Ok(event);
            }
            self.link.set_read_timeout(self.read_timeout)?;
            self.take().await?;
        }
    }

    pub(crate) async fn recv_message(&mut self) -> KevyResult<PubsubEvent> {
        loop {
            let event = self.recv().await?;
            if event.is_message() {
                return Ok(event);
            }
        }
    }

    async fn transmit(&mut self, call: &Call) -> KevyResult<()> {
        self.link.reset(Wait::Usual)?;
        self.link.queue(call);
        self.link.flush().await
    }

    async fn take(&mut self) -> KevyResult<()> {
        let event = self.link.event().await?;
        self.subscription.handle(event)
    }
}
