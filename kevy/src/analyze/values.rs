//! Reads the values on which compression is tried. Only keys that were measured as small are read.

use super::prefixes::Tree;
use super::savings::{Candidate, Candidates, MOST_BYTES, saved_bytes};
use crate::client::{Server, is_redirection, is_unknown_command, items, page, text};
use bytes::Bytes;
use kevy_engine::value::{OUTGROWN_BYTES, OUTGROWN_ELEMENTS};
use kevy_node::compression::{Kind, LONGEST_BYTES, SHORTEST_BYTES};
use kevy_proto::resp::Reply;
use std::io;

/// The memory of the keys that one pipeline reads, unless one key is larger. Redis counts buffered replies towards `maxmemory`.
const PIPELINE_BYTES: u64 = 256 * 1024;
/// No more is read than this. Values that are compressed already are larger than their memory.
const MOST_READ_BYTES: usize = 4 * MOST_BYTES as usize;

/// The type of a key with this much memory, if its value may be one that the server compresses.
pub(super) fn kind_of(type_name: &str, bytes: u64) -> Option<Kind> {
    let (kind, most_bytes) = match type_name {
        // Allocators round up by a quarter at most.
        "string" => (Kind::String, LONGEST_BYTES + LONGEST_BYTES / 2),
        "hash" => (Kind::Hash, LONGEST_BYTES),
        "ReJSON-RL" => (Kind::Json, LONGEST_BYTES / 8),
        _ => return None,
    };
    (SHORTEST_BYTES..=most_bytes)
        .contains(&(bytes as usize))
        .then_some(kind)
}

/// Reads and compresses the sample, and adds the results to `tree`. Returns the number of values.
pub(super) fn try_compression(
    server: &mut Server,
    candidates: Candidates,
    tree: &mut Tree,
) -> io::Result<usize> {
    let (mut values, mut read_bytes) = (Vec::new(), 0);
    let mut waiting = candidates.into_sample().into_iter().peekable();
    while let Some(first) = waiting.next().filter(|_| read_bytes < MOST_READ_BYTES) {
        let (database, mut bytes, mut pipeline) = (first.database, first.bytes, vec![first]);
        while let Some(next) = waiting
            .next_if(|next| next.database == database && bytes + next.bytes <= PIPELINE_BYTES)
        {
            bytes += next.bytes;
            pipeline.push(next);
        }
        server.select(database)?;
        let read = read_values(server, &pipeline)?;
        for (candidate, value) in pipeline.into_iter().zip(read) {
            read_bytes += value.as_ref().map_or(0, Vec::len);
            values.push((candidate, value));
        }
    }
    for ((candidate, _), saved) in values.iter().zip(saved_bytes(&values)) {
        tree.saving(candidate.pattern).add_trial(candidate, saved);
    }
    Ok(values.len())
}

/// Reads the values of some keys of the selected database. One in a form that is never compressed is `None`.
fn read_values(server: &mut Server, keys: &[Candidate]) -> io::Result<Vec<Option<Vec<u8>>>> {
    // The range includes its end, so a string that is too long shows as such.
    let end = LONGEST_BYTES.to_string();
    for Candidate { key, kind, .. } in keys {
        match kind {
            Kind::String => server.send(&[b"GETRANGE", key, b"0", end.as_bytes()]),
            Kind::Json => server.send(&[b"JSON.GET", key]),
            Kind::Hash => {
                server.send(&[b"OBJECT", b"ENCODING", key]);
                server.send(&[b"HSCAN", key, b"0", b"COUNT", b"128"]);
            }
        }
    }
    server.flush()?;
    let (mut values, mut hashes) = (Vec::new(), Vec::new());
    for (at, Candidate { key, kind, .. }) in keys.iter().enumerate() {
        let first = read(server)?;
        if *kind != Kind::Hash {
            values.push(first.as_bytes().map(|bytes| bytes.to_vec()));
            continue;
        }
        let elements = small_hash(&first, &read(server)?);
        if let Some(elements) = &elements {
            ask_for_deadlines(server, key, elements);
            hashes.push(at);
        }
        values.push(elements.as_deref().map(flattened));
    }
    server.flush()?;
    for at in hashes {
        let deadlines = read(server)?;
        if (items(&deadlines).iter()).any(|left_ms| matches!(left_ms, Reply::Integer(0..))) {
            values[at] = None;
        }
    }
    Ok(values)
}

/// Reads a reply. It is null if the key has changed its type or its node, or the server lacks the command.
pub(super) fn read(server: &mut Server) -> io::Result<Reply> {
    let reply = server.read()?;
    let is_wrong_type = matches!(&reply, Reply::Error(text) if text.starts_with(b"WRONGTYPE"));
    if is_wrong_type || is_redirection(&reply) || is_unknown_command(&reply) {
        return Ok(Reply::Null);
    }
    server.success("reading a value to try compression", reply)
}

/// The names and values of a hash, if kevy stores it in one allocation. `scanned` is the first reply to `HSCAN`.
fn small_hash(encoding: &Reply, scanned: &Reply) -> Option<Vec<Bytes>> {
    let (_, elements) = page(scanned).filter(|(cursor, of)| *cursor == 0 && !of.is_empty())?;
    let elements: Vec<_> = elements.iter().map(text).collect();
    let bytes: usize = elements.iter().map(Bytes::len).sum();
    let has_few = elements.len() <= 2 * OUTGROWN_ELEMENTS && bytes <= OUTGROWN_BYTES;
    (has_few || text(encoding) != "hashtable").then_some(elements)
}

fn ask_for_deadlines(server: &mut Server, key: &[u8], elements: &[Bytes]) {
    let count = elements.len().div_ceil(2).to_string();
    let mut words = vec![b"HPTTL", key, b"FIELDS", count.as_bytes()];
    words.extend(elements.iter().step_by(2).map(|name| &name[..]));
    server.send(&words);
}

/// The elements of a hash with a byte for the length of each, which is close to its form in memory.
fn flattened(elements: &[Bytes]) -> Vec<u8> {
    let with_length = |element: &Bytes| std::iter::once(element.len() as u8).chain(element.clone());
    elements.iter().flat_map(with_length).collect()
}
