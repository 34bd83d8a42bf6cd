//! JSON documents and Bloom filters take part in everything that the core types do.

use kevy_embedded::{Config, Store};
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, run_kevy};
use tempfile::TempDir;

/// Writes values that are saved in several pieces, and small ones.
fn create(client: &mut Connection) {
    let rows: Vec<_> = (0..4000)
        .map(|id| format!(r#"{{"id":{id},"text":"{id:090}"}}"#))
        .collect();
    let document = format!(r#"{{"n":0,"rows":[{}]}}"#, rows.join(","));
    assert_eq!(
        client.ask(&["JSON.SET", "x:doc", "$", &document]),
        Reply::ok()
    );
    for line in [
        "BF.INSERT x:filter CAPACITY 300000 ITEMS a b",
        "BF.RESERVE x:small 0.01 1",
        "JSON.SET x:list $ []",
        "PEXPIREAT x:doc 4000000000000",
    ] {
        run(client, line);
    }
}

/// Changes the values of [`create`], and returns the digest of all keys.
fn change(client: &mut Connection, round: u32) -> Reply {
    for line in [
        "MULTI",
        "JSON.NUMINCRBY x:doc $.n 1.5",
        "BF.ADD x:filter #",
        "BF.MADD x:small # a# b#",
        "JSON.ARRAPPEND x:list $ #",
        "EXEC",
        "COPY x:doc x:a",
        "RENAME x:a x:doc#",
        "COPY x:filter x:b",
        "RENAME x:b x:filter#",
    ] {
        run(client, &line.replace('#', &round.to_string()));
    }
    let script = "return {redis.call('JSON.GET', 'x:list', '[-1]'), redis.call('BF.EXISTS', 'x:filter', ARGV[1])}";
    let round = round.to_string();
    assert_eq!(
        client.ask(&["EVAL", script, "0", &round]).items(),
        [Reply::bulk(&round), Reply::Integer(1)]
    );
    client.run("DEBUG DIGEST")
}

#[test]
fn values_survive_a_crash_a_restore_and_an_embedded_store() {
    let server = Spec::threads(3).durable().start();
    let mut client = server.connect();
    create(&mut client);
    run(&mut client, "SAVE");
    let earlier = change(&mut client, 1);
    run(&mut client, "BF.ADD x:filter mistake");
    let digest = change(&mut client, 2);
    let server = Spec::threads(2)
        .durable()
        .start_in(server.stop(Signal::KILL).1);
    assert_eq!(server.connect().run("DEBUG DIGEST"), digest);

    let ((_, directory), restored) = (server.stop(Signal::TERM), TempDir::new().unwrap());
    let [from, to] = [&directory, &restored].map(|of| of.path().to_str().unwrap());
    let log = run_kevy(&["log", from, "--command", "bf.add"], &[]).stdout;
    let line = log
        .lines()
        .find(|line| line.contains("BF.ADD x:filter mistake ("))
        .expect(&log);
    let position = line.split(' ').nth(1).unwrap();
    let ended = run_kevy(
        &["restore", "--from", from, "--before", position, "--dir", to],
        &[],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(
        Spec::threads(1)
            .durable()
            .start_in(restored)
            .connect()
            .run("DEBUG DIGEST"),
        earlier
    );

    let store = Store::open(Config::default().with_persist(&directory).with_shards(4)).unwrap();
    let undone = store.atomic(|tx| {
        tx.command(&["JSON.DEL", "x:doc", "$.rows[7]"]).unwrap();
        tx.command(&["BF.ADD", "x:filter", "undone"]).unwrap();
        tx.incr(b"x:doc")
    });
    assert!(undone.is_err());
    store.save_snapshot().unwrap();
    drop(store);
    assert_eq!(
        Spec::threads(1)
            .durable()
            .start_in(directory)
            .connect()
            .run("DEBUG DIGEST"),
        digest
    );
}

#[test]
fn a_replica_gets_the_values_and_their_events() {
    let primary = Node::primary(3, "");
    let mut client = primary.connect();
    create(&mut client);
    let replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let subscribers = [&primary, &replica].map(|node| {
        let mut subscriber = node.connect();
        run(&mut subscriber, "CONFIG SET notify-keyspace-events Kd");
        run(&mut subscriber, "PSUBSCRIBE *");
        subscriber
    });
    let digest = change(&mut client, 1);
    await_same(&primary, &replica);
    assert_eq!(replica.connect().run("DEBUG DIGEST"), digest);
    run(&mut client, "BF.RESERVE last 0.1 1");
    for mut subscriber in subscribers {
        let mut events = [(); 5].map(|()| subscriber.read().unwrap().items()[3].text());
        events.sort();
        assert_eq!(
            events.join(" "),
            "bf.add bf.add bf.reserve json.arrappend json.numincrby"
        );
    }
}

#[test]
fn a_scope_moves_with_its_values() {
    let members = Members::start_with_scopes(3, 2, ("x:=a|b", ""), "");
    members.write(0, "SET x:ready 1");
    create(&mut members.connect(0));
    change(&mut members.connect(0), 1);
    members.write(0, "MOVE-SCOPE x: a c");
    members.write(2, "SET x:ready 2");
    let digest = change(&mut members.connect(2), 2);
    // `a` deletes its copy. So a backup merges the files of two members, and the move back sends the values in pieces.
    members.await_reply(0, "DBSIZE", |reply| *reply == Reply::Integer(0));
    let (directory, port) = (TempDir::new().unwrap(), members.port(0).to_string());
    let path = directory.path().join("dump.rdb");
    let ended = run_kevy(
        &["backup", "--port", &port, "--rdb", path.to_str().unwrap()],
        &[],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(
        Spec::threads(1)
            .durable()
            .start_in(directory)
            .connect()
            .run("DEBUG DIGEST"),
        digest
    );
    members.write(2, "MOVE-SCOPE x: c a");
    for member in [0, 1] {
        members.await_reply(member, "DEBUG DIGEST", |reply| *reply == digest);
    }
}

#[test]
fn values_are_tracked_watched_expired_and_evicted() {
    let server = Spec::threads(2).start();
    let (mut writer, mut reader) = (server.connect(), server.connect());
    create(&mut writer);
    run(&mut reader, "HELLO 3");
    run(&mut reader, "CLIENT TRACKING on");
    for (key, read, write) in [
        ("x:list", "JSON.GET", "JSON.ARRAPPEND x:list $ 1"),
        ("x:small", "BF.CARD", "BF.ADD x:small a"),
    ] {
        reader.ask(&[read, key]);
        reader.ask(&["WATCH", key]);
        run(&mut writer, write);
        assert_eq!(
            reader.read().unwrap().items()[1].items(),
            [Reply::bulk(key)]
        );
        run(&mut reader, "MULTI");
        assert_eq!(reader.try_ask_bytes(&["EXEC"]).unwrap(), b"_\r\n");
        writer.ask(&["PEXPIRE", key, "1"]);
    }
    poll(|| (writer.run("DBSIZE") == Reply::Integer(2)).then_some(())).expect("the keys expire");
    run(&mut writer, "CONFIG SET maxmemory 200kb");
    for line in ["BF.ADD x:filter c", "JSON.SET x:doc $.n 1"] {
        assert!(writer.run(line).error().starts_with("OOM"));
    }
    run(&mut writer, "CONFIG SET maxmemory-policy allkeys-lru");
    run(&mut writer, "BF.ADD new a");
    assert_eq!(writer.run("EXISTS x:doc x:filter"), Reply::Integer(0));
}

#[test]
fn clients_find_the_modules_and_their_commands() {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    let modules = client.run("MODULE LIST");
    assert_eq!(client.run("HELLO 2").at("modules"), &modules);
    for (at, name, category, command) in [
        (0, "bf", "bloom", "bf.add"),
        (1, "ReJSON", "json", "json.set"),
        (2, "search", "search", "ft.create"),
    ] {
        let module = &modules.items()[at];
        assert_eq!(module.at("name").text(), name);
        let line = format!("module:name={name},ver={},", module.at("ver").integer());
        assert!(client.run("INFO modules").text().contains(&line));
        let commands = client.run(&format!("COMMAND LIST FILTERBY MODULE {name}"));
        assert!(commands.items().contains(&Reply::bulk(command)));
        let info = client.ask(&["COMMAND", "INFO", command]);
        let words = |at: usize| {
            info.items()[0].items()[at]
                .items()
                .iter()
                .map(Reply::text)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(words(2), "write denyoom module");
        assert_eq!(words(6), format!("@write @slow @{category}"));
    }
}

#[test]
fn the_commands_of_a_restore_rebuild_both_types() {
    let (server, target) = (Spec::threads(2).durable().start(), Spec::threads(1).start());
    let (mut client, directory) = (server.connect(), TempDir::new().unwrap());
    create(&mut client);
    let file = directory.path().join("commands");
    let [from, to] = [server.directory(), &file].map(|path| path.to_str().unwrap());
    let ended = run_kevy(
        &[
            "restore",
            "--from",
            from,
            "--until",
            "latest",
            "--commands",
            to,
        ],
        &[],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let mut loader = target.connect();
    loader.send(&std::fs::read(&file).unwrap()).unwrap();
    loader.finish_sending().unwrap();
    loader.read_to_end().unwrap();
    assert_eq!(
        target.connect().run("DEBUG DIGEST"),
        client.run("DEBUG DIGEST")
    );
}

#[test]
fn new_filters_follow_the_settings_of_the_primary_alone() {
    let primary = Node::primary(
        3,
        "[server]\nbf_error_rate = 0.001\nbf_initial_size = 7\nbf_expansion_factor = 3",
    );
    let replica = Node::replica_of(&primary, "[server]\nbf_expansion_factor = 0");
    await_same(&primary, &replica);
    let mut client = primary.connect();
    for (line, explicit) in [
        (
            "BF.ADD k a",
            "BF.INSERT e ERROR 0.001 CAPACITY 7 EXPANSION 3 ITEMS a",
        ),
        ("BF.RESERVE k 0.1 5", "BF.RESERVE e 0.1 5 EXPANSION 3"),
        (
            "BF.RESERVE k 0.1 5 NONSCALING",
            "BF.RESERVE e 0.1 5 EXPANSION 0",
        ),
        ("CONFIG SET bf-expansion-factor 0", "PING"),
        ("BF.MADD k a", "BF.INSERT e EXPANSION 2 NONSCALING ITEMS a"),
    ] {
        for line in ["DEL k e", line, explicit] {
            run(&mut client, line);
        }
        await_same(&primary, &replica);
        let expected = client.run("DUMP e");
        assert_eq!(client.run("DUMP k"), expected, "{line}");
        assert_eq!(replica.connect().run("DUMP k"), expected, "{line}");
    }
    for rate in ["0", "1", "nan", "1e-11"] {
        let reply = client.ask(&["CONFIG", "SET", "bf-error-rate", rate]);
        assert!(reply.error().contains("from 1e-10 to below 1"));
    }
}
