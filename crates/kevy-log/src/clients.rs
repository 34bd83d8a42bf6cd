//! Decides when the log has the details of a client. Entries name their clients by number, so that a write need not carry them.
//!
//! The log is divided into *windows*, and a client's details come with its first write in each. A window begins with every segment, so
//! that any part of the history names its clients, and after some bytes, so that a reader that starts in the middle finds them nearby.

use bytes::BytesMut;
use kevy_proto::log::Requests;
use kevy_proto::log::units::{ClientDetails, Run, RunWriter, Units, push_units};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The least size of a window, and by how much each byte of details extends it. That bounds their share of the log.
const WINDOW_BYTES: u64 = 1024 * 1024;
const WINDOW_FACTOR: u64 = 32;
/// A follower remembers the details of at least this many of the clients that have written last, and of at most twice as many.
const REMEMBERED_CLIENTS: usize = 8192;

/// A connection that writes. It is replaced when the connection's details change.
#[derive(Debug)]
pub struct Client {
    number: u64,
    details: Box<[u8]>,
    /// The window in which the details were last logged, and a bit for each scope whose stream has got them there. Only the holder of
    /// the log's lock uses these.
    window: AtomicU64,
    scopes: [AtomicU64; 2],
}

impl Client {
    /// A client with a `number` that no other client of its process has, and that is not 0.
    pub fn new(number: u64, details: ClientDetails<'_>) -> Self {
        let mut encoded = Vec::new();
        details.encode(number, &mut encoded);
        Self {
            number,
            details: encoded.into(),
            window: AtomicU64::new(0),
            scopes: Default::default(),
        }
    }

    /// The number by which entries name the client.
    #[inline]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// What the client has told about itself.
    pub fn details(&self) -> ClientDetails<'_> {
        let first = ClientDetails::decode(&self.details).next();
        first.map(|(_, details)| details).unwrap_or_default()
    }

    /// Notes that an entry of `window` for these `scopes` names the client. Returns whether the entry needs its details.
    #[inline]
    fn note_named(&self, window: u64, scopes: u128) -> bool {
        let is_logged = self.window.load(Relaxed) == window;
        if is_logged && scopes == 0 {
            return false;
        }
        let mut lacks_scope = false;
        for (known, wanted) in (self.scopes.iter()).zip([scopes as u64, (scopes >> 64) as u64]) {
            let before = known.load(Relaxed) * u64::from(is_logged);
            if !is_logged || wanted & !before != 0 {
                known.store(before | wanted, Relaxed);
                lacks_scope = true;
            }
        }
        if !is_logged {
            self.window.store(window, Relaxed);
        }
        lacks_scope
    }
}

/// The scopes whose streams get an entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct Streams<'a> {
    /// A bit for each of them.
    pub scopes: u128,
    /// A key of one of them.
    pub key: &'a [u8],
}

/// The clients whose details one log has in its current window.
#[derive(Debug)]
pub struct ClientTable {
    server: u32,
    window: u64,
    /// The start of the window's segment, and the position at which the window ends.
    segment: u64,
    end: u64,
    /// The clients of other servers.
    received: RecentClients<Client>,
    /// Buffers for the words of a label.
    runs: Vec<u8>,
    details: Vec<u8>,
}

impl ClientTable {
    /// A table for the log of the process that `server` identifies. `first_window` must be above all windows of its earlier logs.
    pub fn new(server: u32, first_window: u64) -> Self {
        Self {
            server,
            window: first_window,
            segment: 0,
            end: 0,
            received: RecentClients::new(REMEMBERED_CLIENTS),
            runs: Vec::new(),
            details: Vec::new(),
        }
    }

    /// Prepares for an entry at `position`, in the segment that starts at `segment`.
    #[inline]
    pub fn advance(&mut self, segment: u64, position: u64) {
        if segment != self.segment || position >= self.end {
            self.window += 1;
            (self.segment, self.end) = (segment, position + WINDOW_BYTES);
        }
    }

    /// Ends the window, because a new follower gets the log from here on.
    pub fn end_window(&mut self) {
        self.end = 0;
    }

    /// Appends the label of an entry. `runs` passes the entry's runs to its argument, in order.
    #[inline]
    pub fn push_label(
        &mut self,
        runs: impl FnOnce(&mut dyn FnMut(Option<&Client>, Run<'static>)),
        streams: Streams<'_>,
        out: &mut Vec<u8>,
    ) {
        self.runs.clear();
        self.details.clear();
        let mut writer = RunWriter::new(self.server, &mut self.runs);
        runs(&mut |client, run| {
            if let Some(client) = client.filter(|it| it.note_named(self.window, streams.scopes)) {
                self.details.extend_from_slice(&client.details);
            }
            writer.push(run);
        });
        self.end += self.details.len() as u64 * WINDOW_FACTOR;
        push_units(out, streams.key, &self.runs, &self.details);
    }

    /// Takes an entry from another server. If it names clients whose details this window lacks, returns the entry with those added.
    pub fn complete(&mut self, requests: &Requests<'_>) -> Option<BytesMut> {
        let label = Units::find(requests)?;
        let server = label.server();
        for (number, details) in label.clients() {
            let client = Client::new(number, details);
            client.note_named(self.window, 0);
            self.received.insert((server, number), client);
        }
        self.details.clear();
        for run in label.runs() {
            if let Some(client) = self.received.refresh((server, run.client))
                && client.note_named(self.window, 0)
            {
                self.details.extend_from_slice(&client.details);
            }
        }
        (!self.details.is_empty()).then(|| {
            self.end += self.details.len() as u64 * WINDOW_FACTOR;
            let mut entry = BytesMut::new();
            label.push_entry_with(&self.details, &mut entry);
            entry
        })
    }
}

/// The details of the clients that a log has named so far, for a program that reads it.
#[derive(Debug)]
pub struct KnownClients(RecentClients<Vec<u8>>);

impl KnownClients {
    /// A table that keeps at least `capacity` clients. The log repeats the details of one that writes again after a while.
    pub fn new(capacity: usize) -> Self {
        Self(RecentClients::new(capacity))
    }

    /// Takes the label of the log's next entry.
    pub fn note(&mut self, label: &Units<'_>) {
        let server = label.server();
        for (number, details) in label.clients() {
            let mut encoded = Vec::new();
            details.encode(number, &mut encoded);
            self.0.insert((server, number), encoded);
        }
        for run in label.runs() {
            self.0.refresh((server, run.client));
        }
    }

    /// Looks a client up.
    pub fn get(&self, id: ClientId) -> Option<ClientDetails<'_>> {
        Some(ClientDetails::decode(self.0.get(id)?).next()?.1)
    }
}

/// A client, by the process that has numbered it and by its number.
pub type ClientId = (u32, u64);

/// A map that keeps the clients that were used last.
#[derive(Debug)]
pub struct RecentClients<V> {
    newer: BTreeMap<ClientId, V>,
    /// The clients that have not been used since `newer` was last full.
    older: BTreeMap<ClientId, V>,
    capacity: usize,
}

impl<V> RecentClients<V> {
    /// A map that keeps at least `capacity` clients, and at most twice as many.
    pub fn new(capacity: usize) -> Self {
        Self {
            newer: BTreeMap::new(),
            older: BTreeMap::new(),
            capacity,
        }
    }

    /// Adds or replaces a client.
    pub fn insert(&mut self, id: ClientId, value: V) {
        self.older.remove(&id);
        if self.newer.len() >= self.capacity {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(id, value);
    }

    /// Looks a client up, and counts that as a use.
    pub fn refresh(&mut self, id: ClientId) -> Option<&V> {
        if let Some(value) = self.older.remove(&id) {
            self.insert(id, value);
        }
        self.newer.get(&id)
    }

    /// Looks a client up.
    pub fn get(&self, id: ClientId) -> Option<&V> {
        self.newer.get(&id).or_else(|| self.older.get(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::log::{Entries, Entry};

    /// The label with which `table` logs a write of `client` to these scopes.
    fn label(table: &mut ClientTable, client: &Client, scopes: u128) -> Vec<u8> {
        let (mut label, mut run) = (Vec::new(), Run::of_server(1));
        run.client = client.number();
        let streams = Streams { scopes, key: b"" };
        table.push_label(|push| push(Some(client), run), streams, &mut label);
        label
    }

    fn has_details(requests: &Requests<'_>) -> bool {
        Units::find(requests).unwrap().clients().count() == 1
    }

    #[test]
    fn details_are_logged_once_in_each_segment_window_and_scope() {
        let (mut table, client) = (
            ClientTable::new(1, 0),
            Client::new(1, ClientDetails::default()),
        );
        for (segment, position, scopes, is_due) in [
            (0, 0, 1, true),
            (0, 100, 1, false),
            (0, 200, 1 << 70, true),
            (0, 300, 1 | 1 << 70, false),
            (400, 400, 1, true),
            (400, WINDOW_BYTES, 1, false),
            (400, 2 * WINDOW_BYTES, 1, true),
        ] {
            table.advance(segment, position);
            let label = label(&mut table, &client, scopes);
            assert_eq!(
                has_details(&Requests::encoded(1, &label)),
                is_due,
                "{position}"
            );
        }
    }

    #[test]
    fn a_follower_repeats_the_details_in_a_segment_of_its_own() {
        let (mut writer, mut follower) = (ClientTable::new(1, 0), ClientTable::new(2, 0));
        let client = Client::new(1, ClientDetails::default());
        writer.advance(0, 0);
        for (segment, is_completed) in [(0, false), (0, false), (50, true), (50, false)] {
            follower.advance(segment, segment);
            let entry = follower.complete(&Requests::encoded(1, &label(&mut writer, &client, 0)));
            let has_them = entry.is_some_and(|entry| {
                matches!(Entries::of(&entry).next(), Some(Ok(Entry::Effects(it))) if has_details(&it))
            });
            assert_eq!(has_them, is_completed);
        }
    }
}
