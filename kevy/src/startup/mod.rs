//! Process setup: listening sockets, core assignment, logging, signals and systemd notifications.
//!
//! Everything that can fail does so here, before a shard runs, with one message that says what to do.

pub(crate) mod config_file;
pub(crate) mod container;
pub(crate) mod cores;
pub(crate) mod daemon;
pub(crate) mod data_directory;
pub(crate) mod logging;
pub(crate) mod ports;
pub(crate) mod server_directory;
pub(crate) mod service_manager;
pub(crate) mod signals;
pub(crate) mod usage;

use crate::glommio_host::probe::Unfit;
use kevy_config::Settings;
use std::io;
use std::path::{Path, PathBuf};

/// Resolves a path of the settings. Redis works in its data directory, so a relative path starts there.
fn in_data_directory(settings: &Settings, path: &str) -> PathBuf {
    Path::new(&settings.server.dir).join(path)
}

/// Why the server does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The system lacks a required feature, or a resource limit is too low.
    #[error(transparent)]
    Unfit(#[from] Unfit),
    /// A TCP address cannot be bound.
    #[error("cannot listen on {address}: {error}; {advice}")]
    Listen {
        /// Address and port.
        address: String,
        /// The error from the operating system.
        error: io::Error,
        /// Advice for the operator.
        advice: &'static str,
    },
    /// The Unix socket cannot be bound.
    #[error("cannot listen on the Unix socket {}: {error}", path.display())]
    UnixSocket {
        /// Its path.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// Another process answers on the Unix socket.
    #[error("the Unix socket {} is in use by another process", .0.display())]
    UnixSocketInUse(PathBuf),
    /// In cluster mode, shards whose port would be above 65535.
    #[error("cluster ports {first} to {last} do not all exist: lower port_base or threads")]
    ClusterPorts {
        /// The port of the first shard.
        first: u32,
        /// The port of the last shard.
        last: u32,
    },
    /// Shards whose replication port would be above 65535.
    #[error(
        "replication ports {first} to {last} do not all exist: lower [replication] listen_port_base or threads"
    )]
    ReplicationPorts {
        /// The port of the first shard.
        first: u32,
        /// The port of the last shard.
        last: u32,
    },
    /// Another kevy has the data directory.
    #[error("data directory {} is used by another kevy (pid {pid}); stop it, or use another directory", path.display())]
    DirectoryLocked {
        /// The directory.
        path: PathBuf,
        /// The id of the process that holds the lock.
        pid: String,
    },
    /// The data directory cannot be made or written.
    #[error("data directory {}: {error}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// The log file cannot be opened.
    #[error("cannot open the logfile {}: {error}. Create its directory, or set logfile \"\" to log to standard error", path.display())]
    LogFile {
        /// Its path.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// The files in the data directory cannot be loaded.
    #[error("data directory {}: {error}", directory.display())]
    Data {
        /// The directory.
        directory: PathBuf,
        /// The message, with the file, the offset and advice for the operator.
        error: String,
    },
    /// A system call failed unexpectedly.
    #[error("cannot {doing}: {error}")]
    System {
        /// The operation that failed, such as "start a thread".
        doing: &'static str,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A shard's thread could not start, or exited with an error.
    #[error("shard {shard}: {error}")]
    Executor {
        /// The shard of the executor.
        shard: u16,
        /// The error message.
        error: String,
    },
}

impl StartError {
    /// Returns a `map_err` closure that wraps an I/O error with the name of the failed operation.
    pub(crate) fn while_doing(doing: &'static str) -> impl Fn(io::Error) -> Self {
        move |error| Self::System { doing, error }
    }
}
