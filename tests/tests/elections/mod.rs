//! A group without scopes elects its primary, fails over and hands over.

mod basics;
mod defaults;
mod failover;
mod handover;
mod peer_ports;
mod reads;
