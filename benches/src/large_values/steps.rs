//! The servers of one measurement, and what is done to the value on them.

use serde::Serialize;

use super::STEP_TIMEOUT;
use super::kind::Kind;
use super::probe::{self, Worst};
use crate::control::{Control, Value};
use crate::error::Error;
use crate::launch::{self, Role, Running, Target};
use crate::measure::Setup;
use crate::persistence::saving;
use crate::scope_move::{self, Members};
use crate::workload::Fsync;
use crate::{interrupt, replication};

/// Their slots, 15495 and 3300, are more than half of all slots apart, so two or more shards never hold both in one.
const NAMES: [&str; 2] = ["moving:{a}", "moving:{b}"];
const RENAME_SCRIPT: &str = "return redis.call('RENAME', KEYS[1], KEYS[2])";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Deployment {
    /// One server with the log
    Log,
    /// One server without the log, which saves an RDB file
    NoLog,
    /// A primary and a replica
    Replica,
    /// The three members of --scope-move; kevy only
    Scopes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Idle,
    Bgsave,
    Rename,
    ScriptRename,
    Move,
    Unlink,
    MoveScope,
}

/// What one server went through in one step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) step: Step,
    pub(super) node: &'static str,
    pub(super) worst: Worst,
}

/// A value, and how it is measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial<'a> {
    pub(super) kind: Kind,
    pub(super) elements: u64,
    pub(super) setup: &'a Setup,
}

impl Trial<'_> {
    /// Starts the servers, builds the value and runs the steps.
    pub(super) fn run(self, target: &Target, deployment: Deployment) -> Result<Vec<Sample>, Error> {
        use Step::{Bgsave, Idle, Move, MoveScope, Rename, ScriptRename, Unlink};
        let cores = self.setup.server_cores.as_ref();
        let logging = target.logging(Fsync::Everysec);
        match deployment {
            Deployment::Log => {
                let server = launch::start(&logging, cores)?;
                let steps = [Idle, Bgsave, Rename, ScriptRename, Move, Unlink];
                self.run_steps(&[("server", &server)], &steps)
            }
            Deployment::NoLog => {
                self.run_steps(&[("server", &launch::start(target, cores)?)], &[Bgsave])
            }
            Deployment::Replica => {
                let primary = launch::start(&logging.standing(Role::Primary), cores)?;
                let replica =
                    launch::start(&logging.standing(Role::ReplicaOf(primary.addr)), cores)?;
                replication::await_link(&replica)?;
                let nodes = [("primary", &primary), ("replica", &replica)];
                self.run_steps(&nodes, &[Idle, Rename])
            }
            Deployment::Scopes => {
                let kevy = target.kevy().expect("only kevy has scopes");
                let mut members = Members::start(kevy, cores)?;
                scope_move::await_scopes(&members)?;
                let nodes = [
                    ("source", &members.source),
                    ("reader", &members.reader),
                    ("target", &members.target),
                ];
                let samples = self.run_steps(&nodes, &[Idle, Rename, Move, MoveScope]);
                members.check_alive()?;
                samples
            }
        }
    }

    /// The first node writes the value. The second follows it, and the third is where its scope moves.
    fn run_steps(
        self,
        nodes: &[(&'static str, &Running)],
        steps: &[Step],
    ) -> Result<Vec<Sample>, Error> {
        let servers: Vec<_> = nodes.iter().map(|node| node.1).collect();
        self.kind.fill(servers[0].addr, NAMES[0], self.elements)?;
        let mut client = Client {
            control: Control::connect_waiting(servers[0].addr, STEP_TIMEOUT)?,
            servers: &servers,
            names: NAMES,
            database: "0",
        };
        // `WAIT` counts only after a write of its connection.
        client.call(&["SET", "moving:filled", "1"], &ok())?;
        client.await_follower()?;
        interrupt::pause(self.setup.window)?;
        let mut samples = Vec::new();
        for &step in steps {
            let seen = probe::during(&servers, || {
                client.run(step)?;
                interrupt::pause(self.setup.window)
            })?;
            let (command, length) = self.kind.length(self.elements);
            let length = if step == Step::Unlink { 0 } else { length };
            client.call(&[command, client.names[0]], &Value::Integer(length as i64))?;
            let sample = |(&(node, _), worst)| Sample { step, node, worst };
            samples.extend(nodes.iter().zip(seen).map(sample));
        }
        Ok(samples)
    }
}

/// The client that works on the value.
struct Client<'a> {
    control: Control,
    servers: &'a [&'a Running],
    /// The value's name, and its next one.
    names: [&'static str; 2],
    database: &'static str,
}

impl Client<'_> {
    fn run(&mut self, step: Step) -> Result<(), Error> {
        let [name, next] = self.names;
        match step {
            Step::Idle => return Ok(()),
            Step::Bgsave => return saving::save(&mut self.control),
            Step::Rename => {
                self.call(&["RENAME", name, next], &ok())?;
                self.names.reverse();
            }
            Step::ScriptRename => {
                self.call(&["EVAL", RENAME_SCRIPT, "2", name, next], &ok())?;
                self.names.reverse();
            }
            Step::Move => {
                self.database = "1";
                self.call(&["MOVE", name, self.database], &Value::Integer(1))?;
                self.call(&["SELECT", self.database], &ok())?;
            }
            Step::Unlink => self.call(&["UNLINK", name], &Value::Integer(1))?,
            Step::MoveScope => {
                scope_move::move_scope(self.servers[0].addr)?;
                self.control = Control::connect_waiting(self.servers[2].addr, STEP_TIMEOUT)?;
                return self.call(&["SELECT", self.database], &ok());
            }
        }
        self.await_follower()
    }

    fn await_follower(&mut self) -> Result<(), Error> {
        if self.servers.len() == 1 {
            return Ok(());
        }
        self.call(&["WAIT", "1", "0"], &Value::Integer(1))
    }

    fn call(&mut self, words: &[&str], expected: &Value) -> Result<(), Error> {
        let reply = self.control.call(words)?;
        if reply == *expected {
            return Ok(());
        }
        let request = words.join(" ");
        Err(Error::Reply(format!("{request}: {reply}, not {expected}")))
    }
}

fn ok() -> Value {
    Value::Text(b"OK".into())
}
