//! Loads Redis's files into a keyspace.
//!
//! Keys of an RDB file are inserted directly, and the commands of an AOF are executed by the engine. Everything goes into one keyspace, so
//! that a command may use keys of any shard.

mod commands;
mod indexes;
mod refusal;
mod scripts;
mod spilling;

use super::newer::{self, Skipped};
use super::placing::Placing;
use super::report::Report;
use crate::transfer::{Pieces, Progress, STANDARD_STREAM, TransferError};
use kevy_engine::keyspace::{Access, ExpiryMode};
use kevy_engine::number::parse_i64;
use kevy_engine::rdb::file::{FileReader, Item, KeyItem, Step};
use kevy_engine::rdb::is_newer;
use kevy_engine::redis_aof::{AofFault, AofReader, AofStep};
use kevy_engine::{Effects, Keyspace};
use kevy_log::{Replayer, Spill};
use kevy_node::CommandTable;
use kevy_node::scripting::LibrarySet;
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;
use refusal::Refusal;
use std::path::Path;

/// Loaded keys are flushed to disk when they reach this estimated size, unless AOF commands that could change them follow.
const MEMORY_BYTES: usize = 64 << 20;

/// Loads RDB and AOF files into a keyspace.
pub(super) struct Loader {
    keyspace: Keyspace,
    effects: Effects,
    now: Now,
    commands: CommandTable,
    replayer: Replayer,
    /// The `--database` to import, as database 0. With `None`, all databases are imported under their own numbers.
    chosen: Option<u64>,
    /// The database that the next keys and requests belong to.
    current: u64,
    /// Whether the Redis version that wrote the file caps the `ENTRIESREAD` of `XGROUP`. See [`newer::limits_entries_read`].
    limits_entries_read: bool,
    report: Report,
    libraries: LibrarySet,
    /// The keys of unsupported types, if those are to be left out.
    skipped: Option<Skipped>,
    /// Writes keys to the data directory: early if no later request can change them, and otherwise
    /// at the end.
    placing: Option<Placing>,
    /// The memory usage at which loaded keys are flushed to disk.
    pub(super) memory_bytes: usize,
    spill: Option<Spill>,
    /// The longest unreadable end of the last AOF that is left out.
    corrupt_tail_bytes: u64,
}

impl Loader {
    /// A loader of the keys of database `chosen`, or of all.
    pub(super) fn new(seed: u64, now: Now, chosen: Option<u64>) -> Self {
        let mut keyspace = Keyspace::new(seed);
        // No key expires during the replay, so that each request finds the keys that it found
        // originally.
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        Self {
            keyspace,
            effects: Effects::off(),
            now,
            commands: CommandTable::new(),
            replayer: Replayer::default(),
            chosen,
            current: 0,
            limits_entries_read: false,
            report: Report::default(),
            libraries: LibrarySet::default(),
            skipped: None,
            placing: None,
            memory_bytes: MEMORY_BYTES,
            spill: None,
            corrupt_tail_bytes: 0,
        }
    }

    pub(super) fn with_bloom_defaults(
        mut self,
        defaults: kevy_engine::types::BloomDefaults,
    ) -> Self {
        self.keyspace.set_bloom_defaults(defaults);
        self
    }

    /// Streams keys to the data directory through `placing` while they are read. That is possible only for an RDB file that no AOF
    /// commands follow.
    pub(super) fn place_in(mut self, placing: Placing) -> Self {
        self.placing = Some(placing);
        self
    }

    /// Sets whether keys of unsupported types are skipped. Otherwise they fail the import.
    pub(super) fn skip_unsupported(mut self, skips: bool) -> Self {
        self.skipped = skips.then(Skipped::default);
        self
    }

    pub(super) fn allow_corrupt_tail(mut self, bytes: u64) -> Self {
        self.corrupt_tail_bytes = bytes;
        self
    }

    /// The number of keys loaded so far, in memory and on disk.
    fn keys(&self) -> usize {
        self.keyspace.len() + self.placing.as_ref().map_or(0, Placing::keys)
    }

    /// Loads an RDB file or an AOF. A truncated AOF is accepted only if `is_last`.
    pub(super) fn load(
        &mut self,
        path: &Path,
        is_last: bool,
        progress: &mut Progress,
    ) -> Result<(), TransferError> {
        let mut pieces = Pieces::open(path)?;
        self.select(0, path)?;
        let Some(first) = pieces.next(progress, self.keys())? else {
            if path == Path::new(STANDARD_STREAM)
                || path.extension().is_some_and(|end| end == "rdb")
            {
                return Err(TransferError::Empty(path.to_owned()));
            }
            // An empty AOF is valid: Redis creates an empty incremental file at each rewrite.
            return Ok(());
        };
        if first.starts_with(b"*") || first.starts_with(b"#") {
            let first = first.to_vec();
            let aof = AofReader::new(0);
            return self.load_requests(aof, &first, &mut pieces, is_last, progress);
        }
        let first = first.to_vec();
        let Some((offset, rest)) = self.load_keys(&first, &mut pieces, is_last, progress)? else {
            return Ok(());
        };
        let aof = AofReader::new(offset);
        self.load_requests(aof, &rest, &mut pieces, is_last, progress)
    }

    /// Loads an RDB file. If it is the preamble of an AOF, returns the offset of the commands, and the bytes of them already read.
    fn load_keys(
        &mut self,
        first: &[u8],
        pieces: &mut Pieces,
        is_last: bool,
        progress: &mut Progress,
    ) -> Result<Option<(u64, Vec<u8>)>, TransferError> {
        let path = pieces.path().to_owned();
        let fault = |fault| TransferError::Rdb {
            path: path.clone(),
            fault,
        };
        let mut reader = FileReader::new(self.keyspace.encoding_limits());
        reader.push(first);
        // A dump that was copied to `appendonly.aof` has no mark that commands follow, so the name counts too.
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let mut goes_on = name.contains(".aof") && !name.contains(".rdb");
        loop {
            match reader.next().map_err(fault)? {
                Step::Item(Item::Key(key)) => {
                    let is_followed = goes_on || !is_last;
                    self.take_key(key, is_followed)?;
                    self.place_if_many(is_followed)?;
                }
                Step::Item(Item::Indexes(requests)) => {
                    requests
                        .iter()
                        .for_each(|request| self.define_index(request));
                }
                Step::Item(Item::Aux { name, value }) => {
                    let says_so = [&b"aof-base"[..], b"aof-preamble"].contains(&&*name);
                    goes_on |= says_so && *value == *b"1";
                    if *name == *b"lua" {
                        // If it does not compile, the report counts each call of it as failed.
                        _ = self.libraries.load_script(&value);
                    }
                    self.limits_entries_read |=
                        *name == *b"redis-ver" && newer::limits_entries_read(&value);
                }
                Step::Item(item) => self.take(item, &path)?,
                Step::NeedsMore => match pieces.next(progress, self.keys())? {
                    Some(piece) => reader.push(piece),
                    None => reader.end().map_err(fault)?,
                },
                Step::Ended if goes_on => {
                    return Ok(Some((reader.offset(), reader.rest().to_vec())));
                }
                Step::Ended => {
                    if matches!(reader.rest(), [b'*' | b'#', ..]) && !name.contains(".rdb") {
                        return Err(TransferError::UnmarkedCommands(path));
                    }
                    self.report.trailing_bytes +=
                        reader.rest().len() as u64 + pieces.skip_rest()?;
                    return Ok(None);
                }
            }
        }
    }

    /// Flushes the loaded keys to disk if they reach `memory_bytes`, unless AOF commands follow that might use them.
    fn place_if_many(&mut self, is_followed: bool) -> Result<(), TransferError> {
        match &mut self.placing {
            Some(placing) if !is_followed && self.keyspace.used_bytes() >= self.memory_bytes => {
                placing.place(&mut self.keyspace)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn take(&mut self, item: Item<'_>, path: &Path) -> Result<(), TransferError> {
        match item {
            Item::Database(database) => self.select(database, path)?,
            Item::EmptyKey(_) | Item::Unsupported(_) if !self.is_wanted() => {
                self.report.elsewhere.entry(self.current).or_default().keys += 1;
            }
            Item::Key(_) | Item::Indexes(_) => unreachable!("the caller takes keys and indexes"),
            Item::EmptyKey(_) => self.report.empty += 1,
            Item::Unsupported(found) => {
                let kind = found.kind.to_string();
                let Some(skipped) = &mut self.skipped else {
                    return Err(TransferError::Unsupported {
                        path: path.to_owned(),
                        offset: found.offset,
                        key: found.key.into_owned(),
                        kind,
                    });
                };
                skipped.add(self.keyspace.database(), &found.key, kind);
            }
            Item::Function(code) => {
                let request = RequestBuffer::from_slices([&b"FUNCTION"[..], b"LOAD", &code]);
                let loaded = self.libraries.apply(request.args());
                loaded.map_err(|error| TransferError::Library {
                    path: path.to_owned(),
                    error,
                })?;
            }
            Item::ModuleAux(module) => {
                let what = format!("auxiliary records of the module {module}");
                self.report.not_kept(&what);
            }
            Item::End { checked } => self.report.unchecked += u64::from(!checked),
            Item::Version(version) if is_newer(version) => {
                self.report.newer_version = Some(version);
            }
            Item::Version(_) | Item::Aux { .. } | Item::Sizes { .. } | Item::SlotSizes { .. } => {}
        }
        Ok(())
    }

    fn select(&mut self, database: u64, path: &Path) -> Result<(), TransferError> {
        let number = u32::try_from(database)
            .ok()
            .filter(|number| *number < MAX_DATABASES);
        let number = number.ok_or_else(|| TransferError::Database(path.to_owned(), database))?;
        self.current = database;
        if self.chosen.is_none() {
            self.keyspace.select(number);
        }
        Ok(())
    }

    /// Loads a key of an RDB file. If AOF commands follow, an expired key stays until [`Self::finish`], since they may extend its deadline.
    fn take_key(&mut self, key: KeyItem<'_>, is_followed: bool) -> Result<(), TransferError> {
        if !self.is_wanted() {
            self.report.elsewhere.entry(self.current).or_default().keys += 1;
        } else if !is_followed && key.deadline.is_some_and(|at| at <= self.now.unix) {
            self.report.expired += 1;
        } else if self.keyspace.held(&key.key).is_some() {
            return Err(TransferError::KeyTwice);
        } else {
            self.put(key);
        }
        Ok(())
    }

    fn put(&mut self, item: KeyItem<'_>) {
        let mut access = self
            .keyspace
            .lookup_for_write(&item.key, self.now, &mut self.effects);
        access.set_loaded(item.value, item.deadline);
        let access = Access::of(item.idle_seconds, item.frequency);
        self.keyspace
            .restore_access(&item.key, access, self.now.unix);
        self.set_aside_if_exceeded(&item.key);
    }

    /// Replays the commands of an AOF. `first` holds the bytes that were already read.
    fn load_requests(
        &mut self,
        mut reader: AofReader,
        first: &[u8],
        pieces: &mut Pieces,
        is_last: bool,
        progress: &mut Progress,
    ) -> Result<(), TransferError> {
        let path = pieces.path().to_owned();
        reader.push(first);
        loop {
            let step = match reader.next() {
                Ok(step) => step,
                Err(fault @ (AofFault::NotARequest(_) | AofFault::Malformed(..))) if is_last => {
                    let bytes = reader.tail().map_or(0, |tail| tail.bytes) + pieces.skip_rest()?;
                    if bytes > self.corrupt_tail_bytes {
                        return Err(TransferError::AofTail { path, fault, bytes });
                    }
                    self.report.corrupt_bytes += bytes;
                    return Ok(());
                }
                Err(fault) => return Err(TransferError::Aof { path, fault }),
            };
            match step {
                AofStep::Request { offset, args } if args.at(0).eq_ignore_ascii_case(b"SELECT") => {
                    let database =
                        parse_i64(args.at(1)).and_then(|number| u64::try_from(number).ok());
                    let misplaced = || Refusal::Misplaced.into_error(&path, offset, args);
                    self.select(database.ok_or_else(misplaced)?, &path)?;
                }
                AofStep::Request { offset, args } => {
                    self.carry_out(args)
                        .map_err(|refusal| refusal.into_error(&path, offset, args))?;
                }
                AofStep::NeedsMore => match pieces.next(progress, self.keys())? {
                    Some(piece) => reader.push(piece),
                    None => break,
                },
            }
        }
        match reader.tail() {
            Some(tail) if !is_last => Err(TransferError::AofTruncated {
                path,
                offset: tail.offset,
            }),
            Some(tail) => {
                self.report.torn_bytes += tail.bytes;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn is_wanted(&self) -> bool {
        self.chosen.is_none_or(|chosen| chosen == self.current)
    }

    /// Ends the load. Returns the unwritten keys without the expired ones, their destination and
    /// the report.
    pub(super) fn finish(mut self) -> Loaded {
        let is_due = |at: kevy_proto::time::UnixMillis| at <= self.now.unix;
        let due = self
            .keyspace
            .keys_where(|_, entry| entry.deadline().is_some_and(is_due));
        for (database, key) in &due {
            self.keyspace.select(*database);
            self.keyspace.take(key);
        }
        self.report.expired += due.len() as u64;
        self.report.keys = self.keys() as u64;
        for kind in self.skipped.iter().flat_map(Skipped::types) {
            self.report.not_kept(&format!("keys of the type {kind}"));
        }
        let libraries = self.libraries.requests();
        self.report.libraries = libraries.len() as u64;
        Loaded {
            libraries,
            keyspace: self.keyspace,
            spill: self.spill,
            placing: self.placing,
            report: self.report,
        }
    }
}

/// The result of loading Redis's files.
pub(super) struct Loaded {
    /// Keys that were not written yet.
    pub(super) keyspace: Keyspace,
    /// Further such keys.
    pub(super) spill: Option<Spill>,
    /// The requests that load the libraries of functions.
    pub(super) libraries: Vec<RequestBuffer>,
    /// The destination of the keys and the libraries.
    pub(super) placing: Option<Placing>,
    /// The statistics of the import.
    pub(super) report: Report,
}
