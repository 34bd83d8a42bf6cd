//! Decodes requests and finds their commands.

pub mod command_table;
pub(super) mod lookahead;
