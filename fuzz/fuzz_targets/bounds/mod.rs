//! Fails a target whose input takes more memory or time than the limits of the code under test allow.

use std::time::{Duration, Instant};

/// The limits allow a few milliseconds of work. Instrumented code on a busy machine is some hundred times slower.
const MOST_TIME: Duration = Duration::from_secs(3);

pub fn check(most_bytes: u64, run: impl FnOnce()) {
    let began = Instant::now();
    let bytes = allocation_counter::measure(run).bytes_max;
    assert!(bytes <= most_bytes, "the input took {bytes} bytes");
    assert!(
        began.elapsed() <= MOST_TIME,
        "the input took {:?}",
        began.elapsed()
    );
}
