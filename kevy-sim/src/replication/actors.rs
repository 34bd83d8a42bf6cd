//! Clients of a primary and of its replicas: writers that count, readers, a client that waits at queues, an administrator.

use super::Play;
use super::options::{REPLICAS_MAX, ReplicationOptions};
use crate::checks::Violation;
use crate::checks::durability::{Ack, Counter};
use crate::checks::replica::{Fact, NodeNumber, Read, ReadTimed, unix_millis};
use crate::client::{Client, Context, Failure};
use crate::marks::Mark;
use crate::reply::{Reply, Request, elements, number, request};
use crate::world::{simulated_time, sleep};
use kevy_proto::rng::Rng;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How long a client stays away from a node that it could not reach.
const AWAY: Duration = Duration::from_millis(20);
/// Keys over several shards that one transaction writes.
pub(super) const GROUP: [&str; 3] = ["a", "b", "c"];
/// How many of a writer's keys with deadlines are looked at: the last ones.
const TIMED_KEYS: u64 = 4;
/// The longest time that such a key lives, unless it outlives the simulation.
pub(super) const LIVES_MAX: Duration = Duration::from_secs(3);

/// A client of one node, who comes back whenever the connection is lost.
pub(super) struct Visitor {
    pub(super) context: Context,
    pub(super) rng: Rng,
    options: ReplicationOptions,
    crashes: Rc<RefCell<[u32; REPLICAS_MAX + 1]>>,
    node: NodeNumber,
    number: u32,
    client: Option<Client>,
}

impl Visitor {
    /// Client `number` of the node `node`.
    pub(super) fn new(play: &Play, node: NodeNumber, number: u32) -> Self {
        let context = Context {
            node: super::NODES[node],
            ..play.context.clone()
        };
        let seed = context.options.seed ^ (u64::from(number) + 1) << 40;
        Self {
            rng: Rng::from_seed(Rng::from_seed(seed).next_u64()),
            context,
            options: play.options(),
            crashes: Rc::clone(&play.crashes),
            node,
            number,
            client: None,
        }
    }

    /// Sends requests and returns all replies; nothing if the connection was lost, or could not be made.
    ///
    /// # Errors
    /// A reply did not come in time, or was none.
    pub(super) async fn ask(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let crashes = self.crashes.borrow()[self.node];
        match self.try_to_ask(requests).await {
            Ok(replies) => Ok(Some(replies)),
            // A crash may leave a connection that nobody ends.
            Err(Failure::Unanswered { .. }) if self.crashes.borrow()[self.node] > crashes => {
                self.client = None;
                Ok(None)
            }
            Err(Failure::Refused | Failure::Closed { .. }) => {
                self.client = None;
                sleep(AWAY).await;
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    async fn try_to_ask(&mut self, requests: Vec<Request>) -> Result<Vec<Reply>, Failure> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                Client::connect_to_database(self.context.clone(), self.number, &mut self.rng)
                    .await?
            }
        };
        let replies = client.call_all(requests).await?;
        self.client = Some(client);
        Ok(replies)
    }

    pub(super) async fn pause(&mut self) {
        let longest = self.options.pause_max.as_millis() as u64;
        sleep(Duration::from_millis(self.rng.below(longest + 1))).await;
    }

    /// The nodes' wall clock.
    fn unix(&self) -> i64 {
        unix_millis(&self.context.clock, simulated_time())
    }
}

/// Lets an actor work; what it could not bear is a broken promise.
pub(super) async fn work(
    play: Rc<Play>,
    actor: impl Future<Output = Result<(), Failure>>,
    who: &'static str,
) {
    if let Err(failure) = actor.await {
        play.accuse(Violation::new("liveness", format!("{who}: {failure:?}")));
    }
    play.finished.set(play.finished.get() + 1);
}

// ---- writers -------------------------------------------------------------------------------------------------------------

pub(super) fn group_key(writer: u32, part: &str) -> String {
    format!("group:{writer}:{part}")
}

/// The pair's keys are on one shard.
fn pair_keys(writer: u32) -> [String; 2] {
    ["first", "second"].map(|place| format!("{{pair:{writer}}}:{place}"))
}

pub(super) async fn write(play: Rc<Play>, writer: u32) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, 0, writer);
    let (mut count, mut timed) = (0, 0);
    let mut counter = Counter::default();
    while !play.over.get() {
        visitor.pause().await;
        match visitor.rng.below(25) {
            0..=6 => {
                count += 1;
                let requests = write_group(&mut visitor.rng, writer, count);
                play.note(Fact::Writing {
                    writer,
                    number: count,
                });
                visitor.ask(requests).await?;
            }
            7..=9 => {
                count += 1;
                play.note(Fact::Writing {
                    writer,
                    number: count,
                });
                write_pair(&mut visitor, writer, count, None).await?;
            }
            10..=12 => {
                count += 1;
                write_and_wait(&play, &mut visitor, writer, count).await?;
            }
            13..=15 => {
                timed += 1;
                play.timed.borrow_mut().insert(writer, timed);
                let request = write_timed(&mut visitor, writer, timed);
                visitor.ask(vec![request]).await?;
            }
            16..=20 => increment(&play, &mut visitor, &mut counter).await?,
            _ => {
                let requests = (0..=visitor.rng.below(3))
                    .map(|_| write_anything(&mut visitor.rng, &visitor.context.options))
                    .collect();
                visitor.ask(requests).await?;
            }
        }
    }
    Ok(())
}

/// Increments the writer's own key, which shows every acknowledged increment that the primary has lost.
async fn increment(
    play: &Play,
    visitor: &mut Visitor,
    counter: &mut Counter,
) -> Result<(), Failure> {
    let (key, sent) = (format!("own:{}", visitor.number), simulated_time());
    let replies = visitor.ask(vec![request(["INCR", &key])]).await?;
    if let Some([Reply::Integer(value)]) = replies.as_deref()
        && let Err(violation) = counter.count(*value, Ack::since(sent), &play.power_losses)
        && !play.facts.borrow().contains(&Fact::Flushing)
    {
        play.accuse(violation);
    }
    Ok(())
}

fn write_group(rng: &mut Rng, writer: u32, count: u64) -> Vec<Request> {
    let count = count.to_string();
    let keys = GROUP.map(|part| group_key(writer, part));
    if rng.below(2) == 0 {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &count]);
        return vec![request(["MSET"].into_iter().chain(pairs))];
    }
    let sets = keys.iter().map(|key| request(["SET", key, &count]));
    [request(["MULTI"])]
        .into_iter()
        .chain(sets)
        .chain([request(["EXEC"])])
        .collect()
}

/// Writes the second of the pair only if the first is there, and then asks what else is to be asked. The last reply, if nothing
/// was refused and the connection held.
async fn write_pair(
    visitor: &mut Visitor,
    writer: u32,
    count: u64,
    then: Option<Request>,
) -> Result<Option<Reply>, Failure> {
    let [first, second] = pair_keys(writer).map(|key| request(["SET", &key, &count.to_string()]));
    let written = visitor.ask(vec![first]).await?;
    if written.is_none_or(|replies| replies.iter().any(is_error)) {
        return Ok(None);
    }
    let requests = [second].into_iter().chain(then).collect();
    let replies = visitor.ask(requests).await?;
    let replies = replies.filter(|replies| !replies.iter().any(is_error));
    Ok(replies.and_then(|mut replies| replies.pop()))
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// Writes everything and asks how many replicas have it.
async fn write_and_wait(
    play: &Play,
    visitor: &mut Visitor,
    writer: u32,
    count: u64,
) -> Result<(), Failure> {
    let wanted = 1 + visitor.rng.below(visitor.options.replicas as u64);
    let timeout = [20, 200, 1000][visitor.rng.below(3) as usize];
    let requests = write_group(&mut visitor.rng, writer, count);
    play.note(Fact::Writing {
        writer,
        number: count,
    });
    let written = visitor.ask(requests).await?;
    // What was refused is nowhere.
    if written.is_none_or(|replies| replies.iter().any(is_error)) {
        return Ok(());
    }
    let wait = request(["WAIT", &wanted.to_string(), &timeout.to_string()]);
    let asked = play.facts.borrow().len();
    let reply = write_pair(visitor, writer, count, Some(wait)).await?;
    if let Some(replicas @ 1..) = reply.as_ref().and_then(number) {
        visitor.context.marks.meet(Mark::Waited);
        play.note(Fact::Waited {
            writer,
            number: count,
            replicas: replicas as usize,
            asked,
        });
    }
    Ok(())
}

fn timed_key(writer: u32, number: u64) -> String {
    format!("timed:{writer}:{number}")
}

/// Every such key is written once, and says itself when it ends.
fn write_timed(visitor: &mut Visitor, writer: u32, number: u64) -> Request {
    let lives = LIVES_MAX.as_millis() as u64;
    let lives = match visitor.rng.below(4) {
        0 => 3_600_000,
        1 => visitor.rng.below(lives / 20),
        _ => visitor.rng.below(lives),
    };
    let deadline = (visitor.unix() + 1 + lives as i64).to_string();
    let key = timed_key(writer, number);
    request(["SET", &key, &deadline, "PXAT", &deadline])
}

/// Whatever depends on what is there, on the time, or on dice: it must be the same on replicas.
fn write_anything(rng: &mut Rng, options: &crate::swarm::Options) -> Request {
    if options.has_module_types() && rng.below(2) == 0 {
        return write_module_value(rng);
    }
    let n = rng.below(1000).to_string();
    let lives = rng.below(LIVES_MAX.as_millis() as u64).to_string();
    let few = rng.below(4);
    let [a, b] = [few, rng.below(4)].map(|few| few.to_string());
    let key = |kind: &str, few: &str| format!("{kind}:{few}");
    let (string, list, set) = (key("s", &a), key("l", &a), key("set", &a));
    let (hash, sorted, stream) = (key("h", &a), key("z", &a), key("x", &a));
    let texts: Vec<&str> = match rng.below(24) {
        0 => vec!["INCRBY", "counter", &n],
        1 => vec!["INCRBYFLOAT", "float", "1.7"],
        2 => vec!["SETRANGE", &string, &b, &n],
        // SET refuses the 0 that PEXPIRE takes.
        3 if lives == "0" => vec!["SET", &string, &n, "PX", "1"],
        3 => vec!["SET", &string, &n, "PX", &lives],
        4 => vec!["PERSIST", &string],
        5 => vec!["PEXPIRE", &string, &lives],
        6 => vec!["GETDEL", &string],
        7 | 8 => vec!["RPUSH", &list, &n],
        9 => vec!["LTRIM", &list, "-9", "-1"],
        10 => return request(["LMOVE", &list, &key("l", &b), "LEFT", "RIGHT"]),
        11 => vec!["SADD", &set, &n, &b],
        12 => vec!["SPOP", &set],
        13 => return request(["SUNIONSTORE", &set, &key("set", &b), &set]),
        14 => vec!["HSET", &hash, &b, &n],
        15 => vec!["HPEXPIRE", &hash, &lives, "FIELDS", "1", &b],
        16 => vec!["HINCRBY", &hash, &b, "3"],
        17 => vec!["ZINCRBY", &sorted, &n, &b],
        18 => vec!["ZPOPMIN", &sorted],
        19 => vec!["XADD", &stream, "MAXLEN", "5", "*", "f", &n],
        20 => return request(["RENAME", &string, &key("s", &b)]),
        21 => return request(["COPY", &string, &key("s", &b), "REPLACE"]),
        22 => vec!["DEL", &list, &set, &hash],
        _ => return request(["RPUSH", &key("queue", &b), &n]),
    };
    request(texts)
}

/// The filters grow by several layers, and the documents beyond one piece.
fn write_module_value(rng: &mut Rng) -> Request {
    let (n, member, a, b) = (rng.below(1000), rng.below(12), rng.below(3), rng.below(3));
    let kind = ["doc", "filter"][rng.below(2) as usize];
    let line = match rng.below(12) {
        0..=2 => {
            format!(r#"JSON.MERGE doc:{a} $ {{"m{member}":{{"n":{n},"list":[{n}.5,"{n:040}"]}}}}"#)
        }
        3 => format!("JSON.DEL doc:{a} $[?(@.n>{n})].list[0]"),
        4 => format!(r#"JSON.MSET doc:{a} $ {{"n":{n}}} doc:{b} $ {{}}"#),
        5..=7 => format!("BF.INSERT filter:{a} CAPACITY 2 ITEMS {n} {member}"),
        8 => format!("BF.ADD filter:{a} {n}"),
        9 => format!("RENAME {kind}:{a} {kind}:{b}"),
        10 => format!("COPY {kind}:{a} {kind}:{b} REPLACE"),
        _ => format!(
            "PEXPIRE {kind}:{a} {}",
            rng.below(LIVES_MAX.as_millis() as u64)
        ),
    };
    request(line.split(' '))
}

// ---- others --------------------------------------------------------------------------------------------------------------

pub(super) async fn read(play: Rc<Play>, node: NodeNumber, client: u32) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, node, client);
    while !play.over.get() {
        visitor.pause().await;
        let writer = visitor.rng.below(visitor.options.writers.into()) as u32;
        let asked = play.facts.borrow().len();
        if visitor.rng.below(4) == 0 {
            let last = play.timed.borrow().get(&writer).copied().unwrap_or(0);
            let number = last.saturating_sub(visitor.rng.below(TIMED_KEYS));
            let key = timed_key(writer, number);
            read_timed(&play, &mut visitor, (node, asked), key).await?;
        } else {
            read_counted(&play, &mut visitor, (node, asked), writer).await?;
        }
    }
    Ok(())
}

async fn read_counted(
    play: &Play,
    visitor: &mut Visitor,
    (node, asked): (NodeNumber, usize),
    writer: u32,
) -> Result<(), Failure> {
    let group = GROUP.map(|part| group_key(writer, part));
    let group = request(["MGET"].into_iter().chain(group.iter().map(String::as_str)));
    // The second is looked at first: what comes in between only makes the first newer.
    let [first, second] = pair_keys(writer);
    let pair = request(["MGET", &second, &first]);
    let at_once = visitor.rng.below(2) == 0;
    let requests = if at_once {
        vec![request(["MULTI"]), group, pair, request(["EXEC"])]
    } else {
        vec![group, pair]
    };
    let Some(mut replies) = visitor.ask(requests).await? else {
        return Ok(());
    };
    if at_once {
        let Some(Reply::Array(all)) = replies.pop() else {
            return Ok(());
        };
        replies = all;
    }
    let [group, pair] = &replies[..] else {
        return Ok(());
    };
    let (Some(group), Some([second, first])) = (elements(group), elements(pair)) else {
        return Ok(());
    };
    let counted = |reply: &Reply| number(reply).map(|number| number as u64);
    play.note(Fact::Read(Read {
        node,
        asked,
        at: simulated_time(),
        writer,
        group: group.iter().map(counted).collect(),
        pair: (counted(first), counted(second)),
    }));
    Ok(())
}

async fn read_timed(
    play: &Play,
    visitor: &mut Visitor,
    (node, asked): (NodeNumber, usize),
    key: String,
) -> Result<(), Failure> {
    let requests = vec![
        request(["MULTI"]),
        request(["GET", &key]),
        request(["PEXPIRETIME", &key]),
        request(["EXEC"]),
    ];
    let began = visitor.unix();
    let Some(replies) = visitor.ask(requests).await? else {
        return Ok(());
    };
    let ended = visitor.unix();
    let Some(Reply::Array(both)) = replies.last() else {
        return Ok(());
    };
    // Hosts take turns: the clock of one may be so far behind that of another.
    let behind = play.options().tick.as_millis() as i64 - 1;
    if let [value, Reply::Integer(deadline)] = &both[..] {
        play.note(Fact::ReadTimed(ReadTimed {
            node,
            asked,
            key,
            value: number(value),
            deadline: *deadline,
            between: (began - behind, ended + behind),
        }));
    }
    Ok(())
}

/// Waits at the queues of the primary.
pub(super) async fn pop(play: Rc<Play>, client: u32) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, 0, client);
    while !play.over.get() {
        let pop = request(["BLPOP", "queue:0", "queue:1", "queue:2", "0.2"]);
        visitor.ask(vec![pop]).await?;
        visitor.pause().await;
    }
    Ok(())
}

/// Has snapshots and logs written, now and then removes all keys, looks at the nodes, and releases replicas that wait.
pub(super) async fn administrate(play: Rc<Play>, client: u32) -> Result<(), Failure> {
    let replicas = play.options().replicas;
    let mut visitors: Vec<_> = (0..=replicas)
        .map(|node| Visitor::new(&play, node, client))
        .collect();
    let mut rng = Rng::from_seed(play.context.options.seed ^ 0xad31);
    while !play.over.get() {
        sleep(play.options().lasts / 12).await;
        for visitor in &mut visitors {
            super::operator::release(&play, visitor).await?;
        }
        if rng.below(1000) < play.options().flush_permille {
            play.note(Fact::Flushing);
            visitors[0].ask(vec![request(["FLUSHALL"])]).await?;
            continue;
        }
        let node = rng.below(replicas as u64 + 1) as usize;
        let asked = match rng.below(4) {
            0 | 1 => request(["BGSAVE"]),
            2 => request(["BGREWRITEAOF"]),
            _ => request(["ROLE"]),
        };
        visitors[node].ask(vec![asked]).await?;
    }
    Ok(())
}
