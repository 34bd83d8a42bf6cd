//! The memory limits of the process's cgroup, and the `maxmemory` that follows from them.

use kevy_config::Settings;
use kevy_elect::scope::ScopeTable;
use kevy_node::fitting_maxmemory;
use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

/// The lowest memory limits of the process's cgroups and their ancestors, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Container {
    /// Above this limit, the kernel kills the process.
    hard: Option<u64>,
    /// Above this limit, the kernel only slows it down.
    soft: Option<u64>,
}

impl Container {
    /// Reads the limits that are below the machine's memory.
    pub(crate) fn detect() -> Self {
        let memberships = read_to_string("/proc/self/cgroup").unwrap_or_default();
        let machine_bytes = super::usage::machine_bytes();
        Self::read(Path::new("/sys/fs/cgroup"), &memberships, machine_bytes)
    }

    /// `memberships` has a line `ID:CONTROLLERS:PATH` for each hierarchy. That of cgroup v2 names no controllers.
    fn read(root: &Path, memberships: &str, machine_bytes: u64) -> Self {
        let hierarchies = (memberships.lines())
            .filter_map(|line| line.split_once(':')?.1.split_once(':'))
            .filter(|(names, _)| names.split(',').any(|name| matches!(name, "" | "memory")));
        // A container may see the host's path, but has its own cgroup mounted as the root. The walk ends there.
        let directories = hierarchies.flat_map(|(controllers, path)| {
            let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
            ancestors.map(move |ancestor| root.join(controllers).join(ancestor))
        });
        let lowest = |fields: &[(&str, &str)]| {
            let limits = directories.clone().flat_map(|directory| {
                fields.iter().filter_map(move |(file, label)| {
                    let text = read_to_string(directory.join(file)).ok()?;
                    (text.lines()).find_map(|line| line.strip_prefix(label)?.parse().ok())
                })
            });
            limits.filter(|limit| *limit < machine_bytes).min()
        };
        Self {
            hard: lowest(&[
                ("memory.max", ""),
                ("memory.limit_in_bytes", ""),
                // Version 1 shows the limit of a parent that is not mounted only here.
                ("memory.stat", "hierarchical_memory_limit "),
            ]),
            soft: lowest(&[("memory.high", "")]),
        }
    }

    /// The lower of both limits, from which buffers are sized.
    pub(crate) fn limit_bytes(self) -> Option<u64> {
        self.hard.into_iter().chain(self.soft).min()
    }

    /// Makes an unset `maxmemory` fit the hard limit, and warns of one that does not fit.
    pub(crate) fn fit_maxmemory(self, settings: &mut Settings) {
        let shards = settings.server.threads;
        if let Some(hard) = self.hard {
            let bytes = fitting_maxmemory(hard, shards) / budgets(settings);
            if settings.default_maxmemory_to(bytes) {
                tracing::info!(
                    "maxmemory is {}mb, to fit the container's limit of {}mb",
                    bytes >> 20,
                    hard >> 20
                );
            }
        }
        let maxmemory = settings.server.maxmemory;
        if let Some(text) = (self.limit_bytes()).and_then(|limit| warning(maxmemory, limit, shards))
        {
            tracing::warn!("{text}");
        }
    }
}

/// How many times `maxmemory` the server may hold. With scopes, the keys of each writer and those under no scope count separately.
fn budgets(settings: &Settings) -> u64 {
    let table = settings.scopes().ok().flatten();
    let rows = table.iter().flat_map(ScopeTable::iter);
    let writers: BTreeSet<_> = rows.map(|(_, scope)| scope.writer).collect();
    1 + writers.len() as u64
}

/// Says why the kernel may kill a server with this `maxmemory` in a container of `limit_bytes`, and what to do.
pub(crate) fn warning(maxmemory: u64, limit_bytes: u64, shards: u16) -> Option<String> {
    let fitting = fitting_maxmemory(limit_bytes, shards);
    let fault = match maxmemory {
        0 => "is unlimited".into(),
        _ if maxmemory > fitting => format!("of {}mb is too large", maxmemory >> 20),
        _ => return None,
    };
    Some(format!(
        "maxmemory {fault} for a container of {}mb, so the kernel may throttle or kill the server. Set it to {}mb or less",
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
            ("memory/task/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "memory/task/memory.stat",
                "rss 7\nhierarchical_memory_limit 1000\nhierarchical_memsw_limit 9\n",
            ),
            ("large/memory.max", "9000\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (memberships, hard, soft) in [
            ("0::/pods/a\n", Some(3000), None),
            ("0::/pods/b\n", Some(3000), Some(2000)),
            ("0::/free\n", None, None),
            ("0::/large\n", None, None),
            ("5:cpu:/pods\n4:memory:/job\n0::/\n", Some(4000), None),
            ("4:memory:/docker/not-mounted\n", Some(5000), None),
            ("4:memory:/task\n", Some(1000), None),
            ("nonsense", None, None),
        ] {
            assert_eq!(
                Container::read(root.path(), memberships, 8000),
                Container { hard, soft },
                "{memberships}"
            );
        }
    }

    #[test]
    fn an_unset_maxmemory_fits_a_hard_limit_together_with_the_keys_of_other_writers() {
        let fitted = |hard, soft, scopes: Option<&str>| {
            let mut settings = Settings::default();
            settings.cluster.scopes = scopes.map(String::from);
            Container { hard, soft }.fit_maxmemory(&mut settings);
            settings.server.maxmemory >> 20
        };
        let limit = Some(128 << 20);
        assert_eq!(fitted(limit, None, None), 76);
        assert_eq!(fitted(limit, Some(64 << 20), None), 76);
        assert_eq!(fitted(None, limit, None), 0);
        assert_eq!(fitted(limit, None, Some("a:=a|b, b:=b, c:=a")), 25);
    }

    #[test]
    fn a_maxmemory_that_does_not_fit_the_container_gets_a_warning_with_one_that_does() {
        let warning = |mib: u64| warning(mib << 20, 128 << 20, 2);
        assert!(
            warning(0)
                .unwrap()
                .starts_with("maxmemory is unlimited for a container of 128mb")
        );
        assert!(warning(77).unwrap().ends_with("Set it to 76mb or less"));
        assert_eq!(warning(76), None);
    }
}
