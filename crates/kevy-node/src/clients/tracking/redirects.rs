//! Which clients let another connection be told in their place. The writer mails such an invalidation straight to that
//! connection, so it arrives in the order of the writes.

use super::Invalidation;
use super::client::{Mode, Tracking};
use crate::clients::Clients;
use crate::clients::mail::{Address, Mail};
use bytes::Bytes;
use kevy_proto::ids::ConnectionId;
use parking_lot::RwLock;
use std::collections::BTreeMap;

/// The redirections of all shards' sessions.
#[derive(Debug, Default)]
pub(crate) struct Redirects(RwLock<BTreeMap<ConnectionId, Redirect>>);

#[derive(Clone, Copy, Debug)]
struct Redirect {
    to: ConnectionId,
    no_loop: bool,
    is_broadcast: bool,
}

impl Redirects {
    /// Takes how a client tracks from now on.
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
    /// Mails changed keys, given with their causes, to whom the client `from` has chosen. False if it has chosen nobody.
    pub(crate) fn redirect_invalidation(
        &mut self,
        from: ConnectionId,
        keys: &[(Bytes, Option<ConnectionId>)],
        is_broadcast: bool,
    ) -> bool {
        let Some(redirect) = self.shared.redirects.0.read().get(&from).copied() else {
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
