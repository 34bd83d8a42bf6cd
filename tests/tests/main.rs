//! The real binary under real clients. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod analyze;
mod changes;
mod chaos;
mod clients;
mod consistency;
mod deployment;
mod discovery;
mod elections;
mod embedded;
mod maintenance;
mod manual;
mod migration;
mod monitoring;
mod oracle;
mod overload;
mod persistence;
mod rdb_files;
mod replication;
mod rust_client;
mod scopes;
mod search;
mod server;
mod tidy;
mod upgrade;
