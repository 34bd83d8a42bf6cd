use super::*;
use crate::index_requests::additions;
use crate::keyspace::ExpiryMode;
use crate::search::running::tests::{begin, request, run};
use alloc::format;
use alloc::string::String;

fn steps_to_finish(keyspace: &mut Keyspace) -> usize {
    (0..1_000_000)
        .take_while(|_| keyspace.continue_indexing())
        .count()
}

fn count(keyspace: &mut Keyspace, index_and_query: &str) -> String {
    let reply = run(keyspace, &format!("FT.SEARCH {index_and_query} LIMIT 0 0"));
    reply
        .trim_start_matches("*1\r\n:")
        .split([' ', '\r'])
        .next()
        .unwrap()
        .into()
}

#[test]
fn many_indexes_share_a_few_walks_over_the_keys() {
    for (mode, most_walks) in [(ExpiryMode::Ignore, 1), (ExpiryMode::Remove, MOST_WALKS)] {
        let mut keyspace = Keyspace::new(1);
        keyspace.set_expiry_mode(mode);
        (0..10 * STEP_KEYS).for_each(|key| _ = run(&mut keyspace, &format!("HSET t{key}:doc g a")));
        for index in 0..100 {
            run(
                &mut keyspace,
                &format!("FT.CREATE i{index} PREFIX 3 t{index}: t{index}:d t7: SCHEMA g TAG"),
            );
        }
        assert!(steps_to_finish(&mut keyspace) <= most_walks * 12);
        run(&mut keyspace, "FT.DROPINDEX i1");
        run(&mut keyspace, "HSET t7:new g a");
        for index in [0, 7, 10, 99] {
            assert_eq!(
                count(&mut keyspace, &format!("i{index} @g:{{a}}")),
                if index == 7 { "2" } else { "3" }
            );
        }
    }
}

#[test]
fn earlier_fields_answer_while_new_ones_are_built_even_beside_a_running_query() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, "FT.CREATE i SCHEMA old TEXT");
    (0..2000).for_each(|key| {
        _ = run(
            &mut keyspace,
            &format!("HSET k{key} old tea new pot n {key}"),
        );
    });
    let running = begin(&mut keyspace, "FT.SEARCH i *");
    run(&mut keyspace, "FT.ALTER i SCHEMA ADD new TEXT n NUMERIC");
    let queries = ["@old:tea", "pot", "@new:pot", "@n:[0~9]"];
    let counts =
        |keyspace: &mut Keyspace| queries.map(|query| count(keyspace, &format!("i {query}")));
    assert_eq!(
        counts(&mut keyspace),
        ["2000", "-LOADING", "-LOADING", "-LOADING"]
    );
    assert!(
        run(
            &mut keyspace,
            "FT.SEARCH i @old:tea SORTBY n DESC RETURN 1 n LIMIT 0 1"
        )
        .contains("k1999")
    );
    steps_to_finish(&mut keyspace);
    assert_eq!(counts(&mut keyspace), ["2000", "2000", "2000", "10"]);
    drop(running);
    steps_to_finish(&mut keyspace);
    assert_eq!(counts(&mut keyspace), ["2000", "2000", "2000", "10"]);
}

#[test]
fn deleted_vectors_stop_counting_at_once_and_leave_their_graph_in_short_steps() {
    let mut keyspace = Keyspace::new(1);
    run(
        &mut keyspace,
        "FT.CREATE i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
    );
    let vector = |key: u64| format!("{:08x}", key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32);
    (0..2000).for_each(|key| _ = run(&mut keyspace, &format!("HSET k{key} v {}", vector(key))));
    let (bytes, _) = (keyspace.index_bytes(), keyspace.take_graph_work());
    (0..1000).for_each(|key| _ = run(&mut keyspace, &format!("DEL k{key}")));
    assert_eq!(
        (keyspace.take_graph_work(), count(&mut keyspace, "i *")),
        (0, "1000".into())
    );
    assert!(keyspace.index_bytes() < bytes * 6 / 10);
    let step = || {
        keyspace
            .continue_indexing()
            .then(|| keyspace.take_graph_work())
    };
    let steps: Vec<_> = core::iter::from_fn(step).collect();
    assert!(steps.iter().max() < Some(&(steps.iter().sum::<usize>() / 10)));
    assert!(steps.len() > 20 && keyspace.index_bytes() < bytes * 6 / 10);
}

#[test]
fn limits_on_definitions_apply_to_requests_but_not_to_a_replay() {
    // These words grow by half in lower case.
    let words: Vec<_> = (0..35_000)
        .map(|number| format!("İİİİİİİİİİ{number}"))
        .collect();
    let create = format!(
        "FT.CREATE i SYNONYMS g {} {} SCHEMA t TEXT",
        words.len(),
        words.join(" ")
    );
    let mut keyspace = Keyspace::new(1);
    assert!(run(&mut keyspace, &create).starts_with("-Size of the definition"));
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    let further = ["FT.SYNUPDATE i h a b", "FT.ALTER i SCHEMA ADD u TEXT"];
    for line in [&*create].into_iter().chain(further) {
        assert_eq!(run(&mut keyspace, line), "+OK\r\n");
    }
    assert!(keyspace.index_bytes() > 2 << 20);
    keyspace.set_expiry_mode(ExpiryMode::Remove);
    for line in ["FT.SYNUPDATE i h c", "FT.ALTER i SCHEMA ADD w TEXT"] {
        assert!(run(&mut keyspace, line).starts_with("-Size of the definition"));
    }
}

#[test]
fn dictionaries_hold_16_mib_of_words() {
    let mut keyspace = Keyspace::new(1);
    let add = |first: usize| {
        let words: Vec<_> = (first..first + 16_000)
            .map(|number| format!("{number:0127}"))
            .collect();
        format!("FT.DICTADD d {}", words.join(" "))
    };
    (0..8).for_each(|part| assert_eq!(run(&mut keyspace, &add(part * 16_000)), ":16000\r\n"));
    assert_eq!(run(&mut keyspace, &add(0)), ":0\r\n");
    assert!(run(&mut keyspace, &add(1_000_000)).contains("16 MiB"));
}

#[test]
fn a_definition_that_only_adds_is_reached_without_dropping_the_index() {
    let old = "FT.CREATE i PREFIX 1 SCHEMA SYNONYMS g 2 a b SCHEMA t TEXT";
    for (new, is_reached) in [
        (
            "FT.CREATE i PREFIX 1 SCHEMA SYNONYMS g 3 a b c SYNONYMS h 1 skipinitialscan SCHEMA t TEXT n NUMERIC",
            true,
        ),
        (
            "FT.CREATE i PREFIX 1 SCHEMA SYNONYMS g 1 a SCHEMA t TEXT",
            false,
        ),
        (
            "FT.CREATE i PREFIX 1 SCHEMA SYNONYMS g 2 a b SCHEMA t TEXT SORTABLE",
            false,
        ),
        ("FT.CREATE i SYNONYMS g 2 a b SCHEMA t TEXT", false),
    ] {
        let (mut keyspace, requests) = (
            Keyspace::new(1),
            additions(request(old).args(), request(new).args()),
        );
        assert_eq!(requests.is_some(), is_reached, "{new}");
        run(&mut keyspace, old);
        for request in requests.iter().flatten() {
            let words: Vec<_> = request.args().iter().map(String::from_utf8_lossy).collect();
            run(&mut keyspace, &words.join(" "));
        }
        let (stored, expected) = (
            keyspace.index_definitions(),
            request(if is_reached { new } else { old }),
        );
        assert!(stored[0].args().iter().eq(expected.args().iter()), "{new}");
    }
}
