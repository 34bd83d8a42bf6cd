//! Definitions in files, on replicas, among members with scopes, in embedded stores, and from Redis.

use super::{found, keys_in, pipeline, run_all};
use kevy_embedded::{Config, KevyError, Store};
use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::members::Members;
use kevy_tests::process::{LIMIT, Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec, run_kevy};
use std::path::Path;
use tempfile::TempDir;

/// Runs the requests from which Redis has made the sample files.
fn define(client: &mut Connection) {
    let text = std::fs::read_to_string(repository().join("tests/data/rdb/search.txt"))
        .expect("the sample is there");
    run_all(client, &text.lines().collect::<Vec<_>>());
}

/// Checks the result of `define`, and returns how the indexes are described.
#[track_caller]
fn check(client: &mut Connection) -> Vec<Reply> {
    assert_eq!(
        client.run("FT._LIST").items(),
        ["books", "shops"].map(Reply::bulk)
    );
    assert_eq!(
        found(client, "library @genre:{Sea}~@year:[1800~1900]~ship"),
        ["book:1"]
    );
    assert_eq!(found(client, "shops @city:{oslo}"), ["shop:1"]);
    assert_eq!(client.run("FT.INFO old").error(), "Unknown index name");
    assert_eq!(client.run("DBSIZE"), Reply::Integer(3));
    let infos = ["books", "shops"].map(|index| client.ask(&["FT.INFO", index]));
    infos
        .iter()
        .flat_map(|info| {
            ["index_definition", "index_options", "attributes"].map(|part| info.at(part).clone())
        })
        .collect()
}

/// Runs a subcommand, and returns what it printed.
#[track_caller]
fn kevy(line: &str) -> String {
    let ended = run_kevy(&line.split(' ').collect::<Vec<_>>(), &[]);
    assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
    ended.stdout
}

fn check_import(file: &Path) -> (Vec<Reply>, String) {
    let data = TempDir::new().expect("a temporary directory");
    let report = kevy(&format!(
        "import {} --dir {}",
        file.display(),
        data.path().display()
    ));
    let server = Spec::threads(3).durable().start_in(data);
    (check(&mut server.connect()), report)
}

#[test]
fn definitions_survive_restarts_and_reach_replicas_until_a_flush() {
    let mut primary = Node::primary(4, "");
    let early = Node::replica_of(&primary, "");
    await_same(&primary, &early);
    define(&mut primary.connect());
    let expected = check(&mut primary.connect());
    for (threads, line) in [
        (2, "FT.DICTADD words tea"),
        (1, "SAVE"),
        (3, "DEBUG RELOAD"),
    ] {
        run_all(&mut primary.connect(), &[line]);
        assert_eq!(check(&mut primary.connect()), expected);
        primary.stop();
        primary.set_threads(threads);
        primary.start_again();
    }
    let mut late = Node::replica_of(&primary, "");
    await_same(&primary, &late);
    late.stop();
    late.start_again();
    for replica in [&early, &late] {
        await_same(&primary, replica);
        assert_eq!(check(&mut replica.connect()), expected);
        assert_eq!(
            replica.connect().run("FT.DICTDUMP words").items(),
            [Reply::bulk("tea")]
        );
        assert!(
            replica
                .connect()
                .run("FT.DROPINDEX books")
                .error()
                .starts_with("READONLY")
        );
    }
    run_all(&mut primary.connect(), &["SELECT 1", "FLUSHDB"]);
    check(&mut primary.connect());
    run_all(&mut primary.connect(), &["FLUSHDB"]);
    await_same(&primary, &early);
    assert_eq!(early.connect().run("FT._LIST").items(), []);
}

#[test]
fn backups_exports_and_restores_have_the_definitions() {
    let (server, files) = (Spec::threads(2).durable().start(), TempDir::new().unwrap());
    define(&mut server.connect());
    let expected = check(&mut server.connect());
    let [backup, export] = ["dump.rdb", "export.rdb"].map(|name| files.path().join(name));
    kevy(&format!(
        "backup --port {} --rdb {}",
        server.port(),
        backup.display()
    ));
    let ((_, data), restored) = (server.stop(Signal::TERM), TempDir::new().unwrap());
    kevy(&format!(
        "export --dir {} --rdb {}",
        data.path().display(),
        export.display()
    ));
    assert_eq!(check_import(&export).0, expected);
    kevy(&format!(
        "restore --from {} --until latest --dir {}",
        data.path().display(),
        restored.path().display()
    ));
    // The server without a log loads the backup from its directory.
    for server in [
        Spec::threads(3).durable().start_in(restored),
        Spec::threads(3).start_in(files),
    ] {
        assert_eq!(check(&mut server.connect()), expected);
    }
}

/// The sample has the first eight requests of `define` in its snapshot, with a graph, and the others in its log.
#[test]
fn the_sample_directory_opens_with_any_shard_count() {
    for shards in [1, 2] {
        let data = TempDir::new().unwrap();
        for file in repository()
            .join("tests/data/search-1")
            .read_dir()
            .unwrap()
            .flatten()
        {
            std::fs::copy(file.path(), data.path().join(file.file_name())).unwrap();
        }
        let server = Spec::threads(shards).durable().start_in(data);
        check(&mut server.connect());
        assert_eq!(
            found(
                &mut server.connect(),
                "shops *=>[KNN~1~@taste~$v] PARAMS 2 v AAAAAAAA DIALECT 2"
            ),
            ["shop:1"]
        );
    }
}

#[test]
fn an_import_takes_the_indexes_of_redis_and_names_those_that_it_cannot() {
    let server = Spec::threads(1).start();
    define(&mut server.connect());
    for name in ["search.rdb", "search.aof"] {
        let (described, report) = check_import(&repository().join("tests/data/rdb").join(name));
        assert_eq!(described, check(&mut server.connect()), "{name}");
        assert!(report.contains("FT.CREATE \"unsupported\""), "{report}");
    }
}

#[test]
fn a_redis_without_the_module_follows_a_server_with_indexes() {
    let (server, redis) = (Spec::threads(2).durable().start(), Redis::start());
    let await_keys = |count| {
        poll(|| (redis.connect().run("DBSIZE") == Reply::Integer(count)).then_some(()))
            .expect("the keys arrive");
    };
    run_all(
        &mut server.connect(),
        &["FT.CREATE i SCHEMA t TAG", "HSET a t x"],
    );
    run_all(
        &mut redis.connect(),
        &[format!("REPLICAOF 127.0.0.1 {}", server.port())],
    );
    await_keys(1);
    run_all(
        &mut server.connect(),
        &[
            "MULTI",
            "FT.DROPINDEX i DD",
            "FT.CREATE j SCHEMA t TAG",
            "HSET b t x",
            "HSET c t x",
            "EXEC",
        ],
    );
    await_keys(2);
}

/// Checks a member that forwards requests, and has no copy of the one document of the index `bills`.
fn check_index_of_other_writer(client: &mut Connection) {
    assert_eq!(client.run("FT.INFO bills").at("num_docs").integer(), 1);
    assert_eq!(client.run("FT.INFO all").at("index_name").text(), "all");
    for write in ["PING", "HSET bill:1 t x"] {
        let replies = run_all(
            client,
            &["MULTI", write, "FT.SEARCH bills * NOCONTENT", "EXEC"],
        );
        assert_eq!(keys_in(&replies.items()[1]), ["bill:1"]);
    }
    assert!(
        client
            .run("FT.DROPINDEX bills DD")
            .error()
            .starts_with("MISDIRECTED")
    );
    assert!(client.run("FT.DROP all").error().starts_with("CROSSSCOPE"));
}

/// Adds synonyms on the member `b` to the index `bills`, whose documents `a` writes.
fn check_synonyms(members: &mut Members, (a, b): (usize, usize)) {
    // A synonym reaches the other members' indexes without a rebuild, which would count its documents anew.
    run_all(&mut members.connect(a), &["HSET bill:gone t x"]);
    run_all(&mut members.connect(a), &["DEL bill:gone"]);
    let insertions =
        |client: &mut Connection| client.run("FT.INFO bills").at("max_doc_id").integer();
    let writer = &mut members.connect(a);
    let before = insertions(writer);
    members.write(b, "FT.SYNUPDATE bills group x y");
    members.await_reply(a, "FT.SYNDUMP bills", |reply| !reply.items().is_empty());
    assert_eq!((before, insertions(writer)), (2, 2));

    // The synonyms of a large definition are sent together, but before a query that needs them.
    let updates = (0..300).map(|number| format!("FT.SYNUPDATE bills g{number} x y{number}"));
    let lines: Vec<_> = updates.chain(["FT.EXPLAIN bills y299".into()]).collect();
    assert!(
        run_all(&mut members.connect(b), &lines)
            .text()
            .contains("x(expanded)")
    );
}

#[test]
fn members_with_scopes_share_definitions_and_answer_only_from_whole_copies() {
    let (a, b, c) = (0, 1, 2);
    let mut members = Members::start_with_scopes(3, 2, ("bill:=a, auth:=b", "forward = true"), "");
    for line in [
        "SET bill:0 x",
        "SET auth:0 x",
        "SET other x",
        "FT.CREATE bills PREFIX 1 bill: SCHEMA t TAG text TEXT",
        "FT.CREATE all SCHEMA t TAG",
        "FT.ALIASADD invoices bills",
    ] {
        members.write(b, line);
    }
    // A query goes to the writer of its documents, like the writes before it.
    let client = &mut members.connect(b);
    run_all(client, &["HSET bill:1 t x n 1", "HSET auth:1 t x"]);
    assert_eq!(found(client, "invoices @t:{x}"), ["bill:1"]);
    assert!(
        client
            .run("FT.SEARCH all *")
            .error()
            .starts_with("CROSSSCOPE")
    );
    check_index_of_other_writer(client);
    // This member has no copy to read, so the query is forwarded all the same, unless forwarding is off.
    run_all(client, &["READONLY"]);
    assert_eq!(found(client, "bills *"), ["bill:1"]);
    run_all(client, &["SCOPE NOFORWARD"]);
    assert_eq!(
        client.run("FT.SEARCH bills *").error(),
        "CROSSSCOPE the index covers keys of scope 'bill:', of which this member has no copy"
    );
    let reader = &mut members.connect(c);
    run_all(reader, &["READONLY"]);
    let has = |count| {
        move |reply: &Reply| {
            reply
                .as_items()
                .is_some_and(|items| items[0] == Reply::Integer(count))
        }
    };
    poll(|| has(2)(&reader.run("FT.SEARCH all @t:{x}")).then_some(()))
        .expect("the reader has both scopes");

    check_synonyms(&mut members, (a, b));
    members.kill(c);
    members.write(a, "FT.ALTER bills SCHEMA ADD n TAG");
    members.write(a, "FT.DROPINDEX all");
    members.start_again(c);
    for member in [b, c] {
        members.await_reply(member, "FT._LIST", |reply| {
            reply.as_items() == Some(&[Reply::bulk("bills")])
        });
        let is_altered = || {
            let info = &pipeline(
                &mut members.connect(member),
                &["READONLY", "FT.INFO invoices"],
            )[1];
            (info.at("attributes").items().len() == 3).then_some(())
        };
        poll(is_altered).expect("the member's own index has the new field");
        members.await_reply(member, "FT.SEARCH invoices @n:{1}", has(1));
    }
    members.write(a, "FT.DROPINDEX bills DD");
    assert_eq!(members.connect(a).run("EXISTS bill:1"), Reply::Integer(0));
}

#[test]
fn an_embedded_store_searches_rolls_back_and_shares_its_files_with_a_server() {
    let server = Spec::threads(2).durable().start();
    define(&mut server.connect());
    let (_, data) = server.stop(Signal::TERM);
    let query = ["FT.TAGVALS", "library", "genre"];
    for shards in [1, 4] {
        let store = Store::open(
            Config::default()
                .with_shards(shards)
                .with_persist(data.path()),
        )
        .unwrap();
        let call = kevy_embedded::Call::from_args(&query).unwrap();
        let rolled_back = store.atomic(|transaction| {
            transaction.command(&["HSET", "book:1", "genre", "Sky"])?;
            assert_eq!(transaction.call::<Vec<String>>(&call)?, ["Sky", "sea"]);
            Err::<(), _>(KevyError::Aborted("on purpose".into()))
        });
        assert!(matches!(rolled_back, Err(KevyError::Aborted(_))));
        assert_eq!(
            store.call::<Vec<String>>(&call).unwrap(),
            ["Sea", "Whales", "sea"]
        );
        store
            .command(&[
                "FT.CREATE",
                "brief",
                "PREFIX",
                "1",
                "brief:",
                "SCHEMA",
                "t",
                "TAG",
            ])
            .unwrap();
        store.command(&["HSET", "brief:1", "t", "x"]).unwrap();
        store.save_snapshot().unwrap();
        store.command(&["FT.DROPINDEX", "brief", "DD"]).unwrap();
    }
    let server = Spec::threads(2).durable().start_in(data);
    check(&mut server.connect());
}

#[test]
fn an_embedded_member_and_servers_share_definitions_in_both_directions() {
    let (a, b, c) = (0, 1, 2);
    let mut members = Members::new(3, 2, "");
    members.set_scopes("bill:=a|b", "");
    members.start_again(b);
    members.start_again(c);
    let config = Config::default()
        .with_node_id("a")
        .with_peers(&members.table(a))
        .with_scopes("bill:=a|b")
        .with_shards(3)
        .with_persist(members.directory(a).join("store"));
    let await_list = |store: &Store, request: &[&str], expected: &[&str]| {
        let call = kevy_embedded::Call::from_args(request).unwrap();
        poll(|| {
            store
                .call::<Vec<String>>(&call)
                .ok()
                .filter(|list| list == expected)
        })
        .expect("the store gets the definition");
    };
    let store = Store::open(config.clone()).unwrap();
    assert!(store.wait_for_scope(b"bill:", LIMIT).unwrap());
    for line in [
        "FT.CREATE bills PREFIX 1 bill: SCHEMA t TAG",
        "FT.ALIASADD invoices bills",
        "HSET bill:1 t x n y",
    ] {
        store.command(&line.split(' ').collect::<Vec<_>>()).unwrap();
    }
    members.write(c, "FT.ALTER invoices SCHEMA ADD n TAG");
    members.write(c, "FT.CREATE other PREFIX 1 other: SCHEMA t TAG");
    await_list(&store, &["FT.TAGVALS", "invoices", "n"], &["y"]);
    await_list(&store, &["FT._LIST"], &["bills", "other"]);
    assert!(store.command(&["FT.DROPINDEX", "other", "DD"]).is_err());
    // The synonyms of a large definition are collected, and sent together.
    for word in (0..600).map(|number| format!("word{number}")) {
        (store.command(&["FT.SYNUPDATE", "other", &word, &word])).unwrap();
    }
    members.await_reply(b, "FT.SYNDUMP other", |reply| reply.items().len() == 1200);

    // The fallback takes over with the index, and the store catches up with the change that it has missed.
    members.await_copy(b, "bill:", "standby");
    drop(store);
    members.write(b, "HMSET bill:2 t x");
    members.write(b, "FT.DROPINDEX other");
    assert_eq!(
        found(&mut members.connect(b), "invoices @t:{x}"),
        ["bill:1", "bill:2"]
    );
    await_list(&Store::open(config).unwrap(), &["FT._LIST"], &["bills"]);

    // With all other members down, the definition can only come from the server's own log.
    members.kill(c);
    members.kill(b);
    members.start_again(b);
    members.await_reply(b, "FT._LIST", |reply| {
        reply.as_items() == Some(&[Reply::bulk("bills")])
    });
}
