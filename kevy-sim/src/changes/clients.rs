//! Clients that stay with a member for as long as it acknowledges their writes to a prefix, and otherwise try the others in turn.

use super::{PREFIXES, Play, WRITERS_WITHIN};
use crate::checks::Violation;
use crate::members::{AWAY, PROGRESS, Scene, Visitor, number_of};
use crate::reply::{Reply, Request, request};
use crate::world::{simulated_time, sleep};
use std::rc::Rc;
use std::time::Duration;

const PROBER: u32 = 703;

pub(super) struct Worker {
    visitor: Visitor<Play>,
    /// By prefix.
    guesses: [usize; PREFIXES.len()],
}

impl Worker {
    pub(super) fn new(play: &Rc<Play>, number: u32) -> Self {
        let visitor = Visitor::new(play, number);
        Self {
            guesses: [visitor.node; PREFIXES.len()],
            visitor,
        }
    }

    /// The reply, if the write was acknowledged.
    pub(super) async fn write(&mut self, prefix: usize, write: Request) -> Option<Reply> {
        self.visitor.go_to(self.guesses[prefix]);
        let named = match self
            .visitor
            .ask(vec![write])
            .await
            .and_then(|mut all| all.pop())
        {
            Some(Reply::Error(text)) => str::from_utf8(&text).ok().and_then(|text| {
                number_of(
                    text.strip_prefix("MISDIRECTED writer is ")?
                        .split(':')
                        .next()?,
                )
            }),
            None => None,
            acknowledged => return acknowledged,
        };
        // Members with different tables may name each other.
        let next = (self.visitor.node + 1) % self.visitor.play.options().members;
        let is_followed = self.visitor.rng.below(4) > 0;
        self.guesses[prefix] = named.filter(|_| is_followed).unwrap_or(next);
        None
    }

    /// Repeats a write until it is acknowledged.
    pub(super) async fn insist(
        &mut self,
        prefix: usize,
        write: Request,
    ) -> Result<Reply, Violation> {
        let until = simulated_time() + WRITERS_WITHIN;
        while simulated_time() <= until {
            if let Some(reply) = self.write(prefix, write.clone()).await {
                return Ok(reply);
            }
            sleep(AWAY).await;
        }
        Err(no_writer(prefix))
    }

    /// Increments a client's counter under a prefix; whether that was acknowledged.
    async fn count(&mut self, client: u32, prefix: usize) -> bool {
        let key = counter_key(client, prefix);
        let Some(Reply::Integer(count)) = self.write(prefix, request(["INCR", &key])).await else {
            return false;
        };
        let (play, node) = (&self.visitor.play, self.visitor.node);
        if self.visitor.ack.sent < play.incidents.restored_at() {
            return false;
        }
        if let Some(orchestrator) = &play.orchestrator {
            orchestrator.reads.note_acknowledged(&key, count);
        }
        let mut counters = play.counters.borrow_mut();
        let counter = counters.entry((client, prefix)).or_default();
        if let Err(violation) = counter.count(count, self.visitor.ack, play.power_losses())
            && play.keeps_what_it_acknowledged()
        {
            let what = format!("{key} on n{node}: {}", violation.what);
            play.findings.accuse(violation.check, &what);
        }
        true
    }
}

pub(super) fn counter_key(client: u32, prefix: usize) -> String {
    format!("{}own{client}", PREFIXES[prefix])
}

fn no_writer(prefix: usize) -> Violation {
    Violation::new(PROGRESS, format!("nobody writes '{}'", PREFIXES[prefix]))
}

pub(super) async fn work(play: Rc<Play>, number: u32) {
    let mut worker = Worker::new(&play, number);
    while !play.is_over() {
        let (longest, rng) = (play.options().pause_max / 4, &mut worker.visitor.rng);
        sleep(Duration::from_millis(rng.below(longest.as_millis() as u64))).await;
        let prefix = rng.below(PREFIXES.len() as u64) as usize;
        worker.count(number, prefix).await;
    }
}

/// Finds out who writes each prefix, first of those without a known writer: a failing disk accepts few writes.
pub(super) async fn probe(play: Rc<Play>) {
    let mut worker = Worker::new(&play, PROBER);
    for prefix in (0..PREFIXES.len()).cycle().take_while(|_| !play.is_over()) {
        if play.writer_of(prefix).is_some() && !play.is_writable() {
            continue;
        }
        let write = request(["SET", &format!("{}probe", PREFIXES[prefix]), "1"]);
        for _ in 0..play.options().members {
            if worker.write(prefix, write.clone()).await.is_some() {
                play.writers[prefix].set(Some(worker.visitor.node));
                break;
            }
        }
        sleep(AWAY).await;
    }
}

/// Each counter goes on from its last acknowledged value.
pub(super) async fn audit(play: &Rc<Play>) -> Result<(), Violation> {
    let mut worker = Worker::new(play, PROBER + 1);
    let until = simulated_time() + WRITERS_WITHIN;
    for prefix in 0..PREFIXES.len() {
        for client in 0..play.options().clients {
            while !worker.count(client, prefix).await {
                if simulated_time() > until {
                    return Err(no_writer(prefix));
                }
                sleep(AWAY).await;
            }
        }
    }
    Ok(())
}
