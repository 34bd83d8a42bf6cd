//! `SCAN` over several stores. A call that reaches the end of one store continues with the next, until it has found
//! `COUNT` keys. So one call covers a small keyspace, as in Redis.

use super::keys::Call;
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::Unit;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::commands::scan_count;
use kevy_engine::executor::{Ran, body, by_cursor, number};
use kevy_engine::keyspace::Cursor;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer};

impl Shard {
    /// The one store that the session's `SCAN`, `KEYS` and `DBSIZE` cover, unless they cover all.
    #[inline]
    pub(in crate::exec) fn scanned_store(&self, session: &Session) -> Option<ShardId> {
        let ConnectionKind::Shard(id) = session.peer.door else {
            return None;
        };
        (self.env.settings().cluster.local_scan || self.env.is_node_local()).then_some(id)
    }

    /// Runs `SCAN` on store `id`, and returns its reply. The reply of an error is appended to `out` instead.
    fn scan_step(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Result<BytesMut, ErrorReply> {
        let mut reply = BytesMut::new();
        self.want_effects(id);
        self.run_and_record(unit, id, call, &mut reply)
            .inspect_err(|_| out.extend_from_slice(&reply))?;
        self.depend_on_scan(unit, id, call.args, names_in(cursor_and_keys(&reply).1));
        Ok(reply)
    }

    /// Runs a `SCAN` that covers a single store.
    fn scan_store(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let mut request = RequestBuffer::from_slices([call.args.at(0)]);
        match read_cursor(call.args.at(1)) {
            Some(Cursor { position, .. }) => {
                let (partition, mut digits) = (id.0, itoa::Buffer::new());
                let cursor = Cursor {
                    position,
                    partition,
                };
                request.push(digits.format(cursor.external()).as_bytes());
            }
            None => request.push(call.args.at(1)),
        }
        call.args.skip(2).iter().for_each(|arg| request.push(arg));
        let args = request.args();
        let reply = self.scan_step(unit, id, Call { args, ..call }, out)?;
        let (cursor, keys) = cursor_and_keys(&reply);
        let goes_on = read_cursor(cursor).is_some_and(|next| next.partition == id.0);
        let mut encoder = Encoder::new(out, call.version);
        encoder.array(2);
        encoder.bulk(if goes_on { cursor } else { b"0" });
        encoder.raw(keys);
        Ok(None)
    }

    pub(in crate::exec) fn run_scan(
        &mut self,
        unit: &mut Unit,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        if let Some(id) = unit.scanned_store {
            return self.scan_store(unit, id, call, out);
        }
        let count = scan_count(call.args).unwrap_or_default();
        let mut id = by_cursor(call.args.at(1), self.env.map(), self.env.id());
        let mut request = RequestBuffer::from_args(call.args);
        let (mut found, mut names) = (0, BytesMut::new());
        loop {
            let args = request.args();
            let reply = self.scan_step(unit, id, Call { args, ..call }, out)?;
            let (cursor, keys) = cursor_and_keys(&reply);
            found += number(keys) as usize;
            names.extend_from_slice(body(keys));
            let next = read_cursor(cursor).unwrap_or(Cursor::from_external(0));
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
            // The last `COUNT` wins, so appending one overrides the client's.
            request.push(b"COUNT");
            request.push((count - found).to_string().as_bytes());
        }
    }
}

fn read_cursor(digits: &[u8]) -> Option<Cursor> {
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(Cursor::from_external(number))
}

/// The cursor of an encoded reply, and its encoded array of keys.
fn cursor_and_keys(reply: &[u8]) -> (&[u8], &[u8]) {
    let bulk = body(reply);
    let digits = body(bulk);
    (&digits[..number(bulk) as usize], body(digits))
}

/// The names in an encoded array of keys. It may be cut short, if it has exceeded the client's limit.
fn names_in(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = body(array);
    std::iter::from_fn(move || {
        let (name, after) = body(rest).split_at_checked(number(rest) as usize)?;
        rest = after.get(2..)?;
        Some(name)
    })
}
