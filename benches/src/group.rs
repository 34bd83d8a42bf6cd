//! Starts three members of a group.

use std::fs;
use std::sync::Arc;

use crate::cores::{self, Cores};
use crate::error::{Doing, Error};
use crate::launch::{self, KEVY_CONFIG, KevyArgs, Launch, Running, START_ATTEMPTS, Target};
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
    let mut attempt = 1;
    loop {
        match start_once(kevy, cores, scopes) {
            Err(Error::Server { .. }) if attempt < START_ATTEMPTS => attempt += 1,
            outcome => return outcome,
        }
    }
}

fn start_once(
    kevy: &KevyArgs,
    cores: Option<&Cores>,
    scopes: Option<&str>,
) -> Result<[Running; 3], Error> {
    let each = STREAMS + kevy.threads as u16;
    let first = crate::ports::free_ports(3 * each)?;
    let ports = [0, 1, 2].map(|index| first + index * each);
    let start = |index: usize| {
        let scratch = tempfile::tempdir().doing(|| "make a scratch directory".to_owned())?;
        fs::write(
            scratch.path().join(KEVY_CONFIG),
            config(index, ports, scopes),
        )
        .doing(|| format!("write {KEVY_CONFIG}"))?;
        let member = member(NAMES[index], kevy);
        launch::start_at(&member, cores, &Arc::new(scratch), ports[index])
    };
    Ok([start(0)?, start(1)?, start(2)?])
}

/// A plain command, because [`Launch::Kevy`] would change the settings of the log.
fn member(name: &str, kevy: &KevyArgs) -> Target {
    let (path, threads) = (kevy.path.to_string_lossy(), kevy.threads.to_string());
    let words = [&path, "--port", "{port}", "--threads", &threads];
    let files = ["--config", KEVY_CONFIG, "--dir", "data"];
    Target {
        name: format!("member {name}"),
        launch: Launch::Command(words.into_iter().chain(files).map(String::from).collect()),
        fsync: None,
        role: None,
    }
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
