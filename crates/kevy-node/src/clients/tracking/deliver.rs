//! Delivers invalidations to clients: as a RESP3 push, or as a `__redis__:invalidate` message to their `REDIRECT` target.

use super::Invalidation;
use super::client::Mode;
use crate::base::Env;
use crate::clients::Clients;
use crate::clients::mail::{Address, Mail};
use crate::clients::session::{Session, State};
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{Encoder, RespVersion};

/// The channel on which a RESP2 `REDIRECT` target receives invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

impl Clients {
    /// Delivers an invalidation from any shard to the affected sessions of this shard.
    pub(crate) fn take_invalidation(&mut self, env: &mut Env, invalidation: Invalidation) {
        match invalidation {
            Invalidation::Key {
                key,
                readers,
                cause,
            } => {
                // A client that has switched to `BCAST` gets no invalidations for its earlier
                // reads.
                for reader in readers {
                    if self.listens_for_prefixes(reader) {
                        continue;
                    }
                    let keys = vec![(key.clone(), cause)];
                    self.tell_changed(env, reader, keys);
                }
            }
            Invalidation::Redirected { from, to, keys } => {
                self.tell_in_place(env, from, to, keys.as_deref());
            }
            Invalidation::RedirectionBroken(connection) => self.note_broken(env, connection),
            Invalidation::Everything => self.invalidate_everything(env),
        }
    }

    fn listens_for_prefixes(&mut self, connection: ConnectionId) -> bool {
        self.session_of(connection)
            .and_then(|session| session.tracking.as_ref())
            .is_some_and(|tracking| tracking.mode == Mode::Broadcast)
    }

    /// Sends every tracking client of this shard an invalidation of all keys.
    fn invalidate_everything(&mut self, env: &mut Env) {
        let sessions = self.sessions.iter().flatten();
        let tracking = sessions.filter(|session| session.tracking.is_some());
        let connections: Vec<ConnectionId> = tracking.map(|session| session.id).collect();
        for connection in connections {
            self.tell(env, connection, None);
        }
    }

    pub(super) fn tell_changed(
        &mut self,
        env: &mut Env,
        connection: ConnectionId,
        keys: Vec<(Bytes, Option<ConnectionId>)>,
    ) {
        let no_loop = self
            .session_of(connection)
            .and_then(|session| session.tracking.as_ref())
            .is_some_and(|tracking| tracking.no_loop);
        let keys: Vec<Bytes> = keys
            .into_iter()
            .filter(|(_, cause)| !(no_loop && *cause == Some(connection)))
            .map(|(key, _)| key)
            .collect();
        if !keys.is_empty() {
            self.tell(env, connection, Some(keys));
        }
    }

    /// Sends a client an invalidation of `keys`, or of all keys if `None`. During the client's transaction it is held
    /// until after the reply.
    fn tell(&mut self, env: &mut Env, connection: ConnectionId, keys: Option<Vec<Bytes>>) {
        let Some(session) = self.session_of(connection) else {
            return;
        };
        let Some(tracking) = &mut session.tracking else {
            return;
        };
        if tracking.is_reading {
            return tracking.hold(keys);
        }
        match tracking.redirect {
            None => self.push_invalidation(env, connection, keys.as_deref()),
            Some(to) => {
                let from = connection;
                if self.has_connection(to) {
                    return self.tell_in_place(env, from, to, keys.as_deref());
                }
                let redirected = Invalidation::Redirected { from, to, keys };
                self.mail(Address::Connection(to), Mail::Invalidation(redirected));
            }
        }
    }

    /// Sends the invalidations that were held during a session's transaction.
    pub(crate) fn tell_held(
        &mut self,
        env: &mut Env,
        connection: ConnectionId,
        held: Vec<Option<Vec<Bytes>>>,
    ) {
        for keys in held {
            self.tell(env, connection, keys);
        }
    }

    fn tell_in_place(
        &mut self,
        env: &mut Env,
        from: ConnectionId,
        to: ConnectionId,
        keys: Option<&[Bytes]>,
    ) {
        if self.session_of(to).is_some() {
            return self.push_invalidation(env, to, keys);
        }
        self.report_broken(from);
    }

    /// Tells a client, if it is still connected, that its `REDIRECT` target has disconnected.
    pub(super) fn report_broken(&mut self, from: ConnectionId) {
        let broken = Invalidation::RedirectionBroken(from);
        self.mail(Address::Connection(from), Mail::Invalidation(broken));
    }

    fn push_invalidation(
        &mut self,
        env: &mut Env,
        connection: ConnectionId,
        keys: Option<&[Bytes]>,
    ) {
        self.push_message(env, connection, |session, out| {
            if !encode_head(session, out) {
                return;
            }
            let mut encoder = Encoder::new(out, session.client.version);
            match keys {
                None => encoder.null(),
                Some(keys) => {
                    encoder.array(keys.len());
                    keys.iter().for_each(|key| encoder.bulk(key));
                }
            }
        });
    }

    fn note_broken(&mut self, env: &mut Env, connection: ConnectionId) {
        let Some(session) = self.session_of(connection) else {
            return;
        };
        let Some(tracking) = &mut session.tracking else {
            return;
        };
        tracking.is_broken = true;
        let to = tracking.redirect.map_or(0, |to| to.0);
        self.push_message(env, connection, |session, out| {
            if session.client.version == RespVersion::V3 {
                let mut encoder = Encoder::new(out, RespVersion::V3);
                encoder.push(2);
                encoder.bulk(b"tracking-redir-broken");
                encoder.integer(to as i64);
            }
        });
    }

    pub(crate) fn push_message(
        &mut self,
        env: &mut Env,
        connection: ConnectionId,
        encode: impl FnOnce(&Session, &mut BytesMut),
    ) {
        let Some(session) = self.session_of(connection) else {
            return;
        };
        if session.state == State::Draining {
            return;
        }
        let mut message = BytesMut::new();
        encode(session, &mut message);
        session.replies.push_out_of_band(&message);
        let slot = session.slot;
        self.note_delivery(env, slot);
    }

    /// The session of a connection, if it is still on this shard.
    pub(crate) fn session_of(&mut self, connection: ConnectionId) -> Option<&mut Session> {
        let slot = *self.connections.get(&connection)?;
        self.session_mut(slot)
    }
}

/// Encodes the part of an invalidation that precedes its keys. Returns false for an unsubscribed RESP2 session, which cannot receive one.
pub(super) fn encode_head(session: &Session, out: &mut BytesMut) -> bool {
    let mut encoder = Encoder::new(out, session.client.version);
    match session.client.version {
        RespVersion::V3 => {
            encoder.push(2);
            encoder.bulk(b"invalidate");
        }
        RespVersion::V2 if session.subscribed.any() => {
            encoder.array(3);
            encoder.bulk(b"message");
            encoder.bulk(CHANNEL);
        }
        RespVersion::V2 => return false,
    }
    true
}
