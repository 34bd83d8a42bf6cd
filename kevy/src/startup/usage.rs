//! Reads the process's memory and CPU usage.

use kevy_node::Usage;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use std::fs::File;
use std::io::Read;
use std::sync::LazyLock;

/// The current resource usage. Values that cannot be read are zero.
pub(crate) fn usage() -> Usage {
    static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(|| field(&read("/proc/meminfo"), 1) * 1024);
    // `/proc/self/stat` has these too, but takes several times as long for each thread, and every `INFO` asks.
    let times = getrusage(UsageWho::RUSAGE_SELF).map(|it| [it.user_time(), it.system_time()]);
    let micros = |time: TimeVal| time.num_microseconds() as u64;
    let [user_micros, system_micros] = times.map_or([0, 0], |times| times.map(micros));
    Usage {
        resident_bytes: resident_bytes(),
        machine_bytes: *MACHINE_BYTES,
        user_micros,
        system_micros,
    }
}

/// Resident memory, in bytes; zero if it cannot be read.
fn resident_bytes() -> u64 {
    field(&read("/proc/self/statm"), 1) * rustix::param::page_size() as u64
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
        let usage = usage();
        assert!(usage.resident_bytes > 1 << 16 && usage.machine_bytes > usage.resident_bytes);
        assert!(usage.user_micros + usage.system_micros > 0);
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
