//! The server as its users meet it: starting and stopping, connections, the protocol, cluster answers.

mod adaptation;
mod administration;
mod blocking;
mod cluster;
mod command_table;
mod compression;
mod connections;
mod container;
mod daemon;
mod databases;
mod dump;
mod eviction;
mod hot_keys;
mod jobs;
mod loading;
mod module_types;
mod monitor;
mod notifications;
mod pipelines;
mod protocol;
mod redis_conf;
mod routing;
mod scripting;
mod starting;
mod tracking;

use kevy_tests::connection::Connection;

/// The value of `field` in `INFO <section>`.
fn info(connection: &mut Connection, section: &str, field: &str) -> String {
    let text = connection.ask(&["INFO", section]).text();
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find(|(name, _)| *name == field);
    let (_, value) = found.unwrap_or_else(|| panic!("no {field} in {text}"));
    value.trim_end().to_owned()
}
