//! Tests the retired `Election` with scripted scenarios. They run only on request: `cargo test -p kevy-elect --test compat`.

#![allow(deprecated)]

mod cluster;
mod conversations;
