//! Tests `group` with a model checker and under changes of `scopes`, and the older `Election` with scripted scenarios.

mod cluster;
mod conversations;
mod model;
mod one_way;
mod reconfiguration;
mod tables;
