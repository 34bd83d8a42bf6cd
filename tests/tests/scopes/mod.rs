//! A group with scopes has one writer for each key prefix.

mod flushes;
mod followers;
mod notifications;
mod reads;
mod writers;
