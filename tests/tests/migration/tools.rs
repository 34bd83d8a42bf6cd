//! What tools ask a server, and what they find after a move.

use super::*;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

/// The name, the seen time and the active time of each consumer of a stream's one group.
fn consumer_times(port: u16, key: &str) -> Vec<(String, i64, i64)> {
    let all = connect(port).run(&format!("XINFO STREAM {key} FULL"));
    let times = |of: &Reply| {
        (
            of.at("name").text(),
            of.at("seen-time").integer(),
            of.at("active-time").integer(),
        )
    };
    all.at("groups").items()[0]
        .at("consumers")
        .items()
        .iter()
        .map(times)
        .collect()
}

/// Each consumer is last seen later than it was last active.
fn consume(port: u16, entries: usize) -> Vec<(String, i64, i64)> {
    let add =
        format!("for i = 1, {entries} do redis.call('XADD', 's', i, 'field', 'value:' .. i) end");
    connect(port).ask(&["EVAL", &add, "0"]);
    run_all(
        port,
        "XGROUP CREATE s g 0; XREADGROUP GROUP g done COUNT 1 STREAMS s >; XACK s g 1; XREADGROUP GROUP g busy COUNT 1 STREAMS s >",
    );
    std::thread::sleep(Duration::from_millis(5));
    run_all(
        port,
        "XREADGROUP GROUP g busy STREAMS s 9; XREADGROUP GROUP g done STREAMS s 9; XGROUP CREATECONSUMER s g never",
    );
    consumer_times(port, "s")
}

#[test]
fn the_times_of_consumers_survive_snapshots_dumps_and_restore() {
    let saving = || Spec::threads(2).arg("--save").arg("3600 1");
    let specs: [&dyn Fn() -> Spec; 2] = [&|| Spec::threads(2).durable(), &saving];
    for (spec, entries) in specs
        .into_iter()
        .flat_map(|spec| [(spec, 3), (spec, 50_000)])
    {
        let server = spec().start();
        let times = consume(server.port(), entries);
        run_all(server.port(), "SAVE");
        let server = spec().start_in(server.stop(Signal::TERM).1);
        assert_eq!(consumer_times(server.port(), "s"), times);
        let Reply::Bulk(payload) = server.connect().run("DUMP s") else {
            panic!("no payload")
        };
        let redis = redis(&[]);
        for port in [server.port(), redis.port()] {
            assert_eq!(
                connect(port).ask(&[&b"RESTORE"[..], b"copy", b"0", &payload]),
                Reply::ok()
            );
        }
        assert_eq!(consumer_times(server.port(), "copy"), times);

        let (data, file) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let file = file.path().join("dump.rdb");
        assert!(
            bare_kevy()
                .args(["backup", "--port", &server.port().to_string(), "--rdb"])
                .arg(&file)
                .output()
                .unwrap()
                .status
                .success()
        );
        assert!(
            bare_kevy()
                .arg("import")
                .arg(&file)
                .arg("--dir")
                .arg(data.path())
                .output()
                .unwrap()
                .status
                .success()
        );
        assert_eq!(
            consumer_times(Spec::threads(3).durable().start_in(data).port(), "s"),
            times
        );
    }
}

#[test]
fn a_log_alone_says_when_consumers_last_got_an_entry() {
    let server = Spec::threads(2).durable().start();
    let times = consume(server.port(), 3);
    let server = Spec::threads(2)
        .durable()
        .start_in(server.stop(Signal::KILL).1);
    let last_deliveries = times
        .into_iter()
        .map(|(name, _, active)| (name, active, active));
    assert!(
        last_deliveries
            .take(2)
            .eq(consumer_times(server.port(), "s").into_iter().take(2))
    );
}

#[test]
fn tools_get_modules_arguments_tips_and_counts_of_expiring_fields() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    assert_eq!(client.run("MODULE LIST").items().len(), 3);
    let tokens = |client: &mut Connection| {
        let docs = client.run("COMMAND DOCS getex");
        let choices = docs.items()[1].at("arguments").items()[1]
            .at("arguments")
            .items()
            .iter();
        choices
            .map(|of| (of.at("token").text(), of.at("type").text()))
            .collect::<Vec<_>>()
    };
    assert_eq!(tokens(&mut client), tokens(&mut redis(&[]).connect()));
    run_all(
        server.port(),
        "HSETEX a EX 900 FIELDS 2 f 1 g 2; HSETEX b PX 1 FIELDS 1 f 1; SELECT 1; HSET c f 1",
    );
    await_field(server.port(), "expired_subkeys", |count| count == "1");
    assert!(
        field(server.port(), "db0").ends_with(",subexpiry=1")
            && field(server.port(), "db1").ends_with(",subexpiry=0")
    );

    let tips = |port: u16| {
        connect(port).run("COMMAND INFO dbsize").items()[0].items()[7]
            .items()
            .len()
    };
    let cluster = Spec::threads(2).cluster();
    let local = Spec::threads(2)
        .cluster()
        .arg("--cluster-node-local")
        .arg("yes");
    assert_eq!(
        [
            tips(server.port()),
            tips(cluster.start().port()),
            tips(local.start().port())
        ],
        [2, 0, 2]
    );
}
