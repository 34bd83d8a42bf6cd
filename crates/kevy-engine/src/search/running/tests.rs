use super::*;
use crate::commands::CommandIndex;
use crate::executor::QueryOptions;
use crate::{Context, Effects};
use alloc::format;
use alloc::string::String;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::time::Now;

const CREATE: &str = "FT.CREATE i SCHEMA text TEXT n NUMERIC tag TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
const QUERIES: [&str; 8] = [
    "FT.SEARCH i w1|w2 WITHSCORES LIMIT 0 1000",
    "FT.SEARCH i * SORTBY text DESC WITHSCORES LIMIT 3 7",
    "FT.SEARCH i @n:[2~8] SORTBY n NOCONTENT",
    "FT.SEARCH i *=>[KNN~5~@v~$v] PARAMS 2 v 5555 SORTBY tag DIALECT 2",
    "FT.AGGREGATE i * LOAD 1 @n GROUPBY 1 @tag REDUCE SUM 1 @n AS s SORTBY 1 @tag",
    "FT.TAGVALS i tag",
    "FT.SPELLCHECK i w9",
    "FT.MGET i k1 k2 k3",
];

pub(in crate::search) fn request(line: &str) -> RequestBuffer {
    let words: Vec<_> = line.split(' ').map(|word| word.replace('~', " ")).collect();
    RequestBuffer::from_slices(words.iter().map(String::as_bytes))
}

pub(in crate::search) fn run(keyspace: &mut Keyspace, line: &str) -> String {
    let request = request(line);
    let command = CommandIndex::default().find(request.args()).unwrap();
    let (mut out, mut effects) = (BytesMut::new(), Effects::off());
    let reply = Encoder::new(&mut out, RespVersion::V2);
    _ = Context::new(keyspace, reply, &mut effects, Now::default()).run(command, request.args());
    keyspace.update_indexes();
    String::from_utf8_lossy(&out).into_owned()
}

pub(in crate::search) fn begin(keyspace: &mut Keyspace, line: &str) -> Search {
    let query = Query::parse(keyspace, request(line).args(), QueryOptions::default());
    let mut search = Search::new(query.unwrap(), Now::default().unix, RespVersion::V2);
    assert!(search.add_shard(keyspace));
    search
}

/// Takes one step. Returns whether the search has ended.
fn advance(search: &mut Search, keyspace: &mut Keyspace) -> bool {
    if search.shard_to_read().is_some() {
        search.read(keyspace);
    } else {
        search.compute(&run_in_turn, &|| false);
    }
    search.has_answer()
}

fn document(key: u64, rng: &mut Rng) -> String {
    let [a, b, n, tag, v] = [5, 500, 10, 4, 9000].map(|end| rng.below(end));
    format!("HSET k{key} text w{a}~x{b} n {n} tag t{tag} v {}", 1000 + v)
}

fn change(rng: &mut Rng, keys: u64) -> String {
    let key = rng.below(keys);
    match rng.below(200) {
        0 => "FLUSHALL".into(),
        1 => "FT.DROPINDEX i".into(),
        2 => "FT.DROPINDEX i DD".into(),
        3 => format!("FT.ALTER i SCHEMA ADD more{key} TAG"),
        4 => format!("FT.SYNUPDATE i group w1 w{key}"),
        5 => "SWAPDB 0 1".into(),
        6 => "FLUSHDB".into(),
        7..40 => format!("DEL k{key}"),
        40..50 => format!("SET k{key} string"),
        50..60 => format!("HSET k{key} n invalid"),
        60..80 => format!("RENAME k{key} k{}", rng.below(keys)),
        _ => document(key, rng),
    }
}

#[test]
fn a_search_answers_for_the_moment_of_its_start_whatever_changes_meanwhile() {
    let mut checked = 0;
    for seed in 0..40 {
        let (mut rng, keys) = (Rng::from_seed(seed), [20, 1200][usize::from(seed % 8 == 0)]);
        // The queries of the model never overlap with its writes, so that its index always has one layer.
        let (mut keyspace, mut model) = (Keyspace::new(1), Keyspace::new(1));
        let mut lines: Vec<_> = (0..keys).map(|key| document(key, &mut rng)).collect();
        let mut running = Vec::new();
        for _ in 0..300 {
            lines.extend([change(&mut rng, keys), CREATE.into()]);
            for line in lines.drain(..) {
                assert_eq!(run(&mut keyspace, &line), run(&mut model, &line));
                for keyspace in [&mut keyspace, &mut model] {
                    while keyspace.catalog().is_some_and(|all| all.is_building(b"i")) {
                        keyspace.continue_indexing();
                    }
                }
            }
            match rng.below(8) {
                0 => _ = keyspace.continue_indexing(),
                1 | 2 => {
                    let query = QUERIES[rng.below(8) as usize];
                    running.push((begin(&mut keyspace, query), query, run(&mut model, query)));
                }
                _ => {}
            }
            let has_ended = |(search, ..): &mut (Search, _, _)| {
                rng.below(3) == 0 && advance(search, &mut keyspace)
            };
            for (search, query, expected) in running.extract_if(.., has_ended) {
                let mut out = BytesMut::new();
                let encoder = &mut Encoder::new(&mut out, RespVersion::V2);
                search.reply(encoder).unwrap();
                assert_eq!(String::from_utf8_lossy(&out), expected, "{seed}: {query}");
                checked += 1;
            }
        }
    }
    assert!(checked > 2000, "{checked}");
}

#[test]
fn overlapping_searches_crowd_an_index_until_they_end() {
    let (mut keyspace, mut rng) = (Keyspace::new(1), Rng::from_seed(1));
    run(&mut keyspace, CREATE);
    run(&mut keyspace, &document(0, &mut rng));
    let mut running = Vec::new();
    while !keyspace.is_index_crowded(b"i") {
        assert!(running.len() < 8);
        running.push(begin(&mut keyspace, QUERIES[0]));
        run(&mut keyspace, &document(0, &mut rng));
    }
    drop(running);
    while keyspace.continue_indexing() {}
    assert!(!keyspace.is_index_crowded(b"i"));
    assert!(run(&mut keyspace, "FT.SEARCH i * NOCONTENT").ends_with(":1\r\n$2\r\nk0\r\n"));
}

#[test]
fn what_is_kept_for_a_search_does_not_count_as_used_memory() {
    let (mut keyspace, mut rng) = (Keyspace::new(1), Rng::from_seed(1));
    run(&mut keyspace, CREATE);
    (0..1000).for_each(|key| _ = run(&mut keyspace, &document(key, &mut rng)));
    let (bytes, _search) = (keyspace.index_bytes(), begin(&mut keyspace, QUERIES[0]));
    (0..900).for_each(|key| _ = run(&mut keyspace, &format!("HSET k{key} n 11")));
    assert_eq!(keyspace.index_bytes(), bytes);
    (0..500).for_each(|key| _ = run(&mut keyspace, &format!("DEL k{key}")));
    assert!(keyspace.index_bytes().abs_diff(bytes / 2) < bytes / 100);
}

#[test]
fn a_search_that_writes_would_take_beyond_its_budget_fails_instead_of_the_writes() {
    let mut keyspace = Keyspace::new(1);
    keyspace.query_pool().set_limit(2 << 20, 0);
    run(&mut keyspace, CREATE);
    let large = "x".repeat(10_000);
    (0..400).for_each(|key| _ = run(&mut keyspace, &format!("HSET k{key} n 1 large {large}")));
    let counting = "FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n";
    let mut searches = ["FT.SEARCH i *", counting].map(|line| begin(&mut keyspace, line));
    (0..400).for_each(|key| assert_eq!(run(&mut keyspace, &format!("HSET k{key} n 2")), ":0\r\n"));
    for search in &mut searches {
        (0..10).for_each(|_| _ = advance(search, &mut keyspace));
    }
    let mut out = BytesMut::new();
    let [reading, counting] =
        searches.map(|search| search.reply(&mut Encoder::new(&mut out, RespVersion::V2)));
    assert!(format!("{reading:?}").contains("search-max-query-memory"));
    assert!(counting.is_ok() && out.ends_with(b"\r\n400\r\n"));
    assert_eq!(keyspace.query_pool().used_bytes(), 0);
}

#[test]
fn a_flush_leaves_its_keys_to_a_running_search_which_pays_for_them_as_new_keys_come() {
    for (refills, is_answered) in [(0, true), (400, false)] {
        let mut keyspace = Keyspace::new(1);
        keyspace.query_pool().set_limit(2 << 20, 0);
        let large = "x".repeat(10_000);
        let fill = |keyspace: &mut Keyspace, keys, n| {
            (0..keys).for_each(|key| _ = run(keyspace, &format!("HSET k{key} n {n} l {large}")));
        };
        run(&mut keyspace, CREATE);
        fill(&mut keyspace, 400, 1);
        let query = "FT.SEARCH i * LIMIT 0 1";
        let (expected, mut search) = (run(&mut keyspace, query), begin(&mut keyspace, query));
        run(&mut keyspace, "FLUSHALL");
        keyspace.continue_indexing();
        fill(&mut keyspace, refills, 2);
        keyspace.continue_indexing();
        (0..10).for_each(|_| _ = advance(&mut search, &mut keyspace));
        let mut out = BytesMut::new();
        let outcome = search.reply(&mut Encoder::new(&mut out, RespVersion::V2));
        assert_eq!(outcome.is_ok(), is_answered, "{outcome:?}");
        assert_eq!(out == expected, is_answered);
    }
}
