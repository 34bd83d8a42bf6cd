//! Pub/sub subscriptions and the delivery of messages.
//!
//! Every shard keeps the subscriptions of its own sessions. A process-wide directory counts them by shard, so a publisher knows
//! its reply at once and mails the message only to shards with subscribers. There it is encoded once per protocol version.

use super::Clients;
use super::mail::{Address, Mail};
use super::session::{Session, State};
use crate::base::{ConnectionKind, Env, Slot};
use bytes::{Bytes, BytesMut};
use kevy_engine::glob;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, RespVersion};
use std::collections::{BTreeMap, BTreeSet};

pub(super) mod directory;

/// The estimated memory of a subscription, excluding its name.
const SUBSCRIPTION_BYTES: usize = 448;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A channel (`SUBSCRIBE`).
    Channel,
    /// All channels that match a pattern (`PSUBSCRIBE`).
    Pattern,
    /// A shard channel (`SSUBSCRIBE`), which receives the messages of `SPUBLISH`.
    ShardChannel,
}

/// All kinds of subscription, in the order in which `RESET` and closing cancel them.
const TOPICS: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];

/// A published message. Clones share the bytes.
#[derive(Clone, Debug)]
pub(crate) struct Publication {
    /// Where the message is published.
    pub channel: Bytes,
    /// The payload.
    pub message: Bytes,
    /// Whether the message is from `SPUBLISH`, and so reaches only subscribers of shard channels.
    pub sharded: bool,
    /// Set for a keyspace event under `[cluster] node_local`: subscribers on the ports of other shards do not get it.
    pub(crate) origin: Option<ShardId>,
    /// Whether another cluster member relayed the message to this node.
    pub(crate) is_from_member: bool,
}

impl Publication {
    fn reaches(&self, session: &Session) -> bool {
        self.origin.is_none_or(
            |origin| !matches!(session.peer.door, ConnectionKind::Shard(id) if id != origin),
        )
    }
}

/// Names of one session's subscriptions, per topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscribed {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    shard_channels: BTreeSet<Bytes>,
    memory_bytes: usize,
}

impl Subscribed {
    /// Whether the session has any subscription.
    pub(crate) fn any(&self) -> bool {
        !(self.channels.is_empty() && self.patterns.is_empty() && self.shard_channels.is_empty())
    }

    /// How many subscriptions of one topic it has.
    pub(crate) fn len(&self, topic: Topic) -> usize {
        self.names(topic).len()
    }

    /// The subscription count for a confirmation reply. Channels and patterns are counted together, and shard channels separately.
    pub(crate) fn confirmed(&self, topic: Topic) -> usize {
        match topic {
            Topic::Channel | Topic::Pattern => self.channels.len() + self.patterns.len(),
            Topic::ShardChannel => self.shard_channels.len(),
        }
    }

    /// The subscriptions of one topic, sorted.
    pub(crate) fn names(&self, topic: Topic) -> &BTreeSet<Bytes> {
        match topic {
            Topic::Channel => &self.channels,
            Topic::Pattern => &self.patterns,
            Topic::ShardChannel => &self.shard_channels,
        }
    }

    fn all(&self) -> impl Iterator<Item = (Topic, &Bytes)> {
        let of_topic = |topic| self.names(topic).iter().map(move |name| (topic, name));
        TOPICS.into_iter().flat_map(of_topic)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn names_mut(&mut self, topic: Topic) -> &mut BTreeSet<Bytes> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::ShardChannel => &mut self.shard_channels,
        }
    }
}

type Subscribers = BTreeMap<Bytes, BTreeSet<Slot>>;

/// One shard's subscribers, by channel or pattern. The maps are sorted so that the delivery order is deterministic.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    channels: Subscribers,
    patterns: Subscribers,
    shard_channels: Subscribers,
    /// The receivers of the current message. Empty between uses; kept to reuse the allocation.
    reached: Vec<Slot>,
}

impl Subscriptions {
    /// Whether nobody listens to anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shard_channels.is_empty()
    }

    /// The channels or patterns that have subscribers, sorted.
    pub(crate) fn names(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        self.of(topic).keys()
    }

    /// How many sessions listen to `name`.
    pub(crate) fn subscribers(&self, topic: Topic, name: &[u8]) -> usize {
        self.of(topic).get(name).map_or(0, BTreeSet::len)
    }

    /// How many names have subscribers.
    pub(crate) fn count(&self, topic: Topic) -> usize {
        self.of(topic).len()
    }

    fn of(&self, topic: Topic) -> &Subscribers {
        match topic {
            Topic::Channel => &self.channels,
            Topic::Pattern => &self.patterns,
            Topic::ShardChannel => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, topic: Topic) -> &mut Subscribers {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::ShardChannel => &mut self.shard_channels,
        }
    }

    /// Calls `take` with the message and the subscribers of its channel, and then once for each matching pattern.
    fn for_each_match(
        &self,
        publication: &Publication,
        mut take: impl FnMut(&mut Frame<'_>, &BTreeSet<Slot>),
    ) {
        let Publication {
            channel,
            message,
            sharded,
            ..
        } = publication;
        let (topic, kind): (_, &[u8]) = if *sharded {
            (Topic::ShardChannel, b"smessage")
        } else {
            (Topic::Channel, b"message")
        };
        if let Some(subscribers) = self.of(topic).get(channel) {
            take(&mut Frame::new(&[kind, channel, message]), subscribers);
        }
        for (pattern, subscribers) in self.patterns.iter().take_while(|_| !sharded) {
            if glob::matches(pattern, channel) {
                take(
                    &mut Frame::new(&[b"pmessage", pattern, channel, message]),
                    subscribers,
                );
            }
        }
    }

    /// Appends the message to `out` once for each of the session's matching subscriptions.
    pub(crate) fn encode_for(
        &self,
        session: &Session,
        publication: &Publication,
        out: &mut BytesMut,
    ) {
        self.for_each_match(publication, |frame, subscribers| {
            if subscribers.contains(&session.slot) && publication.reaches(session) {
                out.extend_from_slice(frame.encoded(session.client.version));
            }
        });
    }

    /// Registers the subscriptions of a session that has moved here from another shard.
    pub(super) fn add_session(&mut self, session: &Session) {
        for (topic, name) in session.subscribed.all() {
            self.add_subscriber(session.slot, topic, name.clone());
        }
    }

    /// Unregisters the subscriptions of a session that moves to another shard.
    pub(super) fn remove_session(&mut self, session: &Session) {
        for (topic, name) in session.subscribed.all() {
            self.remove_subscriber(session.slot, topic, name);
        }
    }

    fn add_subscriber(&mut self, slot: Slot, topic: Topic, name: Bytes) {
        self.of_mut(topic).entry(name).or_default().insert(slot);
    }

    fn remove_subscriber(&mut self, slot: Slot, topic: Topic, name: &[u8]) {
        let topics = self.of_mut(topic);
        if let Some(subscribers) = topics.get_mut(name) {
            subscribers.remove(&slot);
            if subscribers.is_empty() {
                topics.remove(name);
            }
        }
    }
}

impl Clients {
    /// The subscriptions of this shard's sessions.
    pub(crate) fn own_subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    /// Subscribes `session` to `name`. Does nothing if it is subscribed already.
    pub(crate) fn subscribe(
        &mut self,
        env: &Env,
        session: &mut Session,
        topic: Topic,
        name: &[u8],
    ) {
        if session.subscribed.names(topic).contains(name) {
            return;
        }
        let name = self.shared.directory.add(topic, name, env.id());
        self.subscriptions
            .add_subscriber(session.slot, topic, name.clone());
        session.subscribed.memory_bytes += SUBSCRIPTION_BYTES + name.len();
        session.subscribed.names_mut(topic).insert(name);
    }

    /// Ends the subscription of `session` to `name`, if there is one.
    pub(crate) fn unsubscribe(
        &mut self,
        env: &Env,
        session: &mut Session,
        topic: Topic,
        name: &[u8],
    ) {
        if session.subscribed.names_mut(topic).remove(name) {
            session.subscribed.memory_bytes -= SUBSCRIPTION_BYTES + name.len();
            self.subscriptions
                .remove_subscriber(session.slot, topic, name);
            self.shared.directory.remove(topic, name, env.id());
        }
    }

    /// Ends all subscriptions of `session`.
    pub(crate) fn unsubscribe_all(&mut self, env: &Env, session: &mut Session) {
        for topic in TOPICS {
            while let Some(name) = session.subscribed.names(topic).first().cloned() {
                self.unsubscribe(env, session, topic, &name);
            }
        }
    }

    /// Sends a published message to the shards that have subscribers for it. Returns the number of receivers, which `PUBLISH` replies
    /// with.
    #[inline]
    pub(crate) fn publish(&mut self, channel: &[u8], message: &[u8], sharded: bool) -> usize {
        if self.shared.directory.is_empty() {
            return 0;
        }
        self.publish_from(None, channel, message, sharded)
    }

    pub(super) fn publish_from(
        &mut self,
        origin: Option<ShardId>,
        channel: &[u8],
        message: &[u8],
        sharded: bool,
    ) -> usize {
        let (count, shards) = self
            .shared
            .directory
            .receivers(self.shard, channel, sharded);
        if count > 0 {
            let (channel, message) = (
                Bytes::copy_from_slice(channel),
                Bytes::copy_from_slice(message),
            );
            let publication = Publication {
                channel,
                message,
                sharded,
                origin,
                is_from_member: false,
            };
            let mail = Mail::Publication(publication, None);
            self.mail(Address::Subscribers(shards), mail);
        }
        count
    }

    /// Delivers a message to this shard's subscribers. Sessions that are closing are skipped.
    pub(super) fn deliver(
        &mut self,
        env: &mut Env,
        publication: &Publication,
        except: Option<Slot>,
    ) {
        let mut reached = std::mem::take(&mut self.subscriptions.reached);
        self.subscriptions
            .for_each_match(publication, |frame, subscribers| {
                for &slot in subscribers {
                    if let Some(Some(session)) = self.sessions.get_mut(slot.index())
                        && session.state != State::Draining
                        && Some(slot) != except
                        && publication.reaches(session)
                    {
                        session
                            .replies
                            .push_out_of_band(frame.encoded(session.client.version));
                        reached.push(slot);
                    }
                }
            });
        reached
            .drain(..)
            .for_each(|slot| self.note_delivery(env, slot));
        self.subscriptions.reached = reached;
    }
}

/// A message, and its encoded forms: each is made when the first subscriber needs it.
struct Frame<'a> {
    elements: &'a [&'a [u8]],
    resp2: BytesMut,
    resp3: BytesMut,
}

impl<'a> Frame<'a> {
    fn new(elements: &'a [&'a [u8]]) -> Self {
        Self {
            elements,
            resp2: BytesMut::new(),
            resp3: BytesMut::new(),
        }
    }

    fn encoded(&mut self, version: RespVersion) -> &[u8] {
        let bytes = match version {
            RespVersion::V2 => &mut self.resp2,
            RespVersion::V3 => &mut self.resp3,
        };
        if bytes.is_empty() {
            let mut encoder = Encoder::new(bytes, version);
            encoder.push(self.elements.len());
            self.elements
                .iter()
                .for_each(|element| encoder.bulk(element));
        }
        bytes
    }
}
