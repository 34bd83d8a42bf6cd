//! The load of each client and application, and the filters that find them.

use super::{await_response, metrics_port};
use kevy_tests::connection::{Connection, request};
use kevy_tests::process::poll;
use kevy_tests::server::{Spec, run_kevy};

fn run_all(client: &mut Connection, lines: &[&str]) {
    for line in lines {
        assert_eq!(client.run(line).text(), "OK", "{line}");
    }
}

#[test]
fn the_load_of_applications_includes_closed_connections_and_their_names_stay_text() {
    let mut server = Spec::threads(3)
        .arg("--metrics-listen")
        .arg("127.0.0.1:0")
        .start();
    let (mut busy, mut slow) = (server.connect(), server.connect());
    busy.ask(&["CLIENT", "SETNAME", "a,b=\"c\"%2C"]);
    let reads = (0..1000).flat_map(|at| request(&["GET", &format!("{at:04}")]));
    busy.send(&reads.collect::<Vec<_>>()).unwrap();
    (0..1000).for_each(|_| _ = busy.read().unwrap());
    let line = busy.run("CLIENT INFO").text();
    assert!(
        line.ends_with(" tot-net-in=23072 tot-net-out=5005 tot-cmds=1001\n"),
        "{line}"
    );
    drop(busy);
    run_all(&mut slow, &["CLIENT SETINFO LIB-NAME reports"]);
    slow.ask(&["EVAL", "for i = 1, 20000000 do end", "0"]);

    let stats = || server.connect().run("INFO clientstats").text();
    let row = "name=a%2Cb%3D\"c\"%252C,commands=1002,";
    assert!(
        poll(|| stats().contains(row).then_some(())).is_some(),
        "{}",
        stats()
    );
    assert!(
        stats().contains("name=reports at 127.0.0.1,commands=2,")
            && !stats().contains("commands=2,usec=0,")
    );
    let top = run_kevy(
        &[
            "top",
            "--clients",
            "--interval",
            "0.1",
            "--port",
            &server.port().to_string(),
        ],
        &[],
    );
    assert!(
        top.stdout.contains("\na,b=\"c\"%2C  ") && top.stdout.contains("\nreports at 127.0.0.1  "),
        "{top:?}"
    );
    let series = r#"kevy_client_commands_total{client="a,b=\"c\"%2C"} 1002"#;
    await_response(
        metrics_port(&server.process().words()),
        "/metrics",
        200,
        series,
    );
}

#[test]
fn clients_are_listed_and_killed_by_the_filters_of_valkey() {
    let server = Spec::threads(2).start();
    let [mut own, mut api, mut worker] = [(); 3].map(|()| server.connect());
    run_all(&mut own, &["CLIENT SETNAME own"]);
    run_all(
        &mut api,
        &[
            "CLIENT SETNAME api",
            "CLIENT SETINFO LIB-NAME py",
            "CLIENT SETINFO LIB-VER 5",
            "SELECT 2",
        ],
    );
    run_all(
        &mut worker,
        &[
            "CLIENT SETNAME worker",
            "CLIENT CAPA redirect",
            "CLIENT NO-TOUCH on",
            "MULTI",
        ],
    );
    let ids = [&mut own, &mut api]
        .map(|it| it.run("CLIENT ID").integer().to_string())
        .join(" ");
    for (filter, expected) in [
        ("NAME api", "api"),
        ("NOT-NAME api SKIPME yes", "worker"),
        ("LIB-NAME py LIB-VER 5 DB 2", "api"),
        ("LIB-NAME py NOT-DB 2", ""),
        ("FLAGS Tx", "worker"),
        ("NOT-FLAGS N", "worker"),
        ("CAPA r", "worker"),
        ("IP 127.0.0.1 USER default TYPE normal", "api own worker"),
        ("IP 127.0.0", ""),
        ("IDLE 1000", ""),
        ("NOT-USER default", ""),
        (&format!("ID {ids} NOT-NAME own"), "api"),
        (&format!("NOT-ID {ids}"), "worker"),
    ] {
        let list = own.run(&format!("CLIENT LIST {filter}")).text();
        let names = list.split(' ').filter_map(|it| it.strip_prefix("name="));
        let mut names: Vec<_> = names.filter(|it| !it.is_empty()).collect();
        names.sort_unstable();
        assert_eq!(names.join(" "), expected, "{filter}");
    }
    for (filter, error) in [
        ("DB 99", "ERR DB number should be between 0 and 15"),
        (
            "NOT-FLAGS Z",
            "ERR Unknown flags found in the NOT-FLAGS filter: Z",
        ),
        ("IDLE 0", "ERR idle should be greater than 0"),
        ("NOT-IDLE 1", "ERR syntax error"),
        ("NAME api DB", "ERR syntax error"),
    ] {
        assert_eq!(own.run(&format!("CLIENT KILL {filter}")).error(), error);
    }
    assert_eq!(own.run("CLIENT KILL LIB-NAME py").integer(), 1);
    assert!(api.try_ask(&["PING"]).is_err() && worker.try_ask(&["PING"]).is_ok());
}
