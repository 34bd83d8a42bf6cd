//! Clients that write to whichever member is primary.

use super::{Members, is_primary};
use crate::connection::Connection;
use crate::process;
use crate::reply::Reply;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Clients that write to whoever is primary, and remember what was acknowledged.
#[derive(Debug)]
pub struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts `count` of them.
    pub fn start(members: &Members, count: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::default();
        let next = Arc::new(AtomicU64::new(0));
        let threads = (0..count).map(|_| {
            let writer = Writer {
                ports: members.ports(),
                stop: Arc::clone(&stop),
                acknowledged: Arc::clone(&acknowledged),
                next: Arc::clone(&next),
            };
            thread::spawn(move || writer.work())
        });
        Self {
            threads: threads.collect(),
            stop,
            acknowledged,
        }
    }

    /// Waits until so many more writes are acknowledged.
    ///
    /// # Panics
    /// When they are not in time.
    pub fn await_more(&self, count: usize) {
        let goal = self.count() + count;
        let reached = process::poll(|| (self.count() >= goal).then_some(()));
        assert!(reached.is_some(), "{} of {goal}", self.count());
    }

    /// How many writes are acknowledged.
    pub fn count(&self) -> usize {
        let acknowledged = self.acknowledged.lock();
        acknowledged.unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Stops them. What was acknowledged: the names of keys, whose value is their name.
    ///
    /// # Panics
    /// When one of them got a reply that it should not have got.
    pub fn end(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().expect("a writer");
        }
        let acknowledged = self.acknowledged.lock();
        let acknowledged = acknowledged.unwrap_or_else(PoisonError::into_inner);
        acknowledged.iter().cloned().collect()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct Writer {
    ports: Vec<u16>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    next: Arc<AtomicU64>,
}

impl Writer {
    fn work(&self) {
        while !self.stop.load(Ordering::Relaxed) {
            let primary = self.ports.iter().find(|port| is_primary(**port));
            if let Some(port) = primary {
                self.write_to(*port);
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Writes until something goes wrong: a key, or two of which nobody may see only one.
    fn write_to(&self, port: u16) {
        let Ok(mut connection) = Connection::connect(port) else {
            return;
        };
        connection.limit(Duration::from_secs(3));
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let (key, twin) = (format!("key:{number}"), format!("twin:{number}"));
            let words = match number % 2 {
                0 => vec!["SET", &key, &key],
                _ => vec!["MSET", &key, &key, &twin, &twin],
            };
            let Ok(reply) = connection.try_ask_bytes(&words) else {
                return;
            };
            if reply != b"+OK\r\n" {
                let text = String::from_utf8_lossy(&reply);
                let is_known = ["-NOREPLICAS", "-READONLY", "-LOADING"]
                    .iter()
                    .any(|known| text.starts_with(known));
                assert!(is_known, "{text}");
                return;
            }
            let acknowledged = self.acknowledged.lock();
            let mut acknowledged = acknowledged.unwrap_or_else(PoisonError::into_inner);
            let written = words.len() / 2;
            let names = [key, twin].into_iter().take(written);
            acknowledged.extend(names);
        }
    }
}

/// Looks for what was acknowledged, and for halves of what was written together.
///
/// # Panics
/// When something is missing.
pub fn assert_kept(connection: &mut Connection, acknowledged: &[String]) {
    for names in acknowledged.chunks(100) {
        let words: Vec<&str> = ["MGET"]
            .into_iter()
            .chain(names.iter().map(String::as_str))
            .collect();
        let reply = connection.ask(&words);
        for (name, value) in names.iter().zip(reply.items()) {
            assert_eq!(*value, Reply::bulk(name), "of an acknowledged write");
        }
    }
    let twins = connection.run("KEYS twin:*");
    for twin in twins.items() {
        let key = twin.text().replace("twin", "key");
        assert_eq!(
            connection.ask(&["GET", &key]),
            Reply::bulk(&key),
            "the other half"
        );
    }
}
