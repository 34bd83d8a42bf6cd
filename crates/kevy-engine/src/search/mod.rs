//! Search indexes: the `FT.*` commands, on the indexes and queries of `kevy-search` (decision 0032).
//!
//! Every keyspace has all definitions and aliases, and indexes its own keys of database 0.
//!
//! * `rows` declares the commands, `define` has those that change definitions, and `read` the others;
//! * `catalog` holds one keyspace's indexes and `dictionaries`, `maintained` keeps one index current, `builds` indexes the
//!   existing keys, and `prefixes` finds the indexes of a key;
//! * `documents` shows keys to an index, and `query` runs a query in phases that the server can spread over cores;
//! * `running` runs a query on clones of the indexes, while their keyspaces go on changing;
//! * `redis_rdb` reads the index definitions in Redis's RDB files.

mod builds;
mod catalog;
mod define;
mod dictionaries;
mod documents;
mod maintained;
mod prefixes;
mod query;
mod read;
mod redis_rdb;
mod rows;
mod running;

pub(crate) use crate::index_requests::RDB_FIELD;
pub use crate::index_requests::{decode, encode, from_redis, is_redis_module, merge};
pub(crate) use catalog::Catalog;
pub use kevy_search::{Part as Hits, Pool};
pub use query::Query;
pub(crate) use read::{execute, needed_index};
pub(crate) use redis_rdb::definitions_in;
pub(crate) use rows::COMMANDS;
pub use running::{Chore, Search, run_in_turn};

/// The Redis module whose behaviour kevy follows, as `MODULE LIST` shows it.
pub const MODULE: crate::types::Module = crate::types::Module {
    name: "search",
    version: 21005,
    group: "search",
};
