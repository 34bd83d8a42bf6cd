//! Whatever a member shows is a prefix of each connection's writes, even if a failover has lost some.

use crate::connection::{Connection, request};
use crate::reply::Reply;
use fastrand::Rng;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A connection increments so many counters of its own in turn.
const COUNTERS: usize = 7;
/// The counters of so many connections are watched.
const WATCHED: usize = 4;
const PATIENCE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);

/// A writer, and a reader that goes from member to member.
#[derive(Debug)]
pub struct OrderAudit {
    shared: Arc<Shared>,
    threads: Option<(JoinHandle<Vec<usize>>, JoinHandle<Gaps>)>,
}

/// By the writer's connection: the first state that was no prefix.
type Gaps = BTreeMap<usize, String>;

#[derive(Debug, Default)]
struct Shared {
    name: String,
    ports: Vec<u16>,
    connection: AtomicUsize,
    reads: AtomicUsize,
    is_over: AtomicBool,
}

impl OrderAudit {
    /// Starts both, on keys that begin with `prefix`. Each `round` has its own.
    pub fn start(prefix: &str, ports: &[u16], round: usize) -> Self {
        let shared = Arc::new(Shared {
            name: format!("{prefix}order{round}"),
            ports: ports.to_vec(),
            ..Shared::default()
        });
        let (writer, reader) = (Arc::clone(&shared), Arc::clone(&shared));
        Self {
            shared,
            threads: Some((
                thread::spawn(move || writer.write()),
                thread::spawn(move || reader.read()),
            )),
        }
    }

    /// Stops both, and asserts that no member has shown a gap.
    pub fn end(mut self) {
        self.shared.is_over.store(true, Relaxed);
        let (writer, reader) = self.threads.take().expect("they run");
        let (holed, mut gaps) = (
            writer.join().expect("it ends"),
            reader.join().expect("it ends"),
        );
        gaps.retain(|connection, _| !holed.contains(connection));
        assert!(gaps.is_empty(), "{}: {gaps:?}", self.shared.name);
        println!(
            "{}: {} states were in order",
            self.shared.name,
            self.shared.reads.load(Relaxed)
        );
    }
}

impl Drop for OrderAudit {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Relaxed);
    }
}

impl Shared {
    fn keys(&self, connection: usize) -> [String; COUNTERS] {
        std::array::from_fn(|at| format!("{}:{connection}:{at}", self.name))
    }

    /// Connects to one member after another until the audit is over.
    fn visit(&self, mut work: impl FnMut(Connection, u16) -> io::Result<()>) {
        for &port in self
            .ports
            .iter()
            .cycle()
            .take_while(|_| !self.is_over.load(Relaxed))
        {
            thread::sleep(PAUSE);
            if let Ok(mut connection) = Connection::connect(port) {
                connection.limit(PATIENCE);
                // Members fail.
                let _ = work(connection, port);
            }
        }
    }

    /// Returns the connections on which a write may have succeeded behind one that was refused.
    fn write(&self) -> Vec<usize> {
        let (mut holed, mut rng) = (Vec::new(), Rng::with_seed(0));
        self.visit(|mut connection, _| {
            if connection.try_ask(&["SET", &self.name, "probe"])? != Reply::ok() {
                return Ok(());
            }
            let number = self.connection.fetch_add(1, Relaxed) + 1;
            let mut requests = self
                .keys(number)
                .map(|key| request(&["INCR", &key]))
                .into_iter()
                .cycle();
            while !self.is_over.load(Relaxed) {
                let depth = [1, 1, 3, 20][rng.usize(..4)];
                connection.send(&requests.by_ref().take(depth).flatten().collect::<Vec<_>>())?;
                for left in (0..depth).rev() {
                    if let Reply::Error(_) = connection.read()? {
                        if !(0..left).all(|_| matches!(connection.read(), Ok(Reply::Error(_)))) {
                            holed.push(number);
                        }
                        return Ok(());
                    }
                }
                if depth > 1 {
                    thread::sleep(PAUSE);
                }
            }
            Ok(())
        });
        holed
    }

    fn read(&self) -> Gaps {
        let mut gaps = Gaps::new();
        self.visit(|mut connection, port| {
            for _ in 0..10 {
                for number in (1..=self.connection.load(Relaxed)).rev().take(WATCHED) {
                    let Reply::Array(values) =
                        connection.try_ask(&[&["MGET".into()], &self.keys(number)[..]].concat())?
                    else {
                        return Ok(());
                    };
                    let count = |value: &Reply| {
                        if let Reply::Bulk(_) = value {
                            value.text().parse().expect("a number")
                        } else {
                            0_u64
                        }
                    };
                    let counts: Vec<_> = values.iter().map(count).collect();
                    if !counts.iter().rev().is_sorted() || counts[0] > counts[COUNTERS - 1] + 1 {
                        gaps.entry(number)
                            .or_insert(format!("port {port} showed {counts:?}"));
                    }
                    self.reads.fetch_add(1, Relaxed);
                }
                thread::sleep(PAUSE);
            }
            Ok(())
        });
        gaps
    }
}
