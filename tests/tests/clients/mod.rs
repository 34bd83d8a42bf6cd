//! Unchanged Redis client libraries and applications work with kevy.

mod applications;
mod libraries;
mod redis_rs;
