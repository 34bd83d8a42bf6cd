//! A child process that never outlives its test, and whose words are shown when the test fails.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;

/// How long any wait on a process may last before the test fails.
pub const LIMIT: Duration = Duration::from_mins(1);
const SHOWN_LINES: usize = 60;

/// A running process. Dropping it kills it by its id and waits for its end.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Starts `command` with its output going to files in `directory`.
    pub fn spawn(name: &str, mut command: Command, directory: &Path) -> Self {
        let stdout = directory.join(format!("{name}.stdout"));
        let stderr = directory.join(format!("{name}.stderr"));
        let file = |path: &Path| File::create(path).expect("the test's directory is writable");
        let child = command
            .stdin(Stdio::null())
            .stdout(file(&stdout))
            .stderr(file(&stderr))
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        Self {
            name: name.to_owned(),
            child,
            stdout,
            stderr,
        }
    }

    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// How it ended, if it did.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Sends `signal` to this process only. When this returns after `SIGSTOP`, none of its threads runs any more.
    ///
    /// # Panics
    /// When it does not stop within [`LIMIT`].
    pub fn signal(&self, signal: Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).expect("the process is still ours");
        if signal == Signal::STOP {
            let stopped = poll(|| self.is_stopped().then_some(()));
            assert!(stopped.is_some(), "{} did not stop", self.name);
        }
    }

    /// Whether the process has a handler for `signal`.
    pub fn catches(&self, signal: Signal) -> bool {
        let status = read_lossy(Path::new(&format!("/proc/{}/status", self.pid())));
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
            .is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
    }

    /// Whether the kernel has stopped all threads, which it does one after the other.
    fn is_stopped(&self) -> bool {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id()));
        tasks.is_ok_and(|mut tasks| {
            tasks.all(|task| {
                let stat = task.map(|task| read_lossy(&task.path().join("stat")));
                // The state comes after the name, which is in parentheses.
                stat.is_ok_and(|stat| {
                    stat.rsplit(')')
                        .next()
                        .is_some_and(|rest| rest.starts_with(" T"))
                })
            })
        })
    }

    /// Waits for the end of the process.
    ///
    /// # Panics
    /// When it has not ended within [`LIMIT`].
    pub fn wait(&mut self) -> ExitStatus {
        let status = poll(|| self.exited());
        status.unwrap_or_else(|| panic!("{} did not end\n{}", self.name, self.words()))
    }

    /// Like [`Process::wait`], but the time in which the main thread waits for a free core does not count towards [`LIMIT`].
    /// A client that needs seconds of CPU time would otherwise fail whenever other tests keep the machine busy.
    ///
    /// # Panics
    /// If the process has run or slept for [`LIMIT`] without ending.
    pub fn wait_despite_load(&mut self) -> ExitStatus {
        let began = Instant::now();
        loop {
            if let Some(status) = self.exited() {
                return status;
            }
            let is_in_time =
                began.elapsed() < LIMIT || began.elapsed() < LIMIT + self.time_in_run_queue();
            assert!(is_in_time, "{} did not end\n{}", self.name, self.words());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn time_in_run_queue(&self) -> Duration {
        let numbers = read_lossy(format!("/proc/{}/schedstat", self.pid()).as_ref());
        let nanos = numbers
            .split(' ')
            .nth(1)
            .and_then(|nanos| nanos.parse().ok());
        Duration::from_nanos(nanos.unwrap_or(0))
    }

    /// What it wrote to its standard output.
    pub fn stdout(&self) -> String {
        read_lossy(&self.stdout)
    }

    /// What it wrote to its standard error.
    pub fn stderr(&self) -> String {
        read_lossy(&self.stderr)
    }

    /// The last lines of both outputs.
    pub fn words(&self) -> String {
        let text = self.stdout() + &self.stderr();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Errors mean that it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "--- {} (pid {}) said:\n{}\n---",
                self.name,
                self.pid(),
                self.words()
            );
        }
    }
}

/// Asks `ready` until it answers, for at most [`LIMIT`].
pub fn poll<T>(mut ready: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(value) = ready() {
            return Some(value);
        }
        if Instant::now() > deadline {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Compiles C source into a shared library in `folder` that a server can preload, and returns its path.
///
/// # Panics
/// When it does not compile.
pub fn compile_library(source: &str, folder: &Path) -> PathBuf {
    std::fs::write(folder.join("source.c"), source).expect("the folder is writable");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "preloaded.so", "source.c", "-ldl"])
        .current_dir(folder)
        .status();
    assert!(compiled.expect("a C compiler is installed").success());
    folder.join("preloaded.so")
}
