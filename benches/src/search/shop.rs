//! The queries of a shop: facets, a sorted page, a word with a typing error, a prefix and a phrase.

use super::{Row, Trial, compare, replies, request, start_filled};
use crate::control::Value;
use crate::error::Error;
use crate::harness::Harness;
use crate::launch::Target;
use crate::load::PreparedBatch;
use fastrand::Rng;

const CREATE: &str = "FT.CREATE i SCHEMA text TEXT brand TAG SORTABLE price NUMERIC SORTABLE";
const LETTERS: &[u8] = b"abcdefghilmnoprstu";
const BRANDS: usize = 20;
/// A product has a word of its own, and this many that it shares with others.
const SHARED_WORDS: usize = 8;
const DIFFERENT_QUERIES: usize = 200;
/// A server may take seconds for one query among a million products. With more connections it would answer none within a window.
const CONNECTIONS: usize = 4;

fn word(number: usize) -> String {
    let mut rng = Rng::with_seed(number as u64);
    let letters = (0..rng.usize(5..=10)).map(|_| LETTERS[rng.usize(..LETTERS.len())]);
    letters.map(char::from).collect()
}

/// The words of a product. As in a language, a word's frequency is about inverse to its rank.
fn words(id: usize, size: usize) -> Vec<String> {
    const FIRST_RANK: f64 = 20.0;
    let mut rng = Rng::with_seed(!(id as u64));
    let mut rank = || FIRST_RANK * (size as f64 / FIRST_RANK).powf(rng.f64());
    let shared = (0..SHARED_WORDS).map(|_| word(rank() as usize));
    shared.chain([word(id)]).collect()
}

/// The name of each row, and its request for the product `id`.
fn queries(id: usize, size: usize) -> [(&'static str, Vec<u8>); 5] {
    let (words, own) = (words(id, size), word(id));
    let search = |query: String, options: &str| {
        request(&format!("FT.SEARCH i ? {options}"), query.as_bytes())
    };
    // A prefix of this length matches some tens of terms.
    let prefix = &own[..size.ilog10() as usize - 2];
    [
        (
            "facets",
            request("FT.AGGREGATE i * GROUPBY 1 @brand REDUCE COUNT 0", b""),
        ),
        (
            "sorted page",
            search(format!("@brand:{{b{}}}", id % BRANDS), "SORTBY price DESC"),
        ),
        (
            "fuzzy word",
            search(format!("%{}z%", &own[..own.len() - 1]), "NOCONTENT"),
        ),
        ("prefix", search(format!("{prefix}*"), "NOCONTENT")),
        (
            "phrase",
            search(format!("\"{} {}\"", words[0], words[1]), "NOCONTENT"),
        ),
    ]
}

/// Measures `targets` among `size` products. The rows have ratios if the baseline is one of them.
pub(super) fn measure(
    harness: &Harness<'_>,
    targets: &[&Target],
    size: usize,
) -> Result<Vec<Row>, Error> {
    let baseline = (targets.iter()).position(|target| target.name == harness.plan.baseline);
    let product = |id| {
        let line = format!(
            "HSET {id} text ? brand b{} price {}",
            id % BRANDS,
            id * 7919 % size
        );
        request(&line, words(id, size).join(" ").as_bytes())
    };
    let start = |target| {
        start_filled(
            harness,
            target,
            [request(CREATE, b"")]
                .into_iter()
                .chain((0..size).map(product)),
        )
    };
    let servers: Vec<_> = targets
        .iter()
        .copied()
        .map(start)
        .collect::<Result<_, _>>()?;
    let all: Vec<_> = (size / 2..)
        .take(DIFFERENT_QUERIES)
        .map(|id| queries(id, size))
        .collect();
    let mut rows = Vec::new();
    for (kind, (name, first)) in all[0].iter().enumerate() {
        let mut trials = Vec::new();
        for (target, server) in targets.iter().zip(&servers) {
            if !matches!(
                replies(server, std::slice::from_ref(first))?[0][..],
                [Value::Integer(1..), _, ..]
            ) {
                return Err(
                    Error::Reply(format!("{name}: a query finds nothing")).of_server(&target.name)
                );
            }
            trials.push(Trial {
                subject: format!("{name} of {size}"),
                target,
                server,
                requests: all
                    .iter()
                    .map(|queries| PreparedBatch::single(queries[kind].1.clone()))
                    .collect(),
            });
        }
        rows.extend(compare(harness, (&trials, CONNECTIONS), baseline, None)?);
    }
    Ok(rows)
}
