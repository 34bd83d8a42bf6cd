//! Runs `replies.txt` on one and on three shards.
//!
//! `CREATE options` starts an empty index, and `PUT key value` stores a key. Other lines have the form `request -> reply`.
//! A request is a command, `RESP3` and a command, or `FIND query`, which lists the keys of the matches.

use crate::stores::{Stores, command, define, reply};
use kevy_proto::resp::RespVersion;

fn perform(stores: &mut Stores, request: &str) -> String {
    let changed = match request.split_once(' ').expect("a verb") {
        ("CREATE", options) => {
            define(options).map(|_| *stores = Stores::new(stores.indexes.len(), options))
        }
        ("FT.ALTER", _) => stores.alter(request).map(|()| stores.build()),
        ("FT.SYNUPDATE", _) => stores.synonyms.update(command(request).args()),
        ("PUT", rest) => {
            let (key, value) = rest.split_once(' ').expect("a key");
            stores.put(key, value, None);
            return String::new();
        }
        ("FIND", query) => {
            return stores.run(&format!("FT.SEARCH i {query} NOCONTENT SCORER DOCSCORE"));
        }
        ("RESP3", line) => {
            return reply(RespVersion::V3, |out| {
                stores.answer(line).map(|answer| answer.write(out))
            });
        }
        _ => return stores.run(request),
    };
    changed.map_or_else(|error| format!("-{error}"), |()| String::new())
}

#[test]
fn requests_get_the_listed_replies() {
    for count in [1, 3] {
        let mut stores = Stores::new(count, "SCHEMA t TEXT");
        let mut differences = Vec::new();
        for line in include_str!("replies.txt")
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (request, expected) = line.split_once(" -> ").unwrap_or((line, ""));
            let actual = perform(&mut stores, request);
            if actual != expected {
                differences.push(format!("{line}\n    got {actual}"));
            }
        }
        assert!(
            differences.is_empty(),
            "on {count} stores:\n{}",
            differences.join("\n")
        );
    }
}
