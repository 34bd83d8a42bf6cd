//! The `REDIRECT` targets of tracking clients. A writer mails invalidations straight to the target, so they arrive in
//! the order of the writes.

use super::Invalidation;
use super::client::{Mode, Tracking};
use crate::clients::Clients;
use crate::clients::mail::{Address, Mail};
use crate::clients::read_mostly::ReadMostly;
use bytes::Bytes;
use kevy_proto::ids::ConnectionId;
use std::collections::BTreeMap;

/// The redirections of all shards' sessions.
#[derive(Debug)]
pub(crate) struct Redirects(ReadMostly<BTreeMap<ConnectionId, Redirect>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Redirect {
    pub(super) to: ConnectionId,
    no_loop: bool,
    pub(super) is_broadcast: bool,
}

impl Redirects {
    pub(in crate::clients) fn new(shards: u16) -> Self {
        Self(ReadMostly::new(shards))
    }

    /// Records or removes a client's redirection.
    pub(crate) fn set(&self, client: ConnectionId, tracking: Option<&Tracking>) {
        let mut redirects = self.0.write();
        match tracking {
            Some(&Tracking {
                redirect: Some(to),
                no_loop,
                mode,
                ..
            }) => redirects.insert(
                client,
                Redirect {
                    to,
                    no_loop,
                    is_broadcast: mode == Mode::Broadcast,
                },
            ),
            Some(_) | None => redirects.remove(&client),
        };
    }
}

impl Clients {
    pub(super) fn redirect_of(&self, client: ConnectionId) -> Option<Redirect> {
        self.shared
            .redirects
            .0
            .read(self.shard)
            .get(&client)
            .copied()
    }

    /// Sends an invalidation of changed keys, with the connections that changed them, to the `REDIRECT` target of `from`. Returns false
    /// if it has none.
    pub(crate) fn redirect_invalidation(
        &mut self,
        from: ConnectionId,
        keys: &[(Bytes, Option<ConnectionId>)],
        is_broadcast: bool,
    ) -> bool {
        let Some(redirect) = self.redirect_of(from) else {
            return false;
        };
        let wanted = keys
            .iter()
            .filter(|(_, cause)| !(redirect.no_loop && *cause == Some(from)));
        let keys: Vec<Bytes> = wanted.map(|(key, _)| key.clone()).collect();
        if !keys.is_empty() && is_broadcast == redirect.is_broadcast {
            let (to, keys) = (redirect.to, Some(keys));
            self.mail(
                Address::Connection(to),
                Mail::Invalidation(Invalidation::Redirected { from, to, keys }),
            );
        }
        true
    }
}
