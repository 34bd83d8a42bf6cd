//! Black-box tests of kevy: what they need to start a server, talk to it and compare it with Redis.
//!
//! The tests themselves are in `tests/tests/`. Nothing here links kevy: every fact about it is learned
//! from its binary over a socket, as a user would. A failing harness panics, since its callers are tests.
//!
//! * [`server`] starts `kevy` (or, with `KEVY_TEST_SERVER=redis`, Redis in its place: that shows that a
//!   test's expectation is Redis's own) and the Redis that serves as the oracle;
//! * [`connection`] and [`reply`] are a RESP client that trusts nobody;
//! * [`contents`] fills a server with keys of every type and tells what it holds;
//! * [`replicas`] starts primaries and replicas and compares them; [`load`] writes to them, [`proxy`] is a link that fails;
//! * [`members`] starts members of a cluster that elects its primary, and writers that find it;
//! * [`chaos`] injects random faults into such a cluster, and audits a load on it;
//! * [`script`] reads the engine's conversations;
//! * [`oracle`] makes, runs, compares and shrinks random command sequences;
//! * [`tidy`] holds the rules of the repository as functions on text;
//! * [`clients`] runs other people's clients.
#![forbid(unsafe_code)]
#![allow(
    clippy::missing_panics_doc,
    reason = "a test harness reports by panicking"
)]

pub mod binary;
pub mod chaos;
pub mod clients;
pub mod connection;
pub mod contents;
pub mod counter;
pub mod load;
pub mod members;
pub mod oracle;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod replicas;
pub mod reply;
pub mod script;
pub mod server;
pub mod slots;
pub mod tidy;
