//! Reads the process's memory and CPU usage.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::time::Duration;

/// The user and the system CPU time; zeros if they cannot be read.
pub(crate) fn cpu_time() -> [Duration; 2] {
    // `/proc/self/stat` has these too, but takes several times as long for each thread, and every `INFO` asks.
    let times = getrusage(UsageWho::RUSAGE_SELF).map(|it| [it.user_time(), it.system_time()]);
    let duration = |time: TimeVal| Duration::from_micros(time.num_microseconds() as u64);
    times.map(|times| times.map(duration)).unwrap_or_default()
}

/// The memory of the machine, in bytes; zero if it cannot be read.
pub(crate) fn machine_bytes() -> u64 {
    field(&read("/proc/meminfo"), 1) * 1024
}

/// Resident memory, in bytes; zero if it cannot be read. The process must not fork after the first call.
pub(crate) fn resident_bytes() -> u64 {
    // The file stays open, because opening it takes several times as long as reading it.
    static STATM: OnceLock<File> = OnceLock::new();
    // An attempt can fail for lack of descriptors, so each call tries again.
    let open = || File::open("/proc/self/statm").ok();
    let file = (STATM.get()).or_else(|| open().map(|file| STATM.get_or_init(|| file)));
    let mut text = [0; 256];
    let length = file.and_then(|file| file.read_at(&mut text, 0).ok());
    field(&String::from_utf8_lossy(&text[..length.unwrap_or(0)]), 1)
        * rustix::param::page_size() as u64
}

/// The part of the resident memory that no file backs: the heap and the stacks, without the code.
pub(crate) fn anonymous_bytes() -> u64 {
    size(&read("/proc/self/status"), "RssAnon:")
}

/// Parses the line `name` of `/proc/self/status`, and converts it from KiB to bytes.
fn size(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    field(line.unwrap_or_default(), 0) * 1024
}

/// Reads a `/proc` file into a preallocated buffer. These files report no size, and would otherwise be read in tiny steps.
fn read(path: &str) -> String {
    let mut text = String::with_capacity(4096);
    _ = File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    text
}

/// The number that is the field `index` of the text, counted from zero.
fn field(text: &str, index: usize) -> u64 {
    let word = text.split_ascii_whitespace().nth(index);
    word.and_then(|word| word.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_this_process_is_reported_as_nonzero() {
        assert!((1 << 16..machine_bytes()).contains(&resident_bytes()));
        assert_ne!(cpu_time(), [Duration::ZERO; 2]);
    }

    #[test]
    fn sizes_in_proc_status_are_converted_from_kibibytes_to_bytes() {
        let status = "VmHWM:\t 9 kB\nVmRSS:\t    64 kB\n";
        assert_eq!(
            (size(status, "VmRSS:"), size(status, "RssAnon:")),
            (65536, 0)
        );
    }
}
