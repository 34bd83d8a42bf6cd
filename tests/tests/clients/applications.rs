//! Unchanged applications work on several shards with default settings, fresh and across a restart.
//!
//! The scripts in `tests/clients/applications/` make the assertions. With `KEVY_TEST_SERVER=redis` they run
//! against Redis, which shows that they expect what Redis does.

use std::process::Command;

use kevy_tests::clients::{node, python, succeed};
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::server::Spec;
use tempfile::TempDir;

const SHARDS: u16 = 4;

type Application = fn() -> Command;

const BULLMQ: Application = || node("applications/bullmq.mjs");
const CELERY: Application = || python("applications/celery_app.py");
const DRAMATIQ: Application = || python("applications/dramatiq_app.py");
const CACHEOPS: Application = || python("applications/cacheops_app.py");
/// The libraries that need `FT.*`, which a Redis has only with its modules.
const SEARCH: Application = || python("applications/search_apps.py");

fn spec() -> Spec {
    Spec::threads(SHARDS).durable()
}

fn run(application: Application, phase: &str, port: u16, files: &TempDir) {
    let mut command = application();
    command.args([phase, &port.to_string()]).current_dir(files);
    assert_eq!(succeed(command), "passed\n");
}

fn on_a_fresh_server(application: Application) {
    let files = TempDir::new().expect("a temporary directory");
    run(application, "fresh", spec().start().port(), &files);
}

/// The second server has the application's data but has never run its scripts.
fn across_a_restart(application: Application) {
    let files = TempDir::new().expect("a temporary directory");
    let server = spec().start();
    run(application, "before-restart", server.port(), &files);
    let (status, data) = server.stop(Signal::TERM);
    assert_eq!(status.code(), Some(0));
    run(
        application,
        "after-restart",
        spec().start_in(data).port(),
        &files,
    );
}

#[test]
fn bullmq_on_a_fresh_server() {
    on_a_fresh_server(BULLMQ);
}

#[test]
fn bullmq_across_a_restart() {
    across_a_restart(BULLMQ);
}

#[test]
fn celery_on_a_fresh_server() {
    on_a_fresh_server(CELERY);
}

#[test]
fn celery_across_a_restart() {
    across_a_restart(CELERY);
}

#[test]
fn dramatiq_on_a_fresh_server() {
    on_a_fresh_server(DRAMATIQ);
}

#[test]
fn dramatiq_across_a_restart() {
    across_a_restart(DRAMATIQ);
}

#[test]
fn cacheops_on_a_fresh_server() {
    on_a_fresh_server(CACHEOPS);
}

#[test]
fn cacheops_across_a_restart() {
    across_a_restart(CACHEOPS);
}

#[test]
fn search_libraries_on_a_fresh_server() {
    on_a_fresh_server(SEARCH);
}

#[test]
fn search_libraries_across_a_restart() {
    across_a_restart(SEARCH);
}

#[test]
fn search_libraries_across_a_failover() {
    let files = TempDir::new().expect("a temporary directory");
    let mut members = Members::start(3, 2, "");
    members.write_everywhere("SET ready 1");
    let first = members.primary();
    run(SEARCH, "before-restart", members.port(first), &files);
    members.await_same();
    members.kill(first);
    run(
        SEARCH,
        "after-restart",
        members.port(members.writer_of("ready")),
        &files,
    );
}
