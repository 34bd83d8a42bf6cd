//! `BCAST`: the changed keys of a prefix are gathered and encoded once, however many clients listen for it.

use super::deliver::encode_head;
use crate::base::Env;
use crate::clients::mail::{Address, Mail};
use crate::clients::{Clients, State};
use crate::store::Listeners;
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{Encoder, RespVersion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The changed keys whose invalidations are not sent yet, by prefix. As in Redis, a prefix gets one message for many requests.
pub(in crate::clients) type Broadcasts = BTreeMap<Bytes, Changes>;

/// The changed keys of one prefix.
#[derive(Debug, Default)]
pub(in crate::clients) struct Changes {
    /// Each key with the connection that changed it, unless several did.
    keys: BTreeMap<Bytes, Option<ConnectionId>>,
    /// The clients that have registered the prefix, as each store saw them. The lists can differ, because a client is registered in one
    /// store after the other.
    listeners: Vec<Listeners>,
}

impl Changes {
    pub(in crate::clients) fn add(
        &mut self,
        key: &[u8],
        cause: Option<ConnectionId>,
        listeners: &Listeners,
    ) {
        let known = self
            .keys
            .entry(Bytes::copy_from_slice(key))
            .or_insert(cause);
        known.take_if(|known| Some(*known) != cause);
        if !self
            .listeners
            .iter()
            .any(|known| Arc::ptr_eq(known, listeners))
        {
            self.listeners.push(Arc::clone(listeners));
        }
    }
}

/// One message for all listeners of a prefix.
#[derive(Debug)]
pub(crate) struct Broadcast {
    keys: Vec<(Bytes, Option<ConnectionId>)>,
    /// `keys` encoded as a RESP array. RESP2 and RESP3 encode it alike, so all listeners share it.
    encoded: Bytes,
    /// The connections that changed the keys. Under `NOLOOP` each needs a separate message without its own changes.
    causes: BTreeSet<ConnectionId>,
}

impl Broadcast {
    fn new(keys: Vec<(Bytes, Option<ConnectionId>)>) -> Self {
        let (mut encoded, mut causes) = (BytesMut::new(), BTreeSet::new());
        let mut array = Encoder::new(&mut encoded, RespVersion::V2);
        array.array(keys.len());
        for (key, cause) in &keys {
            array.bulk(key);
            causes.extend(cause);
        }
        Self {
            keys,
            encoded: encoded.freeze(),
            causes,
        }
    }

    pub(in crate::clients) fn len_bytes(&self) -> usize {
        self.encoded.len()
    }
}

impl Clients {
    /// Sends the collected changes of each `BCAST` prefix to its listeners.
    pub(crate) fn mail_broadcasts(&mut self) {
        while let Some((_, changes)) = self.broadcasts.pop_first() {
            let broadcast = Arc::new(Broadcast::new(changes.keys.into_iter().collect()));
            let mut listeners: Vec<_> = changes
                .listeners
                .iter()
                .flat_map(|listeners| listeners.iter().copied())
                .collect();
            listeners.sort_unstable();
            listeners.dedup();
            for listener in listeners {
                let to = match self.redirect_of(listener) {
                    None => listener,
                    Some(redirect)
                        if redirect.is_broadcast && !broadcast.causes.contains(&listener) =>
                    {
                        redirect.to
                    }
                    Some(_) => {
                        self.redirect_invalidation(listener, &broadcast.keys, true);
                        continue;
                    }
                };
                let keys = Arc::clone(&broadcast);
                self.mail(
                    Address::Connection(to),
                    Mail::Broadcast { listener, to, keys },
                );
            }
        }
    }

    pub(in crate::clients) fn take_broadcast(
        &mut self,
        env: &mut Env,
        (listener, to): (ConnectionId, ConnectionId),
        broadcast: &Broadcast,
    ) {
        let Some(session) = self.session_of(to) else {
            return self.report_broken(listener);
        };
        let takes_it_as_it_is = session.tracking.as_ref().is_some_and(|tracking| {
            !(tracking.is_reading
                || tracking.redirect.is_some()
                || (tracking.no_loop && broadcast.causes.contains(&listener)))
        });
        if to == listener && !takes_it_as_it_is {
            return self.tell_changed(env, listener, broadcast.keys.clone());
        }
        let (slot, mut head) = (session.slot, BytesMut::new());
        if session.state != State::Draining && encode_head(session, &mut head) {
            session.replies.push_out_of_band(&head);
            session.replies.share_out_of_band(&broadcast.encoded);
            self.note_delivery(env, slot);
        }
    }
}
