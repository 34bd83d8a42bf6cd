//! Decodes requests and finds their commands.

pub(crate) mod command_table;
pub(super) mod lookahead;
mod recent;
