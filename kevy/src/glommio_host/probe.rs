//! Checks `io_uring` support and resource limits at startup, where glommio would panic.

use io_uring::{IoUring, Probe, opcode};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

/// The minimum `RLIMIT_MEMLOCK` that a glommio executor requires.
pub(crate) const MEMLOCK_NEEDED_BYTES: u64 = 512 * 1024;
/// Descriptors that the process needs beside clients: log, lock, listeners, standard streams.
const DESCRIPTORS_OF_PROCESS: u64 = 32;
/// Descriptors that one shard needs: glommio's rings and eventfds, the poller, its wake-up eventfd, files.
const DESCRIPTORS_OF_SHARD: u64 = 24;
/// The extra descriptors per shard with replication: a listener, connections to replicas and the primary, and connect attempts.
const DESCRIPTORS_OF_REPLICATION: u64 = 32;

/// Why kevy or glommio cannot run here, and what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unfit {
    /// No `io_uring`.
    #[error(
        "io_uring is not available ({0}); see /proc/sys/kernel/io_uring_disabled and, in a container, its seccomp profile"
    )]
    NoUring(io::Error),
    /// An `io_uring` that lacks operations.
    #[error("io_uring is too old; it needs Linux 5.8 or newer")]
    OldUring,
    /// Too little memory may be locked.
    #[error(
        "only {0} bytes of memory may be locked, io_uring needs {MEMLOCK_NEEDED_BYTES}: raise RLIMIT_MEMLOCK \
         (`ulimit -l 8192`, or LimitMEMLOCK=8M in the systemd unit)"
    )]
    Memlock(u64),
    /// The kernel has refused a ring, with the limit on locked memory at that time.
    #[error(
        "io_uring has refused the rings of a shard ({error}). Some kernels count the rings of all processes of a user against \
         RLIMIT_MEMLOCK, which is {limit}: raise it (`ulimit -l`, or LimitMEMLOCK in the systemd unit)"
    )]
    Rings {
        /// The kernel's reason.
        error: String,
        /// The limit, as text.
        limit: String,
    },
    /// Not even the server itself fits into the limit on open files.
    #[error(
        "only {allowed} files may be open, the server itself needs {needed}: raise RLIMIT_NOFILE \
         (`ulimit -n`, or LimitNOFILE in the systemd unit)"
    )]
    Descriptors {
        /// The limit.
        allowed: u64,
        /// The number of descriptors needed to serve one client.
        needed: u64,
    },
}

impl Unfit {
    pub(super) fn of_rings(error: &dyn std::error::Error) -> Self {
        let limit = getrlimit(Resource::Memlock).current;
        Self::Rings {
            error: error.to_string(),
            limit: limit.map_or("unlimited".into(), |bytes| format!("{bytes} bytes")),
        }
    }
}

/// Checks that glommio will run.
///
/// # Errors
/// If `io_uring` is unavailable or too old, or `RLIMIT_MEMLOCK` is too low.
pub(crate) fn check_uring() -> Result<(), Unfit> {
    // Raise the soft `RLIMIT_MEMLOCK` to the hard limit, because the `io_uring` rings of all shards count against it.
    let maximum = getrlimit(Resource::Memlock).maximum;
    let _ = setrlimit(
        Resource::Memlock,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    if let Some(limit) = getrlimit(Resource::Memlock).current
        && limit < MEMLOCK_NEEDED_BYTES
    {
        return Err(Unfit::Memlock(limit));
    }
    let ring = IoUring::new(2).map_err(|error| {
        if error.kind() == io::ErrorKind::OutOfMemory {
            Unfit::of_rings(&error)
        } else {
            Unfit::NoUring(error)
        }
    })?;
    let mut probe = Probe::new();
    ring.submitter()
        .register_probe(&mut probe)
        .map_err(|_| Unfit::OldUring)?;
    // Probe for the newest operations that glommio needs, which came with Linux 5.6.
    let is_recent = [opcode::OpenAt::CODE, opcode::Read::CODE, opcode::Recv::CODE]
        .iter()
        .all(|&code| probe.is_supported(code));
    if is_recent {
        Ok(())
    } else {
        Err(Unfit::OldUring)
    }
}

/// Raises `RLIMIT_NOFILE` to fit `maxclients`, and returns how many clients fit. With `replicates`, more descriptors are reserved.
///
/// # Errors
/// [`Unfit::Descriptors`] if not even one client fits.
pub(crate) fn fit_clients(maxclients: u32, shards: u16, replicates: bool) -> Result<u32, Unfit> {
    let replication = u64::from(replicates) * DESCRIPTORS_OF_REPLICATION;
    let reserved =
        DESCRIPTORS_OF_PROCESS + (DESCRIPTORS_OF_SHARD + replication) * u64::from(shards);
    let wanted = reserved + u64::from(maxclients);
    let limit = getrlimit(Resource::Nofile);
    let allowed = raise(limit, wanted);
    if allowed <= reserved {
        return Err(Unfit::Descriptors {
            allowed,
            needed: reserved + 1,
        });
    }
    Ok(u32::try_from(allowed - reserved).map_or(maxclients, |fitting| fitting.min(maxclients)))
}

/// Raises the limit on open files to `wanted`, or as far as is allowed. Returns the resulting limit.
fn raise(limit: Rlimit, wanted: u64) -> u64 {
    let Some(current) = limit.current else {
        return u64::MAX;
    };
    if current >= wanted {
        return current;
    }
    let (soft, hard) = match limit.maximum {
        // Only a privileged process may raise the hard limit. Try that first, and fall back to the existing hard limit.
        Some(hard) if hard < wanted => {
            let raised = Rlimit {
                current: Some(wanted),
                maximum: Some(wanted),
            };
            if setrlimit(Resource::Nofile, raised).is_ok() {
                return wanted;
            }
            (hard, Some(hard))
        }
        hard => (wanted, hard),
    };
    let raised = Rlimit {
        current: Some(soft),
        maximum: hard,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => soft,
        Err(_) => current,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_uring_works_where_the_tests_run() {
        check_uring().unwrap();
    }

    #[test]
    fn maxclients_is_kept_if_the_file_limit_allows_it() {
        assert_eq!(fit_clients(100, 2, false).unwrap(), 100);
        assert_eq!(fit_clients(100, 2, true).unwrap(), 100);
    }

    #[test]
    fn memlock_and_io_uring_startup_errors_name_the_setting_to_change() {
        assert!(Unfit::Memlock(65536).to_string().contains("ulimit -l"));
        let error = io::Error::from_raw_os_error(1);
        assert!(
            Unfit::NoUring(error)
                .to_string()
                .contains("io_uring_disabled")
        );
    }
}
