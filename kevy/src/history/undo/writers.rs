//! Finds the server that takes the writes of a key, and asks it how far it has written.

use crate::client::{Server, items, text};
use crate::endpoint::Endpoint;
use crate::history::Outcome;
use crate::history::remote::Remote;
use crate::info::Info;
use kevy_log::history::State;
use kevy_proto::domain::{Contents, Position};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// How many servers may pass the question for the writer on to another.
const MOST_HOPS: usize = 8;
/// How long a writer may be silent at first, and at most. One that hangs is replaced after 5 s, but a very large value takes longer.
const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(6), Duration::from_mins(2));

/// The library that the connections name, so that the log shows which writes come from an undo.
pub(super) const LIBRARY: &[u8] = b"kevy-undo";

/// The writers of the server whose history is read.
pub(super) struct Writers<'a> {
    origin: &'a Endpoint,
    /// The name of the connections.
    name: &'a str,
    /// The prefixes of the scopes, sorted. The first is empty, and is the only one without scopes.
    prefixes: Vec<Vec<u8>>,
    has_scopes: bool,
    timeout: Duration,
    known: BTreeMap<usize, Writer>,
}

pub(super) struct Writer {
    pub(super) client: Server,
    /// `None` if the writer is the origin.
    log: Option<Remote>,
    /// The prefix of its scope, if there are scopes.
    prefix: Option<Vec<u8>>,
    pub(super) longest_value_bytes: usize,
}

/// How far a writer had written.
pub(super) enum Mark {
    /// The writer is the origin, so it has logged that much.
    Logged,
    /// A replication offset, with the writer's replication id.
    Offset(u64, String),
    Scope(Vec<u8>, Position),
}

/// The reply to `SCOPE POSITIONS`, by prefix.
fn scopes(client: &mut Server) -> Outcome<BTreeMap<Vec<u8>, Info>> {
    let reply = client.call(&[b"SCOPE", b"POSITIONS"])?;
    let pairs = items(&reply).as_chunks().0.iter();
    let row = |[prefix, words]: &[_; 2]| {
        (
            text(prefix).to_vec(),
            Info::of_words(&String::from_utf8_lossy(&text(words))),
        )
    };
    Ok(pairs.map(row).collect())
}

fn replication(client: &mut Server) -> Outcome<Info> {
    let reply = client.call(&[b"INFO", b"replication", b"members"])?;
    Ok(Info::parse(&String::from_utf8_lossy(&text(&reply))))
}

/// The server that `client` takes for the writer, unless it is that itself.
fn redirection(client: &mut Server, prefix: Option<&[u8]>) -> Outcome<Option<Endpoint>> {
    let address = if let Some(prefix) = prefix {
        let scope = scopes(client)?
            .remove(prefix)
            .ok_or("the members have different scopes")?;
        scope.text("at").map(String::from)
    } else {
        let info = replication(client)?;
        let primary = (info.rows("member").into_values()).find(|member| member.is_set("primary"));
        match (info.text("role"), primary) {
            (Some("master"), _) => None,
            (_, Some(member)) => member.text("address").map(String::from),
            (_, None) => Some(
                ["master_host", "master_port"]
                    .map(|name| info.text(name).unwrap_or_default())
                    .join(":"),
            ),
        }
    };
    let parse = |address: String| {
        Endpoint::parse(&address).map_err(|_| "there is no writer with a client port: none is elected, or it is an embedded store")
    };
    Ok(address.map(parse).transpose()?)
}

impl<'a> Writers<'a> {
    pub(super) fn new(origin: &'a Endpoint, name: &'a str) -> Outcome<Self> {
        let client = &mut Server::open(origin, None)?;
        let has_scopes = replication(client)?.text("scopes").is_some();
        let prefixes = if has_scopes {
            scopes(client)?.into_keys().collect()
        } else {
            vec![Vec::new()]
        };
        Ok(Self {
            origin,
            name,
            prefixes,
            has_scopes,
            timeout: TIMEOUTS.0,
            known: BTreeMap::new(),
        })
    }

    /// The number of the scope that `key` belongs to.
    pub(super) fn scope_of(&self, key: &[u8]) -> usize {
        let longest = self
            .prefixes
            .iter()
            .rposition(|prefix| key.starts_with(prefix));
        longest.unwrap_or(0)
    }

    pub(super) fn of(&mut self, scope: usize) -> Outcome<&mut Writer> {
        let place = match self.known.entry(scope) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(place) => place,
        };
        let (prefix, mut server) = (
            self.has_scopes.then(|| self.prefixes[scope].clone()),
            self.origin.clone(),
        );
        for _ in 0..MOST_HOPS {
            let mut client = Server::open_with_timeout(&server, None, self.timeout)?;
            if let Some(other) = redirection(&mut client, prefix.as_deref())? {
                server = other;
                continue;
            }
            client.call(&[b"CLIENT", b"SETNAME", self.name.as_bytes()])?;
            client.call(&[b"CLIENT", b"SETINFO", b"LIB-NAME", LIBRARY])?;
            if self.has_scopes {
                client.call(&[b"SCOPE", b"NOFORWARD"])?;
            }
            let limit = client.call(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?;
            let limit = items(&limit)
                .get(1)
                .and_then(|limit| str::from_utf8(&text(limit)).ok()?.parse().ok());
            let log = (server != *self.origin)
                .then(|| Remote::connect(&server))
                .transpose()?;
            return Ok(place.insert(Writer {
                client,
                log,
                prefix,
                longest_value_bytes: limit.unwrap_or(usize::MAX),
            }));
        }
        Err("the members disagree on who takes the writes".into())
    }

    /// Waits until the writers have synced what was written to them.
    pub(super) fn sync(&mut self) -> Outcome<()> {
        for writer in self.known.values_mut() {
            match &mut writer.log {
                Some(log) => log.synced_head()?,
                None => Remote::connect(self.origin)?.synced_head()?,
            };
        }
        Ok(())
    }

    /// Closes the connection to a scope's writer, so that the next use finds the writer anew.
    pub(super) fn forget(&mut self, scope: usize) {
        if self.known.remove(&scope).is_some() {
            self.timeout = TIMEOUTS.1.min(2 * self.timeout);
        }
    }
}

impl Writer {
    /// A position behind all writes that this writer has shown so far.
    pub(super) fn mark(&mut self) -> Outcome<Mark> {
        let Some(log) = &mut self.log else {
            return Ok(Mark::Logged);
        };
        // The replication positions follow the log, and are reported only after the turn in which it has grown.
        log.synced_head()?;
        let number = |info: &Info, name| {
            info.text(name)
                .and_then(|text| text.parse().ok())
                .ok_or("the writer has changed")
        };
        if let Some(prefix) = &self.prefix {
            let scope = scopes(&mut self.client)?.remove(prefix).unwrap_or_default();
            let [term, offset, branch] =
                ["term", "offset", "branch"].map(|name| number(&scope, name));
            return Ok(Mark::Scope(
                prefix.clone(),
                Position {
                    term: term?,
                    offset: offset?,
                    branch: branch?,
                },
            ));
        }
        let info = replication(&mut self.client)?;
        let id = info.text("master_replid").unwrap_or_default();
        Ok(Mark::Offset(
            number(&info, "master_repl_offset")?,
            id.into(),
        ))
    }
}

impl Mark {
    pub(super) fn needs_info(&self) -> bool {
        matches!(self, Self::Offset(..))
    }

    /// Whether the origin's log, which has been read up to `state`, has all writes before this mark. The origin's `INFO` must be from
    /// before that read.
    pub(super) fn is_reached(&self, origin: Option<&Info>, state: &State) -> bool {
        match self {
            Self::Logged => true,
            Self::Offset(offset, id) => {
                origin.and_then(|info| info.text("master_replid")) == Some(id)
                    && state.position().is_some_and(|at| at.offset >= *offset)
            }
            Self::Scope(prefix, position) => {
                let mut copies = state.copies().into_iter().flat_map(|copies| &copies.0);
                copies.any(|(_, regions)| {
                    regions.stem().as_bytes() == prefix
                        && (regions.only().and_then(Contents::history))
                            .is_some_and(|history| history.includes(*position))
                })
            }
        }
    }
}
