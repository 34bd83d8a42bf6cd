//! A client that writes one key at a time to whichever member has its scope, and times the acknowledgements.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::{STEP_TIMEOUT, join};
use crate::control::{Control, Value};
use crate::error::Error;
use crate::interrupt;

/// After each reply, so that the clients leave the cores to the members.
const PAUSE: Duration = Duration::from_millis(1);

/// What a client saw.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) writes: u64,
    /// Between two acknowledgements.
    pub(super) longest_gap: Duration,
    /// From the first attempt at a write to its acknowledgement.
    pub(super) longest_latency: Duration,
}

/// A running client. Dropping it tells it to stop.
#[derive(Debug)]
pub(super) struct Writer {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<Seen, Error>>>,
}

impl Writer {
    /// `key` names the key of each write by its number.
    pub(super) fn start(addr: SocketAddr, key: fn(u64) -> String) -> Result<Self, Error> {
        let control = Control::connect_waiting(addr, STEP_TIMEOUT)?;
        let is_over = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_over);
        let thread = Some(thread::spawn(move || write_until(control, key, &flag)));
        Ok(Self { is_over, thread })
    }

    /// Waits for the write in flight, so that a gap that is still open counts in full.
    pub(super) fn finish(mut self) -> Result<Seen, Error> {
        self.is_over.store(true, Ordering::Relaxed);
        join(self.thread.take().expect("taken only here"))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn write_until(
    mut control: Control,
    key: fn(u64) -> String,
    is_over: &AtomicBool,
) -> Result<Seen, Error> {
    let mut seen = Seen::default();
    let mut acknowledged = Instant::now();
    loop {
        let begun = Instant::now();
        write(&mut control, &key(seen.writes))?;
        let now = Instant::now();
        seen.writes += 1;
        seen.longest_latency = seen.longest_latency.max(now - begun);
        seen.longest_gap = seen.longest_gap.max(now - acknowledged);
        acknowledged = now;
        if is_over.load(Ordering::Relaxed) {
            return Ok(seen);
        }
        thread::sleep(PAUSE);
    }
}

/// Repeats a write until it is acknowledged.
fn write(control: &mut Control, key: &str) -> Result<(), Error> {
    let begun = Instant::now();
    loop {
        let reply = control.call(&["SET", key, "x"])?;
        match next_step(&reply) {
            Some(Step::Done) => return Ok(()),
            Some(Step::Retry) if begun.elapsed() < STEP_TIMEOUT => {}
            Some(Step::Go(addr)) if begun.elapsed() < STEP_TIMEOUT => {
                *control = Control::connect_waiting(addr, STEP_TIMEOUT)?;
            }
            Some(_) | None => return Err(Error::Reply(format!("SET {key}: {reply}"))),
        }
        interrupt::pause(PAUSE)?;
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Retry,
    Go(SocketAddr),
}

/// `None` for a reply that a move does not explain.
fn next_step(reply: &Value) -> Option<Step> {
    match reply {
        Value::Text(text) if text == b"OK" => Some(Step::Done),
        Value::Error(text) if text.starts_with("QUIESCED ") => Some(Step::Retry),
        Value::Error(text) => {
            let addr = text.strip_prefix("MISDIRECTED writer is ")?;
            addr.parse().ok().map(Step::Go)
        }
        Value::Text(_) | Value::Integer(_) | Value::Array(_) | Value::Nil => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_refusals_of_a_move_are_retried() {
        let after = |text: &str| next_step(&Value::Error(text.into()));
        assert_eq!(next_step(&Value::Text(b"OK".into())), Some(Step::Done));
        assert_eq!(
            after("QUIESCED migrating to 127.0.0.1:7"),
            Some(Step::Retry)
        );
        assert_eq!(
            after("MISDIRECTED writer is 127.0.0.1:7"),
            Some(Step::Go(([127, 0, 0, 1], 7).into()))
        );
        assert_eq!(after("MISDIRECTED writer is nobody"), None);
        assert_eq!(after("NOREPLICAS primary lost quorum; writes fenced"), None);
        assert_eq!(next_step(&Value::Nil), None);
    }
}
