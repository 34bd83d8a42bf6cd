//! A data directory moves between x86-64 and aarch64 with its keys, its indexes and the links of their graphs.

use super::builds::await_built;
use super::{found, run_all};
use kevy_tests::binary::kevy;
use kevy_tests::connection::Connection;
use kevy_tests::contents::{assert_same, fill, state};
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::ops::Range;
use std::path::PathBuf;

const DEFINITIONS: [&str; 4] = [
    // A sparse graph with a short search misses many neighbours, so equal replies show that its links were loaded.
    "FT.CREATE graph PREFIX 1 early: SCHEMA v VECTOR HNSW 12 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8 EF_RUNTIME 3",
    "FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2",
    "BF.RESERVE filter 0.01 1000",
    r#"JSON.SET document $ {"é":[-1.5e300],"n":[]}"#,
];

/// Its numbers are small integers, so that distances are exact in whatever order a processor adds.
fn vector(seed: u64) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(seed);
    (0..16)
        .flat_map(|_| f32::from(rng.i8(..)).to_le_bytes())
        .collect()
}

fn write(client: &mut Connection, prefix: &str, numbers: Range<u64>) {
    fill(client, prefix, 300);
    for number in numbers {
        let line = format!("HSET {prefix}{number} n {number} t é{} v", number % 7);
        let mut words: Vec<_> = line.split(' ').map(Vec::from).collect();
        words.push(vector(number));
        assert_eq!(client.ask(&words).integer(), 3);
        let others = [
            format!("BF.ADD filter é{number}"),
            format!("PFADD distinct é{number}"),
            format!("JSON.ARRAPPEND document $.n {number}.1"),
        ];
        run_all(client, &others);
    }
}

/// The replies to queries of both indexes, with their distances.
fn answers(client: &mut Connection) -> Vec<Reply> {
    await_built(client);
    assert_eq!(found(client, "i @t:é3~@n:[0~1399]").len(), 200);
    assert_eq!(client.run("BF.EXISTS filter é1399").integer(), 1);
    let mut replies = Vec::new();
    for (index, seed) in ["graph", "i"].into_iter().cycle().zip(5000..5040) {
        let line =
            format!("FT.SEARCH {index} *=>[KNN~3~@v~$v~AS~d] RETURN 1 d SORTBY d PARAMS 2 v");
        let word = |word: &str| word.replace('~', " ").into_bytes();
        let mut words: Vec<_> = line.split(' ').map(word).collect();
        words.extend([vector(seed), word("DIALECT"), word("2")]);
        let reply = client.ask(&words);
        assert_eq!(reply.items()[0].integer(), 3);
        replies.push(reply);
    }
    replies
}

#[test]
#[ignore = "needs a server of another architecture; tests/arm runs it"]
fn a_data_directory_opens_whole_on_the_other_architecture() {
    let other = std::env::var_os("KEVY_TEST_OTHER_BINARY").expect("tests/arm sets it");
    let binaries = [PathBuf::from(other), kevy().into()];
    let specs = binaries.map(|binary| Spec::threads(2).durable().binary(binary));
    for (first, second) in [(0, 1), (1, 0)] {
        let mut server = specs[first].clone().start();
        let client = &mut server.connect();
        run_all(client, &DEFINITIONS);
        write(client, "early:", 0..1000);
        run_all(client, &["SAVE"]);
        // These are only in the log.
        write(client, "late:", 1000..1400);
        let (keys, replies) = (state(client), answers(client));

        // The first server then reads a snapshot that the second has made of its data.
        for next in [second, first] {
            let (_, directory) = server.stop(Signal::KILL);
            server = specs[next].clone().start_in(directory);
            let client = &mut server.connect();
            assert_same(&state(client), &keys);
            assert_eq!(answers(client), replies);
            run_all(client, &["SAVE"]);
        }
    }
}
