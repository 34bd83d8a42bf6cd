//! A stand-in for a Redis follows the node, which crashes, while links are cut and clients write transactions over several shards.
//!
//! After every dump and every transaction of the stream the copy must be a state that the node had, and in the end its last.

use super::{COUNTERS, CUT_OVER_WITHIN, Play, Reader, play};
use crate::checks::Violation;
use crate::client::{ANSWER_WITHIN, NODE};
use crate::replication::backups;
use crate::reply::{Reply, elements, number, request};
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::turmoil_host::MAIN_PORT;
use crate::world::{simulated_time, sleep, spawn, timeout};
use kevy_proto::resp::Args;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::psync::{Effect, Login, Psync, Work};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

const WRITERS: u64 = 2;
const TICK: Duration = Duration::from_millis(20);

/// Runs one simulation, with `options` as for [`simulate`](super::simulate).
pub fn simulate_way_back(options: Options, run: &Run) -> Report {
    play(options, run, None, |sim, play| {
        let play = Rc::clone(play);
        sim.client("replica", async move {
            for writer in 0..WRITERS {
                spawn(write(Rc::clone(&play), writer));
            }
            *play.violation.borrow_mut() = follow(&play).await.err();
        });
    })
}

/// Adds 1 to all counters at once, in either of two databases, which it also swaps.
async fn write(play: Rc<Play>, writer: u64) {
    let mut client = Reader::new(&play);
    client.rng = Rng::from_seed(play.context.options.seed ^ writer);
    while !play.healed.get() {
        let mut requests = vec![request([
            "SELECT",
            ["0", "1"][client.rng.below(2) as usize],
        ])];
        for _ in 0..=client.rng.below(4) {
            requests.push(request(["MULTI"]));
            requests.extend(COUNTERS.map(|counter| request(["INCR", counter])));
            requests.push(request(["EXEC"]));
        }
        requests.extend((client.rng.below(8) == 0).then(|| request(["SWAPDB", "0", "1"])));
        client.ask(requests).await;
        sleep(Duration::from_millis(client.rng.below(30))).await;
    }
}

/// The counters of both databases.
#[derive(Debug, Default)]
struct Copy {
    databases: [BTreeMap<String, String>; 2],
    selected: usize,
    dump: Vec<u8>,
}

impl Copy {
    fn take(&mut self, work: Work) -> Result<(), String> {
        match work {
            Work::SnapshotBegin => self.dump.clear(),
            Work::Chunk(chunk) => self.dump.extend(chunk),
            Work::SnapshotEnd => {
                let mut read = backups::read(&self.dump).map_err(|fault| fault.to_string())?;
                let mut database = |number| read.remove(&number).unwrap_or_default().into_iter();
                self.databases = [0, 1].map(|number| {
                    database(number)
                        .map(|(key, values)| (key, values.concat()))
                        .collect()
                });
            }
            Work::Requests(requests) => requests
                .iter()
                .try_for_each(|request| self.apply(request.args()))?,
        }
        let is_whole = |keys: &BTreeMap<_, _>| {
            COUNTERS
                .iter()
                .all(|key| keys.get(*key) == keys.get(COUNTERS[0]))
        };
        self.databases
            .iter()
            .all(is_whole)
            .then_some(())
            .ok_or_else(|| format!("{:?}", self.databases))
    }

    fn apply(&mut self, args: Args<'_>) -> Result<(), String> {
        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
        match words.iter().map(|word| &**word).collect::<Vec<_>>()[..] {
            ["SELECT", number] => self.selected = usize::from(number == "1"),
            ["SWAPDB", ..] => self.databases.swap(0, 1),
            ["SET" | "MSET", ref pairs @ ..] if pairs.len() % 2 == 0 => {
                let pairs = pairs.chunks(2).map(|pair| (pair[0].into(), pair[1].into()));
                self.databases[self.selected].extend(pairs);
            }
            _ => return Err(format!("nobody has written {words:?}")),
        }
        Ok(())
    }

    fn counts(&self) -> Vec<i64> {
        let count = |keys: &BTreeMap<_, String>| {
            keys.get(COUNTERS[0])
                .and_then(|text| text.parse().ok())
                .unwrap_or(0)
        };
        self.databases.iter().map(count).collect()
    }
}

/// The stand-in announces no port, because it could not answer the probe for modules there.
const LOGIN: Login<'static> = Login {
    user: b"",
    password: b"",
    host: None,
    port: 0,
};

async fn follow(play: &Play) -> Result<(), Violation> {
    let now = || Instant::default() + simulated_time();
    let mut rng = Rng::from_seed(play.context.options.seed ^ 0xbac4);
    let (mut psync, mut copy) = (
        Psync::new(true, Rng::from_seed(rng.next_u64()), now()),
        Copy::default(),
    );
    let (mut link, mut observer, mut until) = (None, Reader::new(play), now() + CUT_OVER_WITHIN);
    // A crash may leave a connection that nobody ends, so a silent one is cut too.
    let mut heard_at = now();
    while now() < until {
        psync.handle_time(now());
        while let Some(effect) = psync.poll_effect() {
            match effect {
                Effect::Connect(id) => {
                    match timeout(ANSWER_WITHIN, TcpStream::connect((NODE, MAIN_PORT))).await {
                        Ok(Ok(stream)) => {
                            (link, heard_at) = (Some((id, stream)), now());
                            psync.handle_connected(&LOGIN, now());
                        }
                        Ok(Err(_)) | Err(_) => psync.handle_closed(id, "refused", now()),
                    }
                }
                Effect::Disconnect(_) => link = None,
                Effect::Halted(reason) => return Err(Violation::new("stream_is_valid", reason)),
                Effect::IsKevy(_) | Effect::FullSync | Effect::PartialSync | Effect::Failed(_) => {}
            }
        }
        let is_cut = !play.healed.get() && (rng.below(60) == 0 || heard_at + TICK * 50 < now());
        if let Some((id, stream)) = &mut link {
            match exchange(&mut psync, stream).await.filter(|_| !is_cut) {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    heard_at = now();
                    psync.handle_bytes(*id, &bytes, now());
                }
                None => {
                    psync.handle_closed(*id, "cut", now());
                    // Half of the cuts stand for a restart of the Redis, so that many dumps are made amid writes.
                    if rng.below(2) == 0 {
                        psync.forget_position();
                    }
                    link = None;
                }
            }
        } else {
            sleep(TICK).await;
        }
        while let Some(work) = psync.poll_work(now()) {
            copy.take(work)
                .map_err(|what| Violation::new("transactions_are_whole", what))?;
            psync.applied();
            psync.installed(now());
            psync.logged(psync.applied_bytes().unwrap_or(0));
        }
        if !play.healed.get() {
            until = now() + CUT_OVER_WITHIN;
        } else if heard_at + TICK * 50 < now()
            && Some(copy.counts()) == counts_of_node(&mut observer).await
        {
            return Ok(());
        }
    }
    Err(Violation::new(
        "replica_converges",
        format!("{:?}", copy.databases),
    ))
}

/// Sends what is due, and returns what comes within a tick; `None` if the connection has ended.
async fn exchange(psync: &mut Psync, stream: &mut TcpStream) -> Option<Vec<u8>> {
    while let Some(output) = psync.poll_transmit() {
        stream.write_all(&output).await.ok()?;
    }
    let mut bytes = [0; 512];
    match timeout(TICK, stream.read(&mut bytes)).await {
        Ok(Ok(0) | Err(_)) => None,
        Ok(Ok(length)) => Some(bytes[..length].to_vec()),
        Err(_) => Some(Vec::new()),
    }
}

async fn counts_of_node(observer: &mut Reader<'_>) -> Option<Vec<i64>> {
    let lines = ["MULTI", "SELECT 0", "GET a", "SELECT 1", "GET a", "EXEC"];
    let replies = observer
        .ask(lines.map(|line| request(line.split(' '))).into())
        .await?;
    let count = |reply: &Reply| number(reply).unwrap_or(0);
    Some(
        elements(replies.last()?)?
            .iter()
            .skip(1)
            .step_by(2)
            .map(count)
            .collect(),
    )
}
