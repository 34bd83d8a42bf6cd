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

/// Makes a server's command line.
type Words<'a> = &'a dyn Fn() -> Result<Vec<String>, Error>;

/// The first takes the load, and the others follow it.
pub(super) struct Servers(Vec<Running>);

impl Servers {
    pub(super) fn of_kevy(
        kevy: &KevyArgs,
        peer: &[String],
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
                let base = crate::ports::free_ports(kevy.threads as u16)?.to_string();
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
        let replica_words = || {
            if deployment == Deployment::RedisReplica {
                Ok(peer.to_vec())
            } else {
                words()
            }
        };
        Self::start("kevy", [&words, &replica_words], deployment, setup)
    }

    /// A Redis or Valkey, which has plain replicas where kevy has members.
    pub(super) fn of_peer(
        name: &str,
        command: &[String],
        deployment: Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        let words = || Ok(with_log(command));
        Self::start(name, [&words, &words], deployment, setup)
    }

    fn start(
        name: &str,
        [of_primary, of_replica]: [Words<'_>; 2],
        deployment: Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        let start = |words: Words<'_>| {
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
        let mut all = vec![start(of_primary)?];
        for _ in 0..deployment.replicas() {
            let replica = start(of_replica)?;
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
        // kevy's `WAIT` does not count a Redis. Replicas show writes in their order, so the last one stands for all.
        let mark = fastrand::u64(..).to_string();
        let write = || Ok(expect_ok(self.primary(), &["SET", PROBE[1], &mark]).ok());
        retry("the primary accepts no writes", write)?;
        self.0[1..].iter().try_for_each(|replica| {
            let mut control = Control::connect(replica.addr)?;
            retry("the replicas do not catch up", || {
                let found = control.call(&["GET", PROBE[1]]);
                Ok(found
                    .ok()
                    .filter(|value| *value == Value::Text(mark.clone().into()))
                    .map(drop))
            })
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

fn with_log(command: &[String]) -> Vec<String> {
    let more = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    [command, &more.map(String::from)].concat()
}

fn expect_ok(server: &Running, words: &[&str]) -> Result<(), Error> {
    Control::connect(server.addr)?.expect_ok(words)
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
        interrupt::pause(Duration::from_millis(1))?;
    }
    Err(Error::Reply(format!("{failure} in {TIMEOUT:?}")))
}
