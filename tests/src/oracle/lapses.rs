//! Steps that let keys and fields expire in the middle of a sequence. No two servers would answer them alike, so they are only for
//! comparing a primary with its copies.

use fastrand::Rng;

use super::args;
use super::words::{element, key};
use crate::connection::Args;

/// The longest time to live that these steps give, in milliseconds.
pub const LONGEST_LAPSE_MS: u8 = 4;

/// Gives `ARGV[1]` to every `ARGV[2]`-th field of a hash.
const EXPIRE_FIELDS: &str = "for i, name in ipairs(redis.call('HKEYS', KEYS[1])) do \
    if i % ARGV[2] == 0 then redis.call('HPEXPIRE', KEYS[1], ARGV[1], 'FIELDS', 1, name) end end";

/// A step that sets a short deadline, takes one away, or lets time pass.
pub(super) fn step(rng: &mut Rng, has_field_deadlines: bool) -> Args {
    let soon = rng.u8(1..=LONGEST_LAPSE_MS).to_string();
    let hash = key(rng, "hash");
    let fields = args!["FIELDS", "3", element(rng), element(rng), element(rng)];
    let step = match rng.u8(..if has_field_deadlines { 18 } else { 8 }) {
        0..3 => args!["BLPOP", "nothing", "0.002"],
        3 | 4 => args!["PEXPIRE", key(rng, "generic"), soon],
        5 => args!["SET", key(rng, "string"), "1", "PX", soon],
        6 => args!["PERSIST", key(rng, "generic")],
        7 | 8 => args!["EXPIRE", hash, "100000"],
        9..13 => args![
            "EVAL",
            EXPIRE_FIELDS,
            "1",
            hash,
            soon,
            rng.u8(1..3).to_string()
        ],
        13 => [args!["HPEXPIRE", hash, soon], fields].concat(),
        14 => [args!["HEXPIRE", hash, "100000"], fields].concat(),
        15 => [args!["HPERSIST", hash], fields].concat(),
        _ => args!["HINCRBY", hash, element(rng), "1"],
    };
    [args!["OTHER"], step].concat()
}
