//! Reads the process's memory and CPU usage from `/proc`.

use kevy_node::process::Usage;
use std::fs::File;
use std::io::Read;
use std::sync::LazyLock;

/// Linux shows 100 ticks a second in `/proc`.
const MICROS_PER_TICK: u64 = 10_000;

/// The current resource usage. Values that cannot be read are zero.
pub(crate) fn usage() -> Usage {
    static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(|| field(&read("/proc/meminfo"), 1) * 1024);
    let (user_ticks, system_ticks) = ticks(&read("/proc/self/stat"));
    Usage {
        resident_bytes: resident_bytes(),
        machine_bytes: *MACHINE_BYTES,
        user_micros: user_ticks * MICROS_PER_TICK,
        system_micros: system_ticks * MICROS_PER_TICK,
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

/// The user and system CPU ticks: fields 14 and 15 of `/proc/self/stat`. Parsing starts after field 2, the
/// process name, which may contain spaces and parentheses.
fn ticks(stat: &str) -> (u64, u64) {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    (field(after_name, 11), field(after_name, 12))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_usage_of_this_process_is_reported_as_nonzero() {
        let usage = usage();
        assert!(usage.resident_bytes > 1 << 16 && usage.machine_bytes > usage.resident_bytes);
    }

    #[test]
    fn sizes_in_proc_status_are_converted_from_kibibytes_to_bytes() {
        let status = "VmHWM:\t 9 kB\nVmRSS:\t    64 kB\n";
        assert_eq!(
            (size(status, "VmRSS:"), size(status, "RssAnon:")),
            (65536, 0)
        );
    }

    #[test]
    fn cpu_ticks_are_parsed_when_the_process_name_has_spaces_and_parentheses() {
        let stat = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 111 222 13";
        assert_eq!(ticks(stat), (111, 222));
        assert_eq!(ticks(""), (0, 0));
    }
}
