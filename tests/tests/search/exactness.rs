//! Queries among transactions, scripts and other clients.

use super::{found, info_number, keys_in, pipeline, run_all};
use kevy_tests::connection::{Connection, request};
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

#[test]
fn a_query_sees_all_of_a_transaction_or_none_and_scores_that_state() {
    query_among_transactions(1000);
}

#[test]
fn a_query_that_is_a_job_sees_all_of_a_transaction_or_none() {
    query_among_transactions(0);
}

fn query_among_transactions(job_slower_than: u32) {
    let server = Spec::spread(4).durable().start();
    let setting = format!("CONFIG SET job-slower-than {job_slower_than}");
    run_all(&mut server.connect(), &[setting]);
    // A transaction makes all documents short or all long, which changes the mean length that their scores depend on.
    let transaction = |round: usize| {
        let text = ["tea", "tea~tea~pot~cup~lid"][round % 2];
        let writes = (0..8).map(|key| format!("HSET d:{key} parity {} text {text}", round % 2));
        [vec!["MULTI".into()], writes.collect(), vec!["EXEC".into()]].concat()
    };
    let queries = [
        "FT.SEARCH i @parity:[1~1] SORTBY parity",
        "FT.SEARCH i tea WITHSCORES",
    ];
    let mut writer = server.connect();
    run_all(
        &mut writer,
        &["FT.CREATE i SCHEMA parity NUMERIC text TEXT"],
    );
    let states = [0, 1].map(|round| {
        run_all(&mut writer, &transaction(round));
        queries.map(|query| run_all(&mut writer, &[query]))
    });
    assert_eq!(states[1][0].items()[0], Reply::Integer(8));
    std::thread::scope(|scope| {
        let readers = [0, 0, 1, 1].map(|at| {
            let (mut reader, states) = (server.connect(), &states);
            scope.spawn(move || {
                for _ in 0..200 {
                    let reply = run_all(&mut reader, &[queries[at]]);
                    assert!(states.iter().any(|state| state[at] == reply), "{reply:?}");
                }
            })
        });
        for round in
            (0..usize::MAX).take_while(|_| readers.iter().any(|reader| !reader.is_finished()))
        {
            run_all(&mut writer, &transaction(round));
            if round % 16 == 0 {
                // The index is replaced under the queries that are already parsed.
                let create =
                    format!("FT.CREATE i SCHEMA unused{round} TAG parity NUMERIC text TEXT");
                run_all(&mut writer, &["MULTI", "FT.DROPINDEX i", &create, "EXEC"]);
            }
        }
    });
}

#[test]
fn replies_depend_neither_on_the_shard_count_nor_on_jobs() {
    let replies = [(1, -1), (4, -1), (1, 0), (4, 0), (4, 1)].map(|(shards, micros)| {
        let server = Spec::threads(shards).start();
        let mut client = server.connect();
        run_all(
            &mut client,
            &[format!("CONFIG SET job-slower-than {micros}")],
        );
        let write = |key: usize| {
            format!(
                "HSET d:{key} kind k{} text {}{}",
                key % 3,
                "tea~".repeat(key % 4),
                "pot~".repeat(key % 7)
            )
        };
        run_all(&mut client, &(0..100).map(write).collect::<Vec<_>>());
        let lines = [
            "FT.CREATE i SCHEMA kind TAG text TEXT",
            "FT.SEARCH i tea|pot WITHSCORES LIMIT 5 20",
            "FT.SEARCH i ((",
            "FT.AGGREGATE i tea GROUPBY 1 @kind REDUCE COUNT 0 SORTBY 1 @kind",
            "FT.AGGREGATE i * LOAD 1 @kind APPLY @kind+1 AS failure",
            "FT.TAGVALS i kind",
            "FT.SEARCH i * SORTBY text LIMIT 40 3",
            "FT.AGGREGATE i * LOAD 1 @__key SORTBY 1 @__key MAX 50 WITHCURSOR",
            "MULTI",
            "FT.SEARCH i @kind:{k1} LIMIT 0 100",
            "HSET d:1 kind k2",
            "FT.SEARCH i @kind:{k1} LIMIT 0 100",
            "FLUSHALL",
            "EXEC",
        ];
        let replies = pipeline(&mut client, &lines);
        assert_eq!(info_number(&mut client, "total_jobs") > 0, micros >= 0);
        replies
    });
    assert_eq!(replies[0][1].items()[0], Reply::Integer(96));
    for other in &replies[1..] {
        assert_eq!(&replies[0], other);
    }
}

#[test]
fn a_long_query_delays_neither_writes_nor_short_queries_and_ends_when_its_client_is_killed() {
    for shards in [1, 2] {
        let server = Spec::threads(shards).start();
        let (client, mut slow) = (&mut server.connect(), server.connect());
        run_all(
            client,
            &[
                "FT.CREATE i SCHEMA text TEXT",
                "EVAL for~n=1,20000~do~redis.call('HSET',n,'text','word'..n)~end 0",
            ],
        );
        let id = slow.run("CLIENT ID").integer();
        // Each of these words is compared with every term, which takes minutes in all.
        let words: Vec<_> = (0..40_000).map(|n| format!("%%%term{n}%%%")).collect();
        let query = ["FT.SEARCH", "i", &words.join("|"), "TIMEOUT", "0"];
        slow.send(&request(&query)).expect("the server reads");
        let await_jobs = |client: &mut Connection, count| {
            poll(|| (info_number(client, "jobs_running") == count).then_some(()))
                .expect("the job starts, and later ends");
        };
        await_jobs(client, 1);
        run_all(client, &["HSET 7 text changed", "DEL 8"]);
        assert_eq!(found(client, "i changed|word7|word8|word9"), ["7", "9"]);
        run_all(client, &[format!("CLIENT KILL ID {id}")]);
        await_jobs(client, 0);
        assert_eq!(found(client, "i changed|word7|word8|word9"), ["7", "9"]);
    }
}

#[test]
fn transactions_and_scripts_find_their_own_writes() {
    let server = Spec::threads(4).start();
    let client = &mut server.connect();
    let search = "FT.SEARCH i @t:{x} NOCONTENT";
    let replies = run_all(
        client,
        &[
            "MULTI",
            "HSET a t x",
            "FT.CREATE i SCHEMA t TAG",
            "HSET b t x",
            search,
            "DEL a",
            search,
            "EXEC",
        ],
    );
    assert_eq!(keys_in(&replies.items()[3]), ["a", "b"]);
    assert_eq!(keys_in(&replies.items()[5]), ["b"]);
    let script = "EVAL redis.call('HSET',KEYS[1],'t','x');return~redis.call('FT.SEARCH','i','@t:{x}','NOCONTENT') 1 c";
    for reply in pipeline(client, &[script; 20]) {
        assert_eq!(keys_in(&reply), ["b", "c"]);
    }
}

#[test]
fn a_definition_fails_no_watch_unless_it_deletes_the_key() {
    let server = Spec::threads(4).start();
    let client = &mut server.connect();
    let reply = run_all(
        client,
        &[
            "HSET a t x",
            "WATCH a",
            "FT.CREATE i SCHEMA t TAG",
            "MULTI",
            "EXEC",
        ],
    );
    assert_eq!(reply, Reply::Array(Vec::new()));
    assert_eq!(
        run_all(client, &["WATCH a", "FT.DROPINDEX i DD", "MULTI", "EXEC"]),
        Reply::Null
    );
}

#[test]
fn an_index_counts_towards_maxmemory_and_eviction_frees_its_share() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    let writes: Vec<_> = (0..3000)
        .map(|key| format!("HSET d:{key} t a{key},b{key},c{key}"))
        .collect();
    run_all(client, &writes);
    let without = info_number(client, "used_memory_dataset");
    run_all(client, &["FT.CREATE i SCHEMA t TAG"]);
    assert_eq!(found(client, "i *").len(), 3000);
    let limit = info_number(client, "used_memory_dataset") * 3 / 4;
    assert!(limit > without * 3 / 2, "{limit} {without}");

    run_all(client, &[format!("CONFIG SET maxmemory {limit}")]);
    assert!(client.run("HSET new t x").error().starts_with("OOM"));
    run_all(
        client,
        &[
            "CONFIG SET maxmemory-policy allkeys-lru maxmemory-eviction-tenacity 100",
            "HSET new t x",
            "CONFIG SET maxmemory 0",
        ],
    );
    let left = found(client, "i *").len();
    assert_eq!(client.run("DBSIZE").integer(), left as i64);
    assert!((1000..2500).contains(&left), "{left}");
    run_all(client, &["FT.DROPINDEX i"]);
    assert!(info_number(client, "used_memory_dataset") < without);
}

#[test]
fn settings_give_queries_their_defaults() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    run_all(
        client,
        &[
            "FT.CREATE i SCHEMA text TEXT",
            "HSET a text tea",
            "HSET b text pot",
        ],
    );
    // In dialect 1 a negation covers all the words after it.
    assert_eq!(found(client, "i -tea~pot"), ["a", "b"]);
    let reply = run_all(
        client,
        &[
            "FT.CONFIG SET DEFAULT_DIALECT 2",
            "CONFIG GET search-default-dialect",
        ],
    );
    assert_eq!(reply.at("search-default-dialect").text(), "2");
    assert_eq!(found(client, "i -tea~pot"), ["b"]);
    for scorer in [
        "BM25STD",
        "BM25",
        "TFIDF",
        "TFIDF.DOCNORM",
        "DISMAX",
        "DOCSCORE",
    ] {
        let expected = run_all(
            client,
            &[format!("FT.SEARCH i tea WITHSCORES SCORER {scorer}")],
        );
        run_all(
            client,
            &[format!("CONFIG SET search-default-scorer {scorer}")],
        );
        assert_eq!(client.run("FT.SEARCH i tea WITHSCORES"), expected);
    }
    assert_eq!(
        client.run("FT.CONFIG GET timeout").items()[0]
            .at("TIMEOUT")
            .text(),
        "10000"
    );
    for (option, query) in [
        ("MAXSEARCHRESULTS", "FT.SEARCH i * NOCONTENT"),
        ("MAXAGGREGATERESULTS", "FT.AGGREGATE i *"),
    ] {
        for (value, shown, rows) in [(1, "1", 1), (-1, "unlimited", 2)] {
            let reply = run_all(
                client,
                &[
                    format!("FT.CONFIG SET {option} {value}"),
                    format!("FT.CONFIG GET {option}"),
                ],
            );
            assert_eq!(reply.items()[0].at(option).text(), shown);
            assert_eq!(client.run(query).items().len(), 1 + rows);
        }
    }
    assert_eq!(
        client.run("FT.CONFIG SET NOGC 1").error(),
        "Invalid option 'NOGC'"
    );
}

#[test]
fn a_client_of_another_database_can_neither_find_nor_delete_the_documents() {
    for shards in [1, 2] {
        let server = Spec::threads(shards).start();
        let client = &mut server.connect();
        run_all(
            client,
            &["FT.CREATE i SCHEMA t TAG", "HSET a t x", "SELECT 1"],
        );
        for reply in pipeline(
            client,
            &[
                "FT.SEARCH i *",
                "FT.AGGREGATE i *",
                "FT.DROPINDEX i DD",
                "FT.DROP i",
            ],
        ) {
            assert_eq!(reply.error(), "ERR search indexes cover only database 0");
        }
        run_all(client, &["SELECT 0"]);
        assert_eq!(found(client, "i *"), ["a"]);
    }
}

#[test]
fn a_large_offset_does_not_load_the_documents_that_it_skips() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    run_all(
        client,
        &[
            "FT.CREATE i SCHEMA n NUMERIC",
            "EVAL for~n=0,300~do~redis.call('HSET',n,'n',n)~end 0",
            "EVAL redis.call('HSET',0,'large',string.rep('x',2^20)) 0",
        ],
    );
    // So many copies of the large field would exceed the limit on the memory of queries.
    run_all(client, &["CONFIG SET search-max-query-memory 64mb"]);
    let copies: Vec<_> = (0..600).map(|name| format!("large AS {name}")).collect();
    let page = run_all(
        client,
        &[format!(
            "FT.SEARCH i * SORTBY n LIMIT 300 5 RETURN 1801 n {}",
            copies.join(" ")
        )],
    );
    assert_eq!(page.items().len(), 3);
    assert_eq!(page.items()[2].at("n").text(), "300");
}

#[test]
fn names_and_the_codes_of_scripts_do_not_crowd_out_the_counts_of_errors() {
    let server = Spec::threads(1).start();
    let client = &mut server.connect();
    for number in 0..200 {
        pipeline(
            client,
            &[
                format!("FT.SEARCH OOM~{number} *"),
                format!("EVAL return~{{err='E{number}~x'}} 0"),
            ],
        );
    }
    pipeline(client, &["CONFIG SET maxmemory 1", "SET k v"]);
    let counts = client.run("INFO errorstats").text();
    assert!(
        counts.contains("errorstat_ERR:count=200\r") && counts.contains("errorstat_OOM:count=1\r"),
        "{counts}"
    );
}

#[test]
fn command_info_has_the_sets_of_redis_in_resp3() {
    let server = Spec::threads(1).start();
    let reply = &pipeline(
        &mut server.connect(),
        &["HELLO 3", "COMMAND INFO ft.create json.get"],
    )[1];
    for command in reply.items() {
        assert!(
            matches!(command.items()[8..], [Reply::Set(_), Reply::Set(_)]),
            "{command:?}"
        );
    }
}
