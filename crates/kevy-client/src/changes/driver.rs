//! The loop of `CHANGES` calls, which the blocking and the tokio reader share.

use std::time::{Duration, Instant};

use kevy_proto::changes::{Failure, Remedy, Rotation};

use crate::link::{Link, Socket};
use crate::{Call, ChangeBatch, ChangeOptions, FromReply, KevyError, KevyResult, Reply};

/// How long one call waits for changes.
const BLOCK: Duration = Duration::from_secs(1);
/// The pause after all members have failed.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Driver<S> {
    members: Vec<(String, u16)>,
    options: ChangeOptions,
    rotation: Rotation,
    link: Option<Link<S>>,
    cursor: String,
    /// The reply that `connect` has got, until it is taken.
    first: Option<ChangeBatch>,
}

impl<S: Socket> Driver<S> {
    /// Makes the first call at once, so that `$` means the time of this call.
    pub(crate) async fn connect(
        members: &[(&str, u16)],
        cursor: &str,
        options: &ChangeOptions,
    ) -> KevyResult<Self> {
        if members.is_empty() {
            return Err(KevyError::InvalidInput("name at least one member".into()));
        }
        let mut driver = Self {
            members: members
                .iter()
                .map(|(host, port)| ((*host).into(), *port))
                .collect(),
            options: options.clone(),
            rotation: Rotation::default(),
            link: None,
            cursor: cursor.into(),
            first: None,
        };
        driver.first = driver.poll(Duration::from_millis(1), true).await?;
        Ok(driver)
    }

    pub(crate) async fn next_batch(&mut self) -> KevyResult<ChangeBatch> {
        let mut batch = self.first.take();
        loop {
            match batch {
                Some(batch) => return Ok(batch),
                None => batch = self.poll(BLOCK, false).await?,
            }
        }
    }

    /// Gets one reply from any member. Returns it unless it has nothing new. The first call fails at once if no member is there.
    async fn poll(&mut self, block: Duration, is_first: bool) -> KevyResult<Option<ChangeBatch>> {
        let (since, mut has_reached) = (Instant::now(), !is_first);
        loop {
            let (remedy, error) = match self.call(block).await {
                Ok(Reply::Error(text)) => {
                    has_reached = true;
                    let remedy = self
                        .rotation
                        .fail(Failure::Reply(&text), self.members.len());
                    (remedy, KevyError::from_error_reply(&text))
                }
                Ok(reply) => {
                    self.rotation.succeed();
                    let batch = ChangeBatch::from_reply(reply)?;
                    let is_new = batch.cursor != self.cursor || !batch.events.is_empty();
                    self.cursor.clone_from(&batch.cursor);
                    return Ok(is_new.then_some(batch));
                }
                Err(error) => (
                    self.rotation.fail(Failure::Connection, self.members.len()),
                    error,
                ),
            };
            self.link = None;
            match remedy {
                Remedy::AskNext => {}
                Remedy::Pause if has_reached && since.elapsed() < self.options.retry_for => {
                    S::sleep(PAUSE).await;
                }
                Remedy::Pause => return Err(error),
                Remedy::GiveUp(text) => return Err(KevyError::from_error_reply(&text)),
            }
        }
    }

    async fn call(&mut self, block: Duration) -> KevyResult<Reply> {
        let (host, port) = &self.members[self.rotation.current(self.members.len())];
        let link = match &mut self.link {
            Some(link) => link,
            None => self
                .link
                .insert(Link::tcp(host, *port, &self.options.connection).await?),
        };
        let mut call = Call::read("CHANGES")
            .arg(&self.cursor)
            .arg("BLOCK")
            .milliseconds(block);
        for prefix in &self.options.prefixes {
            call = call.arg("PREFIX").arg(prefix);
        }
        if self.options.wants_values {
            call = call.arg("VALUES");
        }
        link.send(&call.waiting_longer(BLOCK)).await
    }
}
