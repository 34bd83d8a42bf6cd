//! The body of `/metrics`.

use super::board::State;
use super::fields::{self, Field};
use super::http::{self, Response};
use crate::info::Info;
use kevy_node::Histogram;
use prometheus::proto::{self, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{TEXT_FORMAT, TextEncoder};
use std::collections::BTreeMap;
use std::time::Duration;

/// The upper bounds of the buckets of durations. The shards count anything above a second as a second.
const BUCKETS_MICROS: [u64; 16] = [
    1, 3, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 100_000, 250_000, 900_000,
];

type Labels = Vec<(&'static str, String)>;

/// The metric families by name, each with one value for each set of labels.
#[derive(Default)]
struct Families(BTreeMap<&'static str, (&'static str, BTreeMap<Labels, Value>)>);

enum Value {
    Number(f64),
    Durations(Histogram, Duration),
    /// A histogram of `INFO`, with the fields `count`, `sum` and `le_<bound>`, in microseconds.
    Buckets(Info),
}

pub(super) fn response(state: &State) -> Response {
    let mut families = Families::default();
    families.add_probes(state);
    families.add_info(&Info::parse(&state.reports.info));
    families.add_durations(state);
    match TextEncoder::new().encode_to_string(&families.finish()) {
        Ok(body) => Response {
            status: http::OK,
            content_type: TEXT_FORMAT,
            body,
        },
        Err(error) => Response::text(http::UNAVAILABLE, &format!("{error}\n")),
    }
}

impl Families {
    fn of(&mut self, name: &'static str, help: &'static str) -> &mut BTreeMap<Labels, Value> {
        &mut self.0.entry(name).or_insert((help, BTreeMap::new())).1
    }

    fn add(&mut self, name: &'static str, help: &'static str, labels: Labels, number: f64) {
        self.of(name, help).insert(labels, Value::Number(number));
    }

    fn add_probes(&mut self, state: &State) {
        let version = vec![("version", env!("CARGO_PKG_VERSION").into())];
        self.add("build_info", "Always 1.", version, 1.0);
        for (name, help, fault) in [
            ("ready", "Whether /readyz succeeds.", state.not_ready()),
            ("primary", "Whether /primary succeeds.", state.not_primary()),
        ] {
            self.add(name, help, Vec::new(), fault.is_none().into());
        }
        for (shard, age) in state.ages() {
            let help = "Time since the shard last reported. It grows while one command holds the shard up.";
            let labels = vec![("shard", shard.to_string())];
            self.add("shard_report_age_seconds", help, labels, age.as_secs_f64());
        }
    }

    fn add_info(&mut self, info: &Info) {
        self.add_fields(fields::PROCESS, info, &Vec::new());
        if info.is_set("aof_enabled") {
            self.add_fields(fields::LOG, info, &Vec::new());
        }
        if let Some((_, row)) = info.named_rows("aof_fsync_usec").next() {
            self.of(
                "log_sync_duration_seconds",
                "How long syncs of the log took.",
            )
            .insert(Vec::new(), Value::Buckets(row));
        }
        // Start the error series at zero, because Prometheus's `increase` misses the first value of a new series.
        let none = Info::parse("count:0");
        for code in ["OOM", "MISCONF", "NOREPLICAS"] {
            self.add_fields(fields::ERROR, &none, &vec![("code", code.into())]);
        }
        for (prefix, label, table) in [
            ("shard", "shard", fields::SHARD),
            ("db", "database", fields::DATABASE),
        ] {
            for (number, row) in info.rows(prefix) {
                self.add_fields(table, &row, &vec![(label, number.to_string())]);
            }
        }
        for (prefix, label, table) in [
            ("cmdstat_", "command", fields::COMMAND),
            ("errorstat_", "code", fields::ERROR),
        ] {
            for (name, row) in info.named_rows(prefix) {
                self.add_fields(table, &row, &vec![(label, name.into())]);
            }
        }
        for (name, row) in info.applications() {
            self.add_fields(fields::CLIENT, &row, &vec![("client", name)]);
        }
        for row in info.rows("slave").values() {
            let address = ["ip", "port"].map(|name| row.text(name).unwrap_or_default());
            self.add_fields(fields::REPLICA, row, &vec![("replica", address.join(":"))]);
        }
        for row in info.rows("member").values() {
            let id = row.text("id").unwrap_or_default();
            self.add_fields(fields::MEMBER, row, &vec![("member", id.into())]);
        }
    }

    fn add_fields(&mut self, table: &[Field], info: &Info, labels: &Labels) {
        for Field(field, name, units, help) in table {
            if let Some(number) = info.number(field) {
                self.add(name, help, labels.clone(), number / units);
            }
        }
    }

    fn add_durations(&mut self, state: &State) {
        let shards = state.reports.shards.iter();
        for of_shard in shards.flat_map(|shard| shard.durations.iter()) {
            let help =
                "How long commands ran, without waiting for the network, the disk or replicas.";
            let value = self
                .of("command_duration_seconds", help)
                .entry(vec![("command", of_shard.command.into())])
                .or_insert_with(|| Value::Durations(Histogram::default(), Duration::ZERO));
            if let Value::Durations(histogram, total) = value {
                histogram.merge(&of_shard.histogram);
                *total += of_shard.total;
            }
        }
    }

    fn finish(self) -> Vec<MetricFamily> {
        let families = self.0.into_iter().map(|(name, (help, values))| {
            let kind = match values.values().next() {
                Some(Value::Durations(..) | Value::Buckets(_)) => MetricType::HISTOGRAM,
                _ if name.ends_with("_total") => MetricType::COUNTER,
                _ => MetricType::GAUGE,
            };
            let metrics = values.into_iter();
            let mut family = MetricFamily::default();
            family.set_name(format!("kevy_{name}"));
            family.set_help(help.into());
            family.set_field_type(kind);
            family.set_metric(
                metrics
                    .map(|(labels, value)| metric(kind, labels, &value))
                    .collect(),
            );
            family
        });
        families.collect()
    }
}

fn metric(kind: MetricType, labels: Labels, value: &Value) -> Metric {
    let labels = labels.into_iter().map(|(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.into());
        pair.set_value(value);
        pair
    });
    let mut metric = Metric::from_label(labels.collect());
    match value {
        Value::Number(number) if kind == MetricType::COUNTER => {
            let mut counter = proto::Counter::default();
            counter.set_value(*number);
            metric.set_counter(counter);
        }
        Value::Number(number) => {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(*number);
            metric.set_gauge(gauge);
        }
        Value::Durations(durations, total) => {
            let buckets =
                BUCKETS_MICROS.map(|micros| (micros, durations.count_up_to(micros * 1000)));
            metric.set_histogram(histogram(buckets, durations.total(), total.as_secs_f64()));
        }
        Value::Buckets(row) => {
            let number = |name: &str| row.number(name).unwrap_or(0.0);
            let bounds = row.rows("le_").into_keys();
            let buckets =
                bounds.map(|micros| (micros.into(), number(&format!("le_{micros}")) as u64));
            metric.set_histogram(histogram(
                buckets,
                number("count") as u64,
                number("sum") / 1e6,
            ));
        }
    }
    metric
}

/// `buckets` has the upper bounds in microseconds, each with its cumulative count.
fn histogram(
    buckets: impl IntoIterator<Item = (u64, u64)>,
    count: u64,
    total_seconds: f64,
) -> proto::Histogram {
    let buckets = buckets.into_iter().map(|(micros, count)| {
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(micros as f64 / 1e6);
        bucket.set_cumulative_count(count);
        bucket
    });
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(count);
    histogram.set_sample_sum(total_seconds);
    histogram
}
