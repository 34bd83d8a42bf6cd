//! Sends commands to the nodes that the router chooses. The blocking and tokio clients share this code.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::redirect::is_cross_slot;
use super::router::{RoutedCall, Router, topology_call};
use super::writers::scopes_call;
use crate::bracket::Open;
use crate::link::{Failure, Link, LinkOwner, Socket};
use crate::subscriber::driver as subscriber;
use crate::verbs::with_keys;
use crate::{Address, Call, ClusterOptions, FromReply, KevyError, KevyResult, Options, Reply};

mod pipeline;

/// One topology refresh tries at most `MAX_ASKED` nodes, and gives up after `MAX_SILENT` timeouts. The next refresh tries other nodes.
const MAX_ASKED: usize = 16;
const MAX_SILENT: usize = 3;

#[derive(Debug)]
pub(crate) struct Driver<C> {
    router: Router,
    clients: HashMap<Address, C>,
    /// Whether a connection with an active `WATCH` was lost, and no error has reported that to the user yet.
    has_lost_watch: bool,
    refreshed_at: Instant,
}

impl<C: LinkOwner> Driver<C> {
    pub(crate) async fn connect(
        host: &str,
        port: u16,
        options: ClusterOptions,
    ) -> KevyResult<Self> {
        let seed = Address::new(host, port);
        let mut driver = Self {
            router: Router::new(seed.clone(), options),
            clients: HashMap::new(),
            has_lost_watch: false,
            refreshed_at: Instant::now(),
        };
        let link = driver.client(&seed, None).await?.link();
        let (slots, scopes) = ask_topology(link, None).await?;
        driver.router.learn(slots, scopes, &seed)?;
        for node in driver.router.nodes().to_vec() {
            if let Err(error) = driver.client(&node, None).await {
                if !driver.router.has_replicas() {
                    return Err(error);
                }
                // A failover may be in progress. Connect anyway, and let the first command wait for the new primary.
                driver.router.suspect(&node);
                break;
            }
        }
        driver.drop_strangers();
        Ok(driver)
    }

    pub(crate) fn nodes(&self) -> &[Address] {
        self.router.nodes()
    }

    pub(crate) async fn shard_of(&mut self, key: &[u8]) -> KevyResult<&mut C> {
        let call = Call::read("GET").key(key);
        let target = self.router.begin_call(&call).target().clone();
        // An earlier `shard_of` may have handed this connection to the user, so check it for failures or redirects that the router has not
        // seen.
        let client = self.clients.get_mut(&target);
        if client.is_some_and(|client| client.link().take_doubt()) {
            self.router.suspect(&target);
        }
        let mut routed = self.begin_call(&call).await;
        while let Err(error) = self.reach(routed.target()).await {
            let failure = Err(Failure::unsent(error));
            if let Some(Err(error)) = self.router.arrive(&mut routed, failure) {
                return Err(error);
            }
            self.prepare(&mut routed).await;
        }
        // Report a lost `WATCH`. Otherwise the user's transaction would run on the new connection without its protection.
        if std::mem::take(&mut self.has_lost_watch) {
            return Err(KevyError::Closed);
        }
        let client = self.clients.get_mut(routed.target());
        client.ok_or(KevyError::Closed)
    }

    pub(crate) async fn subscriber(&self) -> KevyResult<subscriber::Driver<C::Socket>> {
        let options = &self.router.options().connection;
        let mut last = KevyError::Closed;
        for node in self.router.publishers() {
            match subscriber::Driver::tcp(node.host(), node.port(), options).await {
                Ok(subscriber) => return Ok(subscriber),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    pub(crate) async fn sum(
        &mut self,
        keys: &[&[u8]],
        command: impl Fn() -> Call,
    ) -> KevyResult<usize> {
        let calls: Vec<_> = keys.iter().map(|key| command().key(key)).collect();
        let replies = self.run(&calls).await?.into_iter();
        let counts: Result<Vec<_>, _> = replies.map(usize::from_reply).collect();
        Ok(counts?.iter().sum())
    }

    pub(crate) async fn mget(&mut self, keys: &[&[u8]]) -> KevyResult<Vec<Option<Vec<u8>>>> {
        let reply = self.send(&Call::read("MGET").keys(keys)).await?;
        if !is_cross_slot(&reply) {
            return Ok(Vec::from_reply(reply)?);
        }
        let calls: Vec<_> = keys.iter().map(|key| Call::read("MGET").key(key)).collect();
        let replies = self.run(&calls).await?.into_iter();
        let values: Result<Vec<_>, _> = replies.map(Vec::from_reply).collect();
        Ok(values?.concat())
    }

    pub(crate) async fn mset(&mut self, pairs: &[(&[u8], &[u8])]) -> KevyResult<()> {
        let reply = self.send(&with_keys(Call::write("MSET"), pairs)).await?;
        if !is_cross_slot(&reply) {
            return Ok(<()>::from_reply(reply)?);
        }
        let pairs = pairs.iter();
        let calls: Vec<_> = pairs
            .map(|(key, value)| Call::write("SET").key(key).arg(value))
            .collect();
        let mut replies = self.run(&calls).await?.into_iter();
        Ok(replies.try_for_each(<()>::from_reply)?)
    }

    pub(crate) async fn send(&mut self, call: &Call) -> KevyResult<Reply> {
        let mut routed = self.begin_call(call).await;
        let outcome = self.attempt(&mut routed).await;
        self.carry(routed, outcome).await
    }

    async fn begin_call<'a>(&mut self, call: &'a Call) -> RoutedCall<'a> {
        let routed = self.router.begin_call(call);
        self.drop_if_ended(routed.target());
        if !self.router.wants_refresh(self.refreshed_at.elapsed()) {
            return routed;
        }
        self.refresh().await;
        let routed = self.router.begin_call(call);
        self.drop_if_ended(routed.target());
        routed
    }

    /// Retries and redirects a command after its first attempt, until it has a final outcome.
    async fn carry(
        &mut self,
        mut routed: RoutedCall<'_>,
        mut outcome: Result<Reply, Failure>,
    ) -> KevyResult<Reply> {
        loop {
            if let Some(end) = self.router.arrive(&mut routed, outcome) {
                if !routed.may_move() {
                    return end;
                }
                self.refresh().await;
                if !self.router.resume(&mut routed) {
                    return end;
                }
            }
            self.prepare(&mut routed).await;
            outcome = self.attempt(&mut routed).await;
        }
    }

    /// Waits or refreshes the topology, if the command needs that before its next attempt.
    async fn prepare(&mut self, routed: &mut RoutedCall<'_>) {
        if let Some(pause) = routed.take_pause() {
            C::Socket::sleep(pause).await;
        }
        if routed.take_refresh() {
            let answered = self.refresh().await;
            routed.note_witnesses(&answered);
        }
        self.router.reroute(routed);
        self.drop_if_ended(routed.target());
    }

    async fn attempt(&mut self, routed: &mut RoutedCall<'_>) -> Result<Reply, Failure> {
        if self.transaction(routed.target()).multi {
            routed.make_last();
        }
        let reached = self.reach(routed.target()).await;
        let (link, call) = (reached.map_err(Failure::unsent)?, routed.call());
        if routed.is_asking() {
            link.exchange(&Call::read("ASKING")).await?;
        }
        let reply = link.exchange(call).await?;
        if !routed.is_last() && !link.vouches_for(call, &reply).await {
            routed.make_last();
        }
        Ok(reply)
    }

    /// Returns the connection for sending a command to `node`. A node that is suspected to be down must answer a `PING` first.
    async fn reach(&mut self, node: &Address) -> KevyResult<&mut Link<C::Socket>> {
        if self.router.is_doubtful(node) && !self.transaction(node).multi {
            let limit = Some(self.router.options().probe_timeout);
            let link = self.client(node, limit).await?.link();
            let pong = link.exchange(&Call::read("PING").within(limit)).await;
            pong.map_err(|failure| failure.error)?;
            self.router.trust(node);
        }
        Ok(self.client(node, None).await?.link())
    }

    /// Returns the client for `node`. If it has no open connection, connects with `limit` as the timeout.
    async fn client(&mut self, node: &Address, limit: Option<Duration>) -> KevyResult<&mut C> {
        let client = self.clients.get_mut(node);
        if client.is_none_or(|client| client.link().is_closed()) {
            self.disconnect(node);
            let link = open(node, &self.router.options().connection, limit).await?;
            self.clients.insert(node.clone(), C::new(link));
        }
        self.clients.get_mut(node).ok_or(KevyError::Closed)
    }

    /// Returns the `MULTI` and `WATCH` state of the connection to `node`.
    fn transaction(&mut self, node: &Address) -> Open {
        let client = self.clients.get_mut(node);
        client.map_or_else(Open::default, |client| client.link().transaction())
    }

    /// Drops the connection if the server has closed it. Checking before sending avoids a write with an unknown outcome. A connection in
    /// `MULTI` is kept so that the command fails, because the rest of the transaction must not run on a new connection.
    fn drop_if_ended(&mut self, node: &Address) {
        let link = self.clients.get_mut(node).map(C::link);
        let has_ended = |link: &mut Link<_>| {
            link.is_closed() || (!link.transaction().multi && link.has_ended())
        };
        if link.is_some_and(has_ended) {
            self.disconnect(node);
            self.router.suspect(node);
        }
    }

    fn disconnect(&mut self, node: &Address) {
        self.has_lost_watch |= self.transaction(node).watch;
        self.clients.remove(node);
    }

    /// Closes the connections to nodes that neither own slots nor accept the writes for a known key prefix.
    fn drop_strangers(&mut self) {
        let strangers = self.clients.keys().filter(|node| !self.router.knows(node));
        for node in strangers.cloned().collect::<Vec<_>>() {
            self.disconnect(&node);
        }
    }

    /// Asks nodes in turn for the topology, until one returns a valid one. If none does, the old topology
    /// stays. Returns the nodes that replied, even with an error.
    async fn refresh(&mut self) -> Vec<Address> {
        let (mut answered, mut silent) = (Vec::new(), 0);
        for node in self.router.topology_sources().into_iter().take(MAX_ASKED) {
            let answer = self.ask(&node).await;
            let is_silent = matches!(answer, Err(KevyError::TimedOut));
            self.router.note_asked(&node, is_silent);
            silent += usize::from(is_silent);
            if let Ok((slots, scopes)) = answer {
                answered.push(node.clone());
                if self.router.learn(slots, scopes, &node).is_ok() {
                    break;
                }
            } else if silent == MAX_SILENT {
                break;
            }
        }
        self.refreshed_at = Instant::now();
        self.drop_strangers();
        answered
    }

    async fn ask(&mut self, node: &Address) -> KevyResult<(Reply, Reply)> {
        let limit = Some(self.router.options().probe_timeout);
        if self.transaction(node).multi {
            // A connection in `MULTI` cannot be asked, since it would queue the topology requests.
            let options = &self.router.options().connection;
            return ask_topology(&mut open::<C::Socket>(node, options, limit).await?, limit).await;
        }
        self.drop_if_ended(node);
        ask_topology(self.client(node, limit).await?.link(), limit).await
    }
}

async fn open<S: Socket>(
    node: &Address,
    options: &Options,
    limit: Option<Duration>,
) -> KevyResult<Link<S>> {
    match limit {
        Some(limit) => Link::tcp_within(node.host(), node.port(), options, limit).await,
        None => Link::tcp(node.host(), node.port(), options).await,
    }
}

/// Fetches the replies to `CLUSTER SLOTS` and `SCOPE LIST`, for [`Router::learn`].
async fn ask_topology<S: Socket>(
    link: &mut Link<S>,
    limit: Option<Duration>,
) -> KevyResult<(Reply, Reply)> {
    let error = |failure: Failure| failure.error;
    let slots = link.exchange(&topology_call().within(limit)).await;
    let slots = slots.map_err(error)?;
    let scopes = link.exchange(&scopes_call().within(limit)).await;
    Ok((slots, scopes.map_err(error)?))
}
