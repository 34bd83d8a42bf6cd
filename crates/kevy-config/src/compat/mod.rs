//! The released types of settings. Programs build them with struct literals, so they cannot gain a field.
//!
//! Each method converts to [`internal::Settings`](crate::internal::Settings), and calls the code that the server runs.
#![deprecated(note = "these types cannot gain the settings of later releases")]

mod conversion;
mod definition;
mod directives;
mod methods;
mod types;

pub use definition::{Directive, Field, Kind};
pub use directives::{Row, SECTIONS, directives, rows};
pub use methods::rewritten;
pub use types::{
    Change, Cluster, Configuration, Encoding, Eviction, MaxmemoryPolicy, Memory, Monitoring,
    Persistence, Replication, Server, Settings, Startup, TINY_LFU,
};
