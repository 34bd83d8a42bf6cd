//! `SCAN` over several stores. A step that meets the last key of one store goes on with the next, until it has found as many
//! keys as it is to look at. So one call covers a small keyspace, as in Redis.

use super::join::{body, number};
use super::keys::{Call, Ran};
use super::route::by_cursor;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::commands::scan_count;
use kevy_engine::keyspace::Cursor;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, RequestBuffer};

impl Shard {
    pub(super) fn run_scan(&mut self, call: Call<'_>, out: &mut BytesMut) -> Ran {
        let count = scan_count(call.args).unwrap_or_default();
        let mut id = by_cursor(call.args.at(1), self.env.map(), self.env.id());
        let mut request = RequestBuffer::from_args(call.args);
        let (mut found, mut names) = (0, BytesMut::new());
        loop {
            let mut reply = BytesMut::new();
            let step = Call {
                args: request.args(),
                ..call
            };
            self.run_on(id, step, &mut reply)
                .inspect_err(|_| out.extend_from_slice(&reply))?;
            let (cursor, keys) = cursor_and_keys(&reply);
            found += number(keys) as usize;
            names.extend_from_slice(body(keys));
            let next = std::str::from_utf8(cursor)
                .ok()
                .and_then(|text| text.parse().ok());
            let next = Cursor::from_external(next.unwrap_or_default());
            if found >= count || next.position != 0 || next.partition != id.0 + 1 {
                let mut encoder = Encoder::new(out, call.version);
                encoder.array(2);
                encoder.bulk(cursor);
                encoder.array(found);
                out.extend_from_slice(&names);
                return Ok(None);
            }
            id = ShardId(next.partition);
            request = RequestBuffer::from_slices([call.args.at(0), cursor]);
            call.args.skip(2).iter().for_each(|arg| request.push(arg));
            // Of several counts the last is heeded.
            request.push(b"COUNT");
            request.push((count - found).to_string().as_bytes());
        }
    }
}

/// The cursor of an encoded reply, and its encoded array of keys.
fn cursor_and_keys(reply: &[u8]) -> (&[u8], &[u8]) {
    let bulk = body(reply);
    let digits = body(bulk);
    (&digits[..number(bulk) as usize], body(digits))
}
