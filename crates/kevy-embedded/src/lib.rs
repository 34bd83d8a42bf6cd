//! A kevy store inside of your process: the server's engine, without the server.
//!
//! **Offered to users:** everything that is documented here. Later releases keep it working.
//!
//! ```
//! use kevy_embedded::{Config, Store};
//! use std::time::Duration;
//!
//! let store = Store::open(Config::default())?;
//! store.set_with_ttl(b"session:7", b"alice", Duration::from_secs(60))?;
//! store.hset(b"user:alice", &[(b"mail", b"alice@example.org")])?;
//! store.zadd(b"scores", &[(3.5, b"alice"), (2.0, b"bob")])?;
//! assert_eq!(store.zrange(b"scores", 0, -1)?, [b"bob".to_vec(), b"alice".to_vec()]);
//! assert_eq!(store.hget(b"user:alice", b"mail")?, Some(b"alice@example.org".to_vec()));
//! # Ok::<(), kevy_embedded::KevyError>(())
//! ```
//!
//! | you want | look at |
//! | --- | --- |
//! | a typed method for a command | the methods of [`Store`] |
//! | any other command | [`Store::command`], [`Call`] |
//! | a transaction | [`Store::atomic`] |
//! | to keep it on disk | [`Config::with_persist`], [`Store::fsync_aof`], [`Store::save_snapshot`] |
//! | a cache | [`Config::with_max_memory`], [`Config::with_eviction`] |
//! | a copy of a server's keys | [`Store::open_replica`], [`Config::with_replica_upstream`] |
//! | to serve replicas | [`Config::with_embed_writer`] |
//! | several programs to write, each its own keys | [`Config::with_scopes`] |
//! | a server to take over while the program is down | [`Config::with_elect_port_base`], [`Store::wait_for_scope`] |
//! | messages between threads | [`Store::subscribe`], [`Store::publish`] |
//!
//! # How it is built
//! Keys are assigned to shards by hash slot, as in a server. Each shard has its own lock. A command runs on
//! the calling thread, under the locks of the shards that own its keys. `kevy-engine` implements the
//! commands. This crate looks a command up, takes the locks, runs it, and converts the reply.

#![forbid(unsafe_code)]

mod background;
mod call;
mod clock;
mod config;
mod core;
mod error;
mod eviction;
#[cfg(test)]
mod explored;
mod figures;
mod held;
mod indexes;
mod info;
mod listener;
mod log;
mod member;
mod pubsub;
mod reach;
mod replica;
mod scopes;
mod shard;
mod sharded;
mod shared;
mod socket;
mod store;
mod transaction;
mod verbs;
mod waiters;
mod writer;

/// The synchronization primitives that [`waiters`] uses.
mod primitives {
    pub(super) use std::sync::atomic::AtomicUsize;
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard};
}

pub use call::Call;
pub use config::{AppendFsync, Config};
pub use error::{KevyError, KevyResult};
pub use eviction::EvictionPolicy;
pub use info::Info;
pub use kevy_proto::resp::{FromReply, Page, Reply, StreamEntry};
pub use log::{LogInfo, OpenReport};
pub use pubsub::{MAX_QUEUED_MESSAGES, Message, Subscription};
pub use replica::ReplicaInfo;
pub use store::Store;
pub use transaction::Transaction;
pub use verbs::Aggregate;
pub use writer::{WriterInfo, WriterReplica};
