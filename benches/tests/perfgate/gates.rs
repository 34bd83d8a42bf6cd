//! The modes that compare kevy with a baseline report their rows, and fail when a ratio misses its gate.

use super::{cells, stand_in, text};
use std::process::Command;

/// Runs perfgate on the stand-in with a gate that it must miss. Returns the table and the findings.
fn missed_gate(server_flags: &str, args: &str) -> (String, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let kevy = stand_in(directory.path(), server_flags);
    let mut command = Command::new(env!("CARGO_BIN_EXE_perfgate"));
    command.arg("--kevy").arg(kevy).args(args.split(' '));
    let output = command.output().expect("perfgate starts");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    (text(&output.stdout), text(&output.stderr))
}

#[test]
fn deployed_reports_every_workload_and_gates_by_pipeline() {
    let args = "--deployed --deployments alone --no-pin --rounds 1 --keys 500 -c 4 --window-ms 10 --floor 1:1e9";
    let (table, errors) = missed_gate("", args);
    assert_eq!(errors.matches("P=1: ratio").count(), 2, "{errors}");
    assert_eq!(table.matches("alone").count(), 5, "{table}");
}

#[test]
fn newcomer_reports_every_workload_and_gates_both_ratios() {
    let args =
        "--newcomer --busy-core --rounds 1 --round-trips 100 --floor 16:1e9 --one-shard-floor 1e9";
    let (table, errors) = missed_gate("", args);
    let findings =
        ["to the baseline is below", "to one shard is below"].map(|of| errors.matches(of).count());
    assert_eq!(findings, [2, 6], "{errors}");
    assert_eq!(cells(&table).len(), 7, "{table}");
}

#[test]
fn durable_reports_each_load_on_both_disks_and_gates_by_pipeline() {
    let args = "--durable --no-groups --rounds 1 --durable-ms 10 --floor 16:1e9";
    let (table, errors) = missed_gate("", args);
    assert_eq!(errors.matches("P=16: ratio").count(), 6, "{errors}");
    assert_eq!(cells(&table).len(), 15, "{table}");
}

#[test]
fn lifecycle_reports_five_rows_and_gates_all_but_memory() {
    let args = "--lifecycle --rounds 1 --lifecycle-keys 600 --lifecycle-ceiling 0";
    let (table, errors) = missed_gate("--appendonly yes --repl-diskless-sync-delay 0", args);
    assert_eq!(errors.matches("above 0").count(), 4, "{errors}");
    assert_eq!(cells(&table).len(), 6, "{table}");
}

#[test]
fn sustained_reports_four_rows_for_each_size_and_gates_the_rates() {
    let args = "--sustained --rounds 1 --sustained-mb 1 --sustained-ms 50 --sustained-floor 1000";
    let (table, errors) = missed_gate("--appendonly yes --repl-diskless-sync-delay 0", args);
    assert_eq!(errors.matches("below 1000").count(), 2, "{errors}");
    assert_eq!(cells(&table).len(), 9, "{table}");
}

#[test]
fn tail_reports_and_gates_a_row_for_each_job() {
    let args = "--tail --rounds 1 --tail-keys 100 --tail-elements 100 --tail-ms 100 --tail-ceiling 0 --tail-slow-ceiling 0";
    let (table, errors) = missed_gate("--appendonly yes --repl-diskless-sync-delay 0", args);
    assert_eq!(errors.matches("above 0").count(), 11, "{errors}");
    assert_eq!(cells(&table).len(), 14, "{table}");
}
