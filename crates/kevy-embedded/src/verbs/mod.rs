//! The typed command methods ("verbs") that stores and transactions share.
//!
//! Each row of the tables in the submodules defines a method's arguments, its command and its return type.
//! Macros expand the rows into methods that pass the command to `call`.

mod blocking;
mod expiry;
mod hashes;
mod keys;
mod lists;
mod sets;
mod sorted_sets;
mod streams;
mod strings;

use crate::{Call, Page, Store, StreamEntry, Transaction};
pub use kevy_proto::resp::options::Aggregate;
use kevy_proto::resp::options::{
    Words, scan_arguments, with_count, with_fields, with_limit, with_pairs, with_scores,
    with_weights,
};
use std::time::Duration;

impl Words for Call {
    fn word(self, word: &[u8]) -> Self {
        self.arg(word)
    }
}

fn with_ids(call: Call, ids: &[&str]) -> Call {
    ids.iter().fold(call, Call::arg)
}

fn with_streams(call: Call, streams: &[(&[u8], &str)]) -> Call {
    let call = call.arg("STREAMS");
    let call = streams.iter().fold(call, |call, (key, _)| call.arg(key));
    streams.iter().fold(call, |call, (_, id)| call.arg(id))
}

/// Expands a command table into methods of `Store`.
macro_rules! store_verbs {
    ($($(#[$attribute:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $value:ty { $call:expr })*) => {
        $(
            $(#[$attribute])*
            ///
            /// # Errors
            /// If the command fails or is refused; see [`KevyError`](crate::KevyError).
            pub fn $name(&self, $($arg: $type),*) -> $crate::KevyResult<$value> {
                self.call(&$call)
            }
        )*
    };
}

/// Expands a command table into methods of `Transaction`.
macro_rules! transaction_verbs {
    ($($(#[$attribute:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $value:ty { $call:expr })*) => {
        $(
            $(#[$attribute])*
            ///
            /// # Errors
            /// If the command fails or is refused; see [`KevyError`](crate::KevyError).
            pub fn $name(&mut self, $($arg: $type),*) -> $crate::KevyResult<$value> {
                self.call(&$call)
            }
        )*
    };
}

/// Commands for keys of any type.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.set(b"a", b"1")?;
/// store.rename(b"a", b"b")?;
/// assert_eq!(store.type_of(b"b")?, "string");
/// assert_eq!(store.del(&[b"a", b"b"])?, 1);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    keys::keys!(store_verbs);
}

/// Commands for keys of any type.
impl Transaction<'_> {
    keys::keys!(transaction_verbs);
}

/// Commands for key expiry.
///
/// ```
/// use kevy_embedded::{Config, Store};
/// use std::time::Duration;
///
/// let store = Store::open(Config::default())?;
/// store.set(b"k", b"v")?;
/// assert!(store.expire(b"k", Duration::from_secs(60))?);
/// assert!(store.ttl_ms(b"k")? > 59_000);
/// assert!(store.persist(b"k")?);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    expiry::expiry!(store_verbs);
}

/// Commands for key expiry.
impl Transaction<'_> {
    expiry::expiry!(transaction_verbs);
}

/// Commands for strings, their bits, and `HyperLogLog`s.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// assert_eq!(store.append(b"k", b"abc")?, 3);
/// assert_eq!(store.getrange(b"k", 1, -1)?, b"bc");
/// assert_eq!(store.incr_by(b"n", 5)?, 5);
/// assert!(!store.setbit(b"bits", 7, true)?);
/// assert!(store.pfadd(b"visitors", &[b"alice", b"bob"])?);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    strings::strings!(store_verbs);
}

/// Commands for strings, their bits, and `HyperLogLog`s.
impl Transaction<'_> {
    strings::strings!(transaction_verbs);
}

/// Commands for hashes and their fields.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.hset(b"user", &[(b"name", b"alice"), (b"age", b"41")])?;
/// assert_eq!(store.hincr_by(b"user", b"age", 1)?, 42);
/// assert_eq!(store.hget(b"user", b"name")?, Some(b"alice".to_vec()));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    hashes::hashes!(store_verbs);
}

/// Commands for hashes and their fields.
impl Transaction<'_> {
    hashes::hashes!(transaction_verbs);
}

/// Commands for lists.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.rpush(b"queue", &[b"a", b"b", b"c"])?;
/// assert_eq!(store.lpop(b"queue")?, Some(b"a".to_vec()));
/// assert_eq!(store.lrange(b"queue", 0, -1)?, [b"b", b"c"]);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    lists::lists!(store_verbs);
}

/// Commands for lists.
impl Transaction<'_> {
    lists::lists!(transaction_verbs);
}

/// Commands for sets.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.sadd(b"a", &[b"1", b"2"])?;
/// store.sadd(b"b", &[b"2", b"3"])?;
/// assert_eq!(store.sinter(&[b"a", b"b"])?, [b"2"]);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    sets::sets!(store_verbs);
}

/// Commands for sets.
impl Transaction<'_> {
    sets::sets!(transaction_verbs);
}

/// Commands for sorted sets.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.zadd(b"scores", &[(3.0, b"alice"), (2.0, b"bob")])?;
/// store.zincr_by(b"scores", 2.0, b"bob")?;
/// assert_eq!(store.zrank(b"scores", b"bob")?, Some(1));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    sorted_sets::sorted_sets!(store_verbs);
}

/// Commands for sorted sets.
impl Transaction<'_> {
    sorted_sets::sorted_sets!(transaction_verbs);
}

/// Commands for streams and their groups.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.xadd(b"log", &[(b"event", b"started")])?;
/// store.xgroup_create(b"log", "readers", "0")?;
/// let read = store.xreadgroup("readers", "me", &[(b"log", ">")], None)?;
/// let (_, entries) = &read.expect("an entry")[0];
/// assert_eq!(store.xack(b"log", "readers", &[&entries[0].id])?, 1);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    streams::streams!(store_verbs);
}

/// Commands for streams and their groups.
impl Transaction<'_> {
    streams::streams!(transaction_verbs);
}

/// Blocking commands. Every write wakes all blocked threads to check again, so those that wait for one key are served
/// in no particular order.
///
/// ```
/// use kevy_embedded::{Config, Store};
/// use std::time::Duration;
///
/// let store = Store::open(Config::default())?;
/// let other = store.clone();
/// let waiting = std::thread::spawn(move || other.blpop(&[b"queue"], Some(Duration::from_secs(30))));
/// store.rpush(b"queue", &[b"work"])?;
/// let popped = waiting.join().expect("no panic")?;
/// assert_eq!(popped, Some((b"queue".to_vec(), b"work".to_vec())));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
impl Store {
    blocking::blocking!(store_verbs);
}
