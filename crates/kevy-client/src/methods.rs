//! The public methods that a blocking client and its tokio counterpart share, written once.
//!
//! Each method delegates to a driver, which is async and generic over the [`Socket`](crate::link::Socket). The macros take the client's
//! type, followed by `async` for tokio. They rely on three macros from the blocking or the tokio prelude: `wait!` completes a driver's
//! future, `await_text!` is the `.await` (or nothing) in doc examples, and `verbs!` expands a table of commands into methods.

/// Defines the methods of a single-connection client. The type must have a field `link`.
macro_rules! client_methods {
    ($Type:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects over TCP with the default [`Options`].
            ///
            /// # Errors
            ///
            /// When no address of `host` accepts the connection.
            #[doc = example!(client: stringify!($Type), "client = kevy_client::", stringify!($Type), "::connect(\"127.0.0.1\", 6004)", await_text!(), "?;")]
            pub $($async)? fn connect(host: &str, port: u16) -> KevyResult<Self> {
                wait!(Link::tcp(host, port, &Options::default())).map(Self::new)
            }

            /// Connects over TCP.
            ///
            /// # Errors
            ///
            /// When no address of `host` accepts the connection, or the options ask for RESP3 and the server rejects `HELLO 3`.
            #[doc = example!(client: stringify!($Type), "let options = kevy_client::Options::default().with_resp3();
client = kevy_client::", stringify!($Type), "::connect_with(\"127.0.0.1\", 6004, &options)", await_text!(), "?;")]
            pub $($async)? fn connect_with(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
                wait!(Link::tcp(host, port, options)).map(Self::new)
            }

            /// Runs a command and converts its reply to `T`.
            ///
            /// # Errors
            ///
            /// When the connection fails or times out, the server replies with an error, or the reply cannot be converted to `T`.
            #[doc = example!(client: stringify!($Type), "let length: usize = client.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                wait!(self.link.call(call))
            }

            /// Runs a command given as its name and arguments. An error reply is returned as [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When the connection fails or times out.
            #[doc = example!(client: stringify!($Type), "let reply = client.request(&[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.link.send(&Call::from_args(words)?))
            }

            /// Watches keys (`WATCH`). The next transaction runs only if none of them has changed.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(client: stringify!($Type), "client.watch(&[b\"stock\"])", await_text!(), "?;")]
            pub $($async)? fn watch(&mut self, keys: &[&[u8]]) -> KevyResult<()> {
                wait!(self.link.call(&Call::write("WATCH").keys(keys)))
            }

            /// Stops watching all keys (`UNWATCH`).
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

/// Defines the methods of a cluster client. The type must have a field `driver`.
macro_rules! cluster_methods {
    ($Type:ident, $Shard:ident, $Subscriber:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects to any port of the cluster, fetches the slot map, and connects to every shard.
            ///
            /// # Errors
            ///
            /// When the given node is unreachable or not in cluster mode, or a shard is unreachable and the cluster has no replicas.
            #[doc = example!(cc: stringify!($Type), "cc = kevy_client::", stringify!($Type), "::connect(\"127.0.0.1\", 6005)", await_text!(), "?;")]
            pub $($async)? fn connect(host: &str, port: u16) -> KevyResult<Self> {
                let driver = wait!(Driver::connect(host, port, ClusterOptions::default()))?;
                Ok(Self { driver })
            }

            /// Connects with the given options.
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

            /// The addresses of the shards.
            #[doc = example!(cc: stringify!($Type), "for node in cc.nodes() {
    println!(\"{node}\");
}")]
            pub fn nodes(&self) -> &[Address] {
                self.driver.nodes()
            }

            /// Returns the connection to the shard that owns `key`, for use in transactions. On a Redis Cluster, a
            /// transaction's keys must share a hash tag; on kevy they need not. The returned client follows no
            /// redirects or failovers, but this method does, so call it again for each transaction.
            ///
            /// # Errors
            ///
            /// When the shard is unreachable. If a connection with an active `WATCH` was lost and no error has reported
            /// it, the call returns [`crate::KevyError::Closed`] once. Watch the keys again in that case.
            #[doc = example!(cc: stringify!($Type), "let shard = cc.shard_of(b\"{order:1}\")", await_text!(), "?;
shard.watch(&[b\"{order:1}:state\"])", await_text!(), "?;")]
            pub $($async)? fn shard_of(&mut self, key: &[u8]) -> KevyResult<&mut $Shard> {
                wait!(self.driver.shard_of(key))
            }

            /// Opens a pub/sub connection to one shard. It receives the messages published on any shard.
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

            /// Runs a command and converts its reply to `T`.
            ///
            /// # Errors
            ///
            /// When the command fails and cannot be retried, the server replies with an error, or the reply cannot be converted to `T`.
            #[doc = example!(cc: stringify!($Type), "let length: usize = cc.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                Ok(T::from_reply(wait!(self.driver.send(call))?)?)
            }

            /// Runs a command, given as its name and arguments, on the shard that owns `key`. An error reply
            /// is returned as [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When the connection fails or times out, and the command cannot be retried any further.
            #[doc = example!(cc: stringify!($Type), "let reply = cc.request_keyed(b\"log\", &[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request_keyed<A: AsRef<[u8]>>(&mut self, key: &[u8], words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?.routed_by(key)))
            }

            /// Runs a command, given as its name and arguments, on any shard. An error reply is returned as [`Reply::Error`].
            ///
            /// # Errors
            ///
            /// When the connection fails or times out, and the command cannot be retried any further.
            #[doc = example!(cc: stringify!($Type), "let reply = cc.request_unkeyed(&[\"LASTSAVE\"])", await_text!(), "?;")]
            pub $($async)? fn request_unkeyed<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?.unrouted()))
            }

            /// Deletes each key on its own shard, and returns how many of the keys existed.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call). Some of the keys may already have been deleted.
            #[doc = example!(cc: stringify!($Type), "let removed = cc.del(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn del(&mut self, keys: &[&[u8]]) -> KevyResult<usize> {
                wait!(self.driver.sum(keys, || Call::write("DEL")))
            }

            /// Checks each key on its own shard, and returns how many exist. A key that is given twice counts twice.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(cc: stringify!($Type), "let count = cc.exists(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn exists(&mut self, keys: &[&[u8]]) -> KevyResult<usize> {
                wait!(self.driver.sum(keys, || Call::read("EXISTS")))
            }

            /// Returns the values of the keys in order, with `None` for a key that is missing or not a string. The read
            /// is atomic on kevy. If the server replies `CROSSSLOT`, each key is read separately.
            ///
            /// # Errors
            ///
            /// As [`call`](Self::call).
            #[doc = example!(cc: stringify!($Type), "let values = cc.mget(&[b\"a\", b\"b\"])", await_text!(), "?;")]
            pub $($async)? fn mget(&mut self, keys: &[&[u8]]) -> KevyResult<Vec<Option<Vec<u8>>>> {
                wait!(self.driver.mget(keys))
            }

            /// Sets several keys, atomically on kevy. If the server replies `CROSSSLOT`, each key is set separately.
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

/// Defines the methods of a read/write client. The type must have a field `driver`.
macro_rules! read_write_methods {
    ($Type:ident $(, $async:ident)?) => {
        impl $Type {
            /// Connects to the primary at `(host, port)`, and asks it which commands are read-only. Replicas are connected on first use.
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

            /// Connects with the given options.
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

            /// Runs a command and converts its reply to `T`. Writes go to the primary, and reads to a replica.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::call`].
            #[doc = example!(client: stringify!($Type), "let length: usize = client.call(&kevy_client::Call::read(\"STRLEN\").key(b\"name\"))", await_text!(), "?;")]
            pub $($async)? fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
                Ok(T::from_reply(wait!(self.driver.send(call, call.access()))?)?)
            }

            /// Runs a command given as its name and arguments. It goes to a replica if the primary's
            /// `COMMAND` reply marks it as read-only, and otherwise to the primary.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::request`].
            #[doc = example!(client: stringify!($Type), "let reply = client.request(&[\"XLEN\", \"log\"])", await_text!(), "?;")]
            pub $($async)? fn request<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.request(&Call::from_args(words)?))
            }

            /// Runs a command on the primary.
            ///
            /// # Errors
            ///
            /// As [`crate::Client::request`].
            #[doc = example!(client: stringify!($Type), "let reply = client.request_write(&[\"XADD\", \"log\", \"*\", \"event\", \"started\"])", await_text!(), "?;")]
            pub $($async)? fn request_write<A: AsRef<[u8]>>(&mut self, words: &[A]) -> KevyResult<Reply> {
                wait!(self.driver.send(&Call::from_args(words)?, Access::Write))
            }

            /// Runs a read-only command on a replica. With `consistent`, it runs on the primary instead, so
            /// that it sees every acknowledged write.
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

/// Defines the methods of a subscriber. The type must have a field `driver`.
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

            /// Connects with the given [`Options`]. Their timeout applies to subscription acknowledgements, but not to messages.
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

            /// Unsubscribes from the channels, or from all channels if the list is empty. Waits for every acknowledgement.
            ///
            /// # Errors
            ///
            /// As [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber.unsubscribe(&[])", await_text!(), "?;")]
            pub $($async)? fn unsubscribe(&mut self, channels: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.unsubscribe(channels);
                wait!(self.driver.acknowledged(&call))
            }

            /// Unsubscribes from the patterns, or from all patterns if the list is empty. Waits for every acknowledgement.
            ///
            /// # Errors
            ///
            /// As [`subscribe`](Self::subscribe).
            #[doc = example!(subscriber: stringify!($Type), "subscriber.punsubscribe(&[b\"news:*\"])", await_text!(), "?;")]
            pub $($async)? fn punsubscribe(&mut self, patterns: &[&[u8]]) -> KevyResult<()> {
                let call = self.driver.subscription.punsubscribe(patterns);
                wait!(self.driver.acknowledged(&call))
            }

            /// Waits for the next message or subscription acknowledgement.
            ///
            /// # Errors
            ///
            /// When the connection fails. [`crate::KevyError::TimedOut`] after a read timeout; the call can be repeated.
            #[doc = example!(subscriber: stringify!($Type), "let event = subscriber.recv()", await_text!(), "?;")]
            pub $($async)? fn recv(&mut self) -> KevyResult<PubsubEvent> {
                wait!(self.driver.recv())
            }

            /// Waits for the next message, skipping subscription acknowledgements.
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

/// Expands the command tables in `verbs.rs` into methods. `$name` is the name of the client variable in their doc examples.
macro_rules! verb_methods {
    ($name:ident: $Type:ident, $($table:ident),+) => {
        macro_rules! verb_example {
            ($code:literal) => {
                example!($name: stringify!($Type), stringify!($name), ".", $code, await_text!(), "?;")
            };
        }

        /// Typed methods for individual commands.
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
