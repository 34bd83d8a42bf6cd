//! The dashboard and the alert rules, against a Prometheus that scrapes real members.

use super::{ANY_PORT, metrics_port, try_get};
use kevy_tests::binary::repository;
use kevy_tests::clients::{succeed, tool};
use kevy_tests::members::Members;
use kevy_tests::ports::free_ports;
use kevy_tests::process::{self, Process};
use serde_json::Value;
use std::fmt::Write;
use std::fs;
use std::process::Command;

fn deployed(name: &str) -> String {
    fs::read_to_string(repository().join("docs/deploy").join(name)).expect("it is there")
}

/// Whether a query has a result that is a number. Prometheus does not answer while it starts.
fn has_result(port: u16, query: &str) -> bool {
    let encoded = query.bytes().fold(String::new(), |mut text, byte| {
        _ = write!(text, "%{byte:02x}");
        text
    });
    let Ok((status @ (200 | 400 | 422), body)) =
        try_get(port, &format!("/api/v1/query?query={encoded}"))
    else {
        return false;
    };
    assert_eq!(status, 200, "{query}: {body}");
    let reply: Value = serde_json::from_str(&body).expect("JSON");
    let results = reply["data"]["result"].as_array().expect("a vector");
    results.iter().any(|result| result["value"][1] != "NaN")
}

#[test]
fn every_alert_fires_on_its_fault_and_none_on_a_healthy_server() {
    let mut test = Command::new(tool("promtool"));
    test.args(["test", "rules"]);
    test.arg(repository().join("tests/data/alert-tests.yml"));
    succeed(test);
}

#[test]
fn every_query_finds_its_metrics_and_a_dead_member_raises_alerts() {
    let mut electing = Members::start(3, 2, ANY_PORT);
    let scoped = Members::start_with_scopes(1, 1, ("bill:=a", ""), ANY_PORT);
    let logs = (0..3)
        .map(|index| electing.words(index))
        .chain([scoped.words(0)]);
    let targets: Vec<_> = logs
        .map(|log| format!("127.0.0.1:{}", metrics_port(&log)))
        .collect();
    let (directory, ports) = (tempfile::tempdir().unwrap(), free_ports(1));
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yml]\n\
         scrape_configs: [{{job_name: kevy, static_configs: [{{targets: {targets:?}}}]}}]\n"
    );
    fs::write(directory.path().join("prometheus.yml"), config).unwrap();
    fs::write(directory.path().join("alerts.yml"), deployed("alerts.yml")).unwrap();
    let mut command = Command::new(tool("prometheus"));
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    command.arg(format!("--web.listen-address=127.0.0.1:{}", ports.first()));
    command.current_dir(directory.path());
    let prometheus = Process::spawn("prometheus", command, directory.path());

    let dashboard: Value = serde_json::from_str(&deployed("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let mut queries: Vec<String> = targets
        .map(|target| target["expr"].as_str().unwrap().replace("$instance", ".*"))
        .map(|query| query.replace("$__rate_interval", "1m"))
        .collect();
    let rules = deployed("alerts.yml");
    let words = rules.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    queries.extend(
        words
            .filter(|word| word.starts_with("kevy_"))
            .map(String::from),
    );
    assert!(queries.len() > 40);
    let mut client = scoped.connect(0);
    client.run("CONFIG SET maxmemory 1gb");
    let mut writer = electing.connect(electing.primary());
    for query in &queries {
        let found = process::poll(|| {
            for line in ["MSET a 1 b 2", "GET a", "GET none", "LPOP a"] {
                writer.run(line);
            }
            has_result(ports.first(), query).then_some(())
        });
        assert!(found.is_some(), "{query}: {}", prometheus.words());
    }

    electing.kill(0);
    for alert in ["KevyDown", "KevyMemberDown"] {
        let query = format!("ALERTS{{alertname='{alert}'}}");
        let found = process::poll(|| has_result(ports.first(), &query).then_some(()));
        assert!(found.is_some(), "{alert}");
    }
}
