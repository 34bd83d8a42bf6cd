//! The requests with which an undo reads and writes a batch of keys.

use super::merge::{SCRIPT, Step};
use super::moves::Key;
use super::saved::Saved;
use crate::client::{Server, items};
use crate::history::Outcome;
use bytes::Bytes;
use kevy_proto::resp::Reply;
use std::ops::Range;

/// How many steps one script runs. A larger merge takes several, in one transaction.
const SCRIPT_STEPS: usize = 4096;

pub(super) type Request = Vec<Bytes>;

pub(super) fn request(words: &[&[u8]]) -> Request {
    words
        .iter()
        .map(|word| Bytes::copy_from_slice(word))
        .collect()
}

/// The scripts that run `steps` on a key whose type is `kind`, or any if that is empty. With `frees_memory` a full server runs them too.
pub(super) fn scripts(key: &[u8], kind: &str, steps: &[Step], frees_memory: bool) -> Vec<Request> {
    let flags = if frees_memory { " flags=allow-oom" } else { "" };
    let head = request(&[
        b"EVAL",
        format!("#!lua{flags}{SCRIPT}").as_bytes(),
        b"1",
        key,
        kind.as_bytes(),
    ]);
    let script = |steps: &[Step]| {
        head.iter()
            .cloned()
            .chain(steps.iter().flat_map(Step::words))
            .collect()
    };
    steps.chunks(SCRIPT_STEPS).map(script).collect()
}

/// The reads whose replies [`save`] takes.
pub(super) fn reads_of_value((_, key): &Key) -> Vec<Request> {
    vec![request(&[b"PEXPIRETIME", key]), request(&[b"DUMP", key])]
}

/// Saves the value of a key, if it has one.
pub(super) fn save(saved: &mut Saved, (database, key): &Key, replies: &[Reply]) {
    if let [Reply::Integer(deadline), Reply::Bulk(payload), ..] = replies {
        let deadline = deadline.max(&0).to_string();
        saved.push(
            Some(*database),
            key,
            &[
                b"RESTORE",
                key,
                deadline.as_bytes(),
                payload,
                b"ABSTTL",
                b"REPLACE",
            ],
        );
    }
}

/// Requests for any databases, which are sent together.
#[derive(Default)]
pub(super) struct Pipeline {
    requests: Vec<Request>,
    /// The databases of the first and the last request.
    databases: Option<(u32, u32)>,
}

impl Pipeline {
    /// Adds requests for a database, and returns where their replies will be.
    pub(super) fn push(&mut self, database: u32, requests: Vec<Request>) -> Range<usize> {
        let (_, selected) = self.databases.get_or_insert((database, database));
        if std::mem::replace(selected, database) != database {
            self.requests
                .push(request(&[b"SELECT", database.to_string().as_bytes()]));
        }
        let first = self.requests.len();
        self.requests.extend(requests);
        first..self.requests.len()
    }

    /// Sends the requests, and returns their replies. An error reply is a failure.
    pub(super) fn run(self, client: &mut Server) -> Outcome<Vec<Reply>> {
        self.exchange(client, false)
    }

    /// Runs the requests as a transaction, and returns their replies. `None` if a watched key has changed.
    pub(super) fn run_atomically(self, client: &mut Server) -> Outcome<Option<Vec<Reply>>> {
        let last = self.exchange(client, true)?.pop();
        Ok(last
            .filter(|it| matches!(it, Reply::Array(_)))
            .map(|it| items(&it).to_vec()))
    }

    fn exchange(mut self, client: &mut Server, is_atomic: bool) -> Outcome<Vec<Reply>> {
        if let Some((first, _)) = self.databases {
            client.select(first)?;
            // The connection ends in the database that `client` knows of.
            self.push(first, Vec::new());
        }
        if is_atomic {
            self.requests.insert(0, request(&[b"MULTI"]));
            self.requests.push(request(&[b"EXEC"]));
        }
        for words in &self.requests {
            client.send(&words.iter().map(|word| &word[..]).collect::<Vec<_>>());
        }
        client.flush()?;
        let replies = self.requests.iter().map(|words| {
            let reply = client.read()?;
            Ok(client.success(words[0].escape_ascii(), reply)?)
        });
        replies.collect()
    }
}
