//! `/metrics` and the probes.

use super::{ANY_PORT, await_response, metrics_port, try_get};
use kevy_tests::clients::{succeed, tool};
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Server, Spec, run_kevy};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::net::TcpStream;
use std::process::Command;

fn start(spec: Spec) -> (Server, u16) {
    let mut server = spec.arg("--metrics-listen").arg("127.0.0.1:0").start();
    let port = metrics_port(&server.process().words());
    (server, port)
}

#[test]
fn metrics_count_what_clients_did_and_promtool_accepts_them() {
    let (server, port) = start(Spec::threads(2).durable());
    let mut client = server.connect();
    // The keys belong to both shards.
    for line in [
        "MSET a 1 b 2",
        "GET a",
        "GET a",
        "GET c",
        "SELECT 3",
        "SET a 1",
        "LPOP a",
    ] {
        client.run(line);
    }
    client.ask(&["EVAL", r#"return {err='A"}\\\nkeyspace_hits:9'}"#, "0"]);
    client.ask(&["EVAL", r#"return {err='B"}\\'}"#, "0"]);
    let mut body = String::new();
    for line in [
        r#"kevy_errors_total{code="B\"}\\"} 1"#,
        r#"kevy_errors_total{code="A\"}\\_keyspace_hits_9"} 1"#,
        r#"kevy_errors_total{code="WRONGTYPE"} 1"#,
        r#"kevy_command_calls_total{command="get"} 3"#,
        r#"kevy_command_duration_seconds_bucket{command="get",le="+Inf"} 3"#,
        r#"kevy_database_keys{database="3"} 1"#,
        r#"kevy_shard_keys{shard="0"} 1"#,
        r#"kevy_shard_keys{shard="1"} 2"#,
        r#"kevy_shard_unsynced_bytes{shard="1"} 0"#,
        r#"kevy_errors_total{code="OOM"} 0"#,
        "kevy_keyspace_hits_total 2",
        "kevy_connected_clients 1",
        "kevy_primary 1",
    ] {
        body = await_response(port, "/metrics", 200, &format!("\n{line}\n"));
    }
    let file = server.directory().join("metrics");
    std::fs::write(&file, body).unwrap();
    let mut check = Command::new("sh");
    check.args(["-c", "\"$0\" check metrics < \"$1\""]);
    check.arg(tool("promtool")).arg(file);
    succeed(check);
}

#[test]
fn probes_are_answered_beside_idle_connections_full_maxclients_and_a_slow_script() {
    let (server, port) = start(Spec::threads(2));
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET maxclients 1"), Reply::ok());
    let idle = (0..100).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap());
    let _idle: Vec<_> = idle.collect();
    await_response(port, "/primary", 200, "ok");
    assert_eq!(try_get(port, "/nothing").unwrap().0, 404);
    assert_eq!(
        client.run("CONFIG SET maxclients 9 busy-reply-threshold 10"),
        Reply::ok()
    );
    let mut other = server.connect();
    client
        .send(b"EVAL \"while true do redis.call('time') end\" 0\r\n")
        .unwrap();
    await_response(port, "/readyz", 503, "has been busy");
    await_response(port, "/healthz", 200, "ok");
    assert_eq!(other.run("SCRIPT KILL"), Reply::ok());
    await_response(port, "/readyz", 200, "ok");
}

#[test]
fn the_primary_probe_follows_a_failover_and_fails_without_a_majority() {
    let mut members = Members::start(3, 2, ANY_PORT);
    let ports = [0, 1, 2].map(|index| metrics_port(&members.words(index)));
    let old = members.primary();
    await_response(ports[old], "/primary", 200, "ok");
    for other in (0..3).filter(|other| *other != old) {
        await_response(ports[other], "/readyz", 200, "ok");
        let reason = format!("the primary is {}", Members::name(old));
        await_response(ports[other], "/primary", 503, &reason);
    }
    members.signal(old, Signal::STOP);
    let new = members.primary_but(old);
    await_response(ports[new], "/primary", 200, "ok");
    members.signal(old, Signal::CONT);
    assert_eq!(try_get(ports[old], "/primary").unwrap().0, 503);
    for other in (0..3).filter(|other| *other != new) {
        members.kill(other);
    }
    await_response(ports[new], "/primary", 503, "");
    await_response(ports[new], "/healthz", 200, "ok");
}

/// Three members with a scope, their ports for probes, and the one whose `/primary` succeeds.
fn probed_scopes() -> (Members, [u16; 3], usize) {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", ""), ANY_PORT);
    let ports = [0, 1, 2].map(|index| metrics_port(&members.words(index)));
    let primary = members.writer_of("k");
    await_response(ports[primary], "/primary", 200, "ok");
    (members, ports, primary)
}

#[test]
fn with_scopes_the_primary_probe_fails_while_there_are_too_few_followers() {
    let (members, ports, primary) = probed_scopes();
    members.write(primary, "CONFIG SET min-replicas-to-write 3");
    await_response(ports[primary], "/primary", 503, "NOREPLICAS");
    members.write(primary, "CONFIG SET min-replicas-to-write 1");
    await_response(ports[primary], "/primary", 200, "ok");
}

#[test]
fn with_scopes_a_replaced_primary_never_passes_the_probe_when_it_resumes() {
    let (members, ports, old) = probed_scopes();
    for port in ports {
        await_response(port, "/readyz", 200, "ok");
    }
    members.signal(old, Signal::STOP);
    let passes =
        |index: &usize| *index != old && matches!(try_get(ports[*index], "/primary"), Ok((200, _)));
    let new = poll(|| (0..3).find(passes)).expect("a successor");
    members.write(new, "SET k new");
    members.signal(old, Signal::CONT);
    let knows_successor = || {
        let (status, reason) = try_get(ports[old], "/primary").unwrap();
        assert_eq!(status, 503);
        reason.contains("the primary is").then_some(())
    };
    poll(knows_successor).expect("the old primary learns of its successor");
}

#[test]
fn a_restarted_fallback_is_ready_only_once_it_can_take_over() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), ANY_PORT);
    members.await_copy(1, "bill:", "standby");
    members.kill(1);
    members.wipe(1);
    let fill = "for i = 1, 100000 do redis.call('SET', 'bill:' .. i, i) end";
    assert_eq!(members.connect(0).ask(&["EVAL", fill, "0"]), Reply::Null);
    members.start_again(1);
    await_response(metrics_port(&members.words(1)), "/readyz", 200, "ok");
    let state = members.connect(1).run("SCOPE LIST");
    assert!(
        state.at("bill:").text().ends_with("copy=standby"),
        "{state:?}"
    );
    members.kill(0);
    members.write(1, "SET bill:100000 again XX");
}

#[test]
fn a_follower_is_not_ready_while_its_disk_is_full() {
    let members = Members::start(3, 1, ANY_PORT);
    let primary = members.primary();
    let follower = (primary + 1) % 3;
    let port = metrics_port(&members.words(follower));
    await_response(port, "/readyz", 200, "ok");
    let limit_files = |current| {
        let pid = Pid::from_raw(members.pid(follower) as i32);
        prlimit(
            pid,
            Resource::Fsize,
            Rlimit {
                current,
                maximum: None,
            },
        )
        .unwrap();
    };
    limit_files(Some(0));
    members.write(primary, "SET k v");
    await_response(port, "/readyz", 503, "cannot apply writes");
    await_response(port, "/healthz", 200, "ok");
    limit_files(None);
    await_response(port, "/readyz", 200, "ok");
}

#[test]
fn a_follower_whose_link_to_redis_has_stopped_is_not_ready() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--databases", "32", "--repl-diskless-sync-delay", "0"];
    let redis = Redis::start_in(directory, &flags);
    let (server, port) = start(Spec::threads(2).durable());
    let follow = format!("REPLICAOF 127.0.0.1 {}", redis.port());
    let mut client = server.connect();
    assert_eq!(client.run(&follow), Reply::ok());
    let is_up = || {
        client
            .run("INFO replication")
            .text()
            .contains("master_link_status:up")
            .then_some(())
    };
    poll(is_up).expect("the link comes up");
    await_response(port, "/readyz", 200, "ok");
    let mut writer = redis.connect();
    for line in ["SELECT 31", "SET k v"] {
        assert_eq!(writer.run(line), Reply::ok());
    }
    await_response(port, "/readyz", 503, "its link has stopped");
}

#[test]
fn a_member_is_not_ready_before_it_has_found_a_primary() {
    let mut members = Members::new(3, 1, ANY_PORT);
    members.start_again(0);
    let port = metrics_port(&members.words(0));
    await_response(port, "/readyz", 503, "no whole copy");
    await_response(port, "/healthz", 200, "ok");
}

#[test]
fn the_address_comes_from_any_source_and_a_bad_one_is_refused() {
    for (name, text) in [
        ("kevy.toml", ANY_PORT),
        ("redis.conf", "metrics-listen 127.0.0.1:0"),
    ] {
        let checked = run_kevy(&["check-config", name], &[(name, text)]);
        assert!(checked.stdout.ends_with(ANY_PORT), "{checked:?}");
    }
    assert!(
        !run_kevy(&["check-config"], &[])
            .stdout
            .contains("[metrics]")
    );
    for (text, advice) in [
        ("listen = 9121", "such as 127.0.0.1:9121"),
        ("listn = ''", "did you mean listen?"),
        ("listen = '127.0.0.1:6004'", "a port of their own"),
    ] {
        let refused = run_kevy(
            &["check-config"],
            &[("kevy.toml", &format!("[metrics]\n{text}"))],
        );
        assert!(
            refused.code == Some(2) && refused.stderr.contains(advice),
            "{refused:?}"
        );
    }
    let (_server, taken) = start(Spec::threads(1));
    let second = Spec::threads(1).arg(format!("--metrics-listen=127.0.0.1:{taken}"));
    let refused = second.end_in(tempfile::tempdir().unwrap().path());
    assert!(
        refused.code == Some(1) && refused.stderr.contains("[metrics] listen"),
        "{refused:?}"
    );
}

#[test]
fn a_server_that_does_not_sync_reports_no_sync_lag() {
    let never = Spec::threads(1).durable().arg("--appendfsync=no");
    for (spec, has_log) in [(never, true), (Spec::threads(1), false)] {
        let (_server, port) = start(spec);
        let body = await_response(port, "/metrics", 200, "kevy_shard_keys");
        assert!(
            !body.contains("sync_lag") && !body.contains("unsynced"),
            "{body}"
        );
        assert_eq!(body.contains("kevy_log_write_ok"), has_log);
    }
}

#[test]
fn config_rewrite_saves_the_address() {
    for (name, text) in [("a.toml", "[server]\nhz = 10\n"), ("a.conf", "hz 10\n")] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        let (server, _) = start(Spec::threads(1).arg("--config").arg(&file));
        let mut client = server.connect();
        let found = client.run("CONFIG GET metrics-listen");
        assert_eq!(found.at("metrics-listen").text(), "127.0.0.1:0");
        let refused = client.run("CONFIG SET metrics-listen 127.0.0.1:1");
        assert!(format!("{refused:?}").contains("immutable"), "{refused:?}");
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
        let checked = run_kevy(&["check-config", file.to_str().unwrap()], &[]);
        assert!(checked.stdout.ends_with(ANY_PORT), "{checked:?}");
    }
}
