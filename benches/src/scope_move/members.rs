//! The three members of a move: its source, its target and a reader.

use std::fs;
use std::sync::Arc;

use crate::cores::Cores;
use crate::error::{Doing, Error};
use crate::launch::{self, KEVY_CONFIG, KevyArgs, Launch, Running, START_ATTEMPTS, Target};

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The target writes a scope of its own, so it is no reader and has no copy before the move.
const SCOPES: &str = "moving:=a, other:=b";
/// Offsets from a member's client port.
const ELECTION: u16 = 1;
const STREAMS: u16 = 2;

#[derive(Debug)]
pub(crate) struct Members {
    pub(crate) source: Running,
    pub(crate) target: Running,
    pub(crate) reader: Running,
}

impl Members {
    /// Starts all three; again on other ports if another process took one first.
    pub(crate) fn start(kevy: &KevyArgs, cores: Option<&Cores>) -> Result<Self, Error> {
        let mut attempt = 1;
        loop {
            match Self::start_once(kevy, cores) {
                Err(Error::Server { .. }) if attempt < START_ATTEMPTS => attempt += 1,
                outcome => return outcome,
            }
        }
    }

    fn start_once(kevy: &KevyArgs, cores: Option<&Cores>) -> Result<Self, Error> {
        let each = STREAMS + kevy.threads as u16;
        let first = launch::free_ports(3 * each)?;
        let ports = [0, 1, 2].map(|index| first + index * each);
        let start = |index: usize| {
            let scratch = tempfile::tempdir().doing(|| "make a scratch directory".to_owned())?;
            fs::write(scratch.path().join(KEVY_CONFIG), config(index, ports))
                .doing(|| format!("write {KEVY_CONFIG}"))?;
            let member = member(NAMES[index], kevy);
            launch::start_at(&member, cores, &Arc::new(scratch), ports[index])
        };
        Ok(Self {
            source: start(0)?,
            target: start(1)?,
            reader: start(2)?,
        })
    }

    /// Fails with the log of a member that has ended.
    pub(crate) fn check_alive(&mut self) -> Result<(), Error> {
        let all = [&mut self.source, &mut self.target, &mut self.reader];
        for (name, running) in NAMES.into_iter().zip(all) {
            if let Some(why) = running.death() {
                let name = format!("member {name}");
                return Err(Error::Server { name, why });
            }
        }
        Ok(())
    }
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

fn config(index: usize, ports: [u16; 3]) -> String {
    let peer = |at: usize| {
        format!(
            "{}@127.0.0.1:{}:{}",
            NAMES[at],
            ports[at] + ELECTION,
            ports[at]
        )
    };
    format!(
        "[cluster]\nnode_id = \"{}\"\npeers = \"{}\"\nscopes = \"{SCOPES}\"\n\
         [replication]\nlisten_port_base = {}\n",
        NAMES[index],
        [0, 1, 2].map(peer).join(","),
        ports[index] + STREAMS
    )
}
