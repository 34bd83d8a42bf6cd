//! `daemonize` and `pidfile`.
//!
//! The process that was started waits until the ports are open. So the next line of a script can connect, and a start that fails for a
//! taken port or directory has its message and exit code.

#![expect(unsafe_code, reason = "fork is unsafe")]

use super::{StartError, in_data_directory};
use kevy_config::Settings;
use nix::unistd::{ForkResult, dup2, fork, setsid};
use std::fs::{self, File};
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;

/// Where Redis writes its process id if it runs in the background without `pidfile`.
const DEFAULT_PID_FILE: &str = "/var/run/redis.pid";

/// What a server owes to whoever has started it. Dropping it removes the pid file.
pub(crate) struct Daemon {
    /// The pipe on which the parent process waits.
    parent: Option<PipeWriter>,
    pid_file: Option<PathBuf>,
    has_written_pid: bool,
}

impl Daemon {
    /// Goes on in a child process if the settings ask for that. Call it before any thread starts.
    pub(crate) fn start(settings: &Settings) -> Result<Self, StartError> {
        // systemd takes the exit of a service's first process for its end, if that service is to notify it.
        let detaches = settings.server.daemonize && std::env::var_os("NOTIFY_SOCKET").is_none();
        let parent = detaches.then(detach).transpose();
        let name = (settings.server.pidfile.as_deref()).or(detaches.then_some(DEFAULT_PID_FILE));
        Ok(Self {
            parent: parent.map_err(StartError::while_doing("go into the background"))?,
            pid_file: name.map(|name| in_data_directory(settings, name)),
            has_written_pid: false,
        })
    }

    /// Writes the pid file, and lets the parent exit. A second start thus never replaces the file of the server that has the port.
    pub(crate) fn announce_open_ports(&mut self) -> Result<(), StartError> {
        if let Some(path) = self.pid_file.as_ref().filter(|_| !self.has_written_pid) {
            match fs::write(path, format!("{}\n", std::process::id())) {
                Ok(()) => self.has_written_pid = true,
                // Redis runs without the file too, and its sample configuration names a path that only root can write.
                Err(error) => {
                    tracing::warn!("Cannot write the pid file {}: {error}", path.display());
                }
            }
        }
        let released = self.parent.take().map_or(Ok(()), release);
        released.map_err(StartError::while_doing("close the standard streams"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(path) = self.pid_file.as_ref().filter(|_| self.has_written_pid) {
            _ = fs::remove_file(path);
        }
    }
}

/// Returns only in the child, with the pipe on which the parent waits for one byte.
fn detach() -> io::Result<PipeWriter> {
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: no other thread exists yet, so the child inherits no lock that is held.
    if let ForkResult::Parent { .. } = unsafe { fork() }? {
        drop(writer);
        std::process::exit(reader.read_exact(&mut [0]).is_err().into());
    }
    setsid()?;
    Ok(writer)
}

/// Gives up the standard streams, whose reader would otherwise wait for this process, and wakes the parent.
fn release(mut parent: PipeWriter) -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    for stream in 0..=2 {
        dup2(null.as_raw_fd(), stream)?;
    }
    // The parent may have been killed, which does not concern the server.
    _ = parent.write_all(&[0]);
    Ok(())
}
