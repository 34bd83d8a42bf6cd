//! JSON documents and Bloom filters in files from and for Redis. `tests/data/rdb/make-modules` has recorded the samples.

use super::*;
use kevy_tests::binary::repository;
use kevy_tests::connection::request;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, run_kevy};
use std::fs;

fn sample(name: &str) -> Vec<u8> {
    fs::read(repository().join("tests/data/rdb").join(name)).expect("the sample is there")
}

fn started_on(dump: &[u8]) -> Server {
    let directory = TempDir::new().expect("a directory");
    fs::write(directory.path().join("dump.rdb"), dump).expect("there is room");
    Spec::threads(3).durable().start_in(directory)
}

#[test]
fn an_append_only_directory_gives_the_values_that_redis_had() {
    let expected = started_on(&sample("modules-after.rdb"));
    let mut client = expected.connect();
    assert_eq!(client.run("DBSIZE"), Reply::Integer(9));
    assert_eq!(
        client.run("JSON.GET doc .in").text(),
        r#"{"n":-5,"more":{"x":1}}"#
    );
    assert_eq!(
        client.run("PEXPIRETIME doc"),
        Reply::Integer(4_000_000_000_000)
    );
    assert_eq!(
        client.run("BF.MEXISTS grown 1 200 201").items(),
        [1, 1, 0].map(Reply::Integer)
    );

    let directory = TempDir::new().unwrap();
    let files = directory.path().join("appendonlydir");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("base.rdb"), sample("modules-before.rdb")).unwrap();
    fs::write(files.join("incr.aof"), sample("modules.aof")).unwrap();
    let manifest = "file base.rdb seq 1 type b\nfile incr.aof seq 1 type i\n";
    fs::write(files.join("appendonly.aof.manifest"), manifest).unwrap();
    let replayed = Spec::threads(2).durable().start_in(directory);
    assert_equal(expected.port(), replayed.port());
    assert_eq!(
        replayed.connect().run("DEBUG DIGEST"),
        client.run("DEBUG DIGEST")
    );
}

#[test]
fn dumps_backups_and_exports_hold_what_redis_wrote() {
    let file = sample("modules-after.rdb");
    let (server, directory) = (started_on(&file), TempDir::new().unwrap());
    let mut client = server.connect();
    let digest = client.run("DEBUG DIGEST");
    // Redis has not compressed these values, so their bytes are the same.
    for key in ["two", "options", "full"] {
        let Reply::Bulk(payload) = client.ask(&["DUMP", key]) else {
            panic!("{key}")
        };
        let value = &payload[1..payload.len() - 10];
        assert!(
            file.windows(value.len()).any(|bytes| bytes == value),
            "{key}"
        );
        assert_eq!(
            client.ask(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"]),
            Reply::ok()
        );
    }
    let check = |arguments: [&str; 3]| {
        let path = directory.path().join(arguments[0]);
        let ended = run_kevy(
            &[&arguments[..], &["--rdb", path.to_str().unwrap()]].concat(),
            &[],
        );
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(
            started_on(&fs::read(path).unwrap())
                .connect()
                .run("DEBUG DIGEST"),
            digest
        );
    };
    check(["backup", "--port", &server.port().to_string()]);
    let (_, data) = server.stop(Signal::TERM);
    check(["export", "--dir", data.path().to_str().unwrap()]);
}

#[test]
fn compare_finds_a_changed_number_type_and_a_changed_bit() {
    let [first, second] = [(); 2].map(|()| started_on(&sample("modules-after.rdb")));
    run_all(first.port(), "BF.ADD grown one");
    run_all(second.port(), "BF.ADD grown other; JSON.SET number $ 12.0");
    let (code, words) = compared(first.port(), second.port(), 0);
    assert_eq!(
        (code, words.matches("the value is not the same").count()),
        (Some(1), 2),
        "{words}"
    );
    assert!(
        words.contains("grown") && words.contains("number"),
        "{words}"
    );
}

#[test]
fn compare_ignores_the_order_of_members_but_not_of_elements() {
    let [first, second] = [(); 2].map(|()| Spec::threads(1).start());
    let set = |server: &Server, text| server.connect().ask(&["JSON.SET", "k", "$", text]);
    set(&first, r#"[{"a":[1,2],"b":{"x":1,"y":2}}]"#);
    for (text, code) in [
        (r#"[{"b":{"y":2,"x":1},"a":[1,2]}]"#, 0),
        (r#"[{"a":[2,1],"b":{"x":1,"y":2}}]"#, 1),
    ] {
        assert_eq!(set(&second, text), Reply::ok());
        assert_eq!(compared(first.port(), second.port(), 0).0, Some(code));
    }
}

#[test]
fn an_import_refuses_json_commands_whose_result_depends_on_the_module_version() {
    let document = r#"{"a":{"a":1},"a1":2," b":3,"list":["x",1,2,3,4,5,6,7,8,9,10]}"#;
    for (path, is_ambiguous) in [
        ("$.a", false),
        (r#"$.list[?(@=="x" || @>1)]"#, false),
        ("$.list[1,10]", true),
        (r#"$["a","a1"]"#, true),
        ("$..a", true),
        ("$.list[?(!@.a)]", true),
        ("$[?(@.a==1)]", true),
        (r#"$[" b"]"#, true),
        (r#"$["a\\b"]"#, true),
    ] {
        let directory = TempDir::new().unwrap();
        let [file, data] =
            ["log.aof", "data"].map(|name| directory.path().join(name).display().to_string());
        let commands = [
            request(&["JSON.SET", "k", "$", document]),
            request(&["JSON.DEL", "k", path]),
        ];
        fs::write(&file, commands.concat()).unwrap();
        let ended = run_kevy(&["import", &file, "--dir", &data], &[]);
        assert_eq!(ended.code != Some(0), is_ambiguous, "{path}: {ended:?}");
        if is_ambiguous {
            assert!(ended.stderr.contains("Run BGREWRITEAOF"), "{ended:?}");
            let ended = run_kevy(
                &["import", &file, "--dir", &data, "--skip-unsupported"],
                &[],
            );
            assert!(
                ended
                    .stdout
                    .contains("warning: 1 commands may have stored another result"),
                "{ended:?}"
            );
        }
    }
}
