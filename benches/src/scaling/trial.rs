//! The measurements of one case: the same prepared load on fresh servers in each layout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Bench;
use super::requests::{CHANNEL, Source, Workload};
use super::selection::{Case, Ports};
use crate::control::{ANSWER_TIMEOUT, Control, Value};
use crate::cores::Cores;
use crate::error::{Doing, Error};
use crate::launch::{self, Launch, Running, Target};
use crate::load::{DEEP_PIPELINE, Load, PreparedBatch, Replay, check_errors};
use crate::measure::{preload, slot_rows};
use crate::{interrupt, procfs};

/// Enough deep pipelines to keep a shard busy. More would make the count of finished batches coarser.
const CONNECTIONS_PER_SHARD: usize = 8;
/// Batches tend to end together, so a window is extended until the average connection has finished this many ...
const MIN_BATCHES: usize = 32;
/// ... or it has this many times its length and any batch has finished.
const MAX_WINDOWS: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    OneShard,
    Shards,
    Processes,
}

impl Layout {
    pub(super) const ALL: [Self; 3] = [Self::OneShard, Self::Shards, Self::Processes];

    pub(super) fn name(self, shards: usize) -> String {
        match self {
            Self::OneShard => "1 shard".to_owned(),
            Self::Shards => format!("{shards} shards"),
            Self::Processes => format!("{shards} processes"),
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) ops_per_s: f64,
    pub(super) cpu_us_per_op: f64,
    /// Share of a core that each generator thread used.
    pub(super) generator_load: f64,
}

pub(super) struct Trial<'a> {
    bench: &'a Bench,
    case: Case,
    /// One set of batches per shard port, or one for the main port.
    parts: Vec<Arc<[PreparedBatch]>>,
}

impl<'a> Trial<'a> {
    /// Prepares the load. A short-lived server supplies the script's digest and the shards' slots.
    pub(super) fn new(bench: &'a Bench, case: Case) -> Result<Self, Error> {
        let mut trial = Self {
            bench,
            case,
            parts: Vec::new(),
        };
        let server = trial.start(Layout::Shards, 0)?;
        let mut control = Control::connect(server.addr)?;
        let digest = load_script(&mut control, case.workload)?;
        let (parts, slots) = if case.ports == Ports::Shard {
            let reply = control.call(&["CLUSTER", "SLOTS"])?;
            let wrong = || Error::Reply(format!("CLUSTER SLOTS answered {reply}"));
            (case.shards, Some(slot_rows(&reply).ok_or_else(wrong)?))
        } else {
            (1, None)
        };
        let (keys, value) = (bench.keys.ids().count(), "x".repeat(bench.value_bytes));
        let mut random = fastrand::Rng::with_seed(0);
        for part in 0..parts {
            let port = i64::from(shard_port(&server, part));
            let owns = |slot| {
                let has = |row: &(u16, u16, i64)| row.2 == port && (row.0..=row.1).contains(&slot);
                slots.as_ref().is_none_or(|rows| rows.iter().any(has))
            };
            let source = Source::new(&case, keys, &value, &digest, owns).ok_or_else(|| {
                Error::Usage(format!("{case}: too few keys, shard {part} has none"))
            })?;
            let batch = |_| {
                PreparedBatch::new(case.pipeline, || source.request(case.workload, &mut random))
            };
            let count = keys.div_ceil(parts * case.pipeline);
            trial.parts.push((0..count).map(batch).collect());
        }
        Ok(trial)
    }

    pub(super) fn run(&self, layout: Layout) -> Result<Sample, Error> {
        let count = if layout == Layout::Processes {
            self.case.shards
        } else {
            1
        };
        let servers = (0..count).map(|number| self.start(layout, number));
        let mut servers = servers.collect::<Result<Vec<_>, _>>()?;
        self.measure(layout, &servers).map_err(|error| {
            match servers.iter_mut().find_map(Running::death) {
                Some(why) => Error::Reply(format!("{error}; {why}")),
                None => error,
            }
        })
    }

    /// A plain command, because [`Launch::Kevy`] would change the settings of the log.
    fn start(&self, layout: Layout, first_core: usize) -> Result<Running, Error> {
        let mut words = vec![self.bench.kevy.clone(), "--port".into(), "{port}".into()];
        let (mut threads, mut ports) = (1, 1);
        if layout == Layout::Shards {
            threads = self.case.shards;
            if let Some(count) = self.case.accept_shards {
                words.extend(["--accept-shards".into(), count.to_string()]);
            }
            if self.case.ports == Ports::Shard {
                words.push("--cluster".into());
                ports += threads as u16;
            }
        }
        words.extend(["--threads".into(), threads.to_string()]);
        words.extend_from_slice(&self.bench.flags);
        let target = Target {
            name: layout.name(self.case.shards),
            launch: Launch::Command(words),
            fsync: None,
            role: None,
        };
        launch::start_with_ports(&target, self.cores(first_core, threads).as_ref(), ports)
    }

    fn cores(&self, first: usize, count: usize) -> Option<Cores> {
        let all = self.bench.setup.server_cores.as_ref()?;
        Cores::new(all.list()[first..first + count].to_vec())
    }

    fn measure(&self, layout: Layout, servers: &[Running]) -> Result<Sample, Error> {
        let setup = &self.bench.setup;
        std::thread::scope(|scope| {
            let threads: Vec<_> = servers
                .iter()
                .map(|server| scope.spawn(|| self.fill(server)))
                .collect();
            let panicked = |_| Error::Reply("a loading thread panicked".into());
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(panicked)?)
        })?;
        let shards = if layout == Layout::OneShard {
            1
        } else {
            self.case.shards
        };
        let cores = setup.load_cores.clone().or_else(|| self.cores(0, shards));
        let clients = self.connect(layout, servers, shards)?;
        let enough = MIN_BATCHES * clients.len() * self.case.pipeline;
        let load = Load::with_clients(clients, cores.as_ref())?;
        interrupt::pause(setup.warm_up)?;
        let sample = window(&load, servers, setup.window, enough as u64);
        // A broken connection or an error reply explains a failed window best.
        load.finish()?;
        servers.iter().try_for_each(check_errors)?;
        sample
    }

    fn fill(&self, server: &Running) -> Result<(), Error> {
        load_script(&mut Control::connect(server.addr)?, self.case.workload)?;
        if self.case.workload.uses_strings() {
            preload(server.addr, &self.bench.keys, self.bench.value_bytes)?;
        }
        Ok(())
    }

    fn connect(
        &self,
        layout: Layout,
        servers: &[Running],
        shards: usize,
    ) -> Result<Vec<Replay>, Error> {
        let wanted = if self.case.pipeline >= DEEP_PIPELINE {
            CONNECTIONS_PER_SHARD * shards
        } else {
            self.bench.connections
        };
        let each = wanted.div_ceil(self.case.shards);
        let (mut clients, mut random) = (Vec::new(), fastrand::Rng::with_seed(0));
        // Consecutive connections go to different generator threads, so no layout has only clients on its own core.
        for number in 0..each * self.case.shards {
            let shard = number / each;
            let server = &servers[shard % servers.len()];
            let mut addr = server.addr;
            if layout == Layout::Shards && self.case.ports == Ports::Shard {
                addr.set_port(shard_port(server, shard));
            }
            let batches = Arc::clone(&self.parts[shard % self.parts.len()]);
            let at = random.usize(..batches.len());
            clients.push(Replay::new(
                Control::connect(addr)?.into_stream(),
                batches,
                at,
            ));
        }
        if self.case.workload == Workload::Publish {
            for server in servers {
                let mut control = Control::connect(server.addr)?;
                control.call(&["SUBSCRIBE", CHANNEL])?;
                clients.push(Replay::new(control.into_stream(), Arc::new([]), 0));
            }
        }
        let clients: Result<_, std::io::Error> = clients.into_iter().collect();
        clients.doing(|| "prepare a connection".to_owned())
    }
}

pub(crate) fn window(
    load: &Load,
    servers: &[Running],
    length: Duration,
    enough_requests: u64,
) -> Result<Sample, Error> {
    let cpu_seconds = || -> Result<(f64, f64), Error> {
        let each = servers
            .iter()
            .map(|server| procfs::cpu_seconds(server.pid()));
        Ok((
            each.sum::<Result<_, _>>()?,
            procfs::cpu_seconds(std::process::id())?,
        ))
    };
    let (servers_before, generator_before) = cpu_seconds()?;
    let (begun, replies_before) = (Instant::now(), load.replies());
    loop {
        interrupt::pause(length)?;
        let done = load.replies() - replies_before;
        if done >= enough_requests || (done > 0 && begun.elapsed() / MAX_WINDOWS >= length) {
            break;
        }
        if done == 0 && begun.elapsed() > ANSWER_TIMEOUT {
            return Err(Error::Reply(format!(
                "no batch was answered in {ANSWER_TIMEOUT:?}"
            )));
        }
    }
    let requests = (load.replies() - replies_before) as f64;
    let seconds = begun.elapsed().as_secs_f64();
    let (servers_after, generator_after) = cpu_seconds()?;
    Ok(Sample {
        ops_per_s: requests / seconds,
        cpu_us_per_op: 1e6 * (servers_after - servers_before) / requests,
        generator_load: (generator_after - generator_before)
            / (seconds * load.thread_count() as f64),
    })
}

fn shard_port(server: &Running, shard: usize) -> u16 {
    server.addr.port().saturating_add(1 + shard as u16)
}

/// Returns the digest, which is empty for a workload without a script.
fn load_script(control: &mut Control, workload: Workload) -> Result<String, Error> {
    let Some(script) = workload.script() else {
        return Ok(String::new());
    };
    let reply = control.call(&["SCRIPT", "LOAD", script])?;
    let Value::Text(digest) = &reply else {
        return Err(Error::Reply(format!("SCRIPT LOAD answered {reply}")));
    };
    Ok(String::from_utf8_lossy(digest).into_owned())
}
