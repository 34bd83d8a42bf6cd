//! `kevy-embedded` works beside real servers.

mod member;
mod store;
mod writer;
