//! Members of a cluster that elects its primary, or shares out who writes what, as real processes, and writers that go wherever it is.

mod disks;
mod readiness;
mod settings;
mod writers;

pub use writers::{Writers, assert_kept};

use crate::connection::Connection;
use crate::ports::{self, PortRange};
use crate::process::{self, Process, Signal};
use crate::reply::Reply;
use crate::server::{bare_kevy, wait_for_pong};
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// Members, `a` and the following letters.
#[derive(Debug)]
pub struct Members {
    /// For how many shards each member has ports.
    shards: u16,
    /// More of `[cluster]`.
    cluster: String,
    config: String,
    has_all_ports: bool,
    /// The names in `peers`; none: all.
    listed: Option<String>,
    /// In place of the binary under test.
    binary: Option<PathBuf>,
    /// At which address a member, the first, finds another, the second.
    host: fn(usize, usize) -> Ipv4Addr,
    all: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    // Before its directory, where its words are.
    process: Option<Process>,
    ports: PortRange,
    threads: u16,
    directory: TempDir,
}

/// The `config` under which replies wait for no other member, so that a failover can lose them.
pub const ASYNCHRONOUS: &str = "min_replicas_to_write = 0\n";

/// Where things are in a member's range of ports.
const CLIENTS: u16 = 0;
const ELECTION: u16 = 1;
const STREAMS: u16 = 2;

impl Members {
    /// Starts `count` members; `config` is more TOML, beginning with more of `[replication]`.
    pub fn start(count: usize, shards: u16, config: &str) -> Self {
        Self::start_at(count, shards, config, |_, _| Ipv4Addr::LOCALHOST)
    }

    /// As [`Members::start`]; the first number's member finds the second one's at `host`. All listen at 127.0.0.1.
    pub fn start_at(
        count: usize,
        shards: u16,
        config: &str,
        host: fn(usize, usize) -> Ipv4Addr,
    ) -> Self {
        let mut members = Self::new(count, shards, config);
        members.host = host;
        members.start_all()
    }

    /// As [`Members::start`], with this table of `scopes`; `cluster` is more of `[cluster]`.
    pub fn start_with_scopes(
        count: usize,
        shards: u16,
        (scopes, cluster): (&str, &str),
        config: &str,
    ) -> Self {
        let mut members = Self::new(count, shards, config);
        members.set_scopes(scopes, cluster);
        members.start_all()
    }

    /// Members that are not started yet. Unless `shards` is 1, `b` has one shard more than that and `c` one less.
    pub fn new(count: usize, shards: u16, config: &str) -> Self {
        let spread = u16::from(shards > 1);
        let threads = [shards, shards + spread, shards - spread];
        let shards = shards + spread;
        let member = |index: usize| Member {
            ports: ports::free_ports(STREAMS + 2 * shards + 1),
            directory: TempDir::new().expect("a temporary directory"),
            threads: threads[index % threads.len()],
            process: None,
        };
        Self {
            shards,
            cluster: String::new(),
            config: config.into(),
            has_all_ports: false,
            listed: None,
            binary: None,
            host: |_, _| Ipv4Addr::LOCALHOST,
            all: (0..count).map(member).collect(),
        }
    }

    /// A member's Sentinel port, after [`Members::open_all_ports`].
    pub fn sentinel_port(&self, index: usize) -> u16 {
        self.all[index].ports.at(STREAMS + self.shards)
    }

    /// The port of a member's shard, after [`Members::open_all_ports`].
    pub fn shard_port(&self, index: usize, shard: u16) -> u16 {
        self.sentinel_port(index) + 1 + shard
    }

    /// A member's `threads`.
    pub fn threads(&self, index: usize) -> u16 {
        self.all[index].threads
    }

    /// Starts all members.
    #[must_use]
    pub fn start_all(mut self) -> Self {
        for index in 0..self.count() {
            self.start_again(index);
        }
        self
    }

    /// A member's `node_id`.
    pub fn name(index: usize) -> char {
        char::from(b'a' + index as u8)
    }

    /// `[cluster] peers` as a member has it.
    pub fn table(&self, viewer: usize) -> String {
        let members = self.all.iter().enumerate();
        let entries: Vec<_> = members
            .filter(|(index, _)| {
                self.listed
                    .as_ref()
                    .is_none_or(|of| of.contains(Self::name(*index)))
            })
            .map(|(index, member)| {
                let (elect, clients) = (member.ports.at(ELECTION), member.ports.at(CLIENTS));
                let host = (self.host)(viewer, index);
                format!("{}@{host}:{elect}:{clients}", Self::name(index))
            })
            .collect();
        entries.join(",")
    }

    /// Starts a member that is down, on the files it has.
    ///
    /// # Panics
    /// When it does not answer.
    pub fn start_again(&mut self, index: usize) {
        self.spawn(index);
        let port = self.port(index);
        let process = self.all[index].process.as_mut().expect("just spawned");
        if let Err(words) = wait_for_pong(process, port) {
            panic!("member {} did not start: {words}", Self::name(index));
        }
    }

    /// As [`Members::start_again`], without waiting for an answer.
    pub fn spawn(&mut self, index: usize) {
        let (shards, table) = (self.all[index].threads, self.table(index));
        let (mut cluster, config) = (self.cluster.clone(), &self.config);
        if self.has_all_ports {
            let port = self.sentinel_port(index);
            cluster =
                format!("enabled = true\nport_base = {port}\nsentinel_port = {port}\n{cluster}");
        }
        let member = &mut self.all[index];
        let (port, streams) = (member.ports.at(CLIENTS), member.ports.at(STREAMS));
        let (directory, name) = (member.directory.path(), Self::name(index));
        let text = format!(
            "[server]\nport = {port}\nthreads = {shards}\n\
             [cluster]\nnode_id = \"{name}\"\npeers = \"{table}\"\n{cluster}\n\
             [replication]\nlisten_port_base = {streams}\n{config}"
        );
        let path = directory.join("kevy.toml");
        fs::write(&path, text).expect("the directory is writable");
        let mut command = self.binary.as_ref().map_or_else(bare_kevy, Command::new);
        command.args(["--bind", "127.0.0.1"]);
        command.arg("--config").arg(path);
        command.arg("--dir").arg(directory).current_dir(directory);
        if let Ok(last_run) = fs::read(directory.join(format!("member-{name}.stderr"))) {
            let earlier = fs::File::options()
                .create(true)
                .append(true)
                .open(directory.join("earlier-runs.stderr"));
            earlier
                .and_then(|mut file| file.write_all(&last_run))
                .expect("the directory is writable");
        }
        let process = Process::spawn(&format!("member-{name}"), command, directory);
        member.process = Some(process);
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Kills a member (`SIGKILL`) and waits for its end.
    pub fn kill(&mut self, index: usize) {
        let mut process = self.all[index].process.take().expect("a running one");
        process.signal(Signal::KILL);
        let status = process.wait();
        assert_eq!(
            status.signal(),
            Some(Signal::KILL.as_raw()),
            "member {index} had ended by itself"
        );
    }

    /// Waits for the clean exit of a member that was told to stop. Returns its log.
    pub fn await_exit(&mut self, index: usize) -> String {
        let mut process = self.all[index].process.take().expect("a running one");
        let status = process.wait();
        assert!(status.success(), "member {index}: {status}");
        process.stderr()
    }

    /// Waits until a member follows the primary.
    pub fn await_following(&self, index: usize) {
        let follows = process::poll(|| {
            self.info(index, "master_link_status")
                .filter(|status| status == "up")
        });
        assert!(follows.is_some(), "member {index} follows nobody");
    }

    /// The process id of a member.
    ///
    /// # Panics
    /// When it does not run.
    pub fn pid(&self, index: usize) -> u32 {
        let process = self.all[index].process.as_ref();
        process.expect("a running one").pid()
    }

    /// Sends a member a signal.
    pub fn signal(&self, index: usize, signal: Signal) {
        let process = self.all[index].process.as_ref();
        let process = process.expect("a running one");
        // A process that has only just been spawned cannot exit cleanly yet. It may also have been paused in that state.
        if signal == Signal::TERM && !process.catches(signal) {
            process.signal(Signal::CONT);
            let caught = process::poll(|| process.catches(signal).then_some(()));
            assert!(caught.is_some(), "member {index} does not handle SIGTERM");
        }
        process.signal(signal);
    }

    /// Leaves the members' directories in place after the test, and says where.
    pub fn keep_directories(&mut self) {
        for member in &mut self.all {
            member.directory.disable_cleanup(true);
            eprintln!("kept {}", member.directory.path().display());
        }
    }

    /// Where a member keeps its files.
    pub fn directory(&self, index: usize) -> &Path {
        self.all[index].directory.path()
    }

    /// The last that a member has said.
    pub fn words(&self, index: usize) -> String {
        let process = self.all[index].process.as_ref();
        process.map_or_else(String::new, Process::words)
    }

    /// Where a member's clients connect.
    pub fn port(&self, index: usize) -> u16 {
        self.all[index].ports.at(CLIENTS)
    }

    /// Where a member's election listens, and its replication ports. Replicas use the first.
    pub fn inner_ports(&self, index: usize) -> (u16, Vec<u16>) {
        let ports = &self.all[index].ports;
        let streams = (0..self.shards).map(|shard| ports.at(STREAMS + shard));
        (ports.at(ELECTION), streams.collect())
    }

    /// Where all members' clients connect.
    pub fn ports(&self) -> Vec<u16> {
        (0..self.count()).map(|index| self.port(index)).collect()
    }

    /// A connection to a member.
    pub fn connect(&self, index: usize) -> Connection {
        let connection = Connection::connect(self.port(index));
        connection.unwrap_or_else(|error| panic!("member {index}: {error}"))
    }

    /// Asks a member until it answers as it should, and says what it answered last. Whoever waits for a reply that cannot be
    /// given is disconnected, and asks anew.
    ///
    /// # Panics
    /// When that is not in time.
    pub fn await_reply(&self, index: usize, line: &str, wanted: impl Fn(&Reply) -> bool) {
        let mut client = self.connect(index);
        let mut last = None;
        let came = process::poll(|| {
            let words: Vec<&str> = line.split(' ').collect();
            match client.try_ask(&words) {
                Ok(reply) => last = Some(reply),
                Err(_) => client = self.connect(index),
            }
            last.as_ref().is_some_and(&wanted).then_some(())
        });
        assert!(came.is_some(), "{line}: {last:?}\n{}", self.words(index));
    }

    /// Lets a member that is primary carry out a write, once enough others follow it.
    ///
    /// # Panics
    /// When that is not in time.
    pub fn write(&self, index: usize, line: &str) {
        self.await_reply(index, line, |reply| *reply == Reply::ok());
    }

    /// Repeats a write on whichever member is primary, until all others have acknowledged it.
    pub fn write_everywhere(&self, line: &str) {
        let (words, others): (Vec<_>, _) = (line.split(' ').collect(), self.count() - 1);
        let written = process::poll(|| {
            let mut client = self.connect(self.primary());
            client
                .try_ask(&words)
                .ok()
                .filter(|reply| *reply == Reply::ok())?;
            let count = client
                .try_ask(&["WAIT", &others.to_string(), "1000"])
                .ok()?;
            (count == Reply::Integer(others as i64)).then_some(())
        });
        assert!(written.is_some(), "{line} does not reach every member");
    }

    /// The running member that acknowledges `SET <key> probe`, once there is one.
    ///
    /// # Panics
    /// When there is none in time.
    pub fn writer_of(&self, key: &str) -> usize {
        let writes = |index: &usize| {
            let reply = Connection::connect(self.port(*index))
                .and_then(|mut client| client.try_ask(&["SET", key, "probe"]));
            reply.is_ok_and(|reply| reply == Reply::ok())
        };
        let running = || (0..self.count()).filter(|index| self.all[*index].process.is_some());
        let found = process::poll(|| running().find(writes));
        found.unwrap_or_else(|| panic!("nobody writes {key}: {:#?}", self.all_words()))
    }

    /// Waits until a member's copy of a scope is in this `state`: `standby` or `complete`.
    pub fn await_copy(&self, index: usize, prefix: &str, state: &str) {
        let ending = format!(" copy={state}");
        self.await_reply(index, "SCOPE LIST", |reply| {
            reply.as_items().is_some() && reply.at(prefix).text().ends_with(&ending)
        });
    }

    /// The commands in a member's files of unreplicated keys, with spaces between their words.
    pub fn unreplicated(&self, index: usize) -> String {
        let files = fs::read_dir(self.directory(index))
            .expect("a directory")
            .flatten();
        let files = files.filter(|file| {
            file.file_name()
                .to_string_lossy()
                .starts_with("unreplicated-")
        });
        let text: String = files
            .map(|file| fs::read_to_string(file.path()).expect("text"))
            .collect();
        let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ")
    }

    /// A field of `INFO replication` of a member, if it answers.
    pub fn info(&self, index: usize, field: &str) -> Option<String> {
        info(self.port(index), field)
    }

    /// The member that says it is primary and has its lease, once there is one.
    ///
    /// # Panics
    /// When there is none in time.
    pub fn primary(&self) -> usize {
        self.primary_but(usize::MAX)
    }

    /// As [`Members::primary`], and not the member `but`.
    ///
    /// # Panics
    /// When there is none in time.
    pub fn primary_but(&self, but: usize) -> usize {
        let is_primary = |index: &usize| {
            let is_running = self.all[*index].process.is_some() && *index != but;
            is_running && is_primary(self.port(*index))
        };
        let found = process::poll(|| (0..self.count()).find(is_primary));
        found.unwrap_or_else(|| panic!("no primary: {:#?}", self.all_words()))
    }

    fn all_words(&self) -> Vec<String> {
        let members = self.all.iter();
        members
            .map(|member| {
                let process = member.process.as_ref();
                process.map_or_else(|| "down".into(), Process::words)
            })
            .collect()
    }

    /// Waits until all running members hold the same, which nobody writes to any more.
    ///
    /// # Panics
    /// When they do not in time.
    pub fn await_same(&self) {
        let running = |index: &usize| self.all[*index].process.is_some();
        let digests = || -> Vec<Reply> {
            let members = (0..self.count()).filter(running);
            members
                .map(|index| self.connect(index).run("DEBUG DIGEST"))
                .collect()
        };
        let same = process::poll(|| {
            let all = digests();
            let is_same = all.windows(2).all(|two| two[0] == two[1]);
            (is_same && matches!(all[0], Reply::Simple(_))).then_some(())
        });
        assert!(same.is_some(), "{:?}\n{:#?}", digests(), self.all_words());
    }
}

/// A field of `INFO replication` of whoever listens at `port`.
fn info(port: u16, field: &str) -> Option<String> {
    let mut connection = Connection::connect(port).ok()?;
    connection.limit(Duration::from_secs(1));
    let bytes = connection.try_ask_bytes(&["INFO", "replication"]).ok()?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let line = text.lines();
    let mut fields = line.filter_map(|line| line.split_once(':'));
    let found = fields.find(|(name, _)| *name == field);
    found.map(|(_, value)| value.to_owned())
}

fn is_primary(port: u16) -> bool {
    info(port, "election_role").as_deref() == Some("primary")
        && info(port, "election_lease").as_deref() == Some("1")
}
