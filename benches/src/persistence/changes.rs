//! `--changes`: what the change feed costs writers, how soon an event arrives, and how fast one reader is.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use kevy_proto::changes::ChangeBatch;
use kevy_proto::resp::{FromReply, ReplyDecoder};
use serde::Serialize;

use super::durable::{find_writer, under_load};
use super::fill;
use super::paced::Paced;
use crate::control::{Control, encode};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, turns};
use crate::launch::{self, KevyArgs, Running, Target};
use crate::stats::{median, paired_ratio};
use crate::table::aligned;
use crate::{group, interrupt};

/// The connections and the pipeline depth of the writers.
const LOADS: [(usize, usize); 2] = [(50, 1), (50, 16)];
/// The setting in each measurement of the writers, and whether a stalled reader is there.
const VARIANTS: [(&str, bool); 3] = [("no", false), ("yes", false), ("yes", true)];
/// The default `appendfsync`, and the one under which replies wait neither for a sync nor for other members.
const POLICIES: [&str; 2] = ["always", "everysec"];
const KEYS: u64 = 100_000;
/// The writes per second beside which the delay is measured, and those that a reader must keep up with.
const USUAL_RATE: u32 = 10_000;
const HIGH_RATE: u32 = 200_000;

/// The flags of `--changes`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ChangeOptions {
    /// Measure instead: the change feed's cost for writers, its delay on each member, and the rate of one reader
    #[arg(id = "changes", long = "changes", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// Exit 1 when writers keep less of their rate
    #[arg(long, value_name = "RATIO", requires = "changes")]
    min_writer_ratio: Option<f64>,
    /// Exit 1 when the median delay of an event is longer on any member, in milliseconds
    #[arg(long, value_name = "MS", requires = "changes")]
    max_change_delay_ms: Option<f64>,
    /// Exit 1 when one reader gets fewer events per second
    #[arg(long, value_name = "RATE", requires = "changes")]
    min_reader_rate: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    kind: Kind,
    figure: f64,
    /// The rate of the writers. For a ratio, it is that without the setting.
    writes_per_s: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    WriterRatio,
    DelayMs,
    EventsPerS,
}

pub(crate) fn run(harness: &Harness<'_>, limits: &ChangeOptions) -> Result<Findings, Error> {
    let (rounds, window) = (harness.options.rounds(), harness.setup.window);
    let kevy = group::kevy_args(harness.options, "--changes")?;
    let mut rows = Vec::new();
    for policy in POLICIES {
        for is_group in [false, true] {
            rows.extend(writers(&kevy, (is_group, policy), rounds, window)?);
        }
        rows.extend(delays(&kevy, policy, window)?);
    }
    rows.extend(reader_rates(&kevy, window * rounds as u32)?);
    harness.publish(&table(&rows), &rows)?;
    Ok(rows.iter().filter_map(|row| finding(row, limits)).collect())
}

/// Starts one server or three members. Returns them with the address of the primary.
fn start(
    kevy: &KevyArgs,
    (is_group, policy): (bool, &str),
    changes: &str,
) -> Result<(Vec<Running>, SocketAddr), Error> {
    // Servers are started with these two variables, which make them act as under `everysec`.
    let defaults = ["env", "-uKEVY_APPENDFSYNC", "-uKEVY_MIN_REPLICAS_TO_WRITE"];
    let path = kevy.path.display().to_string();
    let words = [
        &*path,
        "--changes",
        changes,
        "--auto-aof-rewrite-percentage",
        "0",
    ];
    let program: Vec<_> = (defaults.into_iter().filter(|_| policy == POLICIES[0]))
        .chain(words)
        .map(String::from)
        .collect();
    let servers: Vec<_> = if is_group {
        group::start_program(&program, kevy.threads, None, None)?.into()
    } else {
        let flags = ["--port", "{port}", "--threads", &kevy.threads.to_string()];
        vec![launch::start(
            &Target::command("kevy", &program, &flags),
            None,
        )?]
    };
    let (addr, _) = find_writer(&servers)?;
    Ok((servers, addr))
}

fn writers(
    kevy: &KevyArgs,
    (is_group, policy): (bool, &str),
    rounds: usize,
    window: Duration,
) -> Result<Vec<Row>, Error> {
    let mut rates = LOADS.map(|_| VARIANTS.map(|_| Vec::new()));
    for (_, at) in turns(VARIANTS.len(), rounds) {
        let (changes, has_reader) = VARIANTS[at];
        let (_servers, addr) = start(kevy, (is_group, policy), changes)?;
        let _reader = has_reader.then(|| stall(addr)).transpose()?;
        let mut control = Control::connect(addr)?;
        // The reader stalls once these writes have filled its output buffer.
        under_load(addr, LOADS[1], || interrupt::pause(window / 2).map(|()| 0))?;
        for (load, rates) in LOADS.into_iter().zip(&mut rates) {
            rates[at].push(under_load(addr, load, || {
                let before = control.commands_processed()?;
                interrupt::pause(window)?;
                Ok(control.commands_processed()? - before)
            })?);
        }
    }
    let deployment = if is_group { "group" } else { "one server" };
    let rows =
        LOADS
            .iter()
            .zip(&rates)
            .flat_map(|((connections, pipeline), [off, on, stalled])| {
                [(on, "changes yes"), (stalled, "beside a stalled reader")].map(
                    |(rates, variant)| Row {
                        name: format!(
                            "{policy}, {deployment}, SET c={connections} P={pipeline}, {variant}"
                        ),
                        kind: Kind::WriterRatio,
                        figure: paired_ratio(rates, off).unwrap_or_default(),
                        writes_per_s: median(off).unwrap_or_default(),
                    },
                )
            });
    Ok(rows.collect())
}

/// A connection that asks for the coming changes many times, and reads no reply.
fn stall(addr: SocketAddr) -> Result<TcpStream, Error> {
    let mut reader = Reader::connect(addr)?;
    for _ in 0..1000 {
        reader.send("0")?;
    }
    Ok(reader.stream)
}

/// The time from sending a write to getting its event, on each member of a group.
fn delays(kevy: &KevyArgs, policy: &str, window: Duration) -> Result<Vec<Row>, Error> {
    let (members, primary) = start(kevy, (true, policy), "yes")?;
    fill(
        members
            .iter()
            .find(|it| it.addr == primary)
            .expect("it is a member"),
        KEYS,
    )?;
    let (mut control, mut rows) = (Control::connect(primary)?, Vec::new());
    let mut load = Paced::start(primary, KEYS, USUAL_RATE, None)?;
    for (member, name) in members.iter().zip(group::NAMES) {
        let (mut reader, mut delays_ms) = (Reader::connect(member.addr)?, Vec::new());
        load.take()?;
        let until = Instant::now() + window;
        while Instant::now() < until {
            let sent = Instant::now();
            control.send(&encode([&b"INCR"[..], b"probe"].into_iter()))?;
            while !(reader.read()?.events.iter()).any(|it| it.key.as_deref() == Some(b"probe")) {}
            delays_ms.push(sent.elapsed().as_secs_f64() * 1e3);
            control.receive()?;
        }
        let (seen, role) = (
            load.take()?,
            if member.addr == primary {
                "primary"
            } else {
                "replica"
            },
        );
        rows.push(Row {
            name: format!("{policy}, median delay on the {role} {name}, ms"),
            kind: Kind::DelayMs,
            figure: median(&delays_ms).unwrap_or_default(),
            writes_per_s: seen.sets as f64 / seen.span.as_secs_f64(),
        });
    }
    load.finish()?;
    Ok(rows)
}

/// The events per second of a reader that follows a fast writer, counted until it has the last. Then it reads them all again.
fn reader_rates(kevy: &KevyArgs, window: Duration) -> Result<[Row; 2], Error> {
    // One connection cannot write so fast if it waits for each sync.
    let (servers, addr) = start(kevy, (false, POLICIES[1]), "yes")?;
    fill(&servers[0], KEYS)?;
    let mut reader = Reader::connect(addr)?;
    let (first, begun, mut events) = (reader.cursor.clone(), Instant::now(), 0);
    let mut load = Paced::start(addr, KEYS, HIGH_RATE + HIGH_RATE / 10, None)?;
    while begun.elapsed() < window {
        events += reader.read()?.events.len();
    }
    let seen = load.take()?;
    load.finish()?;
    let row = |name: &str, (events, end): (usize, Instant), since, writes_per_s| Row {
        name: format!("one reader {name}, events/s"),
        kind: Kind::EventsPerS,
        figure: events as f64 / end.duration_since(since).as_secs_f64(),
        writes_per_s,
    };
    let following = row(
        "that follows",
        reader.drain(events)?,
        begun,
        seen.sets as f64 / seen.span.as_secs_f64(),
    );
    let begun = Instant::now();
    reader.cursor = first;
    Ok([
        following,
        row("that catches up", reader.drain(0)?, begun, 0.0),
    ])
}

/// A reader that decodes every event, as an application would.
struct Reader {
    stream: TcpStream,
    input: BytesMut,
    cursor: String,
}

impl Reader {
    fn connect(addr: SocketAddr) -> Result<Self, Error> {
        let mut reader = Self {
            stream: Control::connect(addr)?.into_stream(),
            input: BytesMut::new(),
            cursor: "$".into(),
        };
        reader.read()?;
        Ok(reader)
    }

    fn send(&mut self, block_ms: &str) -> Result<(), Error> {
        let words = ["CHANGES", &self.cursor, "BLOCK", block_ms];
        let request = encode(words.iter().map(|word| word.as_bytes()));
        (self.stream.write_all(&request)).doing(|| "send CHANGES".to_owned())
    }

    fn read(&mut self) -> Result<ChangeBatch, Error> {
        interrupt::check()?;
        self.send("100")?;
        let (mut decoder, mut piece) = (ReplyDecoder::new(), vec![0; 64 << 10]);
        let (reply, length) = loop {
            if let Some(decoded) = decoder
                .decode(&self.input)
                .map_err(|error| Error::Reply(error.to_string()))?
            {
                break decoded;
            }
            match self
                .stream
                .read(&mut piece)
                .doing(|| "wait for changes".to_owned())?
            {
                0 => return Err(Error::Reply("the reader's connection ended".into())),
                length => self.input.extend_from_slice(&piece[..length]),
            }
        };
        self.input.advance(length);
        let batch = ChangeBatch::from_reply(reply)
            .map_err(|fault| Error::Reply(format!("CHANGES: {fault:?}")))?;
        self.cursor.clone_from(&batch.cursor);
        Ok(batch)
    }

    /// Reads to the end. Returns the number of events with the `earlier` ones, and when the last has come.
    fn drain(&mut self, earlier: usize) -> Result<(usize, Instant), Error> {
        let mut reached = (earlier, Instant::now());
        while let count @ 1.. = self.read()?.events.len() {
            reached = (reached.0 + count, Instant::now());
        }
        Ok(reached)
    }
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![
        ["measurement", "figure", "writes/s"]
            .map(String::from)
            .to_vec(),
    ];
    lines.extend(rows.iter().map(|row| {
        let digits = if row.kind == Kind::EventsPerS { 0 } else { 2 };
        vec![
            row.name.clone(),
            format!("{:.digits$}", row.figure),
            format!("{:.0}", row.writes_per_s),
        ]
    }));
    aligned(&lines, 1)
}

fn finding(row: &Row, limits: &ChangeOptions) -> Option<String> {
    let limit = match row.kind {
        Kind::WriterRatio => limits.min_writer_ratio.filter(|least| row.figure < *least),
        Kind::DelayMs => limits.max_change_delay_ms.filter(|most| row.figure > *most),
        Kind::EventsPerS => limits.min_reader_rate.filter(|least| row.figure < *least),
    }?;
    Some(format!(
        "{}: {:.2} misses the limit of {limit}",
        row.name, row.figure
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_row_is_held_against_its_own_limit() {
        let limits = ChangeOptions {
            is_on: true,
            min_writer_ratio: Some(0.9),
            max_change_delay_ms: Some(50.0),
            min_reader_rate: Some(2e5),
        };
        let fails = |kind, figure| {
            let row = Row {
                name: String::new(),
                kind,
                figure,
                writes_per_s: 0.0,
            };
            finding(&row, &limits).is_some()
        };
        assert!(fails(Kind::WriterRatio, 0.8) && !fails(Kind::WriterRatio, 0.9));
        assert!(fails(Kind::DelayMs, 51.0) && !fails(Kind::DelayMs, 0.8));
        assert!(fails(Kind::EventsPerS, 1e5) && !fails(Kind::EventsPerS, 3e5));
    }
}
