//! Search indexes: that they agree with the keys, and that their definitions go wherever the keys go.

mod architectures;
mod budgets;
mod builds;
mod definitions;
mod exactness;
mod scan;

use kevy_tests::connection::{Connection, request};
use kevy_tests::reply::Reply;

/// Sends requests as one pipeline. Words are separated by spaces, and `~` stands for a space within a word.
fn pipeline(client: &mut Connection, lines: &[impl AsRef<str>]) -> Vec<Reply> {
    let words = |line: &str| {
        line.split(' ')
            .map(|word| word.replace('~', " "))
            .collect::<Vec<_>>()
    };
    let bytes: Vec<u8> = lines
        .iter()
        .flat_map(|line| request(&words(line.as_ref())))
        .collect();
    client.send(&bytes).expect("the server reads");
    lines
        .iter()
        .map(|_| client.read().expect("the server replies"))
        .collect()
}

/// As [`pipeline`], for requests that must succeed. Returns the last reply.
#[track_caller]
fn run_all(client: &mut Connection, lines: &[impl AsRef<str>]) -> Reply {
    let mut replies = pipeline(client, lines);
    for (line, reply) in lines.iter().zip(&replies) {
        assert!(
            !matches!(reply, Reply::Error(_)),
            "{}: {reply:?}",
            line.as_ref()
        );
    }
    replies.pop().expect("there is a request")
}

/// The sorted keys in the reply to a search with `NOCONTENT`, which must have all matches.
#[track_caller]
fn keys_in(reply: &Reply) -> Vec<String> {
    let mut keys: Vec<_> = reply.items()[1..].iter().map(Reply::text).collect();
    assert_eq!(reply.items()[0].integer(), keys.len() as i64);
    keys.sort();
    keys
}

#[track_caller]
fn found(client: &mut Connection, index_and_query: &str) -> Vec<String> {
    keys_in(&run_all(
        client,
        &[format!(
            "FT.SEARCH {index_and_query} NOCONTENT LIMIT 0 10000"
        )],
    ))
}

fn info_number(client: &mut Connection, field: &str) -> u64 {
    let text = client.run("INFO everything").text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value
        .expect("INFO has the field")
        .parse()
        .expect("a number")
}
