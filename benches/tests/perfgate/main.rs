//! perfgate end to end, against redis-server: as a server of its own, and behind a script that takes
//! kevy's flags. What is checked is what is counted, reported and gated, never how fast it was.

mod gates;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kevy_benches::report::Report;

const REDIS: &str = "redis=redis-server --port {port} --save '' --appendonly no \
                     --repl-diskless-sync-delay 0";
/// The shortest run that still has every part.
const SHORT: [&str; 10] = [
    "--rounds",
    "2",
    "--warm-up-ms",
    "20",
    "--window-ms",
    "100",
    "--keys",
    "500",
    "-c",
    "5",
];

fn perfgate(args: &[&str]) -> Output {
    assert!(
        Command::new("redis-server")
            .arg("--version")
            .output()
            .is_ok(),
        "this test needs redis-server in PATH"
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_perfgate"));
    command.args(args).args(["--no-pin", "--server", REDIS]);
    command.output().expect("perfgate starts")
}

/// A program that takes kevy's flags and is redis-server.
fn stand_in(directory: &Path, more: &str) -> PathBuf {
    let path = directory.join("kevy");
    let script =
        format!("#!/bin/sh\nexec redis-server --port \"$2\" --save '' --appendonly no {more}\n");
    // A file that this process writes cannot run while a child of another test has a copy of the descriptor.
    let source = directory.join("kevy.sh");
    fs::write(&source, script).expect("written");
    let installed = Command::new("install").args([&source, &path]).status();
    assert!(installed.expect("install starts").success());
    path
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn cells(table: &str) -> Vec<Vec<&str>> {
    let rows = table.lines().filter(|line| !line.is_empty());
    rows.map(|row| row.split_whitespace().collect()).collect()
}

#[test]
fn a_sweep_writes_table_json_and_plot_and_gates_itself() {
    let directory = tempfile::tempdir().expect("a directory");
    let kevy = stand_in(directory.path(), "");
    let json = directory.path().join("r.json");
    let svg = directory.path().join("r.svg");
    let files = [&kevy, &json, &svg].map(|path| path.to_str().expect("UTF-8"));
    let mut args = vec!["--kevy", files[0], "--json", files[1], "--svg", files[2]];
    args.extend(["--threads", "3", "--accept-shards", "unset,2"]);
    args.extend(["--commands", "set,get,mixed:50,ping", "-P", "1,8"]);
    args.extend(SHORT);
    let output = perfgate(&args);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    assert!(table.contains("mixed:50 c=5 P=8 d=64"), "{table}");
    assert!(
        table.contains("best accept-shards without a p99 budget"),
        "{table}"
    );
    assert!(fs::read_to_string(&svg).expect("a plot").contains("</svg>"));

    let report = Report::read(&json).expect("a report");
    assert_eq!(report.rows().count(), 4 * 2 * 3);
    for (cell, server) in report.rows() {
        let sample = &server.median;
        assert!(sample.ops_per_s > 0.0, "{cell} {}", server.name);
        assert!(sample.latency.expect("latencies").p50_us > 0.0);
        assert!(sample.resident_bytes > 0);
        assert_eq!(server.rounds.len(), 2);
    }
    gate_catches_a_better_past(&files, report);
}

/// Against a past whose ratios were a hundred times better, the gate must shut.
fn gate_catches_a_better_past(files: &[&str; 3], mut report: Report) {
    for server in report.cells.iter_mut().flat_map(|cell| &mut cell.servers) {
        server.ratios.throughput = server.ratios.throughput.map(|ratio| ratio * 100.0);
    }
    report.write(Path::new(files[1])).expect("rewritten");
    let mut args = vec!["--kevy", files[0], "--gate", files[1], "-P", "1"];
    args.extend(["--threads", "3", "--commands", "set"]);
    args.extend(SHORT);
    let output = perfgate(&args);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    assert!(text(&output.stderr).contains("throughput ratio"));
}

#[test]
fn wrong_replies_shut_the_gate() {
    let directory = tempfile::tempdir().expect("a directory");
    // The data can be loaded, but every GET under load is an error.
    let kevy = stand_in(directory.path(), "--rename-command GET GETTING");
    let kevy = kevy.to_str().expect("UTF-8");
    let mut args = vec!["--kevy", kevy, "--commands", "get", "-P", "4"];
    args.extend(SHORT);
    let output = perfgate(&args);
    assert_eq!(output.status.code(), Some(1));
    let errors = text(&output.stderr);
    assert!(
        errors.contains("Get answered -ERR unknown command"),
        "{errors}"
    );
}

#[test]
fn every_workload_gets_the_replies_it_expects() {
    let directory = tempfile::tempdir().expect("a directory");
    let json = directory.path().join("r.json");
    let mut args = vec!["--no-kevy", "--workloads", "-P", "4"];
    args.extend(["--json", json.to_str().expect("UTF-8")]);
    args.extend(SHORT);
    let output = perfgate(&args);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = Report::read(&json).expect("a report");
    let names: Vec<_> = report
        .rows()
        .map(|(cell, _)| cell.command.to_string())
        .collect();
    assert_eq!(
        names.join(" "),
        "get setex hset zadd lrange xadd publish mget10 mset10 lmove multi20 \
         lua-limiter lua-two-keys lua-compute lua-json"
    );
    assert!(report.rows().all(|(_, server)| server.median.faults == 0));
}

#[test]
fn an_aborted_transaction_shuts_the_gate() {
    let directory = tempfile::tempdir().expect("a directory");
    let kevy = stand_in(directory.path(), "--rename-command GET GETTING");
    let kevy = kevy.to_str().expect("UTF-8");
    let mut args = vec!["--kevy", kevy, "--commands", "multi20", "-P", "4"];
    args.extend(SHORT);
    let output = perfgate(&args);
    assert_eq!(output.status.code(), Some(1));
    let errors = text(&output.stderr);
    assert!(errors.contains("Array(20) answered -EXECABORT"), "{errors}");
}

#[test]
fn expiry_reports_each_server() {
    let output = perfgate(&["--no-kevy", "--expiry", "--expiry-grace-ms", "0"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let names: Vec<_> = table
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(names, ["server", "redis"]);
    assert!(table.contains("overdue keys"), "{table}");
}

#[test]
fn eviction_reports_memory_and_keys_with_and_without_the_log() {
    let output = perfgate(&["--no-kevy", "--eviction", "--eviction-mib", "4"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let rows = &cells(&table)[1..];
    assert_eq!(rows.len(), 2, "{table}");
    for (row, log) in rows.iter().zip(["no", "yes"]) {
        assert_eq!(
            [row[0], row[1], row[3], row[6]],
            ["redis", log, "1.000", "1.000"]
        );
        // Of about 11,000 that were written, with 2 KB each.
        let keys: u32 = row[5].parse().unwrap();
        assert!((500..2100).contains(&keys), "{table}");
    }
}

#[test]
fn the_matrix_has_a_row_for_each_cell_and_one_for_the_mean() {
    let output = perfgate(&[
        "--no-kevy",
        "--memory",
        "--matrix",
        "--kinds",
        "string",
        "--matrix-mib",
        "2",
    ]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let rows = &cells(&table)[1..];
    assert_eq!(
        (rows.len(), rows[5][0], rows[6][2]),
        (7, "string:1x800+ttl", "1.00"),
        "{table}"
    );
    assert!(rows[5][1].parse::<u32>().unwrap() > 400, "{table}");
}

#[test]
fn hit_rate_counts_the_misses_of_a_file_and_plots_them() {
    let directory = tempfile::tempdir().unwrap();
    let [trace, plot] = ["trace", "plot.svg"].map(|name| directory.path().join(name));
    // After the warm-up, every fourth key is new.
    let lines = (0..4000).map(|at| format!("k{} 10\n", if at % 4 == 0 { at } else { 0 }));
    fs::write(&trace, lines.collect::<String>()).unwrap();
    let flags = [
        "--no-kevy",
        "--hit-rate",
        "--cache-mib",
        "8,16",
        "--policies",
        "allkeys-tinylfu",
        "--trace-file",
    ];
    let output = perfgate(
        &[
            &flags[..],
            &[trace.to_str().unwrap(), "--svg", plot.to_str().unwrap()],
        ]
        .concat(),
    );
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let rows: Vec<_> = table
        .lines()
        .skip(1)
        .filter(|line| !line.is_empty())
        .collect();
    assert_eq!(rows.len(), 4, "{table}");
    assert!(rows.iter().all(|row| row.contains(" 25.00 ")), "{table}");
    assert!(text(&output.stderr).contains("all caches missed alike"));
    assert!(
        fs::read_to_string(plot)
            .unwrap()
            .contains("redis allkeys-lfu")
    );
}

#[test]
fn growth_reports_each_probe_of_a_load() {
    let output = perfgate(&["--no-kevy", "--growth", "--growing", "watched keys,groups"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let rows: Vec<_> = table
        .lines()
        .skip(1)
        .filter(|line| !line.is_empty())
        .collect();
    assert_eq!(rows.len(), 7, "{table}");
    assert!(rows.iter().all(|row| !row.contains(" -")), "{table}");
}

#[test]
fn large_values_reports_each_step_of_each_deployment() {
    let args = "--no-kevy --large-values --large-elements 300 --rounds 1 --window-ms 1 \
                --large-deployments log,no-log,replica,scopes";
    let output = perfgate(&args.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = text(&output.stdout);
    let rows = cells(&table);
    let types = ["string", "hash", "list", "set", "zset", "stream"];
    assert_eq!(rows[0][5..], types);
    assert!(rows[1..].iter().all(|row| row.len() == 12), "{table}");
    let labels: Vec<_> = rows[1..].iter().map(|row| row[1..5].join(" ")).collect();
    let expected = [
        "log idle server wait",
        "log bgsave server wait",
        "log bgsave server growth",
        "log rename server wait",
        "log script-rename server wait",
        "log move server wait",
        "log unlink server wait",
        "no-log bgsave server wait",
        "no-log bgsave server growth",
        "replica idle primary wait",
        "replica idle replica wait",
        "replica rename primary wait",
        "replica rename replica wait",
    ];
    assert_eq!(labels, expected);
}

#[test]
fn redis_benchmark_can_make_the_load() {
    let mut args = vec!["--no-kevy", "--generator", "redis-benchmark", "-P", "4"];
    args.extend(SHORT);
    let output = perfgate(&args);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(text(&output.stdout).contains("get c=5 P=4 d=64"));
}

#[test]
fn idle_and_memory_report_each_server() {
    let output = perfgate(&[
        "--no-kevy",
        "--idle",
        "--idle-seconds",
        "1",
        "--starts",
        "2",
    ]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(text(&output.stdout).contains("first PONG ms"));
    let shapes = "string,hash,set,zset,list";
    let output = perfgate(&[
        "--no-kevy",
        "--memory",
        "--memory-keys",
        "2000",
        "--shapes",
        shapes,
    ]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout).trim().lines().count(), 1 + 5);
}

#[test]
fn persistence_sweeps_loads_and_saves() {
    let directory = tempfile::tempdir().expect("a directory");
    let kevy = stand_in(
        directory.path(),
        "--appendonly yes --aof-use-rdb-preamble no",
    );
    let json = directory.path().join("r.json");
    let files = [&kevy, &json].map(|path| path.to_str().expect("UTF-8"));
    let mut args = vec!["--kevy", files[0], "--json", files[1], "--persistence"];
    args.extend(["--persistence-keys", "3000", "--persistence-rounds", "1"]);
    args.extend(["--snapshot-writes", "2000", "--max-turn-us", "1000"]);
    args.extend(SHORT);
    let output = perfgate(&args);
    // The stand-in does not tell its turns: what cannot be seen does not pass.
    assert_eq!(output.status.code(), Some(1));
    let errors = text(&output.stderr);
    assert!(
        errors.contains("does not report its longest turn"),
        "{errors}"
    );

    let table = text(&output.stdout);
    for part in [
        "set c=5 P=16 d=64 always",
        "load 3000 keys",
        "save 3000 keys",
    ] {
        assert!(table.contains(part), "{table}");
    }
    let report = Report::read(&json).expect("a report");
    assert_eq!(report.rows().count(), 2 * 2 * 2);
    let result = report.persistence.expect("loading and saving");
    assert!(result.loads.iter().all(|load| load.median.load_ms > 0.0));
    for save in &result.saves {
        assert!(save.median.saving_us > 0.0 && save.median.writes_per_s > 0.0);
        assert!(save.ratio.is_some());
    }
}

#[test]
fn replication_sweeps_numbers_of_replicas() {
    let directory = tempfile::tempdir().expect("a directory");
    let json = directory.path().join("r.json");
    let json = json.to_str().expect("UTF-8");
    let mut args = vec!["--no-kevy", "--json", json, "--replication", "-P", "4"];
    args.extend(SHORT);
    let output = perfgate(&args);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = Report::read(Path::new(json)).expect("a report");
    let replicas: Vec<_> = report.rows().map(|(cell, _)| cell.replicas).collect();
    assert_eq!(replicas, [Some(0), Some(1), Some(2)]);
    let table = text(&output.stdout);
    assert!(table.contains("set c=5 P=4 d=64 everysec r=2"), "{table}");
}

fn scaling(directory: &Path, server_flags: &str, args: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_perfgate"));
    command.arg("--kevy").arg(stand_in(directory, server_flags));
    command.args("--scaling --no-pin --threads 2 --rounds 1 --keys 500 -c 4".split(' '));
    command.args(["--warm-up-ms", "0", "--window-ms", "10"]);
    command.args(args.split(' ')).current_dir(directory);
    command.output().expect("perfgate starts")
}

#[test]
fn scaling_reports_every_workload_and_gates_the_parallel_ones() {
    let directory = tempfile::tempdir().expect("a directory");
    let args = "-P 2,256 --floor 256:1e9 --json r.json --svg r.svg";
    // Redis acts on SIGTERM at its next tick.
    let output = scaling(directory.path(), "--hz 500", args);
    let (table, errors) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert_eq!(errors.matches("is below").count(), 9, "{errors}");
    assert_eq!(table.matches("(serial)").count(), 2 * 3, "{table}");
    let read = |name| fs::read_to_string(directory.path().join(name)).expect("a file");
    assert!(read("r.svg").contains("lua-undeclared P=2"));
    let result: serde_json::Value = serde_json::from_str(&read("r.json")).expect("JSON");
    let rows = result["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), 2 * 12);
    for row in rows {
        let rate = |layout: &str| row[layout][0]["ops_per_s"].as_f64().expect("a rate");
        for (ratio, base) in [
            ("efficiency", "processes_rounds"),
            ("gain", "one_shard_rounds"),
        ] {
            let expected = rate("shards_rounds") / rate(base);
            assert!((row[ratio].as_f64().expect("a ratio") - expected).abs() < 1e-9);
        }
    }
}

#[test]
fn scaling_fails_on_error_replies() {
    let directory = tempfile::tempdir().expect("a directory");
    let output = scaling(
        directory.path(),
        "--maxmemory 1",
        "--scaling-workloads zadd",
    );
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains("error replies: errorstat_OOM"), "{errors}");
}

#[test]
fn usage_faults_exit_with_two() {
    for bad in [
        &["--kevy", "/nowhere/kevy"][..],
        &["--no-kevy", "--workloads", "--commands", "get"],
        &["--no-kevy", "--expiry", "--idle"],
        &["--no-kevy", "--max-overdue-keys", "1"],
        &["--no-kevy", "--scope-move"],
        &["--no-kevy", "--handover"],
        &["--no-kevy", "--scaling"],
        &["--scaling", "--scaling-workloads", "del"],
        &["--scaling", "--svg", "/nowhere/r.svg"],
        &["--no-kevy", "--max-write-gap-ms", "1"],
        &["--no-kevy", "--baseline", "nobody"],
        &["--no-kevy", "--server-cores", "x"],
        &["--no-kevy", "--gate", "/nowhere/r.json"],
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_perfgate"))
            .args(bad)
            .output();
        let output = output.expect("perfgate starts");
        assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
    }
}
