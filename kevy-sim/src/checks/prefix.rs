//! Whatever any node shows is a prefix of the history, whichever writes were lost.
//!
//! A *chain* is a row of new keys that one connection sets in order, singly and in pipelines. No node may ever show a key of a
//! chain without those before it. No crash, failover or setting excuses that. Only an operator can ask for it, by
//! `SCOPE TAKEOVER` on a copy that is loading.

use super::Violation;
use crate::client::{Client, Context, Failure};
use crate::reply::{Reply, Request, elements, request};
use crate::world::{sleep, timeout};
use kevy_proto::rng::Rng;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// No other client uses this database or number.
pub(crate) const DATABASE: u64 = 7;
const CLIENT: u32 = 900;
const CHAIN_KEYS: usize = 8;
/// How many of the newest chains are looked at.
const WATCHED_CHAINS: usize = 5;
const PATIENCE: Duration = Duration::from_secs(2);

/// Writes chains and reads them.
pub(crate) struct Witness {
    context: Context,
    rng: Rng,
    clients: BTreeMap<&'static str, Client>,
    chains: VecDeque<Chain>,
    count: u64,
    /// Somebody may flush the beginning of a chain.
    may_flush: bool,
}

struct Chain {
    name: String,
    keys: Vec<String>,
    acknowledged: usize,
    /// How many such copies had been forced when it began.
    mixed_copies: u32,
}

impl Witness {
    pub(crate) fn new(context: &Context, may_flush: bool) -> Self {
        Self {
            // Its requests are no part of the workload's history.
            context: Context {
                history: Rc::default(),
                ..context.clone()
            },
            rng: Rng::from_seed(context.options.seed ^ 0x0c4a_1a50),
            clients: BTreeMap::new(),
            chains: VecDeque::new(),
            count: 0,
            may_flush,
        }
    }

    /// Pauses for up to `pause_max`, writes a chain on `writer` if there is one, and reads the chains on one of `nodes`.
    pub(crate) async fn step(
        &mut self,
        pause_max: Duration,
        writer: Option<(&'static str, &str)>,
        nodes: &[&'static str],
    ) -> Result<(), Violation> {
        sleep(Duration::from_millis(
            1 + self.rng.below(pause_max.as_millis() as u64 + 1),
        ))
        .await;
        if let Some((node, prefix)) = writer {
            self.write(node, prefix).await;
        }
        let node = nodes[self.rng.below(nodes.len() as u64) as usize];
        self.read(node).await
    }

    async fn write(&mut self, node: &'static str, prefix: &str) {
        self.count += 1;
        let name = format!("chain{}", self.count);
        let keys: Vec<_> = (0..CHAIN_KEYS)
            .map(|at| format!("{prefix}{}.{at}.{}", self.count, self.rng.below(10)))
            .collect();
        // While writes are refused, the chains from before stay under watch.
        let is_full = self.chains.len() == WATCHED_CHAINS;
        let probe = request(["DEL", &keys[0]]);
        if !self
            .succeeds(node, vec![request(["CLIENT", "SETNAME", &name]), probe])
            .await
        {
            return;
        }
        let (mut acknowledged, mixed_copies) = (0, self.context.marks.mixed_copies());
        while acknowledged < CHAIN_KEYS {
            let count =
                [1, 1, 2, 4, CHAIN_KEYS][self.rng.below(5) as usize].min(CHAIN_KEYS - acknowledged);
            let writes = keys[acknowledged..][..count]
                .iter()
                .map(|key| request(["SET", key, "1"]));
            if !self.succeeds(node, writes.collect()).await {
                break;
            }
            acknowledged += count;
        }
        self.chains.push_back(Chain {
            name,
            keys,
            acknowledged,
            mixed_copies,
        });
        if let Some(oldest) = self.chains.pop_front_if(|_| is_full) {
            self.ask(
                node,
                vec![
                    request(["CLIENT", "SETNAME", "reader"]),
                    oldest.request("DEL"),
                ],
            )
            .await;
        }
    }

    async fn read(&mut self, node: &'static str) -> Result<(), Violation> {
        let reads = self.chains.iter().map(|chain| chain.request("MGET"));
        let requests = [request(["CLIENT", "SETNAME", "reader"])]
            .into_iter()
            .chain(reads)
            .collect();
        let replies = self.ask(node, requests).await.unwrap_or_default();
        for (chain, reply) in self.chains.iter().zip(replies.iter().skip(1)) {
            let values = elements(reply).unwrap_or_default();
            // A write that was refused leaves a gap, even if that reply was lost.
            let count = if self.context.marks.was_refused(&chain.name) {
                chain.acknowledged
            } else {
                CHAIN_KEYS
            };
            let present: Vec<_> = values
                .iter()
                .take(count)
                .map(|value| *value != Reply::Null)
                .collect();
            let may_be_mixed = self.context.marks.mixed_copies() > chain.mixed_copies;
            if !may_be_mixed && !is_prefix(&present, self.may_flush) {
                let what = format!(
                    "{node} has {present:?} of {:?}, of which {} were acknowledged",
                    chain.keys, chain.acknowledged
                );
                return Err(Violation::new("write_order", what));
            }
        }
        Ok(())
    }

    async fn succeeds(&mut self, node: &'static str, requests: Vec<Request>) -> bool {
        let replies = self.ask(node, requests).await;
        replies.is_some_and(|all| !all.iter().any(|reply| matches!(reply, Reply::Error(_))))
    }

    async fn ask(&mut self, node: &'static str, requests: Vec<Request>) -> Option<Vec<Reply>> {
        timeout(PATIENCE, self.try_to_ask(node, requests))
            .await
            .ok()?
            .ok()
    }

    async fn try_to_ask(
        &mut self,
        node: &'static str,
        requests: Vec<Request>,
    ) -> Result<Vec<Reply>, Failure> {
        let mut client = if let Some(client) = self.clients.remove(node) {
            client
        } else {
            let context = Context {
                node,
                ..self.context.clone()
            };
            let mut client = Client::connect(context, CLIENT, &mut self.rng).await?;
            let mut greeting = vec![request(["SELECT", &DATABASE.to_string()])];
            greeting.extend(
                self.context
                    .options
                    .scopes
                    .is_some()
                    .then(|| request(["SCOPE", "NOFORWARD"])),
            );
            if client
                .call_all(greeting)
                .await?
                .iter()
                .any(|reply| *reply != Reply::OK)
            {
                return Err(Failure::Refused);
            }
            client
        };
        let replies = client.call_all(requests).await?;
        self.clients.insert(node, client);
        Ok(replies)
    }
}

impl Chain {
    fn request(&self, command: &str) -> Request {
        request(
            [command]
                .into_iter()
                .chain(self.keys.iter().map(String::as_str)),
        )
    }
}

/// Checks all keys that a backup has in [`DATABASE`].
pub(crate) fn check_backup<'a>(
    context: &Context,
    keys: impl Iterator<Item = &'a String>,
    may_flush: bool,
) -> Result<(), String> {
    let mut chains = BTreeMap::<_, [bool; CHAIN_KEYS]>::new();
    for key in keys {
        if let [chain, at, _] = key.split('.').collect::<Vec<_>>()[..]
            && let Ok(at) = at.parse::<usize>()
        {
            chains.entry(format!("chain{chain}")).or_default()[at] = true;
        }
    }
    let gap = chains.iter().find(|(name, present)| {
        !context.marks.was_refused(name) && !is_prefix(*present, may_flush)
    });
    gap.map_or(Ok(()), |(name, present)| {
        Err(format!("it has {present:?} of {name}"))
    })
}

fn is_prefix(present: &[bool], may_flush: bool) -> bool {
    let kept = present
        .iter()
        .skip_while(|is_there| may_flush && !**is_there);
    kept.is_sorted_by_key(|is_there| !is_there)
}

#[cfg(test)]
mod tests {
    use super::is_prefix;

    #[test]
    fn only_a_tail_may_be_missing_and_after_a_flush_a_head() {
        assert!(is_prefix(&[true, true, false], false));
        assert!(!is_prefix(&[false, true, false], false));
        assert!(is_prefix(&[false, true, false], true));
        assert!(!is_prefix(&[true, false, true], true));
    }
}
