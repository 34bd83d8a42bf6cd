//! Unchanged applications work on several shards with default settings, fresh and across a restart.
//!
//! The scripts in `tests/clients/applications/` make the assertions. With `KEVY_TEST_SERVER=redis` they run
//! against Redis, which shows that they expect what Redis does.

use std::process::Command;

use kevy_tests::clients::{node, python, succeed};
use kevy_tests::process::Signal;
use kevy_tests::server::{Server, Spec};
use tempfile::TempDir;

const SHARDS: u16 = 4;

type Application = fn() -> Command;

const BULLMQ: Application = || node("applications/bullmq.mjs");
const CELERY: Application = || python("applications/celery_app.py");
const DRAMATIQ: Application = || python("applications/dramatiq_app.py");
const CACHEOPS: Application = || python("applications/cacheops_app.py");

fn spec() -> Spec {
    Spec::threads(SHARDS).durable()
}

fn run(application: Application, phase: &str, server: &Server, files: &TempDir) {
    let mut command = application();
    command
        .args([phase, &server.port().to_string()])
        .current_dir(files);
    assert_eq!(succeed(command), "passed\n");
}

fn on_a_fresh_server(application: Application) {
    let files = TempDir::new().expect("a temporary directory");
    run(application, "fresh", &spec().start(), &files);
}

/// The second server has the application's data but has never run its scripts.
fn across_a_restart(application: Application) {
    let files = TempDir::new().expect("a temporary directory");
    let server = spec().start();
    run(application, "before-restart", &server, &files);
    let (status, data) = server.stop(Signal::TERM);
    assert_eq!(status.code(), Some(0));
    run(application, "after-restart", &spec().start_in(data), &files);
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
