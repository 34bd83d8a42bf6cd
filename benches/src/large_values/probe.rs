//! What other clients and the system see of a server while something runs on it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::STEP_TIMEOUT;
use crate::control::{Control, Value};
use crate::error::Error;
use crate::launch::Running;
use crate::{interrupt, procfs};

/// Missing keys in the slots of the value's two names.
const KEYS: [&str; 2] = ["{a}probe", "{b}probe"];
const READ_PAUSE: Duration = Duration::from_millis(1);
const MEMORY_PAUSE: Duration = Duration::from_millis(20);

/// The worst that was seen of one server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Worst {
    pub(super) wait_ms: f64,
    /// Of resident memory.
    pub(super) growth_percent: f64,
}

/// Probes each server while `action` runs.
pub(super) fn during(
    servers: &[&Running],
    action: impl FnOnce() -> Result<(), Error>,
) -> Result<Vec<Worst>, Error> {
    let mut prepared = Vec::new();
    for server in servers {
        let control = Control::connect_waiting(server.addr, STEP_TIMEOUT)?;
        prepared.push((control, server.pid(), resident_bytes(server.pid())?));
    }
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let start = |(mut control, pid, before): (Control, u32, f64)| {
            let wait = move || longer_read_ms(&mut control);
            let growth = move || Ok(100.0 * (resident_bytes(pid)? / before - 1.0));
            [
                scope.spawn(move || highest(is_over, READ_PAUSE, wait)),
                scope.spawn(move || highest(is_over, MEMORY_PAUSE, growth)),
            ]
        };
        let probes: Vec<_> = prepared.into_iter().map(start).collect();
        let outcome = action();
        is_over.store(true, Ordering::Relaxed);
        outcome?;
        let join = |threads: [thread::ScopedJoinHandle<'_, Result<f64, Error>>; 2]| {
            let [wait_ms, growth_percent] = threads.map(|thread| {
                let joined = thread.join();
                joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            Ok(Worst {
                wait_ms: wait_ms?,
                growth_percent: growth_percent?,
            })
        };
        probes.into_iter().map(join).collect()
    })
}

/// The highest of the samples, and at least 0.
fn highest(
    is_over: &AtomicBool,
    pause: Duration,
    mut sample: impl FnMut() -> Result<f64, Error>,
) -> Result<f64, Error> {
    let mut highest = 0.0_f64;
    while !is_over.load(Ordering::Relaxed) {
        highest = highest.max(sample()?);
        interrupt::pause(pause)?;
    }
    Ok(highest)
}

fn resident_bytes(pid: u32) -> Result<f64, Error> {
    procfs::resident_bytes_with_children(pid).map(|bytes| bytes as f64)
}

fn longer_read_ms(control: &mut Control) -> Result<f64, Error> {
    Ok(read_ms(control, KEYS[0])?.max(read_ms(control, KEYS[1])?))
}

/// The time for which a replica refuses the read counts too.
fn read_ms(control: &mut Control, key: &str) -> Result<f64, Error> {
    let begun = Instant::now();
    loop {
        let reply = control.call(&["GET", key])?;
        if reply == Value::Nil {
            return Ok(begun.elapsed().as_secs_f64() * 1000.0);
        }
        let is_loading = matches!(&reply, Value::Error(text) if text.starts_with("LOADING"));
        if !is_loading || begun.elapsed() > STEP_TIMEOUT {
            return Err(Error::Reply(format!("GET {key}: {reply}")));
        }
        interrupt::pause(READ_PAUSE)?;
    }
}
