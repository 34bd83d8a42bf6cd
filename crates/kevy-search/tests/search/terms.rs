//! Walks over the dictionary of terms, compared with a scan of the terms.

use crate::stores::Stores;
use kevy_proto::rng::Rng;
use std::collections::BTreeSet;

/// Few letters make many near words. They have one to four bytes, and some share their first bytes.
const LETTERS: [char; 8] = ['a', 'b', 'z', 'é', 'è', '我', '戒', '𝒶'];

fn word(rng: &mut Rng) -> String {
    let length = [2, 3, 4, 5, 9, 40][rng.below(6) as usize];
    // Long words differ only at their ends, so that some are near each other.
    let letter = |at: usize| {
        LETTERS[if at < 2 || at + 2 > length {
            rng.below(8) as usize
        } else {
            at % 8
        }]
    };
    (0..length).map(letter).collect()
}

#[test]
fn fuzzy_words_and_suffixes_match_what_a_scan_of_the_terms_matches() {
    let rng = &mut Rng::from_seed(1);
    let terms: BTreeSet<_> = (0..1500).map(|_| word(rng)).collect();
    let mut stores = Stores::new(
        2,
        "STOPWORDS 0 SCHEMA plain TEXT reversed TEXT WITHSUFFIXTRIE",
    );
    terms
        .iter()
        .for_each(|term| _ = stores.put(term, &format!("plain {term} reversed {term}"), None));
    let count = |query: String| {
        let reply = stores.run(&format!("FT.SEARCH i '{query}' NOCONTENT LIMIT 0 1"));
        reply[1..]
            .split([' ', ']'])
            .next()
            .unwrap()
            .parse::<usize>()
            .unwrap()
    };
    for round in 0..300 {
        let (word, edits) = (word(rng), 1 + round % 3);
        let similar = terms
            .iter()
            .filter(|term| strsim::levenshtein(term, &word) <= edits)
            .count();
        let fuzzy = format!("{0}{word}{0}", "%".repeat(edits));
        assert_eq!(count(fuzzy.clone()), similar, "{fuzzy}");
        assert_eq!(count(format!("-{fuzzy}")), terms.len() - similar, "{fuzzy}");

        let end: String = word.chars().skip(round % 2).collect();
        let ending = terms.iter().filter(|term| term.ends_with(&end)).count();
        assert_eq!(
            ["plain", "reversed"].map(|field| count(format!("@{field}:*{end}"))),
            [ending; 2],
            "{end}"
        );
    }
}

#[test]
fn a_fuzzy_word_and_an_indexed_suffix_visit_few_terms() {
    let (mut stores, mut rng) = (
        Stores::new(1, "SCHEMA t TEXT NOSTEM WITHSUFFIXTRIE"),
        Rng::from_seed(1),
    );
    for id in 0..2000 {
        let mut word = || {
            (0..8)
                .map(|_| char::from(b'a' + rng.below(6) as u8))
                .collect::<String>()
        };
        stores.put(
            &id.to_string(),
            &format!("t {}", [(); 10].map(|()| word()).join(",")),
            None,
        );
    }
    stores.put("k", "t zebra", None);
    // A query now fails if it takes enough steps to check its time limit.
    stores.is_late = true;
    for query in ["%zebru%", "*bra"] {
        assert_eq!(
            stores.run(&format!("FT.SEARCH i {query} NOCONTENT")),
            "[1 k]"
        );
    }
    assert_eq!(
        stores.run("FT.SEARCH i *ebr* NOCONTENT"),
        "-Timeout limit was reached"
    );
}
