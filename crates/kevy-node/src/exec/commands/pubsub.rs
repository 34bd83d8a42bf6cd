//! The pub/sub commands. Confirmations, counts and the commands allowed to a subscriber match Redis exactly.
//!
//! Unlike in Redis, `SSUBSCRIBE`, `SUNSUBSCRIBE` and `SPUBLISH` are never redirected: their channels reach the whole
//! process from any port.

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, help};
use crate::clients::{ReplyMode, Session, Topic};
use crate::shard::Shard;
use bytes::{Bytes, BytesMut};
use kevy_engine::glob;
use kevy_proto::command::{ALL_KEYS, Flags, Kind, ONE_KEY};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const FLAGS: Flags = ALWAYS.with(Flags::PUBSUB);

const SUBSCRIBING: NodeCommand = NodeCommand {
    arity: -2,
    flags: FLAGS.with(Flags::NOSCRIPT),
    group: "pubsub",
    since: "2.0.0",
    complexity: "O(N log M), N the names given, M the names known",
    ..ROW
};

const UNSUBSCRIBING: NodeCommand = NodeCommand {
    arity: -1,
    ..SUBSCRIBING
};

const PUBLISHING: NodeCommand = NodeCommand {
    arity: 3,
    flags: FLAGS.with(Flags::FAST).with(Flags::MAY_REPLICATE),
    complexity: "O(N+M), N the subscribers of the channel, M the patterns",
    ..SUBSCRIBING
};

const ASKING: NodeCommand = NodeCommand {
    flags: FLAGS,
    since: "2.8.0",
    complexity: "O(N)",
    ..SUBSCRIBING
};

/// The command table entries for the pub/sub commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "subscribe",
        summary: "Starts to receive from channels.",
        syntax: "channel+",
        run: |shard, session, args, reply| subscribe(shard, session, args, reply, &CHANNEL),
        ..SUBSCRIBING
    }
    .of(Kind::Subscribe)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "unsubscribe",
        summary: "Leaves some channels, or all.",
        syntax: "[channel]+",
        run: |shard, session, args, reply| unsubscribe(shard, session, args, reply, &CHANNEL),
        ..UNSUBSCRIBING
    }
    .of(Kind::Unsubscribe)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "psubscribe",
        summary: "Starts to receive from channels whose names fit globs.",
        syntax: "~pattern+",
        run: |shard, session, args, reply| subscribe(shard, session, args, reply, &PATTERN),
        ..SUBSCRIBING
    }
    .of(Kind::Subscribe)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "punsubscribe",
        summary: "Leaves some globs, or all.",
        syntax: "[~pattern]+",
        run: |shard, session, args, reply| unsubscribe(shard, session, args, reply, &PATTERN),
        ..UNSUBSCRIBING
    }
    .of(Kind::Unsubscribe)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "ssubscribe",
        // Cluster clients route this command by the channel's slot, although any port reaches all subscribers.
        keys: ALL_KEYS,
        since: "7.0.0",
        summary: "As SUBSCRIBE, for shard channels.",
        syntax: "shardchannel+",
        run: |shard, session, args, reply| subscribe(shard, session, args, reply, &SHARD_CHANNEL),
        ..SUBSCRIBING
    }
    .of(Kind::Subscribe)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "sunsubscribe",
        // Cluster clients route this command by the channel's slot, although any port reaches all subscribers.
        keys: ALL_KEYS,
        since: "7.0.0",
        summary: "As UNSUBSCRIBE, for shard channels.",
        syntax: "[shardchannel]+",
        run: |shard, session, args, reply| unsubscribe(shard, session, args, reply, &SHARD_CHANNEL),
        ..UNSUBSCRIBING
    }
    .of(Kind::Unsubscribe)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "publish",
        summary: "Delivers a message to a channel's subscribers.",
        syntax: "channel message",
        run: |shard, session, args, reply| publish(shard, session, args, reply, false),
        ..PUBLISHING
    }
    .of(Kind::Publish),
    NodeCommand {
        name: "spublish",
        // Cluster clients route this command by the channel's slot, although any port reaches all subscribers.
        keys: ONE_KEY,
        since: "7.0.0",
        summary: "As PUBLISH, for a shard channel.",
        syntax: "shardchannel message",
        run: |shard, session, args, reply| publish(shard, session, args, reply, true),
        ..PUBLISHING
    }
    .of(Kind::ShardPublish),
    NodeCommand {
        name: "pubsub",
        flags: Flags::NONE,
        summary: "A container for commands about publish and subscribe.",
        subcommands: &[
            NodeCommand {
                name: "channels",
                summary: "Returns the channels that have subscribers.",
                syntax: "[~pattern]",
                run: |shard, session, args, reply| {
                    channels(shard, session, args, reply, Topic::Channel)
                },
                ..ASKING
            },
            NodeCommand {
                name: "numsub",
                summary: "Returns how many subscribers channels have.",
                syntax: "[channel]+",
                run: |shard, session, args, reply| {
                    count_subscribers(shard, session, args, reply, Topic::Channel)
                },
                ..ASKING
            },
            NodeCommand {
                name: "numpat",
                arity: 2,
                summary: "Returns how many different patterns have subscribers.",
                run: count_patterns,
                ..ASKING
            },
            NodeCommand {
                name: "shardchannels",
                since: "7.0.0",
                summary: "Returns the shard channels that have subscribers.",
                syntax: "[~pattern]",
                run: |shard, session, args, reply| {
                    channels(shard, session, args, reply, Topic::ShardChannel)
                },
                ..ASKING
            },
            NodeCommand {
                name: "shardnumsub",
                since: "7.0.0",
                summary: "Returns how many subscribers shard channels have.",
                syntax: "[shardchannel]+",
                run: |shard, session, args, reply| {
                    count_subscribers(shard, session, args, reply, Topic::ShardChannel)
                },
                ..ASKING
            },
            NodeCommand {
                name: "help",
                arity: 2,
                flags: ALWAYS,
                summary: "Lists the subcommands.",
                run: |_, session, _, reply| help(session, reply, PUBSUB_HELP),
                ..ASKING
            },
        ],
        ..ASKING
    },
];

/// A kind of subscription, with the command names that its confirmations use.
struct Wording {
    topic: Topic,
    subscribe: &'static [u8],
    unsubscribe: &'static [u8],
}

const CHANNEL: Wording = Wording {
    topic: Topic::Channel,
    subscribe: b"subscribe",
    unsubscribe: b"unsubscribe",
};

const PATTERN: Wording = Wording {
    topic: Topic::Pattern,
    subscribe: b"psubscribe",
    unsubscribe: b"punsubscribe",
};

const SHARD_CHANNEL: Wording = Wording {
    topic: Topic::ShardChannel,
    subscribe: b"ssubscribe",
    unsubscribe: b"sunsubscribe",
};

/// `SUBSCRIBE channel [channel ...]` and its variants: a confirmation for each name.
fn subscribe(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
    wording: &Wording,
) -> Answered {
    for name in args.skip(1).iter() {
        shard
            .clients
            .subscribe(&shard.env, session, wording.topic, name);
        confirm(session, reply, wording.subscribe, wording.topic, Some(name));
    }
    Ok(confirmed(session, reply))
}

/// `UNSUBSCRIBE [channel ...]` and its variants. Without names it ends all subscriptions of that kind. At least one
/// confirmation is always sent.
fn unsubscribe(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
    wording: &Wording,
) -> Answered {
    let (topic, word) = (wording.topic, wording.unsubscribe);
    for name in args.skip(1).iter() {
        shard.clients.unsubscribe(&shard.env, session, topic, name);
        confirm(session, reply, word, topic, Some(name));
    }
    if args.len() == 1 {
        let names: Vec<Bytes> = session.subscribed.names(topic).iter().cloned().collect();
        for name in &names {
            shard.clients.unsubscribe(&shard.env, session, topic, name);
            confirm(session, reply, word, topic, Some(name));
        }
        if names.is_empty() {
            confirm(session, reply, word, topic, None);
        }
    }
    Ok(confirmed(session, reply))
}

fn confirm(
    session: &Session,
    reply: &mut BytesMut,
    word: &[u8],
    topic: Topic,
    name: Option<&[u8]>,
) {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.push(3);
    reply.bulk(word);
    reply.bulk_or_null(name);
    reply.length(session.subscribed.confirmed(topic));
}

/// Sends the confirmations even under `CLIENT REPLY OFF` or `SKIP`, since they are push messages rather than replies.
fn confirmed(session: &mut Session, reply: &mut BytesMut) -> Outcome {
    match session.client.reply_mode {
        ReplyMode::On => return Outcome::Replied,
        ReplyMode::Off => {}
        ReplyMode::SkipNext => session.client.reply_mode = ReplyMode::On,
    }
    session.replies.push(reply.split());
    Outcome::Silent
}

/// `PUBLISH` and `SPUBLISH`. Replies with the number of receivers in this process. Subscribers on replicas and other
/// members get the message too, but are not counted.
fn publish(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
    sharded: bool,
) -> Answered {
    let (channel, message) = (args.at(1), args.at(2));
    let count = shard.clients.publish(channel, message, sharded);
    shard.clients.relay(channel, message, sharded, false);
    shard.stores.publish_to_redis(args);
    Encoder::new(reply, session.client.version).length(count);
    Ok(Outcome::Replied)
}

/// `PUBSUB CHANNELS [pattern]`, `PUBSUB SHARDCHANNELS [pattern]`.
fn channels(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
    topic: Topic,
) -> Answered {
    if args.len() > 3 {
        return Err(ErrorReply::quoting(
            "ERR unknown subcommand or wrong number of arguments for '",
            args.at(1),
            "'. Try PUBSUB HELP.",
        ));
    }
    let mut names = subscribed_names(shard, session, topic);
    names.retain(|name| {
        args.get(2)
            .is_none_or(|pattern| glob::matches(pattern, name))
    });
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(Outcome::Replied)
}

fn subscribed_names(shard: &Shard, session: &Session, topic: Topic) -> Vec<Bytes> {
    if shard.is_node_local(session) {
        return shard
            .clients
            .own_subscriptions()
            .names(topic)
            .cloned()
            .collect();
    }
    shard.clients.directory().names(topic)
}

/// `PUBSUB NUMPAT`: a pattern that many listen to counts once, as in Redis.
fn count_patterns(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let count = if shard.is_node_local(session) {
        shard.clients.own_subscriptions().count(Topic::Pattern)
    } else {
        shard.clients.directory().len(Topic::Pattern)
    };
    Encoder::new(reply, session.client.version).length(count);
    Ok(Outcome::Replied)
}

/// `PUBSUB NUMSUB [channel ...]`, `PUBSUB SHARDNUMSUB [channel ...]`.
fn count_subscribers(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
    topic: Topic,
) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(2 * (args.len() - 2));
    for name in args.skip(2).iter() {
        reply.bulk(name);
        reply.length(if shard.is_node_local(session) {
            shard.clients.own_subscriptions().subscribers(topic, name)
        } else {
            shard.clients.directory().subscribers(topic, name)
        });
    }
    Ok(Outcome::Replied)
}

/// The reply of `PING [message]` to a RESP2 session that subscribed to something: it looks like a message.
pub(super) fn pong(session: &Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(2);
    reply.bulk(b"pong");
    reply.bulk(args.get(1).unwrap_or_default());
    Ok(Outcome::Replied)
}

const PUBSUB_HELP: &[&str] = &[
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    Lists the channels that have subscribers.",
    "NUMPAT",
    "    Counts the globs that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Counts who has subscribed to each channel by name.",
    "SHARDCHANNELS [<pattern>]",
    "    As CHANNELS, for shard channels.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    As NUMSUB, for shard channels.",
    "HELP",
    "    Lists the subcommands.",
];
