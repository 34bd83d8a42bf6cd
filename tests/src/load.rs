//! Clients that write commands of every kind, as fast as they are answered, until they are told to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use fastrand::Rng;

use crate::connection::Connection;
use crate::process::{self, Signal};
use crate::replicas::Node;
use crate::reply::Reply;

/// Keys of each type: few, so that commands meet.
const KEYS: usize = 40;

/// Writers at work. They stop when their server is gone; dropping this stops them, too.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `writers` clients of `node`.
    pub fn start(node: &Node, writers: u64) -> Self {
        Self::start_with(node, writers, true)
    }

    /// The same without deadlines of fields, which Redis 7.0 cannot hold.
    pub fn without_field_deadlines(node: &Node, writers: u64) -> Self {
        Self::start_with(node, writers, false)
    }

    fn start_with(node: &Node, writers: u64, expires_fields: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let threads = (0..writers).map(|number| {
            let (stop, written) = (Arc::clone(&stop), Arc::clone(&written));
            let mut connection = node.connect();
            let mut rng = Rng::with_seed(number);
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed)
                    && write(&mut connection, &mut rng, expires_fields).is_some()
                {
                    written.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        Self {
            threads: threads.collect(),
            stop,
            written,
        }
    }

    /// Waits until so many more commands are answered.
    pub fn await_more(&self, count: u64) {
        let goal = self.written.load(Ordering::Relaxed) + count;
        let reached =
            process::poll(|| (self.written.load(Ordering::Relaxed) >= goal).then_some(()));
        assert!(reached.is_some(), "{:?} of {goal} commands", self.written);
    }

    /// Stops the clients.
    ///
    /// # Panics
    /// When one of them got an error that it should not have got.
    pub fn end(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().expect("a writer");
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Sends one command, or a transaction; nothing once the server is gone.
fn write(connection: &mut Connection, rng: &mut Rng, expires_fields: bool) -> Option<()> {
    let (a, b, n) = (rng.usize(..KEYS), rng.usize(..KEYS), rng.u32(..1000));
    let lines = match rng.u32(..22) {
        0 => format!("SET s{a} {n}"),
        1 => format!("INCR n{a}"),
        2 => format!("RPUSH l{a} {n} x{n}"),
        3 => format!("LPOP l{a} 2"),
        4 => format!("LMOVE l{a} l{b} LEFT RIGHT"),
        5 => format!("SADD u{a} {n} m{n}"),
        6 => format!("SPOP u{a} 2"),
        7 => format!("SMOVE u{a} u{b} {n}"),
        8 => format!("SUNIONSTORE v{a} u{a} u{b}"),
        9 => format!("HSET h{a} f{} {n}", n % 50),
        10 if expires_fields => format!("HPEXPIRE h{a} {n} FIELDS 1 f{}", n % 50),
        11 => format!("HINCRBYFLOAT i{a} f 0.25"),
        12 => format!("ZADD z{a} {n} m{}", n % 100),
        13 => format!("ZPOPMIN z{a}"),
        14 => format!("XADD x{a} MAXLEN 50 * f {n}"),
        15 => format!("MSET s{a} {n} s{b} {n} t{a} {n} t{b} {n}"),
        16 => format!("SET e{a} {n} PX {}", n % 100 + 1),
        17 => format!("DEL s{a} l{b} u{a}"),
        18 => format!("RENAME s{a} s{b}"),
        19 => format!("MULTI\nINCR n{a}\nINCR n{b}\nRPUSH l{a} {n}\nSET e{b} {n} PX 20\nEXEC"),
        20 => format!("BITOP OR t{a} s{a} s{b}"),
        _ => format!("COPY z{a} y{b} REPLACE"),
    };
    for line in lines.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let bytes = connection.try_ask_bytes(&words).ok()?;
        let is_known = !bytes.starts_with(b"-") || bytes.starts_with(b"-ERR no such key");
        assert!(is_known, "{line}: {}", String::from_utf8_lossy(&bytes));
    }
    Some(())
}

/// Removes what writers gave a deadline to: from now on nothing changes by itself.
pub fn remove_deadlines(connection: &mut Connection) {
    for number in 0..KEYS {
        let keys = ["e", "h"].map(|kind| format!("{kind}{number}"));
        connection.ask(&["DEL", &keys[0], &keys[1]]).integer();
    }
}

/// Writes `count` values of `size` bytes over and over to a few keys: much traffic, little data.
pub fn rewrite_large(connection: &mut Connection, count: usize, size: usize) {
    let value = "x".repeat(size);
    for number in 0..count {
        let key = format!("large:{}", number % KEYS);
        assert_eq!(connection.ask(&["SET", &key, &value]), Reply::ok());
    }
}

/// A node that is stopped (`SIGSTOP`) while this value lives.
#[derive(Debug)]
pub struct Stopped<'a>(&'a mut Node);

impl<'a> Stopped<'a> {
    /// Stops it.
    pub fn now(node: &'a mut Node) -> Self {
        node.signal(Signal::STOP);
        Self(node)
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.signal(Signal::CONT);
    }
}
