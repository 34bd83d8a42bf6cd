//! Selects sessions for `CLIENT LIST` and `CLIENT KILL`.

use super::{Mode, Session};
use kevy_proto::ids::ConnectionId;
use kevy_proto::time::Instant;

/// The types of clients, as Redis names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientType {
    Normal,
    PubSub,
    /// A Redis replica. kevy's own replicas have no sessions.
    Replica,
    /// No session has this type, since the link to a primary is none.
    Primary,
}

/// A property of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// It has one of these ids.
    Id(Vec<u64>),
    Type(ClientType),
    Address(Vec<u8>),
    LocalAddress(Vec<u8>),
    Host(Vec<u8>),
    Name(Vec<u8>),
    Library(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(u32),
    /// It has all of these letters in its flags.
    Flags(Vec<u8>),
    /// It has sent `CLIENT CAPA redirect`.
    KnowsRedirects,
    /// It has been connected, or has been idle, for at least this many seconds.
    Age(u64),
    Idle(u64),
    /// It is the default user, as every session is.
    User,
}

/// The conditions that a session must meet, and those that it must not.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientFilter {
    pub(crate) required: Vec<Condition>,
    pub(crate) excluded: Vec<Condition>,
    /// A connection to leave out.
    pub(crate) except: Option<ConnectionId>,
}

impl Condition {
    fn holds(&self, session: &Session, now: Instant) -> bool {
        let client = &session.client;
        match self {
            Self::Id(ids) => ids.contains(&session.id.0),
            Self::Type(wanted) => session.client_type() == *wanted,
            Self::Address(address) => session.peer.address.as_bytes() == address,
            Self::LocalAddress(address) => session.peer.local_address.as_bytes() == address,
            Self::Host(host) => session.host().as_bytes() == host,
            Self::Name(name) => client.name == *name,
            Self::Library(name) => client.library_name == *name,
            Self::LibraryVersion(version) => client.library_version == *version,
            Self::Database(database) => session.selection.database == *database,
            Self::Flags(letters) => {
                let flags = session.flags();
                letters.iter().all(|it| flags.as_bytes().contains(it))
            }
            Self::KnowsRedirects => client.knows_redirects,
            Self::Age(seconds) => {
                now.saturating_since(client.since.monotonic).as_secs() >= *seconds
            }
            Self::Idle(seconds) => now.saturating_since(client.last_request).as_secs() >= *seconds,
            Self::User => true,
        }
    }
}

impl ClientFilter {
    /// The ids to which the filter is confined, if it names any.
    pub(crate) fn ids(&self) -> Option<&[u64]> {
        self.required.iter().find_map(|condition| {
            let Condition::Id(ids) = condition else {
                return None;
            };
            Some(&ids[..])
        })
    }

    pub(crate) fn suits(&self, session: &Session, now: Instant) -> bool {
        self.required.iter().all(|it| it.holds(session, now))
            && !self.excluded.iter().any(|it| it.holds(session, now))
            && self.except != Some(session.id)
    }
}

impl Session {
    fn client_type(&self) -> ClientType {
        if self.sync.is_replica {
            ClientType::Replica
        } else if self.subscribed.any() {
            ClientType::PubSub
        } else {
            ClientType::Normal
        }
    }

    /// The `flags` field of `CLIENT LIST`, in Redis's letter order, or `N` if no flag is set.
    pub(crate) fn flags(&self) -> String {
        let tracking = self.tracking.as_ref();
        let letters = [
            (self.is_monitor, 'O'),
            (self.sync.is_replica, 'S'),
            (self.subscribed.any(), 'P'),
            (self.queue.is_some(), 'x'),
            (
                self.is_blocked() || self.awaits_replicas.is_some() || self.is_paused(),
                'b',
            ),
            (tracking.is_some(), 't'),
            (tracking.is_some_and(|t| t.is_broken), 'R'),
            (tracking.is_some_and(|t| t.mode == Mode::Broadcast), 'B'),
            (self.client.no_evict, 'e'),
            (self.client.no_touch, 'T'),
        ];
        let set: String = letters
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, letter)| letter)
            .collect();
        if set.is_empty() { "N".to_owned() } else { set }
    }
}
