//! Asks a server for the parts of `used_memory` that are in no key.

use super::report::Part;
use super::segments::printable;
use crate::client::{Server, field, items, text};
use crate::info::Info;
use std::io;

/// The parts that `INFO` has, each as the sum of some fields.
const OF_INFO: [(&str, &[&str]); 6] = [
    ("clients", &["mem_clients_normal"]),
    (
        "replication",
        &["mem_clients_slaves", "mem_replication_backlog"],
    ),
    ("scripts and functions", &["used_memory_scripts"]),
    ("tracked keys", &["mem_tracking_table"]),
    ("running queries", &["search_query_memory"]),
    ("the empty server", &["used_memory_startup"]),
];
/// The fields of `FT.INFO` for the parts of an index, where it has no total.
const OF_INDEX: [&str; 6] = [
    "inverted_sz_mb",
    "vector_index_sz_mb",
    "offset_vectors_sz_mb",
    "doc_table_size_mb",
    "sortable_values_size_mb",
    "key_table_size_mb",
];

pub(super) fn parts(server: &mut Server, info: &Info) -> io::Result<Vec<Part>> {
    let mut parts = Vec::new();
    // A server without search gives an error, which has no items.
    for name in items(&server.ask(&[b"FT._LIST"])?).iter().map(text) {
        let index = server.ask(&[b"FT.INFO", &name])?;
        let number = |name| {
            str::from_utf8(&text(field(&index, name)))
                .ok()?
                .parse::<f64>()
                .ok()
        };
        let sum: f64 = OF_INDEX.into_iter().filter_map(number).sum();
        let megabytes = number("total_index_memory_sz_mb").unwrap_or(0.0).max(sum);
        parts.push(Part {
            name: format!("search index {}", printable(&name)),
            bytes: (megabytes * f64::from(1 << 20)) as u64,
        });
    }
    parts.extend(OF_INFO.map(|(name, fields)| {
        Part {
            name: name.into(),
            bytes: fields
                .iter()
                .filter_map(|field| info.number(field))
                .sum::<f64>() as u64,
        }
    }));
    Ok(parts)
}
