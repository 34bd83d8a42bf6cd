//! Sends commands to the servers that the router chooses. The blocking and tokio clients share this code.

use std::collections::HashMap;

use super::router::{RoutedCall, Router};
use crate::cluster::writers::scopes_call;
use crate::link::{Failure, Link, Socket};
use crate::{Access, Address, Call, KevyError, KevyResult, Options, Reply};

#[derive(Debug)]
pub(crate) struct Driver<S> {
    router: Router,
    links: HashMap<Address, Link<S>>,
    options: Options,
}

impl<S: Socket> Driver<S> {
    pub(crate) async fn connect(
        primary: (&str, u16),
        replicas: &[(&str, u16)],
        options: Options,
    ) -> KevyResult<Self> {
        let mut driver = Self {
            router: Router::new(primary, replicas),
            links: HashMap::new(),
            options,
        };
        let commands = driver.send(&Call::read("COMMAND"), Access::Write).await?;
        driver.router.learn_commands(commands)?;
        let scopes = driver.send(&scopes_call(), Access::Write).await?;
        driver.router.learn_scopes(scopes);
        Ok(driver)
    }

    /// Sends a command as a read if the primary's `COMMAND` reply marks it as read-only, and otherwise as a write.
    pub(crate) async fn request(&mut self, call: &Call) -> KevyResult<Reply> {
        let access = self.router.access(call.words().at(0));
        self.send(call, access).await
    }

    /// Sends a command, with retries. With [`Access::Read`] it may go to a replica. Otherwise it goes to the server that writes its key.
    pub(crate) async fn send(&mut self, call: &Call, access: Access) -> KevyResult<Reply> {
        let mut routed = self.router.begin_call(call, access);
        loop {
            if let Some(pause) = routed.take_pause() {
                S::sleep(pause).await;
            }
            let outcome = match self.link(routed.target()).await {
                Ok(link) => attempt(link, &mut routed).await,
                Err(error) => Err(Failure::unsent(error)),
            };
            if let Some(end) = self.router.arrive(&mut routed, outcome) {
                return end;
            }
        }
    }

    async fn link(&mut self, address: &Address) -> KevyResult<&mut Link<S>> {
        if self.links.get(address).is_none_or(Link::is_closed) {
            self.links.retain(|known, _| self.router.knows(known));
            let link = Link::tcp(address.host(), address.port(), &self.options).await?;
            self.links.insert(address.clone(), link);
        }
        self.links.get_mut(address).ok_or(KevyError::Closed)
    }
}

async fn attempt<S: Socket>(
    link: &mut Link<S>,
    routed: &mut RoutedCall<'_>,
) -> Result<Reply, Failure> {
    let (call, is_queued) = (routed.call(), link.transaction().multi);
    let outcome = link.exchange(&call).await;
    let is_last = match &outcome {
        _ if !routed.is_writing() => false,
        Ok(reply) if !is_queued => !link.vouches_for(&call, reply).await,
        Ok(_) | Err(_) => is_queued,
    };
    if is_last {
        routed.make_last();
    }
    outcome
}
