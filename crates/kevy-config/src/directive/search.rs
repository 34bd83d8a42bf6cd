//! The part of `[server]` with the defaults of search queries.

use super::ROW;
use super::definition::Directive;
use super::fields::{number, plain};
use crate::value::{Field, Kind};

const SCORERS: &[&str] = &[
    "BM25STD",
    "BM25",
    "TFIDF",
    "TFIDF.DOCNORM",
    "DISMAX",
    "DOCSCORE",
];

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "server",
        key: "search_timeout",
        name: "search-timeout",
        kind: Kind::Integer {
            min: 0,
            max: i32::MAX as i64,
            unit: "milliseconds",
            field: number!(search.timeout_ms: u64),
        },
        about: "A search query without TIMEOUT fails after this time. 0: never.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "search_default_dialect",
        name: "search-default-dialect",
        kind: Kind::Integer {
            min: 1,
            max: 4,
            unit: "",
            field: number!(search.dialect: u8),
        },
        about: "The syntax of a search query without DIALECT.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "search_default_scorer",
        name: "search-default-scorer",
        kind: Kind::Choice {
            names: SCORERS,
            field: Field {
                read: |settings| {
                    SCORERS
                        .iter()
                        .position(|name| *name == settings.search.scorer)
                },
                write: |settings, position| settings.search.scorer = SCORERS[position],
            },
        },
        about: "How a search query without SCORER ranks text.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "search_max_search_results",
        name: "search-max-search-results",
        kind: Kind::Integer {
            min: -1,
            max: i64::MAX,
            unit: "",
            field: number!(search.most_results: i64),
        },
        about: "The most results of FT.SEARCH, including those that LIMIT skips. -1: no limit.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "search_max_aggregate_results",
        name: "search-max-aggregate-results",
        kind: Kind::Integer {
            min: -1,
            max: i64::MAX,
            unit: "",
            field: number!(search.most_rows: i64),
        },
        about: "The most rows of FT.AGGREGATE without a cursor. -1: no limit.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "search_max_query_memory",
        name: "search-max-query-memory",
        kind: Kind::Memory {
            min: 0,
            max: i64::MAX as u64,
            field: plain!(search.query_memory_bytes),
        },
        about: "The memory of all running search queries and open cursors, apart from maxmemory. 0: a quarter of maxmemory, from 64mb to 1gb.",
        ..ROW
    },
];
