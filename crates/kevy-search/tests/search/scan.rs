//! Compares random queries with a scan of the documents, amid writes and expiry, on one and on four shards.

use crate::stores::Stores;
use kevy_proto::rng::Rng;
use std::collections::BTreeMap;

const SCHEMA: &str = "SCHEMA text TEXT tags TAG n NUMERIC INDEXMISSING place GEO v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 2";
/// Each word with its stem.
const WORDS: [(&str, &str); 7] = [
    ("run", "run"),
    ("running", "run"),
    ("runs", "run"),
    ("rust", "rust"),
    ("dog", "dog"),
    ("dogs", "dog"),
    ("cat", "cat"),
];

struct Dice(Rng);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    fn signed(&mut self, bound: i32) -> i32 {
        self.below(2 * bound as usize + 1) as i32 - bound
    }

    fn word(&mut self) -> (&'static str, &'static str) {
        WORDS[self.below(WORDS.len())]
    }
}

struct Document {
    words: Vec<(&'static str, &'static str)>,
    tags: [usize; 2],
    number: Option<i32>,
    place: [i32; 2],
    vector: [i32; 2],
    deadline_ms: Option<u64>,
}

impl Document {
    fn random(dice: &mut Dice, now_ms: u64) -> Self {
        Self {
            words: (0..dice.below(6)).map(|_| dice.word()).collect(),
            tags: [dice.below(3), dice.below(20)],
            number: (dice.below(8) > 0).then(|| dice.signed(20)),
            place: [dice.signed(180), dice.signed(90)],
            vector: [dice.signed(6), dice.signed(6)],
            deadline_ms: (dice.below(4) == 0).then(|| now_ms + dice.below(30) as u64),
        }
    }

    fn to_hash(&self) -> String {
        let Self {
            tags: [a, b],
            place: [longitude, latitude],
            vector: [x, y],
            ..
        } = self;
        let text = self
            .words
            .iter()
            .map(|(word, _)| *word)
            .collect::<Vec<_>>()
            .join(", the ");
        let number = self
            .number
            .map_or_else(String::new, |number| format!("n {number}"));
        format!(
            "text '{text}' tags 'T{a}, t{b}' place {longitude},{latitude} v f32:{x},{y} {number}"
        )
    }

    /// The distance from the queries' vector.
    fn distance(&self) -> i32 {
        (self.vector[0] - 1).pow(2) + (self.vector[1] - 2).pow(2)
    }

    /// The distance to `place` by the spherical law of cosines, as an independent check of the crate's haversine formula.
    fn kilometres_to(&self, place: [i32; 2]) -> f64 {
        let [[x1, y1], [x2, y2]] =
            [self.place, place].map(|place| place.map(|degrees| f64::from(degrees).to_radians()));
        6_372.797_560_856
            * (y1.sin() * y2.sin() + y1.cos() * y2.cos() * (x1 - x2).cos())
                .clamp(-1.0, 1.0)
                .acos()
    }
}

/// The text of a query, and which documents it must match.
type Query = (String, Box<dyn Fn(&Document) -> bool>);

fn random_query(dice: &mut Dice, depth: usize, is_negated: bool) -> Query {
    if depth == 0 || dice.below(4) == 0 {
        return random_leaf(dice, is_negated);
    }
    let operator = dice.below(6);
    let (left, a) = random_query(dice, depth - 1, is_negated || operator == 0);
    let (right, b) = random_query(dice, depth - 1, is_negated);
    match operator {
        0 => (format!("-({left})"), Box::new(move |doc| !a(doc))),
        1 => (format!("({left}) ~({right})"), a),
        2 | 3 => (
            format!("({left}) ({right})"),
            Box::new(move |doc| a(doc) && b(doc)),
        ),
        _ => (
            format!("{left} | {right}"),
            Box::new(move |doc| a(doc) || b(doc)),
        ),
    }
}

fn random_leaf(dice: &mut Dice, is_negated: bool) -> Query {
    let ((word, stem), (next, _)) = (dice.word(), dice.word());
    let (tag, low, high) = (dice.below(5), dice.signed(20) - 5, dice.signed(20) + 5);
    let (place @ [x, y], radius) = ([dice.signed(180), dice.signed(90)], 1 + dice.below(6000));
    match dice.below(12) {
        11 => (
            format!("%{word}%"),
            Box::new(move |doc| {
                doc.words
                    .iter()
                    .any(|other| strsim::levenshtein(other.0, word) <= 1)
            }),
        ),
        0 if is_negated => (
            word.into(),
            Box::new(move |doc| doc.words.contains(&(word, stem))),
        ),
        0 => (
            word.into(),
            Box::new(move |doc| doc.words.iter().any(|other| other.1 == stem)),
        ),
        1 => (
            format!("@text:{word}*"),
            Box::new(move |doc| doc.words.iter().any(|other| other.0.starts_with(word))),
        ),
        2 => (
            format!("*{word}"),
            Box::new(move |doc| doc.words.iter().any(|other| other.0.ends_with(word))),
        ),
        3 => (
            format!("\"{word} {next}\""),
            Box::new(move |doc| {
                doc.words
                    .windows(2)
                    .any(|pair| (pair[0].0, pair[1].0) == (word, next))
            }),
        ),
        4 => (
            format!("@tags:{{t{tag} | T9}}"),
            Box::new(move |doc| doc.tags.contains(&tag) || doc.tags.contains(&9)),
        ),
        5 => (
            format!("@n:[({low} {high}]"),
            Box::new(move |doc| {
                doc.number
                    .is_some_and(|number| low < number && number <= high)
            }),
        ),
        6 => (
            format!("@n<{high}"),
            Box::new(move |doc| doc.number.is_some_and(|number| number < high)),
        ),
        7 => ("ismissing(@n)".into(), Box::new(|doc| doc.number.is_none())),
        8 => (
            format!("@place:[{x} {y} {radius} km]"),
            Box::new(move |doc| doc.kilometres_to(place) <= radius as f64),
        ),
        9 => (
            format!("@v:[VECTOR_RANGE {} $v]", high.abs()),
            Box::new(move |doc| doc.distance() <= high.abs()),
        ),
        _ => ("*".into(), Box::new(|_| true)),
    }
}

fn list(total: usize, items: impl Iterator<Item = String>) -> String {
    format!(
        "[{}]",
        [total.to_string()]
            .into_iter()
            .chain(items)
            .collect::<Vec<_>>()
            .join(" ")
    )
}

/// Runs a command with one shard and with four, checks that the replies are equal, and returns one.
fn run(hosts: &[Stores; 2], line: &str) -> String {
    let [one, four] = hosts
        .each_ref()
        .map(|host| host.run(&format!("{line} PARAMS 2 v f32:1,2")));
    assert_eq!(one, four, "{line}");
    one
}

fn check_query(hosts: &[Stores; 2], live: &[(&String, &Document)], dice: &mut Dice) {
    let expect = |line: String, expected: String| assert_eq!(run(hosts, &line), expected, "{line}");
    let (query, matches) = random_query(dice, 3, false);
    let mut found: Vec<_> = live
        .iter()
        .copied()
        .filter(|(_, doc)| matches(doc))
        .collect();
    let (total, offset, count) = (found.len(), dice.below(4), [0, 1, 5, 1000][dice.below(4)]);
    let page = |found: &[(&String, &Document)]| {
        found
            .iter()
            .skip(offset)
            .take(count)
            .map(|(key, _)| (*key).clone())
            .collect::<Vec<_>>()
            .into_iter()
    };
    let limit = format!("LIMIT {offset} {count}");
    expect(
        format!("FT.AGGREGATE i '{query}' LOAD 1 __key {limit}"),
        list(total, page(&found).map(|key| format!("[__key {key}]"))),
    );

    let scorer = ["BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"][dice.below(5)];
    let ranked = run(
        hosts,
        &format!("FT.SEARCH i '{query}' NOCONTENT WITHSCORES SCORER {scorer} {limit}"),
    );
    assert!(
        ranked.starts_with(&format!("[{total}")),
        "{query}: {ranked}"
    );

    check_facets(hosts, &query, &found);

    found.sort_by_key(|(key, doc)| (doc.number.is_none(), doc.number, *key));
    expect(
        format!("FT.AGGREGATE i '{query}' SORTBY 1 @n {limit} APPLY @__key AS n"),
        list(
            total,
            page(&found).map(|key| format!("[n {key} __key {key}]")),
        ),
    );
    expect(
        format!("FT.SEARCH i '{query}' NOCONTENT SORTBY n {limit}"),
        list(total, page(&found)),
    );
    found.sort_by_key(|(key, doc)| std::cmp::Reverse((doc.number, *key)));
    expect(
        format!("FT.SEARCH i '{query}' NOCONTENT SORTBY n DESC {limit}"),
        list(total, page(&found)),
    );

    let neighbours = dice.below(12);
    found.sort_by_key(|(key, doc)| (doc.distance(), *key));
    found.truncate(neighbours);
    expect(
        format!(
            "FT.SEARCH i '({query})=>[KNN {neighbours} @v $v AS d]' NOCONTENT SORTBY d {limit}"
        ),
        list(found.len(), page(&found)),
    );
}

fn check_facets(hosts: &[Stores; 2], query: &str, found: &[(&String, &Document)]) {
    let expect = |line: String, expected: String| assert_eq!(run(hosts, &line), expected, "{line}");
    let mut groups = BTreeMap::<_, usize>::new();
    found
        .iter()
        .filter_map(|(_, doc)| doc.number)
        .for_each(|number| *groups.entry(number % 3).or_default() += 1);
    expect(
        format!(
            "FT.AGGREGATE i '{query}' FILTER exists(@n) APPLY @n%3 AS r GROUPBY 1 @r REDUCE COUNT 0 AS c"
        ),
        list(
            groups.len(),
            groups
                .iter()
                .map(|(rest, count)| format!("[r {rest} c {count}]")),
        ),
    );

    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (key, doc) in found {
        let [a, b] = doc.tags;
        groups
            .entry(format!("T{a}, t{b}"))
            .or_default()
            .push((*key, doc.number));
    }
    let rows = groups.iter().map(|(tags, members)| {
        let mut numbers: Vec<_> = members.iter().filter_map(|(_, number)| *number).collect();
        numbers.sort_unstable();
        let median = numbers
            .get(numbers.len().div_ceil(2).saturating_sub(1))
            .unwrap_or(&0);
        let (sum, first, most) = (
            numbers.iter().sum::<i32>(),
            members[0].0,
            numbers.last().unwrap_or(&0),
        );
        let start = format!("[tags {tags} sum {sum} first {first} most {most} median {median}");
        numbers.dedup();
        format!("{start} distinct {}]", numbers.len())
    });
    let line = format!(
        "FT.AGGREGATE i '{query}' GROUPBY 1 @tags REDUCE SUM 1 @n AS sum REDUCE FIRST_VALUE 1 @__key AS first \
         REDUCE MAX 1 @n AS most REDUCE QUANTILE 2 @n 0.5 AS median REDUCE COUNT_DISTINCT 1 @n AS distinct"
    );
    assert_eq!(run(hosts, &line), list(groups.len(), rows), "{line}");
    // These have no simple model, but must not depend on the number of shards.
    for fusion in ["RRF 2 WINDOW 3", "LINEAR 4 ALPHA 0.5 WINDOW 7"] {
        let search = format!(
            "SEARCH '{query}' YIELD_SCORE_AS words VSIM @v $v KNN 4 K 5 EF_RUNTIME 1000 FILTER '@n:[0 5]'"
        );
        run(
            hosts,
            &format!("FT.HYBRID i {search} COMBINE {fusion} LOAD 2 @__key @n PARAMS 2 v f32:1,2"),
        );
    }
    run(
        hosts,
        &format!(
            "FT.AGGREGATE i '{query}' APPLY @n/7 AS x GROUPBY 0 REDUCE STDDEV 1 @x REDUCE AVG 1 @x REDUCE RANDOM_SAMPLE 2 @x 3"
        ),
    );
}

fn check_bm25(hosts: &[Stores; 2], live: &[(&String, &Document)], word: &str) {
    let frequency =
        |doc: &Document| doc.words.iter().filter(|other| other.0 == word).count() as f64;
    let holders: Vec<_> = live
        .iter()
        .filter(|(_, doc)| frequency(doc) > 0.0)
        .collect();
    let rarity = ((live.len() as f64 + 1.0) / (holders.len() as f64 + 0.5)).ln();
    let average =
        live.iter().map(|(_, doc)| doc.words.len()).sum::<usize>() as f64 / live.len() as f64;
    let score = |doc: &Document| {
        rarity * frequency(doc) * 2.2
            / (frequency(doc) + 1.2 * (0.25 + 0.75 * doc.words.len() as f64 / average))
    };
    let mut expected: Vec<_> = holders.iter().map(|(_, doc)| score(doc)).collect();
    expected.sort_by(|a, b| b.total_cmp(a));
    let reply = run(
        hosts,
        &format!("FT.SEARCH i {word} VERBATIM NOCONTENT WITHSCORES"),
    );
    let scores: Vec<f64> = reply
        .split([' ', ']'])
        .filter_map(|item| item.parse().ok())
        .collect();
    assert_eq!(scores.len(), expected.len().min(10), "{reply}");
    assert!(
        scores
            .iter()
            .zip(&expected)
            .all(|(a, b)| (a - b).abs() < 1e-6),
        "{reply} {expected:?}"
    );
}

#[test]
fn queries_equal_a_scan_on_one_and_on_four_shards() {
    for seed in 0..8 {
        let mut dice = Dice(Rng::from_seed(seed));
        let mut hosts = [1, 4].map(|count| Stores::new(count, SCHEMA));
        let mut documents = BTreeMap::new();
        for now_ms in 0..100 {
            for _ in 0..8 {
                let key = format!("k{}", dice.below(4 << seed));
                if dice.below(4) == 0 {
                    hosts[0].remove(&key);
                    hosts[1].retire(&key);
                    documents.remove(&key);
                } else {
                    let document = Document::random(&mut dice, now_ms);
                    hosts.iter_mut().for_each(|host| {
                        _ = host.put(&key, &document.to_hash(), document.deadline_ms);
                    });
                    documents.insert(key, document);
                }
            }
            for host in &mut hosts {
                host.now_ms = now_ms;
                match now_ms % 40 {
                    10 => host
                        .alter(&format!("FT.ALTER i SCHEMA ADD none{now_ms} TAG"))
                        .unwrap(),
                    20 => host.build(),
                    // A word without a field would wait for a new text field.
                    30 => {
                        host.alter(&format!("FT.ALTER i SCHEMA ADD none{now_ms} TEXT"))
                            .unwrap();
                        host.build();
                    }
                    _ => {}
                }
            }
            let live: Vec<_> = documents
                .iter()
                .filter(|(_, doc)| doc.deadline_ms.is_none_or(|deadline| deadline >= now_ms))
                .collect();
            check_query(&hosts, &live, &mut dice);
            check_bm25(&hosts, &live, dice.word().0);
        }
    }
}
