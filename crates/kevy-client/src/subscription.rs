//! The state machine of a pub/sub connection. It turns replies into events, without I/O.
//!
//! Acknowledgements of `SUBSCRIBE` and related commands arrive interleaved with messages. The state machine counts the
//! outstanding ones, so that the client can wait for them. It queues both messages and acknowledgements in arrival order.

use std::collections::{BTreeSet, VecDeque};

use kevy_proto::resp::Reply;

use crate::FromReply;
use crate::examples::run_example;
use crate::protocol::Event;
use crate::{Call, KevyError, KevyResult};
use kevy_proto::resp::values::exactly;

/// The maximum number of events that can queue up, unread, while the client waits for acknowledgements. Exceeding it is an error.
#[doc = run_example!("assert_eq!(MAX_QUEUED_EVENTS, 65_536);")]
pub const MAX_QUEUED_EVENTS: usize = 65_536;

/// A published message, or the acknowledgement of a subscription change.
///
/// ```
/// use kevy_client::PubsubEvent;
///
/// let (channel, payload) = (b"news".to_vec(), b"hello".to_vec());
/// assert!(PubsubEvent::Message { channel, payload }.is_message());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PubsubEvent {
    /// Acknowledges `SUBSCRIBE` for one channel.
    Subscribe {
        /// The channel.
        channel: Vec<u8>,
        /// The number of channels and patterns that the connection is now subscribed to.
        count: usize,
    },
    /// Acknowledges `PSUBSCRIBE` for one pattern.
    Psubscribe {
        /// The pattern.
        pattern: Vec<u8>,
        /// The number of channels and patterns that the connection is now subscribed to.
        count: usize,
    },
    /// Acknowledges `UNSUBSCRIBE` for one channel.
    Unsubscribe {
        /// The channel, or `None` if `UNSUBSCRIBE` had no arguments and no channel was subscribed.
        channel: Option<Vec<u8>>,
        /// The number of channels and patterns that the connection is now subscribed to.
        count: usize,
    },
    /// Acknowledges `PUNSUBSCRIBE` for one pattern.
    Punsubscribe {
        /// The pattern, or `None` if `PUNSUBSCRIBE` had no arguments and no pattern was subscribed.
        pattern: Option<Vec<u8>>,
        /// The number of channels and patterns that the connection is now subscribed to.
        count: usize,
    },
    /// A message on a subscribed channel.
    Message {
        /// The channel.
        channel: Vec<u8>,
        /// What was published.
        payload: Vec<u8>,
    },
    /// A message on a channel that matches a subscribed pattern.
    Pmessage {
        /// The pattern.
        pattern: Vec<u8>,
        /// The channel.
        channel: Vec<u8>,
        /// What was published.
        payload: Vec<u8>,
    },
}

impl PubsubEvent {
    /// Whether the event is a published message rather than an acknowledgement.
    #[doc = run_example!("let end = PubsubEvent::Unsubscribe { channel: None, count: 0 };
assert!(!end.is_message());")]
    pub fn is_message(&self) -> bool {
        matches!(self, Self::Message { .. } | Self::Pmessage { .. })
    }

    /// Parses the elements of an array or a push. Returns `None` if they are not a pub/sub event.
    fn read(items: &[Reply]) -> KevyResult<Option<Self>> {
        let kind = items.first().and_then(Reply::as_bytes);
        let rest = || Reply::Array(items[1..].to_vec());
        let event = match kind.map(|kind| &kind[..]) {
            Some(b"subscribe") => {
                let (channel, count) = acknowledged(rest())?;
                let channel = channel.unwrap_or_default();
                Self::Subscribe { channel, count }
            }
            Some(b"psubscribe") => {
                let (pattern, count) = acknowledged(rest())?;
                let pattern = pattern.unwrap_or_default();
                Self::Psubscribe { pattern, count }
            }
            Some(b"unsubscribe") => {
                let (channel, count) = acknowledged(rest())?;
                Self::Unsubscribe { channel, count }
            }
            Some(b"punsubscribe") => {
                let (pattern, count) = acknowledged(rest())?;
                Self::Punsubscribe { pattern, count }
            }
            Some(b"message") => {
                let [channel, payload] = exactly(rest())?;
                Self::Message {
                    channel: Vec::from_reply(channel)?,
                    payload: Vec::from_reply(payload)?,
                }
            }
            Some(b"pmessage") => {
                let [pattern, channel, payload] = exactly(rest())?;
                Self::Pmessage {
                    pattern: Vec::from_reply(pattern)?,
                    channel: Vec::from_reply(channel)?,
                    payload: Vec::from_reply(payload)?,
                }
            }
            Some(_) | None => return Ok(None),
        };
        Ok(Some(event))
    }
}

fn acknowledged(rest: Reply) -> KevyResult<(Option<Vec<u8>>, usize)> {
    let [name, count] = exactly(rest)?;
    Ok((Option::from_reply(name)?, usize::from_reply(count)?))
}

/// The state machine of a pub/sub connection.
///
/// ```
/// use kevy_client::protocol::Event;
/// use kevy_client::{PubsubEvent, Reply, Subscription};
///
/// let mut subscription = Subscription::new();
/// let call = subscription.subscribe(&[b"news"]);
/// assert_eq!(call.words().get(0), Some(&b"SUBSCRIBE"[..]));
/// assert!(!subscription.is_acknowledged());
///
/// let word = |word: &'static str| Reply::Bulk(word.into());
/// let reply = Reply::Array(vec![word("subscribe"), word("news"), Reply::Integer(1)]);
/// subscription.handle(Event::Reply(reply))?;
/// assert!(subscription.is_acknowledged());
/// let event = PubsubEvent::Subscribe { channel: b"news".to_vec(), count: 1 };
/// assert_eq!(subscription.poll_event(), Some(event));
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug, Default)]
pub struct Subscription {
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    events: VecDeque<PubsubEvent>,
    /// The number of outstanding acknowledgements.
    due: usize,
    /// The latest reply that is neither message nor acknowledgement.
    reply: Option<Reply>,
}

impl Subscription {
    /// Creates the state for a connection without subscriptions.
    #[doc = run_example!("assert!(Subscription::new().is_acknowledged());")]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a `SUBSCRIBE` command, and expects an acknowledgement for each channel.
    #[doc = run_example!("let mut subscription = Subscription::new();
let call = subscription.subscribe(&[b\"news\"]);
assert_eq!(call.words().at(1), b\"news\");")]
    pub fn subscribe(&mut self, channels: &[&[u8]]) -> Call {
        self.due += channels.len();
        Call::write("SUBSCRIBE").args(channels)
    }

    /// Builds a `PSUBSCRIBE` command, and expects an acknowledgement for each pattern.
    #[doc = run_example!("let mut subscription = Subscription::new();
let call = subscription.psubscribe(&[b\"news:*\"]);
assert_eq!(call.words().at(0), b\"PSUBSCRIBE\");")]
    pub fn psubscribe(&mut self, patterns: &[&[u8]]) -> Call {
        self.due += patterns.len();
        Call::write("PSUBSCRIBE").args(patterns)
    }

    /// Builds an `UNSUBSCRIBE` command, and expects its acknowledgements. An empty list means all channels.
    #[doc = run_example!("let mut subscription = Subscription::new();
let call = subscription.unsubscribe(&[]);
assert_eq!(call.words().len(), 1);")]
    pub fn unsubscribe(&mut self, channels: &[&[u8]]) -> Call {
        self.due += due(channels, &self.channels);
        Call::write("UNSUBSCRIBE").args(channels)
    }

    /// Builds a `PUNSUBSCRIBE` command, and expects its acknowledgements. An empty list means all patterns.
    #[doc = run_example!("let mut subscription = Subscription::new();
let call = subscription.punsubscribe(&[]);
assert_eq!(call.words().at(0), b\"PUNSUBSCRIBE\");")]
    pub fn punsubscribe(&mut self, patterns: &[&[u8]]) -> Call {
        self.due += due(patterns, &self.patterns);
        Call::write("PUNSUBSCRIBE").args(patterns)
    }

    /// Handles a reply or a push from the server.
    ///
    /// # Errors
    ///
    /// When the server sends an error or a malformed pub/sub event, or [`MAX_QUEUED_EVENTS`] events are already queued.
    #[doc = run_example!("let mut subscription = Subscription::new();
let word = |word: &'static str| Reply::Bulk(word.into());
let message = vec![word(\"message\"), word(\"news\"), word(\"hello\")];
subscription.handle(Event::Push(message))?;
assert!(subscription.poll_event().is_some_and(|event| event.is_message()));")]
    pub fn handle(&mut self, event: Event) -> KevyResult<()> {
        let pushed = matches!(event, Event::Push(_));
        let (Event::Push(items) | Event::Reply(Reply::Array(items))) = event else {
            return self.handle_reply(event);
        };
        match PubsubEvent::read(&items)? {
            Some(event) => self.queue(event),
            // Pushes of other kinds are ignored.
            None if pushed => Ok(()),
            None => self.handle_reply(Event::Reply(Reply::Array(items))),
        }
    }

    fn handle_reply(&mut self, event: Event) -> KevyResult<()> {
        let Event::Reply(reply) = event else {
            return Ok(());
        };
        if let Reply::Error(text) = &reply {
            self.due = 0;
            return Err(KevyError::from_error_reply(text));
        }
        self.reply = Some(reply);
        Ok(())
    }

    fn queue(&mut self, event: PubsubEvent) -> KevyResult<()> {
        match &event {
            PubsubEvent::Subscribe { channel, .. } => {
                self.channels.insert(channel.clone());
            }
            PubsubEvent::Psubscribe { pattern, .. } => {
                self.patterns.insert(pattern.clone());
            }
            PubsubEvent::Unsubscribe { channel, .. } => {
                channel
                    .as_ref()
                    .map(|channel| self.channels.remove(channel));
            }
            PubsubEvent::Punsubscribe { pattern, .. } => {
                pattern
                    .as_ref()
                    .map(|pattern| self.patterns.remove(pattern));
            }
            PubsubEvent::Message { .. } | PubsubEvent::Pmessage { .. } => {}
        }
        if !event.is_message() {
            self.due = self.due.saturating_sub(1);
        }
        if self.events.len() == MAX_QUEUED_EVENTS {
            return Err(KevyError::Protocol(format!(
                "more than {MAX_QUEUED_EVENTS} events are queued; call recv before changing subscriptions"
            )));
        }
        self.events.push_back(event);
        Ok(())
    }

    /// Whether every acknowledgement has come.
    #[doc = run_example!("let mut subscription = Subscription::new();
subscription.subscribe(&[b\"news\"]);
assert!(!subscription.is_acknowledged());")]
    pub fn is_acknowledged(&self) -> bool {
        self.due == 0
    }

    /// Removes and returns the oldest queued event.
    #[doc = run_example!("assert_eq!(Subscription::new().poll_event(), None);")]
    pub fn poll_event(&mut self) -> Option<PubsubEvent> {
        self.events.pop_front()
    }

    /// The latest reply that is neither message nor acknowledgement.
    pub(crate) fn take_reply(&mut self) -> Option<Reply> {
        self.reply.take()
    }
}

/// The number of confirmations for unsubscribing from `named`: one per name, or without names one per subscription, and
/// at least one.
fn due(named: &[&[u8]], held: &BTreeSet<Vec<u8>>) -> usize {
    if named.is_empty() {
        held.len().max(1)
    } else {
        named.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &'static str) -> Reply {
        Reply::Bulk(text.into())
    }

    fn acknowledgement(kind: &'static str, name: &'static str, count: i64) -> Vec<Reply> {
        vec![bulk(kind), bulk(name), Reply::Integer(count)]
    }

    fn message(payload: &'static str) -> Vec<Reply> {
        vec![bulk("message"), bulk("a"), bulk(payload)]
    }

    #[test]
    fn messages_before_the_last_acknowledgement_are_queued_in_resp2_and_resp3() {
        for version in [Event::Push as fn(_) -> _, |items| {
            Event::Reply(Reply::Array(items))
        }] {
            let mut subscription = Subscription::new();
            let call = subscription.subscribe(&[b"a", b"b"]);
            assert_eq!(call.words().at(2), b"b");
            for items in [acknowledgement("subscribe", "a", 1), message("early")] {
                subscription.handle(version(items)).unwrap();
                assert!(!subscription.is_acknowledged());
            }
            let last = acknowledgement("subscribe", "b", 2);
            subscription.handle(version(last)).unwrap();
            assert!(subscription.is_acknowledged());
            let events: Vec<_> = std::iter::from_fn(|| subscription.poll_event()).collect();
            assert_eq!(events.len(), 3);
            assert!(events[1].is_message());
        }
    }

    #[test]
    fn a_subscribe_confirmation_is_counted_even_if_the_event_queue_is_full() {
        let mut subscription = Subscription::new();
        subscription.subscribe(&[b"b"]);
        for _ in 0..MAX_QUEUED_EVENTS {
            subscription.handle(Event::Push(message("m"))).unwrap();
        }
        assert!(
            subscription
                .handle(Event::Push(acknowledgement("subscribe", "b", 2)))
                .is_err()
        );
        assert!(subscription.is_acknowledged());
    }

    #[test]
    fn unsubscribing_from_all_channels_waits_for_each_confirmation() {
        let mut subscription = Subscription::new();
        subscription.subscribe(&[b"a", b"b"]);
        for name in ["a", "b"] {
            let items = acknowledgement("subscribe", name, 1);
            subscription.handle(Event::Push(items)).unwrap();
        }
        subscription.unsubscribe(&[]);
        for name in ["a", "b"] {
            assert!(!subscription.is_acknowledged());
            let items = acknowledgement("unsubscribe", name, 0);
            subscription.handle(Event::Push(items)).unwrap();
        }
        assert!(subscription.is_acknowledged());
        subscription.unsubscribe(&[]);
        let none = vec![bulk("unsubscribe"), Reply::Null, Reply::Integer(0)];
        subscription.handle(Event::Push(none)).unwrap();
        assert!(subscription.is_acknowledged());
    }

    #[test]
    fn a_subscriber_reports_a_refused_subscribe_and_a_malformed_message_as_errors() {
        let mut subscription = Subscription::new();
        subscription.subscribe(&[b"a"]);
        let refusal = Event::Reply(Reply::Error("ERR no".into()));
        assert!(subscription.handle(refusal).is_err());
        assert!(subscription.is_acknowledged());
        let short = Event::Push(vec![bulk("message"), bulk("a")]);
        assert!(subscription.handle(short).is_err());
        let other = Event::Push(vec![bulk("invalidate"), Reply::Null]);
        assert!(subscription.handle(other).is_ok());
        assert_eq!(subscription.poll_event(), None);
    }

    #[test]
    fn the_queue_of_unread_pubsub_events_is_bounded() {
        let mut subscription = Subscription::new();
        for _ in 0..MAX_QUEUED_EVENTS {
            subscription.handle(Event::Push(message("m"))).unwrap();
        }
        assert!(subscription.handle(Event::Push(message("m"))).is_err());
    }
}
