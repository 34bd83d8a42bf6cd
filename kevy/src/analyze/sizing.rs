//! Estimates the memory of keys on a server that refuses `MEMORY USAGE`, as some managed services do.

use super::values::read;
use crate::client::{Server, items};
use kevy_proto::resp::Reply;
use std::io;

/// About what Redis takes for a key beside its name and its value, and for an element beside its text.
const KEY_BYTES: u64 = 56;
const ELEMENT_BYTES: u64 = 8;

/// A command, and the arguments that follow the key.
type Request = (&'static str, &'static [&'static str]);

/// The command that gives the length of a value of this type, and the request for some of its elements.
fn requests(type_name: &str) -> Option<(&'static str, Option<Request>)> {
    Some(match type_name {
        "string" => ("STRLEN", None),
        "hash" => ("HLEN", Some(("HRANDFIELD", &["16", "WITHVALUES"]))),
        "set" => ("SCARD", Some(("SRANDMEMBER", &["16"]))),
        "zset" => ("ZCARD", Some(("ZRANGE", &["0", "15", "WITHSCORES"]))),
        "list" => ("LLEN", Some(("LRANGE", &["0", "15"]))),
        "stream" => ("XLEN", Some(("XRANGE", &["-", "+", "COUNT", "16"]))),
        _ => return None,
    })
}
const SAMPLED_ELEMENTS: u64 = 16;

/// The size of each key, which is given with the name of its type.
pub(super) fn estimate(server: &mut Server, keys: &[(&[u8], &str)]) -> io::Result<Vec<u64>> {
    let mut sizes = Vec::new();
    // Short pipelines bound the replies that the server must hold.
    for keys in keys.chunks(16) {
        for (key, (length, sample)) in keys
            .iter()
            .filter_map(|(key, of)| Some((*key, requests(of)?)))
        {
            server.send(&[length.as_bytes(), key]);
            if let Some((command, rest)) = sample {
                let rest = rest.iter().map(|word| word.as_bytes());
                server.send(
                    &[command.as_bytes(), key]
                        .into_iter()
                        .chain(rest)
                        .collect::<Vec<_>>(),
                );
            }
        }
        server.flush()?;
        for (key, type_name) in keys {
            let mut value_bytes = 0;
            if let Some((_, sample)) = requests(type_name) {
                let length = if let Reply::Integer(length) = read(server)? {
                    length.unsigned_abs()
                } else {
                    0
                };
                value_bytes = match sample {
                    Some(_) => {
                        length * text_bytes(&read(server)?) / length.clamp(1, SAMPLED_ELEMENTS)
                    }
                    None => length,
                };
            }
            sizes.push(KEY_BYTES + key.len() as u64 + value_bytes);
        }
    }
    Ok(sizes)
}

fn text_bytes(reply: &Reply) -> u64 {
    match reply.as_bytes() {
        Some(text) => text.len() as u64 + ELEMENT_BYTES,
        None => items(reply).iter().map(text_bytes).sum(),
    }
}
