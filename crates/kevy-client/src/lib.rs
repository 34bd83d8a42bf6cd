//! Clients of kevy, and of anything else that speaks RESP.
//!
//! **Offered to users:** everything that is documented here. Later releases keep it working.
//!
//! | type | talks to |
//! | --- | --- |
//! | [`Client`] | one server, over one connection |
//! | [`Connection`] | the same, named by a URL |
//! | [`Subscriber`] | one server, which tells it what others publish |
//! | [`ClusterClient`] | every shard of a cluster, over a connection each |
//! | [`ReadWriteClient`] | a primary that it writes to, and replicas that it reads from |
//! | [`ChangeReader`] | any member of a group, whose committed changes it reads |
//!
//! All clients except the subscriber and the change reader have the same typed command methods (`get`, `hset`, `zrange`, ...). They also accept any command as a
//! list of arguments (`request`) or as a [`Call`]. `Client`, `Connection` and `ClusterClient` support pipelining (`pipeline`). The `tokio`
//! feature adds async counterparts: `AsyncClient`, `AsyncSubscriber`, `AsyncClusterClient`, `AsyncReadWriteClient`, `AsyncPipeline`
//! and `AsyncChangeReader`.
//!
//! The logic consists of state machines without I/O: [`protocol`] matches replies to requests, [`Subscription`] handles pub/sub,
//! and `cluster/router.rs` and `read_write/router.rs` route commands. Each kind of client has one async driver that runs them.
//! The blocking and tokio clients share the drivers and differ only in their sockets. The blocking clients need no runtime.
//!
//! ```no_run
//! use kevy_client::ClusterClient;
//!
//! let mut cc = ClusterClient::connect("127.0.0.1", 6005)?;
//! cc.set(b"user:42", b"alice")?;
//! assert_eq!(cc.get(b"user:42")?, Some(b"alice".to_vec()));
//! # Ok::<(), kevy_client::KevyError>(())
//! ```
#![forbid(unsafe_code)]

mod bracket;
mod call;
mod changes;
mod client;
mod cluster;
mod connection;
mod error;
mod examples;
mod link;
mod methods;
mod options;
mod pipeline;
pub mod protocol;
mod read_write;
mod script;
mod stream;
mod subscriber;
mod subscription;
mod tcp;
#[cfg(feature = "tokio")]
mod tokio_host;
mod transaction;
mod url;
mod verbs;

pub use call::{Access, Call};
pub use changes::{ChangeOptions, ChangeReader};
pub use client::Client;
pub use cluster::{Address, ClusterClient, ClusterOptions};
pub use connection::Connection;
pub use error::{KevyError, KevyResult, StoreError};
pub use kevy_proto::changes::{Change, ChangeBatch, KeyValue};
pub use kevy_proto::resp::{FromReply, Page, Reply};
pub use link::MAX_KEPT_PUSHES;
pub use options::Options;
pub use pipeline::{Pipeline, WINDOW_BYTES};
pub use read_write::ReadWriteClient;
pub use subscriber::Subscriber;
pub use subscription::{MAX_QUEUED_EVENTS, PubsubEvent, Subscription};
#[cfg(feature = "tokio")]
pub use tokio_host::{
    AsyncChangeReader, AsyncClient, AsyncClusterClient, AsyncPipeline, AsyncReadWriteClient,
    AsyncSubscriber,
};
pub use transaction::{Transaction, TransactionReplies};
pub use url::DEFAULT_PORT;
pub use verbs::Aggregate;
