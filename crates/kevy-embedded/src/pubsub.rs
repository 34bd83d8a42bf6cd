//! Publishing and subscribing inside of the process.

use crate::core::lock;
use kevy_engine::glob::matches;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// The maximum number of messages queued for one subscriber. Further messages are dropped, and counted in [`Subscription::missed`].
///
/// ```
/// use kevy_embedded::{Config, MAX_QUEUED_MESSAGES, Store};
///
/// let store = Store::open(Config::default())?;
/// let slow = store.subscribe(&[b"c"]);
/// for _ in 0..MAX_QUEUED_MESSAGES + 7 {
///     store.publish(b"c", b"m");
/// }
/// assert_eq!(slow.missed(), 7);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
pub const MAX_QUEUED_MESSAGES: usize = 65_536;

/// A published message.
///
/// ```
/// use kevy_embedded::{Config, Message, Store};
///
/// let store = Store::open(Config::default())?;
/// let subscription = store.subscribe(&[b"c"]);
/// store.publish(b"c", b"m");
/// let Message { channel, payload, pattern } = subscription.recv().expect("published");
/// assert_eq!((channel, payload, pattern), (b"c".to_vec(), b"m".to_vec(), None));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The channel it was published to.
    pub channel: Vec<u8>,
    /// What was published.
    pub payload: Vec<u8>,
    /// The pattern that matched the channel, for a pattern subscription.
    pub pattern: Option<Vec<u8>>,
}

/// The subscriptions of a store.
#[derive(Debug, Default)]
pub(crate) struct PubSub {
    listeners: Mutex<Vec<Listener>>,
    is_closed: AtomicBool,
}

#[derive(Debug)]
struct Listener {
    wanted: Vec<Vec<u8>>,
    by_pattern: bool,
    queue: Weak<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<State>,
    news: Condvar,
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<Message>,
    missed: u64,
    is_closed: bool,
}

/// The receiver of a subscription's messages. Dropping it unsubscribes.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// let news = store.psubscribe(&[b"news.*"]);
/// assert_eq!(store.publish(b"news.rust", b"1.95"), 1);
/// let message = news.recv().expect("it was published");
/// assert_eq!(message.channel, b"news.rust");
/// assert_eq!(message.payload, b"1.95");
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Debug)]
pub struct Subscription {
    queue: Arc<Queue>,
}

impl PubSub {
    pub(crate) fn subscribe(&self, wanted: &[&[u8]], by_pattern: bool) -> Subscription {
        let queue = Arc::new(Queue::default());
        let mut listeners = lock(&self.listeners);
        lock(&queue.state).is_closed = self.is_closed.load(SeqCst);
        // Dropped subscriptions are removed before the list grows, even if nothing is ever published.
        if listeners.len() == listeners.capacity() {
            listeners.retain(|listener| listener.queue.strong_count() > 0);
        }
        listeners.push(Listener {
            wanted: wanted.iter().map(|name| name.to_vec()).collect(),
            by_pattern,
            queue: Arc::downgrade(&queue),
        });
        Subscription { queue }
    }

    /// Delivers a message once for each matching channel or pattern subscription. Returns the number of deliveries.
    pub(crate) fn publish(&self, channel: &[u8], payload: &[u8]) -> usize {
        let mut count = 0;
        lock(&self.listeners).retain(|listener| {
            let Some(queue) = listener.queue.upgrade() else {
                return false;
            };
            for wanted in &listener.wanted {
                let fits = if listener.by_pattern {
                    matches(wanted, channel)
                } else {
                    wanted == channel
                };
                if fits {
                    count += 1;
                    queue.push(Message {
                        channel: channel.to_vec(),
                        payload: payload.to_vec(),
                        pattern: listener.by_pattern.then(|| wanted.clone()),
                    });
                }
            }
            true
        });
        count
    }

    /// Ends all subscriptions.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        for listener in lock(&self.listeners).drain(..) {
            if let Some(queue) = listener.queue.upgrade() {
                lock(&queue.state).is_closed = true;
                queue.news.notify_all();
            }
        }
    }
}

impl Queue {
    fn push(&self, message: Message) {
        let mut state = lock(&self.state);
        if state.messages.len() == MAX_QUEUED_MESSAGES {
            state.missed += 1;
        } else {
            state.messages.push_back(message);
        }
        self.news.notify_one();
    }
}

impl Subscription {
    /// Waits for the next message. Returns `None` once the store is closed and all queued messages have been received.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.subscribe(&[b"c"]);
    /// store.publish(b"c", b"last");
    /// store.shutdown()?;
    /// assert_eq!(subscription.recv().expect("it came before").payload, b"last");
    /// assert_eq!(subscription.recv(), None, "nothing more will come");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn recv(&self) -> Option<Message> {
        self.next_before(None)
    }

    /// As [`Subscription::recv`], waiting for at most `timeout`.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.subscribe(&[b"c"]);
    /// assert_eq!(subscription.recv_timeout(std::time::Duration::from_millis(1)), None);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn recv_timeout(&self, timeout: Duration) -> Option<Message> {
        self.next_before(Instant::now().checked_add(timeout))
    }

    /// Returns the next queued message, if any, without waiting.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.subscribe(&[b"c"]);
    /// assert_eq!(subscription.try_recv(), None);
    /// store.publish(b"c", b"m");
    /// assert!(subscription.try_recv().is_some());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn try_recv(&self) -> Option<Message> {
        lock(&self.queue.state).messages.pop_front()
    }

    /// Returns how many messages were dropped because [`MAX_QUEUED_MESSAGES`] were already queued.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.subscribe(&[b"c"]);
    /// store.publish(b"c", b"m");
    /// assert_eq!(subscription.missed(), 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn missed(&self) -> u64 {
        lock(&self.queue.state).missed
    }

    fn next_before(&self, deadline: Option<Instant>) -> Option<Message> {
        let mut state = lock(&self.queue.state);
        loop {
            if let Some(message) = state.messages.pop_front() {
                return Some(message);
            }
            if state.is_closed {
                return None;
            }
            let news = &self.queue.news;
            state = match deadline {
                None => news.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if left.is_zero() {
                        return None;
                    }
                    let waited = news.wait_timeout(state, left);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
    }
}
