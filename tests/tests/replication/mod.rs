//! A primary and its replicas as real processes: what they show, what they refuse, and what is left after each failure.

mod backlog;
mod basics;
pub(crate) mod commands;
mod copies;
mod derived_effects;
mod disk_room;
mod edge_cases;
mod events;
mod failures;
mod from_redis;
mod links;
mod order;
mod outside_replicas;
mod producers;
mod publications;
mod refusals;
mod renames;
mod resync;
mod slow_links;
mod standalone;
mod views;
mod waiting;
