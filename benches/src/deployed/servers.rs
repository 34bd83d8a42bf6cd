//! The servers of one deployment.

use std::time::{Duration, Instant};

use super::Deployment;
use crate::control::{Control, Value};
use crate::error::Error;
use crate::launch::{self, KevyArgs, Launch, Running, Target};
use crate::measure::Setup;
use crate::{cores, group, interrupt, procfs};

/// For an election, and for replicas to catch up.
const TIMEOUT: Duration = Duration::from_mins(1);
const CACHE: [&str; 4] = ["--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru"];
const PROBE: [&str; 3] = ["SET", "key:probe", "1"];

/// The first takes the load, and the others follow it.
pub(super) struct Servers(Vec<Running>);

impl Servers {
    pub(super) fn of_kevy(
        kevy: &KevyArgs,
        deployment: Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        if deployment.replicas() == 2 {
            let scopes = (deployment == Deployment::Scopes).then_some("key:=a|b");
            let members = group::start(kevy, setup.server_cores.as_ref(), scopes)?;
            return Self(members.into()).prepare(deployment, setup);
        }
        let (path, threads) = (kevy.path.to_string_lossy(), kevy.threads.to_string());
        let words = || {
            let mut words = [&path, "--port", "{port}", "--threads", &threads]
                .map(String::from)
                .to_vec();
            if deployment.replicas() > 0 {
                let base = launch::free_ports(kevy.threads as u16)?.to_string();
                words.extend(
                    [
                        "--replication-role",
                        "primary",
                        "--replication-listen-port-base",
                        &base,
                    ]
                    .map(String::from),
                );
            }
            Ok(words)
        };
        Self::start("kevy", words, deployment, setup)
    }

    /// A Redis or Valkey, which has plain replicas where kevy has members.
    pub(super) fn of_peer(
        name: &str,
        command: &[String],
        deployment: Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        let more = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        Self::start(
            name,
            || Ok([command, &more.map(String::from)].concat()),
            deployment,
            setup,
        )
    }

    fn start(
        name: &str,
        words: impl Fn() -> Result<Vec<String>, Error>,
        deployment: Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        let start = || {
            let mut words = words()?;
            if deployment == Deployment::Cache {
                words.extend(CACHE.map(String::from));
            }
            let target = Target {
                name: name.into(),
                launch: Launch::Command(words),
                fsync: None,
                role: None,
            };
            launch::start(&target, setup.server_cores.as_ref())
        };
        let mut all = vec![start()?];
        for _ in 0..deployment.replicas() {
            let replica = start()?;
            expect_ok(
                &replica,
                &["REPLICAOF", "127.0.0.1", &all[0].addr.port().to_string()],
            )?;
            all.push(replica);
        }
        Self(all).prepare(deployment, setup)
    }

    fn prepare(mut self, deployment: Deployment, setup: &Setup) -> Result<Self, Error> {
        let writer = retry("no server accepts writes", || {
            Ok(self
                .0
                .iter()
                .position(|server| expect_ok(server, &PROBE).is_ok()))
        })?;
        self.0.swap(0, writer);
        if let Some(cores) = &setup.load_cores {
            self.0[1..]
                .iter()
                .try_for_each(|replica| cores::move_process(replica.pid(), cores))?;
        }
        self.await_replicas()?;
        if deployment == Deployment::MinReplicas {
            expect_ok(
                self.primary(),
                &["CONFIG", "SET", "min-replicas-to-write", "1"],
            )?;
        }
        expect_ok(self.primary(), &["CONFIG", "RESETSTAT"])?;
        Ok(self)
    }

    pub(super) fn primary(&self) -> &Running {
        &self.0[0]
    }

    /// Returns once every replica has all writes.
    pub(super) fn await_replicas(&self) -> Result<(), Error> {
        let (mut control, count) = (Control::connect(self.primary().addr)?, self.0.len() - 1);
        retry("the replicas do not catch up", || {
            control.call(&PROBE)?;
            Ok((control.call(&["WAIT", &count.to_string(), "1000"])?
                == Value::Integer(count as i64))
            .then_some(()))
        })
    }

    /// Of the primary, and of all replicas.
    pub(super) fn cpu_seconds(&self) -> Result<(f64, f64), Error> {
        let used = |server: &Running| procfs::cpu_seconds(server.pid());
        Ok((
            used(self.primary())?,
            self.0[1..].iter().map(used).sum::<Result<_, _>>()?,
        ))
    }
}

fn expect_ok(server: &Running, words: &[&str]) -> Result<(), Error> {
    let reply = Control::connect(server.addr)?.call(words)?;
    if reply == Value::Text(b"OK".into()) {
        return Ok(());
    }
    Err(Error::Reply(format!(
        "{} answered {reply}",
        words.join(" ")
    )))
}

fn retry<T>(
    failure: &str,
    mut attempt: impl FnMut() -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        if let Some(result) = attempt()? {
            return Ok(result);
        }
        interrupt::pause(Duration::from_millis(10))?;
    }
    Err(Error::Reply(format!("{failure} in {TIMEOUT:?}")))
}
