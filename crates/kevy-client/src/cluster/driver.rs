//! Sends commands to the nodes that the router chooses, on any host.

use std::collections::HashMap;

use super::redirect::is_cross_slot;
use super::router::{Journey, Outcomes, Router, by_target, note_failure, topology_call};
use super::writers::scopes_call;
use crate::call::Wait;
use crate::link::{Failure, Link, LinkOwner, Socket};
use crate::pipeline::window;
use crate::subscriber::driver as subscriber;
use crate::verbs::with_keys;
use crate::{Address, Call, ClusterOptions, FromReply, KevyError, KevyResult, Reply};

#[derive(Debug)]
pub(crate) struct Driver<C> {
    router: Router,
    clients: HashMap<Address, C>,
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
        };
        driver.learn_from(&seed).await?;
        for node in driver.router.nodes().to_vec() {
            driver.client(&node).await?;
        }
        driver.drop_strangers();
        Ok(driver)
    }

    pub(crate) fn nodes(&self) -> &[Address] {
        self.router.nodes()
    }

    pub(crate) async fn shard_of(&mut self, key: &[u8]) -> KevyResult<&mut C> {
        let call = Call::read("GET").key(key);
        let target = self.router.depart(&call).target().clone();
        self.client(&target).await
    }

    pub(crate) async fn subscriber(&self) -> KevyResult<subscriber::Driver<C::Socket>> {
        let options = &self.router.options().connection;
        let mut last = KevyError::Closed;
        for node in self.router.informants() {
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
        self.refresh_if_stale().await;
        let journey = self.router.depart(call);
        self.carry(journey).await
    }

    /// Carries a command until it arrives.
    async fn carry(&mut self, mut journey: Journey<'_>) -> KevyResult<Reply> {
        loop {
            if let Some(pause) = journey.take_pause() {
                C::Socket::sleep(pause).await;
            }
            if journey.take_refresh() {
                self.refresh().await;
            }
            self.router.reroute(&mut journey);
            let outcome = self.attempt(&journey).await;
            if let Some(end) = self.router.arrive(&mut journey, outcome) {
                return end;
            }
        }
    }

    async fn attempt(&mut self, journey: &Journey<'_>) -> Result<Reply, Failure> {
        let target = journey.target();
        let link = self.client(target).await.map_err(Failure::unsent)?.link();
        if journey.is_asking() {
            link.exchange(&Call::read("ASKING")).await?;
        }
        link.exchange(journey.call()).await
    }

    async fn client(&mut self, address: &Address) -> KevyResult<&mut C> {
        if self
            .clients
            .get_mut(address)
            .is_none_or(|client| client.link().is_closed())
        {
            let options = &self.router.options().connection;
            let link = Link::tcp(address.host(), address.port(), options).await?;
            self.clients.insert(address.clone(), C::new(link));
        }
        self.clients.get_mut(address).ok_or(KevyError::Closed)
    }

    async fn refresh_if_stale(&mut self) {
        if self.router.is_stale() {
            self.refresh().await;
        }
    }

    /// Asks one node after the other who owns which slots, until one knows. If none does, all stays as it was.
    async fn refresh(&mut self) {
        for node in self.router.informants() {
            if self.learn_from(&node).await.is_ok() {
                break;
            }
        }
        self.drop_strangers();
    }

    /// Closes connections that no command will take any more.
    fn drop_strangers(&mut self) {
        let router = &self.router;
        self.clients.retain(|address, _| router.knows(address));
    }

    async fn learn_from(&mut self, node: &Address) -> KevyResult<()> {
        let link = self.client(node).await?.link();
        let slots = link.send(&topology_call()).await?;
        let scopes = link.send(&scopes_call()).await?;
        self.router.learn(slots, scopes, node)
    }

    /// Carries out a pipeline: window by window at all shards, then what has to be sent again one by one, in order.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> KevyResult<Vec<Reply>> {
        self.refresh_if_stale().await;
        let journeys: Vec<_> = calls.iter().map(|call| self.router.depart(call)).collect();
        let mut outcomes: Outcomes = calls.iter().map(|_| None).collect();
        let groups = by_target(&journeys);
        let mut rest: Vec<&[usize]> = groups.iter().map(|(_, all)| &all[..]).collect();
        while rest.iter().any(|positions| !positions.is_empty()) {
            let mut windows = Vec::with_capacity(groups.len());
            for ((target, _), positions) in groups.iter().zip(&mut rest) {
                let waiting: Vec<_> = positions.iter().map(|at| &calls[*at]).collect();
                let (now, later) = positions.split_at(window(&waiting));
                *positions = later;
                let begun = self.transmit(target, &waiting[..now.len()]).await;
                windows.push((now, begun));
            }
            for (index, (now, begun)) in windows.into_iter().enumerate() {
                let target = &groups[index].0;
                let collected = self.collect(target, now, begun, &mut outcomes).await;
                if let Err((at, failure)) = collected {
                    note_failure(&journeys, &now[at..], failure, &mut outcomes);
                    // What comes later must not overtake what failed.
                    rest[index] = &[];
                }
            }
        }
        let mut replies = Vec::with_capacity(calls.len());
        for (journey, outcome) in journeys.into_iter().zip(outcomes) {
            replies.push(self.finish(journey, outcome).await?);
        }
        Ok(replies)
    }

    /// Sends a window of a pipeline to one shard.
    async fn transmit(&mut self, target: &Address, calls: &[&Call]) -> Result<(), Failure> {
        if calls.is_empty() {
            return Ok(());
        }
        let link = self.client(target).await.map_err(Failure::unsent)?.link();
        link.reset(Wait::Usual).map_err(Failure::unsent)?;
        calls.iter().for_each(|call| link.queue(call));
        link.flush().await.map_err(Failure::sent)
    }

    /// Reads the replies of a window from one shard; gives the failure and how many were read before it.
    async fn collect(
        &mut self,
        target: &Address,
        positions: &[usize],
        begun: Result<(), Failure>,
        outcomes: &mut Outcomes,
    ) -> Result<(), (usize, Failure)> {
        if let Err(failure) = begun {
            return Err((0, failure));
        }
        for (count, at) in positions.iter().enumerate() {
            let received = match self.clients.get_mut(target) {
                Some(client) => client.link().receive().await,
                None => Err(KevyError::Closed),
            };
            outcomes[*at] = Some(Ok(received.map_err(|error| (count, Failure::sent(error)))?));
        }
        Ok(())
    }

    async fn finish(
        &mut self,
        mut journey: Journey<'_>,
        outcome: Option<Result<Reply, Failure>>,
    ) -> KevyResult<Reply> {
        let end = outcome.and_then(|outcome| self.router.arrive(&mut journey, outcome));
        match end {
            Some(end) => end,
            None => self.carry(journey).await,
        }
    }
}
