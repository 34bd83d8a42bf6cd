//! Measures named figures of kevy and of a peer, both with their log.

use serde::Serialize;

use crate::error::Error;
use crate::harness::{Harness, interleaved};
use crate::launch::Target;
use crate::stats::{median, paired_ratio};
use crate::table::aligned;

#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) name: &'static str,
    kevy: f64,
    baseline: f64,
    pub(super) ratio: f64,
}

/// Takes a `sample` of each server in each round, and publishes the medians and their ratios. `mode` is the flag that has asked for it.
pub(super) fn compare<const N: usize>(
    harness: &Harness<'_>,
    mode: &str,
    names: [&'static str; N],
    sample: impl FnMut(&Target) -> Result<[f64; N], Error>,
) -> Result<Vec<Row>, Error> {
    let (options, baseline) = (harness.options, &harness.plan.baseline);
    let (kevy, peer) = options.kevy_and_peer(baseline, mode)?;
    let logged = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let targets = [
        Target::command(
            "kevy",
            &[kevy.path.display().to_string()],
            &["--port", "{port}"],
        ),
        Target::command(baseline, &peer, &logged),
    ];
    let samples = interleaved(&targets, options.rounds(), sample)?;
    let row = |(at, name): (usize, &'static str)| {
        let [ours, theirs] = [0, 1].map(|server| {
            samples[server]
                .iter()
                .map(|round| round[at])
                .collect::<Vec<_>>()
        });
        Row {
            name,
            kevy: median(&ours).unwrap_or_default(),
            baseline: median(&theirs).unwrap_or_default(),
            ratio: paired_ratio(&ours, &theirs).unwrap_or(f64::INFINITY),
        }
    };
    let rows: Vec<_> = names.into_iter().enumerate().map(row).collect();
    harness.publish(&table(&rows), &rows)?;
    Ok(rows)
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![["", "kevy", "baseline", "ratio"].map(String::from).to_vec()];
    lines.extend(rows.iter().map(|row| {
        let figures = [row.kevy, row.baseline, row.ratio].map(|figure| format!("{figure:.2}"));
        [row.name.to_owned()].into_iter().chain(figures).collect()
    }));
    aligned(&lines, 1)
}
