//! The commands of the engine, a file per family.

#![allow(
    clippy::unnecessary_wraps,
    reason = "all commands have one signature, whether they can fail or not"
)]

mod bitfield;
mod bitmap;
mod clock;
pub(crate) mod columns;
pub mod cost;
mod dump;
mod element_scan;
mod expiry;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod index;
mod inspect;
mod keys;
mod lcs;
mod list;
mod object;
mod picking;
mod set;
mod sort;
mod sorted_set;
mod stream;
mod string;

pub use clock::reads_clock;
pub use generic::copy_database;
pub(crate) use hash::field_expiry::DeadlineChange;
pub use index::CommandIndex;
pub use keys::{NameFilter, SCOPED_EFFECT, is_local_flush, scan_count};
pub(crate) use sort::sort_reach;
pub use sort::{sort_follows_patterns, sort_prefixes};
pub(crate) use stream::{awaited_group, group_has_news, stream_blocks};
pub use stream::{claims_idle_entries, has_idle_entries};

use crate::Command;
use crate::types::TYPES;
use kevy_proto::resp::{Args, Encoder};

/// Every command of the engine, family by family. A new file of commands is added here.
pub fn families() -> impl Iterator<Item = &'static [Command]> {
    [
        string::get::COMMANDS,
        string::set::COMMANDS,
        string::conditional::COMMANDS,
        string::change::COMMANDS,
        string::increment::COMMANDS,
        string::bounded::COMMANDS,
        lcs::COMMANDS,
        bitmap::COMMANDS,
        bitfield::COMMANDS,
        generic::COMMANDS,
        expiry::COMMANDS,
        keys::COMMANDS,
        object::COMMANDS,
        inspect::COMMANDS,
        dump::COMMANDS,
        sort::COMMANDS,
        list::read::COMMANDS,
        list::push::COMMANDS,
        list::change::COMMANDS,
        list::pop::COMMANDS,
        list::shift::COMMANDS,
        list::blocking::COMMANDS,
        set::members::COMMANDS,
        set::random::COMMANDS,
        set::algebra::COMMANDS,
        sorted_set::add::COMMANDS,
        sorted_set::get::COMMANDS,
        sorted_set::range::COMMANDS,
        sorted_set::remove::COMMANDS,
        sorted_set::pop::COMMANDS,
        sorted_set::blocking::COMMANDS,
        sorted_set::random::COMMANDS,
        sorted_set::scan::COMMANDS,
        sorted_set::combine::COMMANDS,
        geo::COMMANDS,
        geo::search::COMMANDS,
        hash::COMMANDS,
        hash::field_expiry::COMMANDS,
        hash::expiring::COMMANDS,
        hyperloglog::COMMANDS,
        stream::write::COMMANDS,
        stream::set_id::COMMANDS,
        stream::delete::COMMANDS,
        stream::range::COMMANDS,
        stream::read::COMMANDS,
        stream::group::COMMANDS,
        stream::pending::COMMANDS,
        stream::claim::COMMANDS,
        stream::nack::COMMANDS,
        stream::idempotence::COMMANDS,
        stream::info::COMMANDS,
        #[cfg(feature = "search")]
        crate::search::COMMANDS,
    ]
    .into_iter()
    .chain(TYPES.iter().flat_map(|known| known.commands()).copied())
}

/// Replies the lines of a `HELP` subcommand.
pub(crate) fn reply_help(reply: &mut Encoder<'_>, lines: &[&str]) {
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
}

/// Whether the argument at `position` is the option `name`, in any case.
pub(crate) fn is_option(args: Args<'_>, position: usize, name: &str) -> bool {
    args.at(position).eq_ignore_ascii_case(name.as_bytes())
}
