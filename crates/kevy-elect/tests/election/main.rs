//! The election in scripted scenarios, in random networks, and in a model checker.

mod cluster;
mod conversations;
mod model;
mod network;
mod reconfiguration;
