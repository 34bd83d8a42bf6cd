//! All that a server holds, as answers to be compared.

use super::canonical::canonical;
use super::side::{Answers, DATABASES, parsed, raw, special};
use crate::connection::{Args, Connection};

pub(super) fn state(connection: &mut Connection) -> Answers {
    let mut answers = Vec::new();
    for database in DATABASES {
        connection.try_ask_bytes(&["SELECT", database])?;
        answers.extend(state_of_database(connection)?);
    }
    Ok(answers)
}

/// Every key with its type, encoding, remaining time and contents.
fn state_of_database(connection: &mut Connection) -> Answers {
    let keys = vec![b"KEYS".to_vec(), b"*".to_vec()];
    let bytes = connection.try_ask_bytes(&keys)?;
    let mut names: Vec<_> = parsed(&bytes).items().iter().map(raw).collect();
    names.sort();
    let mut answers = vec![(keys.clone(), canonical(&keys, bytes))];
    for key in names {
        let kind = parsed(&connection.try_ask_bytes(&[b"TYPE", key.as_slice()])?).text();
        for words in looks(&kind) {
            let args: Args = words
                .iter()
                .map(|word| {
                    if *word == "KEY" {
                        key.clone()
                    } else {
                        word.as_bytes().to_vec()
                    }
                })
                .collect();
            let special = special(connection, &args, words[0].as_bytes());
            let bytes = special.unwrap_or_else(|| connection.try_ask_bytes(&args))?;
            answers.push((args.clone(), canonical(&args, bytes)));
        }
    }
    Ok(answers)
}

/// What to ask about a key of type `kind`.
fn looks(kind: &str) -> Vec<&'static [&'static str]> {
    let mut looks: Vec<&[&str]> = vec![&["TYPE", "KEY"]];
    looks.extend::<Vec<&[&str]>>(match kind {
        "string" => vec![&["GET", "KEY"]],
        "list" => vec![&["LRANGE", "KEY", "0", "-1"]],
        "hash" => vec![&["HGETALL", "KEY"]],
        "set" => vec![&["SMEMBERS", "KEY"]],
        "zset" => vec![&["ZRANGE", "KEY", "0", "-1", "WITHSCORES"]],
        "stream" => vec![
            &["XRANGE", "KEY", "-", "+"],
            &["XINFO", "STREAM", "KEY", "FULL", "COUNT", "0"],
        ],
        _ => vec![],
    });
    looks.extend([&["OBJECT", "ENCODING", "KEY"][..], &["PTTL", "KEY"]]);
    looks
}
