//! Shards on real threads behave as one single-threaded server.

mod atomicity;
mod one_server;
mod serializable;
