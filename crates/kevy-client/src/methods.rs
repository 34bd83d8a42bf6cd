//! The public methods that a blocking client and its tokio counterpart share, written once.
//!
//! Each method hands its work to a driver, which is async and generic over the [`Socket`](crate::link::Socket). The macros take the
//! client's type, and `async` on tokio. They use three macros that the expanding module imports from its host: `wait!` completes a
//! driver's future, `await_text!` is what an example writes for that, and `verbs!` expands a table of verbs.

/// For a client with a field `link`.
macro_rules! client_methods {
    ($Type:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects over TCP with the usual [`Options`].
            ///
            /// # Errors
            ///
            /// When nobody answers at any address of `host`.
            #[doc = example!(client: stringify!($Type), "client = kevy_client::", stringify!($Type), "::connect(\"127.0.0.1\", 6004)", await_text!(), "?;")]
            pub $($async)? fn connect(host: &str, port: u16) -> KevyResult<Self> {
                wait!(Link::tcp(host, port, &Options::default())).map(Self::new)
            }

            /// Connects over TCP.
            ///
            /// # Errors
            ///
            /// When nobody answers at any address of `host`, or the server does not know `HELLO 3` that the options want.
            #[doc = example!(client: stringify!($Type), "let options = kevy_client::Options::default().with_resp3();
client = kevy_client::", stringify!($Type), "::connect_with(\"127.0.0.1\", 6004, &options)", await_text!(), "?;")]
            pub $($async)? fn connect_with(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
                wait!(Link::tcp(host, port, options)).map(Self::new)
            }

            /// Carries out a command and converts its reply.
            ///
            /// # Errors
            ///
            /// When the connection fails or nothing comes in time, when the server refuses, when the reply has another type.
            #[doc = example!(client: stringify!($Type), "let length: usize = client.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                wait!(self.link.call(call))
            }

            /// Carries out a command given as its words; an error reply is [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When the connection fails or nothing comes in time.
            #[doc = example!(client: stringify!($Type), "let reply = client.request(&[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.link.send(&Call::from_args(words)?))
            }

            /// Watches keys: the next transaction is carried out only if none of them changes before.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(client: stringify!($Type), "client.watch(&[b\"stock\"])", await_text!(), "?;")]
            pub $($async)? fn watch(&mut self, keys: &[&[u8]]) -> KevyResult<()> {
                wait!(self.link.call(&Call::write("WATCH").keys(keys)))
            }

            /// Watches no key any more.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(client: stringify!($Type), "client.unwatch()", await_text!(), "?;")]
            pub $($async)? fn unwatch(&mut self) -> KevyResult<()> {
                wait!(self.link.call(&Call::write("UNWATCH")))
            }

            /// Whether the connection has failed.
            #[doc = example!(client: stringify!($Type), "if client.is_closed() {
    client = kevy_client::", stringify!($Type), "::connect(\"127.0.0.1\", 6004)", await_text!(), "?;
}")]
            pub fn is_closed(&self) -> bool {
                self.link.is_closed()
            }
        }

        verb_methods!(client: $Type, for_each_verb, for_each_verb_of_many_keys);
    };
}

/// For a cluster client with a field `driver`.
macro_rules! cluster_methods {
    ($Type:ident, $Shard:ident, $Subscriber:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects to any port of the cluster, learns who owns which slots, and connects to every shard.
            ///
            /// # Errors
            ///
            /// When the node cannot be reached, or a shard that has no replica, or the server is not in cluster mode.
            #[doc = example!(cc: stringify!($Type), "cc = kevy_client::", stringify!($Type), "::connect(\"127.0.0.1\", 6005)", await_text!(), "?;")]
            pub $($async)? fn connect(host: &str, port: u16) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(host, port, ClusterOptions::default()))?;
                Ok(Self { driver })
            }

            /// Connects with other options.
            ///
            /// # Errors
            ///
            /// As [`connect`](Self::connect).
            #[doc = example!(cc: stringify!($Type), "let options = kevy_client::ClusterOptions::default();
cc = kevy_client::", stringify!($Type), "::connect_with(\"127.0.0.1\", 6005, options)", await_text!(), "?;")]
            pub $($async)? fn connect_with(host: &str, port: u16, options: ClusterOptions) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(host, port, options))?;
                Ok(Self { driver })
            }

            /// How many shards own slots.
            #[doc = example!(cc: stringify!($Type), "println!(\"{} shards\", cc.shard_count());")]
            pub fn shard_count(&self) -> usize {
                self.nodes().len()
            }

            /// Where the shards listen.
            #[doc = example!(cc: stringify!($Type), "for node in cc.nodes() {
    println!(\"{node}\");
}")]
            pub fn nodes(&self) -> &[Address] {
                self.driver.nodes()
            }

            /// The connection to the shard that owns `key`: for transactions, whose keys share a hash tag on a Redis Cluster (on
            /// kevy they need not). Nothing is followed on it, so take it anew for each transaction: this call follows a failover.
            ///
            /// # Errors
            ///
            /// When the shard cannot be reached. [`crate::KevyError::Closed`], once, when a connection that watched keys has been
            /// lost unnoticed: watch them again.
            #[doc = example!(cc: stringify!($Type), "let shard = cc.shard_of(b\"{order:1}\")", await_text!(), "?;
shard.watch(&[b\"{order:1}:state\"])", await_text!(), "?;")]
            pub $($async)? fn shard_of(&mut self, key: &[u8]) -> KevyResult<&mut $Shard> {
                wait!(self.driver.shard_of(key))
            }

            /// A new connection that subscribes: whichever shard it is at, it is told everything.
            ///
            /// # Errors
            ///
            /// When no shard can be reached.
            #[doc = example!(cc: stringify!($Type), "let mut subscriber = cc.subscriber()", await_text!(), "?;
subscriber.subscribe(&[b\"news\"])", await_text!(), "?;")]
            pub $($async)? fn subscriber(&self) -> KevyResult<$Subscriber> {
                let driver = wait!(self.driver.subscriber())?;
                Ok($Subscriber { driver })
            }

            /// Carries out a command and converts its reply.
            ///
            /// # Errors
            ///
            /// When every way to carry it out failed, when the server refuses, when the reply has another type.
            #[doc = example!(cc: stringify!($Type), "let length: usize = cc.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                Ok(T::from_reply(wait!(self.driver.send(call))?)?)
            }

            /// Carries out a command, given as its words, at the shard that owns `key`; an error reply is [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When every way to carry it out failed.
            #[doc = example!(cc: stringify!($Type), "let reply = cc.request_keyed(b\"log\", &[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request_keyed<A: AsRef<[u8]>>(&mut self, key: &[u8], words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?.routed_by(key)))
            }

            /// Carries out a command, given as its words, at any shard; an error reply is [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When every way to carry it out failed.
            #[doc = example!(cc: stringify!($Type), "let reply = cc.request_unkeyed(&[\"LASTSAVE\"])", await_text!(), "?;")]
            pub $($async)? fn request_unkeyed<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?.unrouted()))
            }

            /// Removes keys, each at its shard; gives how many there were.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call); some keys may be gone then.
            #[doc = example!(cc: stringify!($Type), "let removed = cc.del(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn del(&mut self, keys: &[&[u8]]) -> KevyResult<usize> {
                wait!(self.driver.sum(keys, || Call::write("DEL")))
            }

            /// How many of the keys exist, each asked for at its shard; one that is named twice counts twice.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(cc: stringify!($Type), "let count = cc.exists(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn exists(&mut self, keys: &[&[u8]]) -> KevyResult<usize> {
                wait!(self.driver.sum(keys, || Call::read("EXISTS")))
            }

            /// The strings at keys, in their order; `None` for what is no string. All at once on kevy; a server that refuses keys
            /// of several slots is asked for each.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(cc: stringify!($Type), "let values = cc.mget(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn mget(&mut self, keys: &[&[u8]]) -> KevyResult<Vec<Option<Vec<u8>>>> {
                wait!(self.driver.mget(keys))
            }

            /// Sets strings, all at once on kevy; on a server that refuses keys of several slots one after the other.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(cc: stringify!($Type), "cc.mset(&[(b\"a\", b\"1\"), (b\"b\", b\"2\")])", await_text!(), "?;")]
            pub $($async)? fn mset(&mut self, pairs: &[(&[u8], &[u8])]) -> KevyResult<()> {
                wait!(self.driver.mset(pairs))
            }
        }

        verb_methods!(cc: $Type, for_each_verb);
    };
}

/// For a read/write client with a field `driver`.
macro_rules! read_write_methods {
    ($Type:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects to the primary at `(host, port)`, and learns from it which commands only read. Replicas are connected to
            /// when first asked.
            ///
            /// # Errors
            ///
            /// When the primary cannot be reached.
            #[doc = example!(client: stringify!($Type), "let replicas = [(\"127.0.0.1\", 6005)];
client = kevy_client::", stringify!($Type), "::connect((\"127.0.0.1\", 6004), &replicas)", await_text!(), "?;")]
            pub $($async)? fn connect(primary: (&str, u16), replicas: &[(&str, u16)]) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(primary, replicas, Options::default()))?;
                Ok(Self { driver })
            }

            /// Connects with other [`Options`].
            ///
            /// # Errors
            ///
            /// As [`connect`](Self::connect).
            #[doc = example!(client: stringify!($Type), "let options = kevy_client::Options::default().with_resp3();
client = kevy_client::", stringify!($Type), "::connect_with((\"127.0.0.1\", 6004), &[], options)", await_text!(), "?;")]
            pub $($async)? fn connect_with(primary: (&str, u16), replicas: &[(&str, u16)], options: Options) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(primary, replicas, options))?;
                Ok(Self { driver })
            }

            /// Carries out a command and converts its reply: at the primary if it writes, else at a replica.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::call`].
            #[doc = example!(client: stringify!($Type), "let length: usize = client.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                Ok(T::from_reply(wait!(self.driver.send(call, call.access()))?)?)
            }

            /// Carries out a command given as its words where it belongs: what the primary's `COMMAND` marks as read-only at a
            /// replica, anything else at the primary.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::request`].
            #[doc = example!(client: stringify!($Type), "let reply = client.request(&[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.request(&Call::from_args(words)?))
            }

            /// Carries out a command at the primary.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::request`].
            #[doc = example!(client: stringify!($Type), "let reply = client.request_write(&[\"XADD\", \"log\", \"*\", \"event\", \"started\"])", await_text!(), "?;")]
            pub $($async)? fn request_write<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?, Access::Write))
            }

            /// Carries out a command that only reads: at the primary if the answer must be `consistent` with every write that was
            /// acknowledged, else at a replica.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::request`].
            #[doc = example!(client: stringify!($Type), "let fresh = client.request_read(&[\"GET\", \"name\"], true)", await_text!(), "?;")]
            pub $($async)? fn request_read<A: AsRef<[u8]>>(&mut self, words: &[A], consistent: bool) -> KevyResult<Reply> {
                let access = if consistent { Access::Write } else { Access::Read };
                wait!(self.driver.send(&Call::from_args(words)?, access))
            }
        }

        verb_methods!(client: $Type, for_each_verb, for_each_verb_of_many_keys);
    };
}

/// For a subscriber with a field `driver`.
macro_rules! subscriber_methods {
    ($Type:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects to `kevy://host:port`, or any other URL of [`crate::Connection`]. Only the blocking client opens Unix sockets.
            ///
            /// # Errors
            ///
            /// As [`crate::Connection::connect`].
            #[doc = example!(subscriber: stringify!($Type), "subscriber = kevy_client::", stringify!($Type), "::connect(\"kevy://127.0.0.1:6004\")", await_text!(), "?;")]
            pub $($async)? fn connect(url: &str) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(url, &Options::default()))?;
                Ok(Self { driver })
            }

            /// Connects with other [`Options`]. Their timeout holds for acknowledgements, not for messages.
            ///
            /// # Errors
            ///
            /// As [`crate::Connection::connect`].
            #[doc = example!(subscriber: stringify!($Type), "let options = kevy_client::Options::default().with_resp3();
subscriber = kevy_client::", stringify!($Type), "::connect_with(\"kevy://127.0.0.1:6004\", &options)", await_text!(), "?;")]
            pub $($async)? fn connect_with(url: &str, options: &Options) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(url, options))?;
                Ok(Self { driver })
            }

            /// Connects and subscribes to channels.
            ///
            /// # Errors
            ///
            /// As [`connect`](Self::connect) and [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber = kevy_client::", stringify!($Type), "::connect_channels(\"kevy://127.0.0.1:6004\", &[b\"news\"])", await_text!(), "?;")]
            pub $($async)? fn connect_channels(url: &str, channels: &[&[u8]]) -> KevyResult<Self> {
                let mut driver = wait!(Driver::connect(url, &Options::default()))?;
                let call = driver.subscription.subscribe(channels);
                wait!(driver.acknowledged(&call))?;
                Ok(Self { driver })
            }

            /// Subscribes to channels; returns when each is acknowledged.
            ///
            /// # Errors
            ///
            /// When the connection fails, the server refuses, or an acknowledgement does not come in time.
            #[doc = example!(subscriber: stringify!($Type), "subscriber.subscribe(&[b\"news\"])", await_text!(), "?;")]
            pub $($async)? fn subscribe(&mut self, channels: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.subscribe(channels);
                wait!(self.driver.acknowledged(&call))
            }

            /// Subscribes to patterns; returns when each is acknowledged.
            ///
            /// # Errors
            ///
            /// As [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber.psubscribe(&[b\"news:*\"])", await_text!(), "?;")]
            pub $($async)? fn psubscribe(&mut self, patterns: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.psubscribe(patterns);
                wait!(self.driver.acknowledged(&call))
            }

            /// Ends subscriptions to channels, to all of them if none is named; returns when each is acknowledged.
            ///
            /// # Errors
            ///
            /// As [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber.unsubscribe(&[])", await_text!(), "?;")]
            pub $($async)? fn unsubscribe(&mut self, channels: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.unsubscribe(channels);
                wait!(self.driver.acknowledged(&call))
            }

            /// Ends subscriptions to patterns, to all of them if none is named; returns when each is acknowledged.
            ///
            /// # Errors
            ///
            /// As [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber.punsubscribe(&[b\"news:*\"])", await_text!(), "?;")]
            pub $($async)? fn punsubscribe(&mut self, patterns: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.punsubscribe(patterns);
                wait!(self.driver.acknowledged(&call))
            }

            /// Waits for the next event, acknowledgements too.
            ///
            /// # Errors
            ///
            /// When the connection fails. [`crate::KevyError::TimedOut`] after a read timeout; the call can be repeated.
            #[doc = example!(subscriber: stringify!($Type), "let event = subscriber.recv()", await_text!(), "?;")]
            pub $($async)? fn recv(&mut self) -> KevyResult<PubsubEvent> {
                wait!(self.driver.recv())
            }

            /// Waits for the next message, and passes over acknowledgements.
            ///
            /// # Errors
            ///
            /// As [`recv`](Self::recv).
            #[doc = example!(subscriber: stringify!($Type), "let message = subscriber.recv_message()", await_text!(), "?;")]
            pub $($async)? fn recv_message(&mut self) -> KevyResult<PubsubEvent> {
                wait!(self.driver.recv_message())
            }
        }
    };
}

/// Expands tables of verbs into methods; their examples call the client `$name`.
macro_rules! verb_methods {
    ($name:ident: $Type:ident, $($table:ident),+) => {
        macro_rules! verb_example {
            ($code:literal) => {
                example!($name: stringify!($Type), stringify!($name), ".", $code, await_text!(), "?;")
            };
        }

        /// The verbs.
        impl $Type {
            $($table!(verbs);)+
        }
    };
}

pub(crate) use {
    client_methods, cluster_methods, read_write_methods, subscriber_methods, verb_methods,
};

/// The items that the expanded macros refer to.
pub(crate) mod prelude {
    pub(crate) use super::verb_methods;
    pub(crate) use crate::examples::example;
    pub(crate) use crate::verbs::prelude::*;
    pub(crate) use crate::verbs::{for_each_verb, for_each_verb_of_many_keys, with_keys};
    pub(crate) use crate::{
        Access, Address, ClusterOptions, FromReply, KevyResult, Options, Reply,
    };
}
