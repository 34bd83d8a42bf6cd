//! Starts three members of a group.

use std::fs;
use std::sync::Arc;

use crate::cores::{self, Cores};
use crate::error::{Doing, Error};
use crate::launch::{self, KEVY_CONFIG, KevyArgs, Running, START_ATTEMPTS, Target};
use crate::options::Options;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Offsets from a member's client port.
const ELECTION: u16 = 1;
const STREAMS: u16 = 2;

/// How the members of the measurement `flag` are started.
pub(crate) fn kevy_args(options: &Options, flag: &str) -> Result<KevyArgs, Error> {
    let kevy = options.kevy_args()?;
    let mut kevy = kevy.ok_or_else(|| Error::Usage(format!("{flag} measures kevy")))?;
    // The sweep's default, one shard on one core, would put three servers on that core.
    if options.threads.is_none() && options.server_cores.is_none() {
        kevy.threads = cores::usable()?.len();
    }
    Ok(kevy)
}

/// Starts all three; again on other ports if another process took one first.
pub(crate) fn start(
    kevy: &KevyArgs,
    cores: Option<&Cores>,
    scopes: Option<&str>,
) -> Result<[Running; 3], Error> {
    let program = [kevy.path.display().to_string()];
    start_program(&program, kevy.threads, cores, scopes)
}

/// As [`start`], for a `program` of one or more words that becomes the server's process.
pub(crate) fn start_program(
    program: &[String],
    threads: usize,
    cores: Option<&Cores>,
    scopes: Option<&str>,
) -> Result<[Running; 3], Error> {
    let mut attempt = 1;
    loop {
        match start_once(program, threads, cores, scopes) {
            Err(Error::Server { .. }) if attempt < START_ATTEMPTS => attempt += 1,
            outcome => return outcome,
        }
    }
}

fn start_once(
    program: &[String],
    threads: usize,
    cores: Option<&Cores>,
    scopes: Option<&str>,
) -> Result<[Running; 3], Error> {
    let each = STREAMS + threads as u16;
    let first = crate::ports::free_ports(3 * each)?;
    let ports = [0, 1, 2].map(|index| first + index * each);
    let start = |index: usize| {
        let scratch = tempfile::tempdir().doing(|| "make a scratch directory".to_owned())?;
        fs::write(
            scratch.path().join(KEVY_CONFIG),
            config(index, ports, scopes),
        )
        .doing(|| format!("write {KEVY_CONFIG}"))?;
        let member = member(NAMES[index], program, threads);
        launch::start_at(&member, cores, &Arc::new(scratch), ports[index])
    };
    Ok([start(0)?, start(1)?, start(2)?])
}

/// A plain command, because [`launch::Launch::Kevy`] would change the settings of the log.
fn member(name: &str, program: &[String], threads: usize) -> Target {
    let threads = threads.to_string();
    let flags = [
        "--port",
        "{port}",
        "--threads",
        &threads,
        "--config",
        KEVY_CONFIG,
        "--dir",
        "data",
    ];
    Target::command(&format!("member {name}"), program, &flags)
}

fn config(index: usize, ports: [u16; 3], scopes: Option<&str>) -> String {
    let scopes = scopes.map_or_else(String::new, |table| format!("scopes = \"{table}\""));
    let peer = |at: usize| {
        format!(
            "{}@127.0.0.1:{}:{}",
            NAMES[at],
            ports[at] + ELECTION,
            ports[at]
        )
    };
    format!(
        "[cluster]\nnode_id = \"{}\"\npeers = \"{}\"\n{scopes}\n\
         [replication]\nlisten_port_base = {}\n",
        NAMES[index],
        [0, 1, 2].map(peer).join(","),
        ports[index] + STREAMS
    )
}
