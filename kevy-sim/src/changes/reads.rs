//! Reads the clients' counters on every member, and compares them with what had been acknowledged by then, in true time.

use super::clients::counter_key;
use super::{PREFIXES, Play};
use crate::cluster::MEMBERS_MAX;
use crate::members::{AWAY, Scene, Visitor};
use crate::reply::{Reply, number, request};
use crate::swarm::Options;
use crate::world::{simulated_time, sleep};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const FIRST_CLIENT: u32 = 720;
/// `replica_max_staleness_ms` in half of the seeds, in the service's time.
const STALENESS_BOUND: Duration = Duration::from_secs(3);

pub(super) struct Reads {
    pub(super) staleness_bound: Option<Duration>,
    /// By counter: when each of its values was acknowledged, in order.
    acknowledged: RefCell<BTreeMap<String, Vec<(Duration, i64)>>>,
    /// By host: when it last started.
    starts: [Cell<Duration>; MEMBERS_MAX],
}

impl Reads {
    pub(super) fn new(options: &Options) -> Self {
        let cluster = options.cluster.filter(|_| options.seed.is_multiple_of(2));
        Self {
            staleness_bound: cluster.map(|cluster| STALENESS_BOUND / cluster.haste),
            acknowledged: RefCell::default(),
            starts: Default::default(),
        }
    }

    pub(super) fn note_acknowledged(&self, key: &str, value: i64) {
        let mut all = self.acknowledged.borrow_mut();
        (all.entry(key.into()).or_default()).push((simulated_time(), value));
    }

    pub(super) fn note_start(&self, host: usize, at: Duration) {
        self.starts[host].set(at);
    }

    /// The last value of a counter that was acknowledged before `time`.
    fn value_before(&self, key: &str, time: Duration) -> i64 {
        let all = self.acknowledged.borrow();
        let mut values = all.get(key).into_iter().flatten().rev();
        values
            .find(|(at, _)| *at < time)
            .map_or(0, |(_, value)| *value)
    }
}

pub(super) fn text_of(reply: Option<&Reply>) -> String {
    String::from_utf8_lossy(reply.and_then(Reply::as_bytes).map_or(&[], |bytes| bytes)).into()
}

pub(super) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    let value = |line: &'a str| line.strip_prefix(name)?.strip_prefix(':');
    info.lines().find_map(value).unwrap_or_default()
}

/// Whether a member knows a writer for all keys. Without one, it may be ready with an old copy.
fn follows(info: &str) -> bool {
    if field(info, "scopes").is_empty() {
        return !field(info, "election_primary").is_empty();
    }
    let count = |name| field(info, name).parse::<u32>().unwrap_or(0);
    count("scopes_open") + count("scopes_followed") == count("scopes")
        && field(info, "scopes_differing_members").is_empty()
        && info.contains("primary=1")
}

/// Checks `ready_has_earlier_writes` and `staleness_is_bounded` on one member, until the clients end.
pub(super) async fn check(play: Rc<Play>, member: usize) {
    let Some(reads) = play.orchestrator.as_ref().map(|it| &it.reads) else {
        return;
    };
    let (mut visitor, options) = (
        Visitor::new(&play, FIRST_CLIENT + member as u32),
        play.options(),
    );
    visitor.go_to(member);
    while !play.is_over() {
        sleep(AWAY * (1 + visitor.rng.below(6) as u32)).await;
        let client = visitor.rng.below(options.clients.into()) as u32;
        let keys: Vec<_> = (0..PREFIXES.len())
            .map(|prefix| counter_key(client, prefix))
            .collect();
        let gets = keys.iter().map(|key| request(["GET", key]));
        let requests = [request(["INFO", "replication", "members"])]
            .into_iter()
            .chain(gets);
        let (started, sent) = (reads.starts[member].get(), simulated_time());
        let Some(replies) = visitor.ask(requests.collect()).await else {
            continue;
        };
        let info = text_of(replies.first());
        let is_ready = field(&info, "readiness") == "ready" && follows(&info);
        // A member whose clock is slow takes a longer time for the bound. Within a step, hosts have no order.
        let slowness = 1e6 / (1e6 + options.drifts_ppm[member].min(0) as f64);
        let oldest = (reads.staleness_bound)
            .map(|bound| sent.saturating_sub(bound.mul_f64(slowness) + options.tick * 2));
        let limits = [
            ("ready_has_earlier_writes", is_ready.then_some(started)),
            ("staleness_is_bounded", oldest),
        ];
        for (key, reply) in keys.iter().zip(&replies[1..]) {
            for (check, time) in limits {
                let (shown, due) = (
                    number(reply).unwrap_or(0),
                    time.map(|time| reads.value_before(key, time)),
                );
                if let Some((time, due)) = time.zip(due)
                    && shown < due
                    && !matches!(reply, Reply::Error(_))
                {
                    let what =
                        format!("n{member} shows {shown} for {key}, which was {due} at {time:.3?}");
                    play.findings.accuse(check, &what);
                }
            }
        }
    }
}
