//! The exactness of scans and the recall of graphs, on clustered vectors.

use crate::stores::Stores;
use kevy_proto::rng::Rng;
use kevy_search::{GraphCursor, Index};
use std::collections::BTreeMap;
use std::ops::Range;

const DIMENSIONS: usize = 12;
const CLUSTERS: u64 = 10;
const COUNT: u64 = 3000;
const QUERIES: Range<u64> = 1_000_000..1_000_020;

type Vector = [f32; DIMENSIONS];

struct Collection {
    stores: Stores,
    vectors: BTreeMap<u64, Vector>,
    metric: &'static str,
    /// A constant added to every element. A large one makes 8-bit quantization too coarse, which forces exact distances.
    offset: f32,
}

fn blob(vector: &Vector) -> String {
    format!("f32:{}", vector.map(|number| number.to_string()).join(","))
}

impl Collection {
    fn new(metric: &'static str, offset: f32) -> Self {
        let options = format!(
            "TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC {metric} M 8 EF_CONSTRUCTION 40 EF_RUNTIME 30"
        );
        let stores = Stores::new(
            1,
            &format!("SCHEMA n NUMERIC cluster NUMERIC v VECTOR HNSW 12 {options}"),
        );
        Self {
            stores,
            vectors: BTreeMap::new(),
            metric,
            offset,
        }
    }

    fn vector(&self, id: u64) -> Vector {
        let (mut centre, mut own) = (Rng::from_seed(!(id % CLUSTERS)), Rng::from_seed(id));
        [(); DIMENSIONS]
            .map(|()| (2.0 * centre.unit_f64() + own.unit_f64() - 1.5) as f32 + self.offset)
    }

    fn put(&mut self, id: u64, vector: Vector) -> usize {
        self.vectors.insert(id, vector);
        self.stores.put(
            &id.to_string(),
            &format!("n {id} cluster {} v {}", id % CLUSTERS, blob(&vector)),
            None,
        )
    }

    fn fill(&mut self, ids: Range<u64>) -> usize {
        ids.map(|id| self.put(id, self.vector(id))).sum()
    }

    fn remove(&mut self, ids: impl Iterator<Item = u64>) {
        for id in ids {
            self.vectors.remove(&id);
            self.stores.remove(&id.to_string());
        }
    }

    fn by_distance(&self, target: &Vector, accepts: fn(u64) -> bool) -> Vec<(f64, u64)> {
        let dot = |a: &Vector, b: &Vector| {
            (0..DIMENSIONS)
                .map(|axis| f64::from(a[axis]) * f64::from(b[axis]))
                .sum::<f64>()
        };
        let square = dot(target, target);
        let distance = |vector| match self.metric {
            "L2" => dot(vector, vector) + square - 2.0 * dot(vector, target),
            "IP" => 1.0 - dot(vector, target),
            _ => 1.0 - dot(vector, target) / (dot(vector, vector) * square).sqrt(),
        };
        let mut all: Vec<_> = self
            .vectors
            .iter()
            .filter(|(id, _)| accepts(**id))
            .map(|(id, vector)| (distance(vector), *id))
            .collect();
        all.select_nth_unstable_by(10, |a, b| a.0.total_cmp(&b.0));
        all[..10].sort_by(|a, b| a.0.total_cmp(&b.0));
        all
    }

    fn search(&self, query: &str, target: &Vector, radius: f64) -> Vec<u64> {
        let reply = self.stores.run(&format!(
            "FT.SEARCH i '{query}' NOCONTENT PARAMS 4 v {} r {radius}",
            blob(target)
        ));
        reply
            .split([' ', ']'])
            .filter_map(|key| key.parse().ok())
            .collect()
    }

    /// Checks the percentage of the ten nearest vectors that a query finds. The parameter `$r` just encloses them.
    #[track_caller]
    fn assert_recall(&self, query: &str, accepts: fn(u64) -> bool, least: usize) {
        let found = QUERIES.map(|id| {
            let target = self.vector(id);
            let exact = self.by_distance(&target, accepts);
            let ids = self.search(query, &target, exact[9].0.midpoint(exact[10].0));
            assert!(
                ids.iter()
                    .all(|id| accepts(*id) && self.vectors.contains_key(id))
            );
            exact[..10]
                .iter()
                .filter(|(_, id)| ids.contains(id))
                .count()
        });
        let recall = 10 * found.sum::<usize>() / QUERIES.count();
        assert!(recall >= least, "{} {query}: {recall} %", self.metric);
    }

    fn index(&mut self) -> &mut Index {
        &mut self.stores.indexes[0]
    }
}

/// Forces the use of the graph.
const KNN: &str = "*=>[KNN 10 @v $v HYBRID_POLICY BATCHES]";

#[test]
fn brute_force_has_full_recall_and_hnsw_95_percent_for_each_metric() {
    for (metric, offset) in [("L2", 0.0), ("L2", 1000.0), ("COSINE", 0.0), ("IP", 0.0)] {
        let mut collection = Collection::new(metric, offset);
        collection.fill(0..COUNT / 2);
        collection.assert_recall("*=>[KNN 10 @v $v HYBRID_POLICY ADHOC_BF]", |_| true, 100);
        collection.assert_recall(KNN, |_| true, 95);
    }
}

#[test]
fn filters_and_ranges_keep_recall() {
    let mut collection = Collection::new("L2", 0.0);
    collection.fill(0..COUNT);
    collection.assert_recall(&KNN.replace('*', "@n<700"), |id| id < 700, 95);
    collection.assert_recall(&KNN.replace('*', "@n<30"), |id| id < 30, 100);
    collection.assert_recall(&KNN.replace('*', "@cluster<5"), |id| id % CLUSTERS < 5, 95);
    collection.assert_recall(
        "@n>=1000=>[KNN 10 @v $v HYBRID_POLICY ADHOC_BF]",
        |id| id >= 1000,
        100,
    );
    collection.assert_recall("@v:[VECTOR_RANGE $r $v]", |_| true, 99);
}

#[test]
fn deletions_keep_recall() {
    let mut collection = Collection::new("COSINE", 0.0);
    collection.fill(0..COUNT);
    collection.remove(0..COUNT * 3 / 4);
    collection.assert_recall(KNN, |_| true, 95);
    // Replace all remaining vectors four times over.
    for id in COUNT..2 * COUNT {
        collection.remove([id - COUNT / 4].into_iter());
        collection.fill(id..id + 1);
    }
    collection.assert_recall(KNN, |_| true, 95);
}

#[test]
fn duplicate_vectors_are_found_and_do_not_lower_the_recall_of_others() {
    let mut collection = Collection::new("L2", 0.0);
    (5000..5500).for_each(|id| _ = collection.put(id, [0.0; DIMENSIONS]));
    collection.fill(0..1000);
    collection.assert_recall(KNN, |_| true, 95);
    assert_eq!(
        collection.search(KNN, &[0.0; DIMENSIONS], 0.0),
        (5000..5010).collect::<Vec<_>>()
    );
}

/// Counts the vectors that a search for themselves misses, beside five clusters of copies that differ by `noise`.
fn missed_beside_copies(noise: f32) -> usize {
    const WIDE: usize = 32;
    let options = format!(
        "SCHEMA n NUMERIC v VECTOR HNSW 10 TYPE FLOAT32 DIM {WIDE} DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 40"
    );
    let mut stores = Stores::new(1, &options);
    let random = |seed| {
        let mut rng = Rng::from_seed(seed);
        [(); WIDE].map(|()| rng.unit_f64() as f32 - 0.5)
    };
    let is_copy = |id: &u64| id.is_multiple_of(3);
    let blob = |id: u64| {
        let (own, original) = (random(id), random(!(id % 5)));
        let element = |at: usize| {
            if is_copy(&id) {
                original[at] + noise * own[at]
            } else {
                own[at]
            }
        };
        format!(
            "f32:{}",
            (0..WIDE)
                .map(|at| element(at).to_string())
                .collect::<Vec<_>>()
                .join(",")
        )
    };
    (0..COUNT)
        .for_each(|id| _ = stores.put(&format!("k{id}"), &format!("n {id} v {}", blob(id)), None));
    // The oldest copies lead their clusters.
    (0..300).for_each(|id| stores.remove(&format!("k{id}")));
    let nearest = |filter: &str, count: usize, id| {
        let knn = format!("{filter}=>[KNN {count} @v $v HYBRID_POLICY BATCHES EF_RUNTIME 20]");
        stores.run(&format!(
            "FT.SEARCH i '{knn}' NOCONTENT LIMIT 0 {count} PARAMS 2 v {}",
            blob(id)
        ))
    };
    let keys = |reply: String| {
        reply
            .split([' ', ']'])
            .filter_map(|key| key.strip_prefix('k')?.parse().ok())
            .collect::<Vec<u64>>()
    };
    for (filter, least) in [("*", 300), ("@n>=1500", 1500)] {
        let mut found = keys(nearest(filter, (COUNT as usize - least) / 15, 0));
        found.sort_unstable();
        assert!(
            found.into_iter().eq((least as u64..COUNT).step_by(15)),
            "{noise} {filter}"
        );
    }
    (300..COUNT)
        .filter(|id| !is_copy(id) && !keys(nearest("*", 1, *id)).contains(id))
        .count()
}

#[test]
fn near_duplicates_and_tight_clusters_are_found_and_do_not_hide_other_vectors() {
    let beside_equal = missed_beside_copies(0.0);
    for noise in [1e-6, 0.05] {
        let missed = missed_beside_copies(noise);
        assert!(
            missed <= beside_equal + 18,
            "{noise}: {missed} {beside_equal}"
        );
    }
}

#[test]
fn the_texts_of_one_template_find_their_nearest_among_each_other() {
    const WIDE: usize = 64;
    let options =
        format!("SCHEMA n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM {WIDE} DISTANCE_METRIC L2");
    let mut stores = Stores::new(1, &options);
    let random = |seed| {
        let mut rng = Rng::from_seed(seed);
        [(); WIDE].map(|()| rng.unit_f64() - 0.5)
    };
    // Every other text comes from a template with three blanks, each for one of 20 words.
    let blob = |id: u64| {
        let (mut rng, is_templated) = (Rng::from_seed(id), id.is_multiple_of(2));
        let words = [1, 2, 3].map(|blank| random(!(blank * 20 + rng.next_u64() % 20)));
        let (base, share) = if is_templated {
            (random(0), 0.25)
        } else {
            (random(id), 0.0)
        };
        let element = |at: usize| {
            (base[at] + share * words.iter().map(|word| word[at]).sum::<f64>()).to_string()
        };
        format!(
            "f32:{}",
            (0..WIDE).map(element).collect::<Vec<_>>().join(",")
        )
    };
    (0..COUNT)
        .for_each(|id| _ = stores.put(&format!("k{id}"), &format!("n {id} v {}", blob(id)), None));
    let nearest = |policy: &str, id| {
        let knn = format!("@n>=0=>[KNN 10 @v $v HYBRID_POLICY {policy}]");
        let reply = stores.run(&format!(
            "FT.SEARCH i '{knn}' NOCONTENT PARAMS 2 v {}",
            blob(id)
        ));
        reply
            .split([' ', ']'])
            .filter(|word| word.starts_with('k'))
            .map(String::from)
            .collect::<Vec<_>>()
    };
    let found = |id| {
        let exact = nearest("ADHOC_BF", id);
        nearest("BATCHES", id)
            .iter()
            .filter(|key| exact.contains(key))
            .count()
    };
    let found: usize = (0..200).step_by(2).map(found).sum();
    assert!(found >= 900, "{found}");
}

#[test]
fn a_document_with_many_vectors_leaves_the_others_intact_when_it_is_removed() {
    let mut stores = Stores::new(
        1,
        "ON JSON SCHEMA $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
    );
    for doc in 0..3 {
        let vectors: Vec<_> = (0..20_000)
            .map(|at| format!("[{at},{}]", doc * (at % 2)))
            .collect();
        stores.put(
            &format!("k{doc}"),
            &format!(r#"{{"v":[{}]}}"#, vectors.join(",")),
            None,
        );
    }
    stores.remove("k0");
    for (target, expected) in [("8,0", "[2 k1 k2]"), ("9,0", "[0]"), ("19999,2", "[1 k2]")] {
        let line =
            format!("FT.SEARCH i '@v:[VECTOR_RANGE 0 $v]' NOCONTENT PARAMS 2 v f32:{target}");
        assert_eq!(stores.run(&line), expected);
    }
}

/// Saves a graph in small pieces, and calls `between` after each.
fn save(collection: &mut Collection, mut between: impl FnMut(&mut Collection)) -> Vec<Vec<u8>> {
    let (mut cursor, mut piece, mut pieces) = (GraphCursor::default(), Vec::new(), Vec::new());
    while !collection
        .index()
        .save_graphs(&mut cursor, 1000, &mut piece)
    {
        pieces.push(std::mem::take(&mut piece));
        between(collection);
    }
    pieces
}

#[test]
fn a_saved_graph_is_restored_link_for_link() {
    let (mut old, mut new) = (Collection::new("L2", 0.0), Collection::new("L2", 0.0));
    let building_work = old.fill(0..1000);
    let pieces = save(&mut old, |_| {});
    pieces
        .iter()
        .for_each(|piece| new.index().load_graphs(piece).unwrap());
    // Without the saved links, the nodes would be inserted in checksum order, which gives another graph. So equal saved bytes show that
    // the links were restored.
    let loading_work = new.fill(0..1000);
    assert!(
        2 * loading_work < building_work,
        "{loading_work} {building_work}"
    );
    new.assert_recall(KNN, |_| true, 100);
    while !new.index().finish_loading() {}
    assert!(save(&mut new, |_| {}) == pieces);
    assert_eq!(new.index().take_graph_work(), 0);
    assert!(new.index().load_graphs(&pieces[0][..20]).is_err());
}

#[test]
fn a_loaded_graph_keeps_recall_if_keys_changed_after_it_was_saved() {
    let (mut old, mut new) = (Collection::new("L2", 0.0), Collection::new("L2", 0.0));
    old.fill(0..1500);
    let mut removed = 0..;
    for piece in save(&mut old, |old| old.remove(removed.by_ref().take(1))) {
        new.index().load_graphs(&piece).unwrap();
    }
    new.fill(600..2000);
    let mut removed = 600..;
    while !new.index().finish_loading() {
        new.remove(removed.by_ref().take(2));
    }
    new.assert_recall(KNN, |_| true, 95);
}

#[test]
fn every_element_type_is_read_from_json_and_from_blobs() {
    // Each blob holds the number 2, or -2 if the type has a sign.
    for (element, blob, distance) in [
        ("FLOAT16", "0,192", 49),
        ("BFLOAT16", "0,192", 49),
        ("FLOAT32", "0,0,0,192", 49),
        ("FLOAT64", "0,0,0,0,0,0,0,192", 49),
        ("INT8", "254", 49),
        ("UINT8", "2", 9),
    ] {
        let mut stores = Stores::new(
            1,
            &format!(
                "ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE {element} DIM 1 DISTANCE_METRIC L2"
            ),
        );
        stores.put("k", r#"{"v":[5]}"#, None);
        let reply = stores.run(&format!(
            "FT.SEARCH i '*=>[KNN 1 @v $v AS d]' RETURN 1 d PARAMS 2 v bytes:{blob}"
        ));
        assert_eq!(reply, format!("[1 k [d {distance}]]"), "{element}");
    }
}

#[test]
fn inserting_the_vectors_that_a_saved_graph_lacks_counts_as_graph_work() {
    let (mut old, mut new) = (Collection::new("L2", 0.0), Collection::new("L2", 0.0));
    old.fill(0..50);
    for piece in save(&mut old, |_| {}) {
        new.index().load_graphs(&piece).unwrap();
    }
    new.fill(0..100);
    assert_eq!(new.index().take_graph_work(), 0);
    while !new.index().finish_loading() {}
    assert!(new.index().take_graph_work() > old.index().take_graph_work());
}
