//! `--search`: nearest-neighbour queries at equal recall, and the other kinds of queries at two sizes of the index.
//!
//! A server that has the `FT.*` commands gets those. Any other gets those of Redis 8's vector sets, without quantization.

mod shop;

use crate::control::{Control, Value, encode};
use crate::documents::replay_rate;
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, turns};
use crate::launch::{self, Running, Target};
use crate::load::PreparedBatch;
use crate::reply::Reply;
use crate::stats::{median, paired_ratio};
use crate::table::{aligned, two_digits};
use crate::{interrupt, loader};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIMENSIONS: usize = 384;
const VECTOR_BYTES: usize = DIMENSIONS * size_of::<f32>();
/// The last vectors of the file are queries, and are not stored.
const QUERIES: usize = 1000;
const NEIGHBOURS: usize = 10;
const RECALL: f64 = 0.95;
const MAX_BEAM_WIDTH: usize = 1000;
const CONNECTIONS: usize = 16;
/// The documents for tag and range queries. Each query has the same number of matches at both sizes.
const SIZES: [usize; 2] = [100_000, 1_000_000];
const MATCHES: usize = 100;
/// A query whose time followed the size of the index would have a ratio of 0.1.
const SIZE_RATIO_FLOOR: f64 = 0.5;

/// The options of `--search`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SearchOptions {
    /// Measure instead: vector, tag, range and text queries and facets, with the file that benches/embeddings.py writes
    #[arg(id = "search", long = "search", value_name = "FILE", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "pipeline", "floor"])]
    pub(crate) vectors: Option<PathBuf>,
    /// Exit 1 when the rate of vector queries is below this ratio to the baseline's, or that of tag or range queries halves at ten times the size
    #[arg(long, value_name = "RATIO", requires = "search")]
    search_floor: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Row {
    subject: String,
    server: String,
    per_second: f64,
    ratio: Option<f64>,
    floor: Option<f64>,
}

/// A filled server, and the requests whose rate is measured.
struct Trial<'a> {
    subject: String,
    target: &'a Target,
    server: &'a Running,
    requests: Arc<[PreparedBatch]>,
}

pub(crate) fn run(
    harness: &Harness<'_>,
    path: &Path,
    options: &SearchOptions,
) -> Result<Findings, Error> {
    let file = std::fs::read(path).doing(|| format!("read {}", path.display()))?;
    let vectors: Vec<_> = file.chunks(VECTOR_BYTES).collect();
    if file.len() % VECTOR_BYTES != 0 || vectors.len() < QUERIES + NEIGHBOURS {
        return Err(Error::Usage(
            "--search needs the output of benches/embeddings.py".into(),
        ));
    }
    let mut searching = Vec::new();
    for target in harness.targets() {
        let server = launch::start(target, harness.setup.server_cores.as_ref())?;
        if replies(&server, &[request("FT._LIST", b"")]).is_ok() {
            searching.push(target);
        }
    }
    let has_search = |target: &Target| searching.iter().any(|other| other.name == target.name);
    let mut rows = measure_vectors(harness, &vectors, &has_search, options.search_floor)?;
    for target in harness
        .targets()
        .iter()
        .filter(|target| target.kevy().is_some())
    {
        rows.extend(measure_filters(
            harness,
            target,
            options.search_floor.and(Some(SIZE_RATIO_FLOOR)),
        )?);
    }
    for size in SIZES {
        rows.extend(shop::measure(harness, &searching, size)?);
    }
    let mut lines = vec![
        ["queries", "server", "per second", "ratio"]
            .map(String::from)
            .to_vec(),
    ];
    lines.extend(rows.iter().map(|row| {
        vec![
            row.subject.clone(),
            row.server.clone(),
            format!("{:.0}", row.per_second),
            two_digits(row.ratio),
        ]
    }));
    harness.publish(&aligned(&lines, 2), &rows)?;
    let missed = rows.iter().filter(|row| row.ratio < row.floor);
    Ok(missed
        .map(|row| {
            format!(
                "{}: ratio {} misses {}",
                row.subject,
                two_digits(row.ratio),
                two_digits(row.floor)
            )
        })
        .collect())
}

/// Encodes words that are separated by spaces, with `value` in place of `?`.
fn request(line: &str, value: &[u8]) -> Vec<u8> {
    let words = shlex::split(line).expect("the quotes are balanced");
    encode(
        words
            .iter()
            .map(|word| if word == "?" { value } else { word.as_bytes() }),
    )
}

fn start_filled(
    harness: &Harness<'_>,
    target: &Target,
    requests: impl Iterator<Item = Vec<u8>>,
) -> Result<Running, Error> {
    let server = launch::start(target, harness.setup.server_cores.as_ref())?;
    let filled = loader::fill(
        server.addr,
        requests,
        |request, out| out.extend(request),
        |reply| matches!(reply, Reply::Status(_) | Reply::Integer(1..)),
    );
    filled
        .map(|()| server)
        .map_err(|error| error.of_server(&target.name))
}

fn start_with_vectors(
    harness: &Harness<'_>,
    (target, has_search): (&Target, bool),
    vectors: &[&[u8]],
) -> Result<Running, Error> {
    let create = format!(
        "FT.CREATE i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    );
    let create = has_search.then(|| request(&create, b""));
    let additions = vectors.iter().enumerate().map(|(id, vector)| {
        if has_search {
            request(&format!("HSET {id} v ?"), vector)
        } else {
            request(&format!("VADD i FP32 ? {id} NOQUANT M 16 EF 200"), vector)
        }
    });
    start_filled(harness, target, create.into_iter().chain(additions))
}

fn measure_vectors(
    harness: &Harness<'_>,
    vectors: &[&[u8]],
    has_search: &dyn Fn(&Target) -> bool,
    floor: Option<f64>,
) -> Result<Vec<Row>, Error> {
    let (stored, queries) = vectors.split_at(vectors.len() - QUERIES);
    let targets = harness.targets();
    let kevy = targets
        .iter()
        .position(|target| target.kevy().is_some())
        .ok_or_else(|| Error::Usage("this mode needs kevy".into()))?;
    let start = |target| start_with_vectors(harness, (target, has_search(target)), stored);
    let servers: Vec<_> = targets.iter().map(start).collect::<Result<_, _>>()?;
    let for_each_query = |line: String| {
        queries
            .iter()
            .map(|query| request(&line, query))
            .collect::<Vec<_>>()
    };
    let knn = |option: &str| {
        for_each_query(format!(
            "FT.SEARCH i '*=>[KNN {NEIGHBOURS} @v $v {option}]' NOCONTENT PARAMS 2 v ? DIALECT 2"
        ))
    };
    // kevy's exact scan gives the true neighbours. If it were wrong, the other servers could not reach the recall.
    let exact = replies(&servers[kevy], &knn("HYBRID_POLICY ADHOC_BF"))?;
    let mut trials = Vec::new();
    for (target, server) in targets.iter().zip(&servers) {
        let mut width = NEIGHBOURS;
        trials.push(loop {
            let requests = if has_search(target) {
                knn(&format!("EF_RUNTIME {width}"))
            } else {
                for_each_query(format!("VSIM i FP32 ? COUNT {NEIGHBOURS} EF {width}"))
            };
            let recall = recall(&replies(server, &requests)?, &exact);
            if recall >= RECALL {
                let subject = format!(
                    "{NEIGHBOURS} nearest of {}, ef {width}, recall {recall:.3}",
                    stored.len()
                );
                break Trial {
                    subject,
                    target,
                    server,
                    requests: requests.into_iter().map(PreparedBatch::single).collect(),
                };
            }
            width += width / 10;
            if width > MAX_BEAM_WIDTH {
                return Err(Error::Reply(format!("the recall stays at {recall:.3}"))
                    .of_server(&target.name));
            }
        });
    }
    compare(
        harness,
        (&trials, CONNECTIONS),
        targets
            .iter()
            .position(|target| target.name == harness.plan.baseline),
        floor,
    )
}

fn replies(server: &Running, requests: &[Vec<u8>]) -> Result<Vec<Vec<Value>>, Error> {
    let mut control = Control::connect(server.addr)?;
    let call = |request: &Vec<u8>| {
        interrupt::check()?;
        control.send(request)?;
        let reply = control.receive()?;
        if let Value::Array(items) = reply {
            Ok(items)
        } else {
            Err(Error::Reply(format!("a query was answered with {reply}")))
        }
    };
    requests.iter().map(call).collect()
}

/// The share of the true neighbours that were found. A reply of `FT.SEARCH` starts with a count.
fn recall(found: &[Vec<Value>], exact: &[Vec<Value>]) -> f64 {
    let hits = found.iter().zip(exact).map(|(found, exact)| {
        exact
            .iter()
            .skip(1)
            .filter(|key| found.contains(key))
            .count()
    });
    hits.sum::<usize>() as f64 / (exact.len() * NEIGHBOURS) as f64
}

fn measure_filters(
    harness: &Harness<'_>,
    target: &Target,
    floor: Option<f64>,
) -> Result<Vec<Row>, Error> {
    let start = |size: &usize| {
        // The matches of each query are spread evenly over the order of insertion.
        let groups = size / MATCHES;
        let additions = (0..*size).map(|id| {
            request(
                &format!(
                    "HSET {id} t all,{} n {}",
                    id % groups,
                    id % groups * MATCHES + id / groups
                ),
                b"",
            )
        });
        start_filled(
            harness,
            target,
            [request("FT.CREATE i SCHEMA t TAG n NUMERIC", b"")]
                .into_iter()
                .chain(additions),
        )
    };
    let servers: Vec<_> = SIZES.iter().map(start).collect::<Result<_, _>>()?;
    let mut rows = Vec::new();
    for (name, template) in [
        ("tag", "@t:{GROUP}"),
        ("range", "@n:[RANGE]"),
        ("range and a tag of all", "@t:{all} @n:[RANGE]"),
    ] {
        let query = |group: usize| {
            let range = format!("{} ({}", group * MATCHES, (group + 1) * MATCHES);
            request(
                "FT.SEARCH i ? NOCONTENT",
                template
                    .replace("GROUP", &group.to_string())
                    .replace("RANGE", &range)
                    .as_bytes(),
            )
        };
        let mut requests: Vec<_> = (0..SIZES[0] / MATCHES).map(query).collect();
        fastrand::Rng::with_seed(0).shuffle(&mut requests);
        let mut trials = Vec::new();
        for (size, server) in SIZES.iter().zip(&servers) {
            if replies(server, &requests)?
                .iter()
                .any(|reply| reply.first() != Some(&Value::Integer(MATCHES as i64)))
            {
                return Err(Error::Reply(format!(
                    "{name}: a query has not {MATCHES} matches"
                )));
            }
            let requests = requests
                .iter()
                .cloned()
                .map(PreparedBatch::single)
                .collect();
            trials.push(Trial {
                subject: format!("{name}, {MATCHES} of {size}"),
                target,
                server,
                requests,
            });
        }
        rows.extend(compare(harness, (&trials, CONNECTIONS), Some(0), floor)?);
    }
    Ok(rows)
}

/// Measures the trials in interleaved rounds. The floor applies to those of kevy.
fn compare(
    harness: &Harness<'_>,
    (trials, connections): (&[Trial<'_>], usize),
    baseline: Option<usize>,
    floor: Option<f64>,
) -> Result<Vec<Row>, Error> {
    let mut rates = vec![Vec::new(); trials.len()];
    for (_, position) in turns(trials.len(), harness.options.rounds()) {
        let Trial {
            server, requests, ..
        } = &trials[position];
        rates[position].push(replay_rate(harness, server, requests, connections, 1)?);
    }
    let rows = trials.iter().zip(&rates).map(|(trial, own)| Row {
        subject: trial.subject.clone(),
        server: trial.target.name.clone(),
        per_second: median(own).unwrap_or_default(),
        ratio: baseline.and_then(|baseline| paired_ratio(own, &rates[baseline])),
        floor: trial.target.kevy().and(floor),
    });
    Ok(rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recall_counts_shared_keys_but_not_the_count_before_them() {
        let reply = |keys: std::ops::Range<u8>| {
            [Value::Integer(10)]
                .into_iter()
                .chain(keys.map(|key| Value::Text(vec![key])))
                .collect()
        };
        assert_eq!(recall(&[reply(3..13)], &[reply(0..10)]).to_string(), "0.7");
    }
}
