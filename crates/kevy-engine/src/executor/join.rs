//! Merges the replies of several shards into one.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::BytesMut;
use kevy_proto::command::Join;
use kevy_proto::resp::{Encoder, RespVersion};
use kevy_proto::rng::Rng;

/// One shard's reply.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) reply: BytesMut,
    /// How many keys the shard holds: the weight of its reply in a random choice.
    pub(super) keys: usize,
}

/// Merges the shards' replies as `how` specifies, and appends the result to `out`.
pub(super) fn join(
    how: Join,
    parts: &[Part],
    rng: &mut Rng,
    version: RespVersion,
    out: &mut BytesMut,
) {
    let mut replies = parts.iter().map(|part| &part.reply[..]);
    match how {
        Join::Same => out.extend_from_slice(replies.next().unwrap_or_default()),
        Join::Sum => Encoder::new(out, version).integer(replies.map(number).sum()),
        Join::Concat | Join::ByPosition => concatenate(replies, version, out),
        Join::Xor => Encoder::new(out, version).simple(&exclusive_or(replies)),
        Join::Weighted => out.extend_from_slice(drawn(parts, rng).unwrap_or_default()),
    }
}

/// Parses the value of a RESP integer, or the length in the header of a RESP aggregate.
#[inline]
pub fn number(reply: &[u8]) -> i64 {
    let line = reply.get(1..).unwrap_or_default();
    let end = line.iter().position(|byte| *byte == b'\r');
    crate::number::parse_i64(&line[..end.unwrap_or(line.len())]).unwrap_or_default()
}

/// Combines RESP simple strings of hexadecimal digits by XOR.
fn exclusive_or<'a>(replies: impl Iterator<Item = &'a [u8]>) -> String {
    let mut sums: Vec<u32> = Vec::new();
    for reply in replies {
        let digits = reply
            .iter()
            .skip(1)
            .map_while(|digit| char::from(*digit).to_digit(16));
        for (place, digit) in digits.enumerate() {
            match sums.get_mut(place) {
                Some(sum) => *sum ^= digit,
                None => sums.push(digit),
            }
        }
    }
    let digits = sums.into_iter().filter_map(|sum| char::from_digit(sum, 16));
    digits.collect()
}

fn concatenate<'a>(
    replies: impl Iterator<Item = &'a [u8]> + Clone,
    version: RespVersion,
    out: &mut BytesMut,
) {
    let total: i64 = replies.clone().map(number).sum();
    Encoder::new(out, version).array(total.max(0) as usize);
    replies.for_each(|reply| out.extend_from_slice(body(reply)));
}

/// An encoded aggregate without its header line.
#[inline]
pub fn body(reply: &[u8]) -> &[u8] {
    let header = reply
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(reply.len(), |end| end + 1);
    &reply[header..]
}

/// Picks one shard's reply at random, weighted by the shard's number of keys.
fn drawn<'a>(parts: &'a [Part], rng: &mut Rng) -> Option<&'a [u8]> {
    let total: u64 = parts.iter().map(|part| part.keys as u64).sum();
    let mut ticket = rng.below(total);
    for part in parts {
        match ticket.checked_sub(part.keys as u64) {
            Some(left) => ticket = left,
            None => return Some(&part.reply),
        }
    }
    parts.first().map(|part| &part.reply[..])
}
