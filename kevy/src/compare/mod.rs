//! `kevy compare A B` checks whether two running servers (kevy, Redis or Valkey) hold the same data.
//!
//! Keys are compared in batches as `SCAN` returns them. A key that differs may just have been written, so it is rechecked until it is
//! equal, or has stopped changing on both servers.

mod pipeline;
mod probe;

use crate::client::Server;
use crate::endpoint::Endpoint;
use bytes::Bytes;
use probe::{Mismatch, Probe};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// When this many differing keys have accumulated, the scan pauses to recheck them.
const SUSPECTS: usize = 10_000;
/// The number of keys compared in one batch.
const BATCH_KEYS: usize = 256;
/// The comparison stops after this many differences.
const DIFFERENCES: u64 = 1000;
/// The maximum number of keys that are listed as "kept changing".
const NAMED_CHANGING: u64 = 20;
/// A key's TTLs on the two servers count as equal if they differ by at most `--wait` or this, whichever is longer. TTLs drift
/// because Redis 6 replicates some as relative durations.
const LEAST_SLACK: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How much of a key is printed.
const QUOTED_BYTES: usize = 200;

const EXIT_DIFFERENT: u8 = 1;
const EXIT_FAILED: u8 = 3;
const EXIT_CHANGING: u8 = 4;

/// Which servers to compare.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Compare {
    /// One server, usually the source of a move. If it wants a password, that is taken from `REDISCLI_AUTH`
    #[arg(value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    first: Endpoint,
    /// The other
    #[arg(value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    second: Endpoint,
    /// The ACL user of that password
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// For how long a key must differ, unchanged, to be reported. Make it longer than replication lags
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 2000)]
    wait: u32,
}

/// A key that differed between the servers, and is waiting to be rechecked.
struct Suspect {
    key: Bytes,
    mismatch: Mismatch,
    /// The time at which the current mismatch was first seen.
    since: Instant,
}

struct Comparison {
    servers: [Server; 2],
    wait: Duration,
    database: u32,
    suspects: Vec<Suspect>,
    /// The total key count of both servers at the start, for reporting progress.
    expected_keys: u64,
    scanned_keys: u64,
    compared_keys: u64,
    rechecked_keys: u64,
    differences: u64,
    changing_keys: u64,
    told_at: Instant,
}

impl Compare {
    pub(crate) fn run(&self) -> ExitCode {
        self.compare().unwrap_or_else(|error| {
            eprintln!("kevy: {error}");
            ExitCode::from(EXIT_FAILED)
        })
    }

    fn compare(&self) -> io::Result<ExitCode> {
        let open = |endpoint| Server::open(endpoint, self.user.as_deref());
        let first = open(&self.first)?;
        // The user may exist only on the first server.
        let second = Server::open(&self.second, None).or_else(|_| open(&self.second))?;
        let mut comparison = Comparison {
            servers: [first, second],
            wait: Duration::from_millis(self.wait.into()),
            database: 0,
            suspects: Vec::new(),
            expected_keys: 0,
            scanned_keys: 0,
            compared_keys: 0,
            rechecked_keys: 0,
            differences: 0,
            changing_keys: 0,
            told_at: Instant::now(),
        };
        let databases = comparison.databases()?;
        for database in &databases {
            comparison.compare_database(*database)?;
        }
        let libraries = comparison.compare_libraries()?;
        Ok(comparison.conclude(databases.len(), libraries))
    }
}

impl Comparison {
    /// The databases that have keys on either server.
    fn databases(&mut self) -> io::Result<BTreeSet<u32>> {
        let (mut databases, mut run_ids) = (BTreeSet::new(), BTreeSet::new());
        for server in &mut self.servers {
            let info = server.info()?;
            if info
                .text("run_id")
                .is_some_and(|id| !run_ids.insert(id.to_owned()))
            {
                return Err(io::Error::other("both addresses lead to the same server"));
            }
            if info.is_set("cluster_enabled") && info.text("kevy_version").is_none() {
                server.read_all_of_node()?;
            }
            for (database, row) in info.rows("db") {
                self.expected_keys += row.number("keys").unwrap_or(0.0) as u64;
                databases.insert(database);
            }
        }
        Ok(databases)
    }

    fn compare_database(&mut self, database: u32) -> io::Result<()> {
        self.database = database;
        for server in &mut self.servers {
            server.select(database)?;
        }
        // Scan each server in turn. The first server's keys are compared in full, so the scan of the second only has to find keys
        // that the first lacks.
        for (side, first) in [(0, Probe::Type), (1, Probe::Origin)] {
            let (mut cursor, mut count) = (Some(0), 1);
            while let Some(at) = cursor.filter(|_| self.differences < DIFFERENCES) {
                let (next, keys) = self.servers[side].scan(at, count)?;
                // Choose the next `COUNT` so that the `SCAN` reply stays small even with long key names.
                let longest = keys.iter().map(Bytes::len).fold(1, usize::max);
                count = (pipeline::PAGE_BYTES / longest).clamp(1, BATCH_KEYS.min(2 * count));
                for batch in keys.chunks(BATCH_KEYS) {
                    self.check(batch, &first)?;
                }
                self.scanned_keys += keys.len() as u64;
                self.compared_keys += if side == 0 { keys.len() as u64 } else { 0 };
                self.tell_progress();
                cursor = Some(next).filter(|next| *next != 0);
            }
        }
        self.recheck()
    }

    fn probe(&mut self, keys: &[Bytes], first: &Probe) -> io::Result<Vec<Option<Mismatch>>> {
        pipeline::run(&mut self.servers, keys, first, self.wait.max(LEAST_SLACK))
    }

    fn check(&mut self, keys: &[Bytes], first: &Probe) -> io::Result<()> {
        let mismatches = self.probe(keys, first)?;
        for (key, mismatch) in keys.iter().zip(mismatches) {
            // Copy the key, so that it does not keep the whole `SCAN` reply alive.
            let (key, since) = (|| Bytes::copy_from_slice(key), Instant::now());
            self.suspects.extend(mismatch.map(|mismatch| Suspect {
                key: key(),
                mismatch,
                since,
            }));
        }
        if self.suspects.len() >= SUSPECTS {
            self.recheck()?;
        }
        Ok(())
    }

    /// Rechecks each differing key until it is equal, has differed unchanged for `--wait`, or has kept changing for twice as long.
    fn recheck(&mut self) -> io::Result<()> {
        self.rechecked_keys += self.suspects.len() as u64;
        let until = Instant::now() + 2 * self.wait;
        // The first recheck may examine more of a key than the scan did, so a different mismatch then does not mean that the key changed.
        let mut is_first_round = true;
        while !self.suspects.is_empty() {
            std::thread::sleep(RECHECK_INTERVAL);
            let (now, suspects, mut mismatches) = (
                Instant::now(),
                std::mem::take(&mut self.suspects),
                Vec::new(),
            );
            for batch in suspects.chunks(BATCH_KEYS) {
                let keys: Vec<Bytes> = batch.iter().map(|suspect| suspect.key.clone()).collect();
                mismatches.extend(self.probe(&keys, &Probe::Type)?);
            }
            for (
                Suspect {
                    key,
                    mismatch: before,
                    since,
                },
                mismatch,
            ) in suspects.into_iter().zip(mismatches)
            {
                let Some(mismatch) = mismatch else { continue };
                let since = if mismatch == before { since } else { now };
                if mismatch == before && now >= since + self.wait {
                    self.report_difference(&self.name(&key), &mismatch.describe(&self.servers));
                } else if now >= until && mismatch != before && !is_first_round {
                    self.changing_keys += 1;
                    if self.changing_keys <= NAMED_CHANGING {
                        print(&format!("{}: kept changing", self.name(&key)));
                    }
                } else {
                    self.suspects.push(Suspect {
                        key,
                        mismatch,
                        since,
                    });
                }
            }
            is_first_round = false;
            self.tell_progress();
        }
        Ok(())
    }

    /// Compares the function libraries, and returns how many there are.
    fn compare_libraries(&mut self) -> io::Result<usize> {
        let until = Instant::now() + self.wait;
        let [first, second]: [BTreeMap<Bytes, Bytes>; 2] = loop {
            let both = [self.servers[0].libraries()?, self.servers[1].libraries()?];
            if both[0] == both[1] || Instant::now() >= until {
                break both;
            }
            std::thread::sleep(RECHECK_INTERVAL);
        };
        let names: BTreeSet<&Bytes> = first.keys().chain(second.keys()).collect();
        for name in &names {
            let what = match (first.get(*name), second.get(*name)) {
                (one, other) if one == other => continue,
                (Some(_), Some(_)) => "the code differs".into(),
                (one, _) => format!("only on {}", self.servers[usize::from(one.is_none())]),
            };
            self.report_difference(&format!("library {}", quoted(name)), &what);
        }
        Ok(names.len())
    }

    fn name(&self, key: &[u8]) -> String {
        format!("database {}, key {}", self.database, quoted(key))
    }

    fn report_difference(&mut self, name: &str, what: &str) {
        self.differences += 1;
        if self.differences <= DIFFERENCES {
            print(&format!("{name}: {what}"));
        }
    }

    fn tell_progress(&mut self) {
        if self.told_at.elapsed() >= PROGRESS_INTERVAL {
            self.told_at = Instant::now();
            let percent = (100 * self.scanned_keys / self.expected_keys.max(1)).min(100);
            let (compared, waiting, differences) =
                (self.compared_keys, self.suspects.len(), self.differences);
            eprintln!(
                "comparing: {percent} %, {compared} keys, {waiting} to check again, {differences} differences"
            );
        }
    }

    fn conclude(&self, databases: usize, libraries: usize) -> ExitCode {
        let (compared, rechecked) = (self.compared_keys, self.rechecked_keys);
        let (verdict, code) = match (self.differences, self.changing_keys) {
            (0, 0) => ("equal".into(), 0),
            (0, count) => (
                format!(
                    "not verified: {count} keys kept changing, and all others are equal. Pause the writes and compare again"
                ),
                EXIT_CHANGING,
            ),
            (DIFFERENCES.., _) => (
                format!("different: stopped after {DIFFERENCES} differences"),
                EXIT_DIFFERENT,
            ),
            (count, _) => (format!("different: {count} differences"), EXIT_DIFFERENT),
        };
        print(&format!(
            "compared {compared} keys in {databases} databases, {rechecked} of them again, and {libraries} function libraries\n{verdict}"
        ));
        ExitCode::from(code)
    }
}

fn quoted(name: &[u8]) -> String {
    let more = if name.len() > QUOTED_BYTES { "..." } else { "" };
    format!(
        "\"{}\"{more}",
        name[..name.len().min(QUOTED_BYTES)].escape_ascii()
    )
}

/// Prints the text and ignores a closed pipe, since the exit code still gives the result.
fn print(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
