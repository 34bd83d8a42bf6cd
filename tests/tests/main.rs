//! The real binary under real clients. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod applications;
mod atomicity;
mod chaos;
mod clients;
mod cluster_upgrade;
mod commands;
mod crashes;
mod damage;
mod discovery;
mod durability;
mod election;
mod embedded;
mod embedded_member;
mod embedded_writer;
mod failover;
mod handover;
mod import;
mod one_server;
mod operations;
mod operators;
mod oracle;
mod overload;
mod peer_ports;
mod redis_rs;
mod replication;
mod restarts;
mod rust_client;
mod sample_files;
mod scope_followers;
mod scope_upgrade;
mod scopes;
mod scripting;
mod serializable_binary;
mod server;
mod tidy;
