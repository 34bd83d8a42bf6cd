//! The memory limit of the process's cgroup.

use kevy_node::fitting_maxmemory;
use std::path::Path;

/// The lowest memory limit of the process's cgroups and their ancestors, if it is below the machine's memory.
pub(crate) fn memory_limit() -> Option<u64> {
    let memberships = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let machine_bytes = super::usage::usage().machine_bytes;
    lowest_limit(Path::new("/sys/fs/cgroup"), &memberships).filter(|limit| *limit < machine_bytes)
}

/// `memberships` has a line `ID:CONTROLLERS:PATH` for each hierarchy. That of cgroup v2 names no controllers.
fn lowest_limit(root: &Path, memberships: &str) -> Option<u64> {
    let mut files = Vec::new();
    for line in memberships.lines() {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let names: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => &[],
        };
        // A container may see the host's path, but has its own cgroup mounted as the root. The walk ends there.
        for ancestor in Path::new(path.trim_start_matches('/')).ancestors() {
            let directory = root.join(controllers).join(ancestor);
            files.extend(names.iter().map(|name| directory.join(name)));
        }
    }
    let limit = |file| std::fs::read_to_string(file).ok()?.trim().parse().ok();
    files.into_iter().filter_map(limit).min()
}

/// Says why the kernel may kill a server with this `maxmemory` in a container of `limit_bytes`, and what to do.
pub(crate) fn warning(maxmemory: u64, limit_bytes: u64, shards: u16) -> Option<String> {
    let fitting = fitting_maxmemory(limit_bytes, shards);
    let fault = match maxmemory {
        0 => "is not set".into(),
        _ if maxmemory > fitting => format!("of {}mb is too large", maxmemory >> 20),
        _ => return None,
    };
    Some(format!(
        "maxmemory {fault} for a container of {}mb, so the kernel may kill the server. Set it to {}mb or less",
        limit_bytes >> 20,
        fitting >> 20
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pods/memory.max", "3000\n"),
            ("pods/a/memory.max", "max\n"),
            ("pods/b/memory.high", "2000\n"),
            ("free/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "5000\n"),
            ("memory/job/memory.limit_in_bytes", "4000\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (memberships, expected) in [
            ("0::/pods/a\n", Some(3000)),
            ("0::/pods/b\n", Some(2000)),
            ("0::/free\n", None),
            ("5:cpu:/pods\n4:memory:/job\n0::/\n", Some(4000)),
            ("4:memory:/docker/not-mounted\n", Some(5000)),
            ("nonsense", None),
        ] {
            assert_eq!(
                lowest_limit(root.path(), memberships),
                expected,
                "{memberships}"
            );
        }
    }

    #[test]
    fn a_maxmemory_that_does_not_fit_the_container_gets_a_warning_with_one_that_does() {
        let warning = |mib: u64| warning(mib << 20, 128 << 20, 2);
        assert!(
            warning(0)
                .unwrap()
                .starts_with("maxmemory is not set for a container of 128mb")
        );
        assert!(warning(77).unwrap().ends_with("Set it to 76mb or less"));
        assert_eq!(warning(76), None);
    }
}
