//! Backs up a group when the contacted member lacks some scopes, by fetching each scope from a member that has it.
//!
//! After `REPLCONF rdb-scopes listed`, a member's RDB file begins with an auxiliary field for each scope, which says how complete the
//! member's copy was. Each member is first probed with a file without keys, to choose the sources. The chosen members then send their
//! files concurrently, and the keys of their scopes are merged into one file.

use super::{Backup, PIECE_BYTES, Stream, connect, server_fault};
use crate::endpoint::{Endpoint, call, unexpected};
use crate::export::Target;
use crate::glommio_host::clock::HostClock;
use crate::info::Info;
use crate::transfer::TransferError;
use kevy_engine::rdb::file::{
    FileReader, FileVersion, FileWriter, Item, KeyItem, Step, UnsupportedKey,
};
use kevy_engine::search;
use kevy_engine::value::EncodingLimits;
use kevy_node::host::Clock;
use kevy_proto::resp::RequestBuffer;
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read, Write};

const SCOPE_FIELD: &[u8] = b"kevy-scope-";
/// The longest reply to `INFO members`.
const INFO_BYTES: u64 = 1 << 20;

/// How complete a member's copy of a scope is, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holding {
    Nothing,
    Copy,
    Writer,
}

/// The completeness of a member's copy of each scope, by prefix. The empty prefix stands for the keys outside all scopes.
type Holdings = BTreeMap<Vec<u8>, Holding>;

/// The RDB file that is being received from one member.
struct Part {
    server: Endpoint,
    stream: Stream,
    reader: FileReader,
    /// The received bytes. The first `used` of them belong to items that are already parsed.
    bytes: Vec<u8>,
    used: usize,
    version: u16,
    holdings: Holdings,
    libraries: Vec<Vec<u8>>,
    indexes: Vec<RequestBuffer>,
    /// The current database. It is `None` while the RDB header is being read.
    database: Option<u32>,
    has_ended: bool,
    /// The prefixes of the scopes to copy from this member's file.
    wanted: Vec<Vec<u8>>,
}

/// Merges the members' scopes into one RDB file, writes it to `out`, and returns its size.
pub(super) fn gather(backup: &Backup, out: &mut dyn Write) -> Result<u64, TransferError> {
    let (mut parts, libraries) = open_parts(backup)?;
    let version = match (parts.iter().map(|part| part.version).max(), backup.target) {
        (None | Some(..=10), _) => FileVersion::Redis7_0,
        (Some(_), Target::Valkey) => FileVersion::Valkey9,
        (Some(_), _) => FileVersion::Redis7_4,
    };
    let (mut writer, mut size) = (FileWriter::new(version), 0);
    writer.origin(HostClock::start().now().unix);
    let mut indexes = Vec::new();
    search::merge(
        &mut indexes,
        parts.iter_mut().flat_map(|part| part.indexes.drain(..)),
    );
    writer.indexes(&indexes);
    libraries.iter().for_each(|code| writer.function(code));
    let mut write = |bytes: Vec<u8>| {
        size += bytes.len() as u64;
        out.write_all(&bytes).and_then(|()| out.flush())
    };
    // Read the members' RDB files round-robin, because a member aborts a transfer that stalls.
    while !parts.is_empty() {
        for part in &mut parts {
            let copied = part.copy_piece(&mut writer);
            copied.map_err(server_fault(&part.server))?;
            write(writer.take()).map_err(TransferError::writing(backup.rdb()))?;
        }
        parts.retain(|part| !part.has_ended);
    }
    write(writer.finish()).map_err(TransferError::writing(backup.rdb()))?;
    Ok(size)
}

/// Chooses a source member for each scope, and starts the downloads. Also returns the function libraries of all members that answer.
fn open_parts(backup: &Backup) -> Result<(Vec<Part>, Vec<Vec<u8>>), TransferError> {
    let fault = server_fault(&backup.server);
    let probe = |server: &Endpoint| Part::open(server, backup, &["rdb-filter-only", "functions"]);
    let mut probes = vec![probe(&backup.server).map_err(fault)?];
    let mut silent = String::new();
    for server in members(&backup.server).map_err(fault)? {
        match probe(&server) {
            Ok(found) if found.holdings.keys().eq(probes[0].holdings.keys()) => probes.push(found),
            Ok(_) => silent.extend([format!("; {server} has other scopes")]),
            Err(error) => silent.extend([format!("; {server}: {error}")]),
        }
    }
    let mut wanted = vec![Vec::new(); probes.len()];
    for prefix in probes[0].holdings.keys() {
        let holdings = probes.iter().map(|probe| probe.holdings[prefix]);
        let best = holdings.enumerate().max_by_key(|(_, holding)| *holding);
        let Some((at, _)) = best.filter(|(_, holding)| *holding > Holding::Nothing) else {
            return Err(fault(io::Error::other(format!(
                "no member has a complete copy of scope '{}'{silent}. `kevy status` says why",
                shown(prefix)
            ))));
        };
        wanted[at].push(prefix.clone());
    }
    let mut parts = Vec::new();
    for (probe, wanted) in probes
        .iter()
        .zip(wanted)
        .filter(|(_, wanted)| !wanted.is_empty())
    {
        let fault = server_fault(&probe.server);
        let part = Part::open(&probe.server, backup, &[]).map_err(fault)?;
        let has = |prefix: &Vec<u8>| part.holdings.get(prefix) > Some(&Holding::Nothing);
        if !(part.holdings.keys().eq(probe.holdings.keys()) && wanted.iter().all(has)) {
            return Err(fault(io::Error::other(
                "its scopes have just changed. Try again",
            )));
        }
        parts.push(Part { wanted, ..part });
    }
    Ok((parts, libraries(probes)))
}

/// Merges the members' function libraries, which belong to no scope and may differ between members. On a name conflict, the first member's
/// wins.
fn libraries(probes: Vec<Part>) -> Vec<Vec<u8>> {
    let mut by_name = BTreeMap::new();
    for probe in probes {
        for code in probe.libraries {
            let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
            let mut words = line.split(u8::is_ascii_whitespace);
            let name = words.find(|word| word.to_ascii_lowercase().starts_with(b"name="));
            let name = name.map_or(line, |word| &word[b"name=".len()..]).to_vec();
            if *by_name.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                eprintln!(
                    "kevy: the library '{}' of {} differs from an earlier member's, and is left out",
                    name.escape_ascii(),
                    probe.server
                );
            }
        }
    }
    by_name.into_values().collect()
}

/// The client addresses of the group's members. Embedded members are skipped, because they have no client port.
fn members(server: &Endpoint) -> io::Result<Vec<Endpoint>> {
    let mut stream = connect(server)?;
    let line = call(&mut stream, &["INFO", "members"])?;
    let length = line.strip_prefix(b"$").map(String::from_utf8_lossy);
    let length = length.and_then(|length| length.parse::<u64>().ok());
    let length = length.ok_or_else(|| unexpected(&line))?;
    let mut text = String::new();
    stream
        .take(length.min(INFO_BYTES))
        .read_to_string(&mut text)?;
    let rows = Info::parse(&text).rows("member");
    let servers = rows.values().filter(|row| !row.is_set("embedded"));
    let addresses = servers.filter_map(|row| row.text("address")?.rsplit_once(':'));
    Ok(addresses
        .filter_map(|(host, port)| Endpoint::tcp(host, port))
        .collect())
}

fn shown(prefix: &[u8]) -> String {
    let name = if prefix.is_empty() { b"*" } else { prefix };
    name.escape_ascii().to_string()
}

impl Part {
    /// Requests a member's RDB file, and reads up to its first key.
    fn open(server: &Endpoint, backup: &Backup, more: &[&str]) -> io::Result<Self> {
        let (stream, _) = backup.begin(server, &[&["rdb-scopes", "listed"], more].concat())?;
        let mut part = Self {
            server: server.clone(),
            stream,
            reader: FileReader::new(EncodingLimits::default()),
            bytes: Vec::new(),
            used: 0,
            version: 0,
            holdings: Holdings::new(),
            libraries: Vec::new(),
            indexes: Vec::new(),
            database: None,
            has_ended: false,
            wanted: Vec::new(),
        };
        while part.database.is_none() && !part.has_ended {
            if !part.read_item(None)? {
                part.receive()?;
            }
        }
        Ok(part)
    }

    /// Copies the wanted keys from the buffered input to `writer`, and then receives more input.
    fn copy_piece(&mut self, writer: &mut FileWriter) -> io::Result<()> {
        while !self.has_ended {
            if !self.read_item(Some(writer))? {
                return self.receive();
            }
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<()> {
        let piece = self.stream.fill_buf()?;
        if piece.is_empty() {
            let words = "the connection ended before the file did; the server's log says why";
            return Err(io::Error::other(words));
        }
        self.bytes.drain(..std::mem::take(&mut self.used));
        self.bytes.shrink_to(2 * PIECE_BYTES.max(self.bytes.len()));
        self.bytes.extend_from_slice(piece);
        self.reader.push(piece);
        let length = piece.len();
        self.stream.consume(length);
        Ok(())
    }

    /// Parses the next RDB item, and copies it to `writer` if it is a wanted key. Returns false if more input is needed.
    fn read_item(&mut self, writer: Option<&mut FileWriter>) -> io::Result<bool> {
        let mut is_wanted = false;
        match self.reader.next().map_err(io::Error::other)? {
            Step::NeedsMore => return Ok(false),
            Step::Ended | Step::Item(Item::End { .. }) => self.has_ended = true,
            Step::Item(Item::Version(version)) => self.version = version,
            Step::Item(Item::Function(code)) => self.libraries.push(code.into_owned()),
            Step::Item(Item::Database(number)) => {
                self.database = Some(u32::try_from(number).map_err(io::Error::other)?);
            }
            Step::Item(Item::Indexes(requests)) => self.indexes.extend(requests),
            Step::Item(Item::Aux { name, value }) => {
                let holding = name.strip_prefix(SCOPE_FIELD).map(|word| match word {
                    b"open" => Holding::Writer,
                    b"complete" => Holding::Copy,
                    _ => Holding::Nothing,
                });
                self.holdings
                    .extend(holding.map(|holding| (value.into_owned(), holding)));
            }
            // `Unsupported` keys are kept too, since a key's raw bytes are copied.
            Step::Item(
                Item::Key(KeyItem { key, .. }) | Item::Unsupported(UnsupportedKey { key, .. }),
            ) => {
                // A key belongs to the scope with the longest matching prefix. In the sorted map, that is the last match.
                let scope = self.holdings.keys().rfind(|prefix| key.starts_with(prefix));
                is_wanted = scope.is_some_and(|scope| self.wanted.binary_search(scope).is_ok());
            }
            Step::Item(_) => {}
        }
        // Take all input consumed since the previous item. For a key, that includes the expiry opcode before it, so its TTL is copied too.
        let end = self.bytes.len() - self.reader.rest().len();
        let record = &self.bytes[std::mem::replace(&mut self.used, end)..end];
        if let Some(writer) = writer.filter(|_| is_wanted) {
            writer.copied_record(self.database.unwrap_or(0), record);
        }
        Ok(true)
    }
}
