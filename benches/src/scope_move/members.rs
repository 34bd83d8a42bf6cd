//! The three members of a move: its source, its target and a reader.

use crate::cores::Cores;
use crate::error::Error;
use crate::group::{self, NAMES};
use crate::launch::{KevyArgs, Running};

/// The target writes a scope of its own, so it is no reader and has no copy before the move.
const SCOPES: &str = "moving:=a, other:=b";

#[derive(Debug)]
pub(crate) struct Members {
    pub(crate) source: Running,
    pub(crate) target: Running,
    pub(crate) reader: Running,
}

impl Members {
    pub(crate) fn start(kevy: &KevyArgs, cores: Option<&Cores>) -> Result<Self, Error> {
        let [source, target, reader] = group::start(kevy, cores, Some(SCOPES))?;
        Ok(Self {
            source,
            target,
            reader,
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
