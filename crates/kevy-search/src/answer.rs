//! The shapes of replies in RESP2 and RESP3.

use crate::cursors::Continuation;
use crate::index::Statistics;
use crate::memory::Account;
use crate::request::{Correction, Hit, Layout};
use crate::row::{Projection, Row};
use crate::value::Value;
use kevy_proto::resp::{DoubleBuffer, Encoder, RespVersion};
use std::collections::VecDeque;
use std::sync::Arc;

/// The merged result of a request. It owns its data, so it can be written without locking a shard.
#[derive(Debug)]
pub struct Answer {
    pub(crate) body: Body,
    /// The request's memory, which stays charged until the answer is dropped.
    pub(crate) account: Arc<Account>,
}

#[derive(Debug)]
pub(crate) enum Body {
    Search {
        total: usize,
        hits: Vec<Hit>,
        layout: Layout,
        projection: Arc<Projection>,
    },
    /// The second field is set if the request wants a cursor.
    Table(Table, Option<Box<Continuation>>),
    /// The rows of `FT.HYBRID`.
    Fused(Table),
    Text(String),
    Tags(Statistics),
    Corrections(Vec<Correction>),
    /// `positions` tells where in `hits` each requested key is.
    Documents {
        hits: Vec<Hit>,
        positions: Vec<Option<usize>>,
        is_multiple: bool,
    },
}

/// The result of an aggregation.
#[derive(Debug)]
pub(crate) struct Table {
    /// The total that the reply reports. It includes the rows that a final `LIMIT` has dropped.
    pub(crate) total: usize,
    pub(crate) rows: VecDeque<Row>,
    pub(crate) projection: Arc<Projection>,
}

impl Answer {
    pub(crate) fn new(body: Body, account: Arc<Account>) -> Self {
        Self { body, account }
    }

    pub fn write(&self, out: &mut Encoder<'_>) {
        match &self.body {
            Body::Search {
                total,
                hits,
                layout,
                projection,
            } => {
                let extras = [
                    layout.has_score,
                    layout.has_payload,
                    layout.has_sort_key,
                    layout.has_fields,
                ];
                let width = 1 + extras.into_iter().map(usize::from).sum::<usize>();
                write_results(*total, hits.len(), width, out, &|position, out| {
                    write_hit(&hits[position], *layout, projection, out);
                });
            }
            Body::Table(table, _) => table.write(table.rows.len(), out),
            Body::Fused(table) => table.write_fused(out),
            Body::Text(text) => out.bulk(text.as_bytes()),
            Body::Tags(statistics) => {
                out.set(statistics.terms().count());
                statistics.terms().for_each(|(tag, _)| out.bulk(tag));
            }
            Body::Corrections(corrections) => write_corrections(corrections, out),
            Body::Documents {
                hits,
                positions,
                is_multiple,
            } => {
                if *is_multiple {
                    out.array(positions.len());
                }
                for position in positions {
                    match position {
                        Some(position) => hits[*position].row().write_as_list(out),
                        None => out.null(),
                    }
                }
            }
        }
    }
}

impl Table {
    fn write_fused(&self, out: &mut Encoder<'_>) {
        out.map(4);
        out.simple("total_results");
        out.length(self.total);
        out.simple("results");
        out.array(self.rows.len());
        (self.rows.iter()).for_each(|row| self.projection.write(row, out));
        out.simple("warnings");
        out.array(0);
        // Clients expect this field. A reply must not depend on how a query was run, so it has no time.
        out.simple("execution_time");
        out.double(0.0);
    }

    /// Writes the first `count` rows.
    pub(crate) fn write(&self, count: usize, out: &mut Encoder<'_>) {
        write_results(self.total, count, 1, out, &|position, out| {
            label("extra_attributes", out);
            self.projection.write(&self.rows[position], out);
        });
    }
}

/// Writes `count` results of `width` items each: one flat array in RESP2, and nested maps in RESP3.
fn write_results(
    total: usize,
    count: usize,
    width: usize,
    out: &mut Encoder<'_>,
    write: &dyn Fn(usize, &mut Encoder<'_>),
) {
    if out.version() == RespVersion::V2 {
        out.array(1 + count * width);
        out.length(total);
        return (0..count).for_each(|position| write(position, out));
    }
    out.map(5);
    out.simple("attributes");
    out.array(0);
    out.simple("total_results");
    out.length(total);
    out.simple("format");
    out.simple("STRING");
    out.simple("results");
    out.array(count);
    for position in 0..count {
        out.map(width + 1);
        write(position, out);
        out.simple("values");
        out.array(0);
    }
    out.simple("warning");
    out.array(0);
}

/// Writes the map key of the next value in RESP3. RESP2 has only the values.
fn label(name: &str, out: &mut Encoder<'_>) {
    if out.version() == RespVersion::V3 {
        out.simple(name);
    }
}

fn write_hit(hit: &Hit, layout: Layout, projection: &Projection, out: &mut Encoder<'_>) {
    label("id", out);
    out.bulk(&hit.key);
    if layout.has_score {
        label("score", out);
        out.double(hit.rank.score);
    }
    if layout.has_payload {
        label("payload", out);
        projection.payload(hit.row()).write(out);
    }
    if layout.has_sort_key {
        label("sortkey", out);
        match &hit.rank.value {
            Value::Number(number) | Value::Stored(number, _) => {
                out.bulk(format!("#{}", DoubleBuffer::new().format(*number)).as_bytes());
            }
            Value::Text(text) => out.bulk(&[b"$", &**text].concat()),
            Value::Missing | Value::Null | Value::List(_) | Value::Matches(..) => out.null(),
        }
    }
    if layout.has_fields {
        label("extra_attributes", out);
        projection.write(hit.row(), out);
    }
}

fn write_corrections(corrections: &[Correction], out: &mut Encoder<'_>) {
    let has_maps = out.version() == RespVersion::V3;
    if has_maps {
        out.map(1);
        out.simple("results");
        out.map(corrections.len());
    } else {
        out.array(corrections.len());
    }
    for Correction { word, suggestions } in corrections {
        if !has_maps {
            out.array(3);
            out.simple("TERM");
        }
        out.bulk(word);
        out.array(suggestions.len());
        for (score, suggestion) in suggestions {
            out.map(1);
            if has_maps {
                out.bulk(suggestion);
                out.double(*score);
            } else {
                out.double(*score);
                out.bulk(suggestion);
            }
        }
    }
}
