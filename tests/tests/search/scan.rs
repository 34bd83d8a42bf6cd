//! Random queries give what a scan of the keys gives, amid random writes, expiry and eviction.
//!
//! `KEVY_SEARCH_SEED` chooses another seed.

use super::{info_number, keys_in, pipeline, run_all};
use fastrand::Rng;
use kevy_tests::connection::Connection;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;

const ROUNDS: usize = 240;
const KEYS: u32 = 60;
const WORDS: [&str; 5] = ["red", "green", "blue", "black", "pink"];

/// A vector has one element: a letter and three fixed bytes in a hash, or the same number in a JSON document.
const DEFINITIONS: [&str; 2] = [
    "FT.CREATE hash PREFIX 1 d: SCHEMA tag TAG number NUMERIC INDEXMISSING text TEXT place GEO shape GEOSHAPE FLAT \
     vector VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "FT.CREATE ReJSON-RL ON JSON PREFIX 1 d: SCHEMA $.tag AS tag TAG $.number AS number NUMERIC INDEXMISSING $.text AS text TEXT \
     $.place AS place GEO $.shape AS shape GEOSHAPE FLAT \
     $.vector AS vector VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 EF_RUNTIME 100",
];

/// Replies with the key, tag, number, text, vector, longitude and x coordinate of each document of a type.
/// The indexes are named after the types.
const SCAN: &str = "local rows = {}
for _, key in ipairs(redis.call('KEYS', 'd:*')) do
  if redis.call('TYPE', key).ok == ARGV[1] then
    local d = {}
    if ARGV[1] == 'hash' then
      local all = redis.call('HGETALL', key)
      for at = 1, #all, 2 do d[all[at]] = all[at + 1] end
      d.vector = d.vector and {(struct.unpack('<f', d.vector))}
    else d = cjson.decode(redis.call('JSON.GET', key)) end
    if next(d) or ARGV[1] == 'ReJSON-RL' then
      rows[#rows + 1] = {key, d.tag or '', tonumber(d.number) or false, d.text or '', d.vector and d.vector[1] or false,
                    tonumber((d.place or ''):match('%d+')) or false, tonumber((d.shape or ''):match('%d+')) or false}
    end
  end
end
table.sort(rows, function(a, b) return a[1] < b[1] end)
return rows";

/// A vector as bytes, and its element. Neighbouring letters give neighbouring integers.
fn vector(rng: &mut Rng) -> (String, i64) {
    let bytes = [rng.u8(b'a'..=b'z'), b'A', b'A', b'K'];
    (
        String::from_utf8_lossy(&bytes).into(),
        f32::from_le_bytes(bytes) as i64,
    )
}

fn word(rng: &mut Rng) -> &'static str {
    WORDS[rng.usize(..WORDS.len())]
}

fn random_write(rng: &mut Rng) -> String {
    let [key, other] = [(); 2].map(|()| {
        format!(
            "{}:{}",
            if rng.u8(..8) == 0 { 'x' } else { 'd' },
            rng.u32(..KEYS)
        )
    });
    let (tag, number, text) = (
        word(rng),
        rng.i64(0..20),
        format!("{}~{}", word(rng), word(rng)),
    );
    let ((bytes, element), ms) = (vector(rng), rng.u32(1..40));
    let field = ["tag", "number", "text", "vector", "place", "shape"][rng.usize(..6)];
    let x = rng.u8(..20);
    match rng.u8(..32) {
        0..=5 => format!(
            "HSET {key} tag {tag} number {number} text {text} vector {bytes} place {x},0 shape POINT({x}~1)"
        ),
        6..=11 => format!(
            r#"JSON.SET {key} $ {{"tag":"{tag}","number":{number},"text":"{text}","vector":[{element}],"place":"{x},0","shape":"POINT({x}~1)"}}"#
        ),
        12 => format!("HSET {key} tag {tag}"),
        13 => format!("HINCRBY {key} number 1"),
        14 => format!("HDEL {key} {field}"),
        15 | 16 => format!("HPEXPIRE {key} {ms} FIELDS 1 {field}"),
        17 => format!("HPEXPIRE {key} {ms} FIELDS 6 tag number text vector place shape"),
        18 => format!("JSON.NUMINCRBY {key} $.number 2"),
        19 => format!("JSON.DEL {key} $.{field}"),
        20 => format!(r#"JSON.MSET {key} $.tag "{tag}" {other} $.number {number}"#),
        21 => format!("PEXPIRE {key} {ms}"),
        22 => format!("PERSIST {key}"),
        23 => format!("DEL {key} {other}"),
        24 | 25 => format!("RENAME {key} {other}"),
        26 => format!("COPY {key} {other} REPLACE"),
        27 => format!("MOVE {key} 1"),
        28 => format!("SET {key} text PX {ms}"),
        29 => format!("SUNIONSTORE {key} nothing"),
        30 => format!(
            "EVAL redis.call('RESTORE',KEYS[2],0,redis.call('DUMP',KEYS[1]),'REPLACE') 2 {key} {other}"
        ),
        _ if rng.u8(..4) == 0 => "SWAPDB 0 1".into(),
        _ => format!("DEBUG SET-ACTIVE-EXPIRE {}", rng.u8(..2)),
    }
}

/// Tells whether a row of the scan matches.
type Test = Box<dyn Fn(&[Reply]) -> bool>;

/// A query on one field. `element` is that of the vector in the parameter `$v`.
fn random_predicate(rng: &mut Rng, element: i64) -> (String, Test) {
    let (word, other, number) = (word(rng), word(rng), rng.i64(0..20));
    let has = |column: usize, part: &'static str| -> Test {
        Box::new(move |row| row[column].text().contains(part))
    };
    let near = |column: usize, centre: i64| -> Test {
        Box::new(move |row| {
            row[column]
                .as_integer()
                .is_some_and(|value| (value - centre).abs() <= 4)
        })
    };
    match rng.u8(..13) {
        0 => (
            format!("@tag:{{{word}|{other}}}"),
            Box::new(move |row| [word, other].contains(&&*row[1].text())),
        ),
        1 => ("@tag:{bl*}".into(), has(1, "bl")),
        2 => (
            format!("@number:[{number}~({}]", number + 9),
            near(2, number + 4),
        ),
        3 => (
            "ismissing(@number)".into(),
            Box::new(|row| row[2].as_integer().is_none()),
        ),
        4 => (format!("@text:{word}"), has(3, word)),
        5 => (
            format!("@text:\"{word}~{other}\""),
            Box::new(move |row| row[3].text() == format!("{word} {other}")),
        ),
        6 => ("@text:bl*".into(), has(3, "bl")),
        7 => ("@text:*k".into(), has(3, "k")),
        8 => ("@text:w'*re?*'".into(), has(3, "re")),
        9 => (format!("@text:%{word}x%"), has(3, word)),
        10 => ("@vector:[VECTOR_RANGE~16~$v]".into(), near(4, element)),
        // A degree on the equator is 111 km long.
        11 => (format!("@place:[{number}~0~500~km]"), near(5, number)),
        _ => ("@shape:[WITHIN~$area]".into(), near(6, 5)),
    }
}

fn random_filter(rng: &mut Rng, depth: u8, element: i64) -> (String, Test) {
    if depth == 0 || rng.bool() {
        return random_predicate(rng, element);
    }
    let [(left, is_left), (right, is_right)] =
        [(); 2].map(|()| random_filter(rng, depth - 1, element));
    match rng.u8(..4) {
        0 => (format!("(-({left}))"), Box::new(move |row| !is_left(row))),
        1 => (
            format!("(({left})~({right}))"),
            Box::new(move |row| is_left(row) && is_right(row)),
        ),
        _ => (
            format!("(({left})|({right}))"),
            Box::new(move |row| is_left(row) || is_right(row)),
        ),
    }
}

/// The expected reply to `SORTBY number LIMIT 1 3 RETURN 1 tag`, given the matching rows.
fn sorted_page(mut rows: Vec<&[Reply]>) -> Vec<Reply> {
    rows.sort_by_key(|row| (row[2].as_integer().unwrap_or(i64::MAX), row[0].text()));
    let mut page = vec![Reply::Integer(rows.len() as i64)];
    for row in rows.iter().skip(1).take(3) {
        let fields = (!row[1].text().is_empty()).then(|| vec![Reply::bulk("tag"), row[1].clone()]);
        page.extend([row[0].clone(), Reply::Array(fields.unwrap_or_default())]);
    }
    page
}

/// The expected reply to `FT.TAGVALS`.
fn distinct_tags(rows: &[&[Reply]]) -> Vec<Reply> {
    let mut words = WORDS;
    words.sort_unstable();
    words
        .into_iter()
        .map(Reply::bulk)
        .filter(|tag| rows.iter().any(|row| row[1] == *tag))
        .collect()
}

/// Compares six queries with a scan, and returns how many documents matched their filter.
fn compare(client: &mut Connection, rng: &mut Rng) -> usize {
    let index = if rng.bool() { "hash" } else { "ReJSON-RL" };
    let (bytes, element) = vector(rng);
    let (filter, matches) = random_filter(rng, 2, element);
    let options = format!("PARAMS 4 v {bytes} area POLYGON((0~0,10~0,10~2,0~2,0~0)) DIALECT 2");
    let scan = format!("EVAL_RO {} 0 {index}", SCAN.replace(' ', "~"));
    let lines = [
        "MULTI".into(),
        scan.clone(),
        format!("FT.SEARCH {index} * NOCONTENT LIMIT 0 100"),
        format!("FT.SEARCH {index} {filter} NOCONTENT LIMIT 0 100 {options}"),
        format!("FT.SEARCH {index} ({filter})=>[KNN~3~@vector~$v] NOCONTENT {options}"),
        format!("FT.AGGREGATE {index} {filter} GROUPBY 0 REDUCE SUM 1 @number AS sum {options}"),
        format!("FT.SEARCH {index} {filter} SORTBY number LIMIT 1 3 RETURN 1 tag {options}"),
        format!("FT.TAGVALS {index} tag"),
        scan,
        "EXEC".into(),
    ];
    let is_atomic = rng.u8(..4) == 0;
    // Outside of a transaction, the queries are repeated until no key has expired or been evicted between the two scans.
    let replies = loop {
        let replies = if is_atomic {
            run_all(client, &lines).items().to_vec()
        } else {
            pipeline(client, &lines[1..9])
        };
        if is_atomic || replies[0] == replies[7] {
            break replies;
        }
    };
    let mut rows: Vec<_> = replies[0].items().iter().map(Reply::items).collect();
    rows.sort_by_key(|row| row[0].text());
    let keys = |rows: &[&[Reply]]| rows.iter().map(|row| row[0].text()).collect::<Vec<_>>();
    assert_eq!(keys_in(&replies[1]), keys(&rows), "{}", lines[2]);
    assert_eq!(replies[6].items(), distinct_tags(&rows));
    rows.retain(|row| matches(row));
    assert_eq!(replies[5].items(), sorted_page(rows.clone()), "{filter}");
    assert_eq!(keys_in(&replies[2]), keys(&rows), "{}", lines[3]);

    let distance = |row: &&[Reply]| Some((row[4].as_integer()? - element).abs());
    let mut nearest: Vec<_> = rows.iter().filter_map(distance).map(Some).collect();
    let distance_of = |key: &String| {
        rows.iter()
            .find(|row| row[0].text() == *key)
            .and_then(distance)
    };
    let mut chosen: Vec<_> = keys_in(&replies[3]).iter().map(distance_of).collect();
    nearest.sort_unstable();
    chosen.sort_unstable();
    assert_eq!(chosen, nearest[..nearest.len().min(3)], "{}", lines[4]);

    if let Some(sum) = rows
        .iter()
        .filter_map(|row| row[2].as_integer())
        .reduce(|sum, number| sum + number)
    {
        assert_eq!(
            replies[4].items()[1].at("sum").text(),
            sum.to_string(),
            "{}",
            lines[5]
        );
    }
    rows.len()
}

/// Compares facets, which are read through a cursor, and the pages of a cursor over documents with a scan.
fn compare_cursors(client: &mut Connection, rng: &mut Rng) {
    let index = if rng.bool() { "hash" } else { "ReJSON-RL" };
    let (scan, count) = (
        format!("EVAL_RO {} 0 {index}", SCAN.replace(' ', "~")),
        rng.usize(1..9),
    );
    let read_all = |client: &mut Connection, steps: &str| {
        let (mut line, mut rows) = (
            format!("FT.AGGREGATE {index} * {steps} WITHCURSOR COUNT {count}"),
            Vec::new(),
        );
        loop {
            let page = run_all(client, &[line]);
            let values = |row: &Reply| {
                row.items()
                    .iter()
                    .skip(1)
                    .step_by(2)
                    .map(Reply::text)
                    .collect::<Vec<_>>()
            };
            rows.extend(page.items()[0].items()[1..].iter().map(values));
            match page.items()[1].integer() {
                0 => return rows,
                id => line = format!("FT.CURSOR READ {index} {id}"),
            }
        }
    };
    let (scanned, facets, sorted) = loop {
        let before = run_all(client, &[&scan]);
        let facets = read_all(client, "FILTER exists(@tag) GROUPBY 1 @tag REDUCE COUNT 0");
        let sorted = read_all(
            client,
            "LOAD 1 __key FILTER exists(@number) SORTBY 2 @number DESC MAX 100",
        );
        if before == run_all(client, &[&scan]) {
            break (before, facets, sorted);
        }
    };
    let rows: Vec<_> = scanned.items().iter().map(Reply::items).collect();
    let facet = |tag: Reply| {
        vec![
            tag.text(),
            rows.iter().filter(|row| row[1] == tag).count().to_string(),
        ]
    };
    assert_eq!(
        facets,
        distinct_tags(&rows)
            .into_iter()
            .map(facet)
            .collect::<Vec<_>>()
    );
    let mut numbered: Vec<_> = rows
        .iter()
        .filter_map(|row| Some((-row[2].as_integer()?, row[0].text())))
        .collect();
    numbered.sort();
    let expected = numbered
        .into_iter()
        .map(|(number, key)| vec![key, (-number).to_string()]);
    assert_eq!(sorted, expected.collect::<Vec<_>>());
}

/// Adds a field and a synonym, and checks that each finds what the field or the word behind it does.
fn change_definition(client: &mut Connection, round: usize, word: &str) {
    for (index, path) in [("hash", "tag"), ("ReJSON-RL", "$.tag")] {
        let queries = [
            format!("@tag{round}:{{{word}}}"),
            format!("@tag:{{{word}}}"),
            format!("like{round}"),
            word.into(),
        ];
        let searches =
            queries.map(|query| format!("FT.SEARCH {index} {query} NOCONTENT LIMIT 0 100"));
        run_all(
            client,
            &[
                format!("FT.ALTER {index} SCHEMA ADD {path} AS tag{round} TAG"),
                format!("FT.SYNUPDATE {index} group{round} {word} like{round}"),
            ],
        );
        let replies = run_all(
            client,
            &[&["MULTI".into()], &searches[..], &["EXEC".into()]].concat(),
        );
        let keys: Vec<_> = replies.items().iter().map(keys_in).collect();
        assert!(keys[0] == keys[1] && keys[2] == keys[3], "{keys:?}");
    }
}

fn agrees_with_a_scan(shards: u16) {
    let seed = std::env::var("KEVY_SEARCH_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let (rng, mut primary) = (&mut Rng::with_seed(seed), Node::primary(shards, ""));
    let replica = Node::replica_of(&primary, "");
    let (mut client, mut reader, mut matches) = (primary.connect(), replica.connect(), 0);
    run_all(&mut client, &DEFINITIONS);
    for round in 1..=ROUNDS {
        let mut writes: Vec<_> = (0..rng.usize(1..30)).map(|_| random_write(rng)).collect();
        if rng.u8(..4) == 0 {
            writes = [vec!["MULTI".into()], writes, vec!["EXEC".into()]].concat();
        }
        // Writes to keys of the wrong type fail, and must then leave the indexes alone.
        pipeline(&mut client, &writes);
        matches += compare(&mut client, rng);
        if round % 4 == 0 {
            compare_cursors(&mut client, rng);
        }
        if round % 20 == 0 {
            change_definition(&mut client, round, word(rng));
            await_same(&primary, &replica);
            compare(&mut reader, rng);
        }
        if round == ROUNDS / 2 {
            let counted = info_number(&mut client, "used_memory")
                - info_number(&mut client, "mem_not_counted_for_evict");
            run_all(
                &mut client,
                &[format!(
                    "CONFIG SET maxmemory-policy allkeys-random maxmemory {}",
                    counted * 9 / 10
                )],
            );
        }
    }
    assert!(matches > 2 * ROUNDS, "{matches}");
    for field in ["expired_keys", "expired_subkeys", "evicted_keys"] {
        assert!(info_number(&mut client, field) > 0, "{field}");
    }
    primary.kill();
    primary.start_again();
    for _ in 0..8 {
        compare(&mut primary.connect(), rng);
    }
}

#[test]
fn queries_agree_with_a_scan_on_one_shard() {
    agrees_with_a_scan(1);
}

#[test]
fn queries_agree_with_a_scan_on_four_shards() {
    agrees_with_a_scan(4);
}
