//! `kevy restore`: the keys of an earlier moment, as a data directory, an RDB file or commands.

use super::rebuild::{rebuild, retain};
use super::source::Source;
use super::time::parse_time;
use super::{Outcome, fail, locate};
use crate::export::{Contents, Target, write_keys, write_new_file};
use crate::import::{Import, refuse_used, write_directory};
use crate::transfer::{STANDARD_STREAM, TransferError, say};
use bytes::BytesMut;
use kevy_engine::keyspace::Entry;
use kevy_engine::rdb::payload;
use kevy_engine::{Keyspace, glob};
use kevy_proto::resp::{MAX_BULK_BYTES, RequestBuffer, encode_request};
use kevy_proto::time::UnixMillis;
use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// `--commands` writes values of this size last. It is a quarter of the least `proto-max-bulk-len`.
const LARGE_VALUE_BYTES: usize = 256 * 1024;

/// What to restore, and where to.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("moment").required(true), group = clap::ArgGroup::new("output").required(true))]
pub(crate) struct Restore {
    /// A data directory, whose server may be running, or the directory of `kevy backup --follow`. It is only read
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Take all that was logged up to this time: RFC 3339, Unix seconds, an age such as '10m ago', or 'latest'
    #[arg(long, value_name = "TIME", group = "moment", value_parser = parse_time)]
    until: Option<u64>,
    /// Take all that was logged before this position, as `kevy log` prints it
    #[arg(long, value_name = "POSITION", group = "moment")]
    before: Option<String>,
    /// Take only the keys that match one of these patterns, as for KEYS, and no functions or search indexes
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// The data directory to make; it must be empty or not exist
    #[arg(long, value_name = "DIR", group = "output")]
    dir: Option<PathBuf>,
    /// The RDB file to make; it must not exist. A name that ends in .gz is compressed, and - is standard output
    #[arg(long, value_name = "FILE", group = "output")]
    rdb: Option<PathBuf>,
    /// The same for a file of RESTORE commands, which `redis-cli --pipe` sends to a running server
    #[arg(long, value_name = "FILE", group = "output")]
    commands: Option<PathBuf>,
    /// Let those commands overwrite keys that exist
    #[arg(long, conflicts_with_all = ["dir", "rdb"])]
    replace: bool,
    /// Who is to load the RDB file. It matters only if fields of hashes expire, which each writes in its own way
    #[arg(long, value_enum, default_value_t)]
    target: Target,
    /// Take the directory of a member that lacks some scopes, and leave their keys out
    #[arg(long)]
    allow_partial: bool,
}

impl Restore {
    pub(crate) fn run(&self) -> ExitCode {
        match self.restore() {
            Ok(words) if self.is_to_stdout() => {
                eprintln!("{words}");
                ExitCode::SUCCESS
            }
            Ok(words) => say(&words),
            Err(error) => fail(&*error),
        }
    }

    fn output(&self) -> &Path {
        [&self.dir, &self.rdb, &self.commands]
            .into_iter()
            .flatten()
            .next()
            .expect("the command line has one")
    }

    fn is_to_stdout(&self) -> bool {
        self.dir.is_none() && self.output() == Path::new(STANDARD_STREAM)
    }

    /// Suggests the `kevy.replaced.*` subdirectories as `--from`. They hold the history from before the server's data was replaced.
    fn name_copies(&self) {
        for entry in self.from.read_dir().into_iter().flatten().flatten() {
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(kevy_log::ASIDE_PREFIX)
            {
                eprintln!(
                    "kevy: for earlier times, try --from {}",
                    entry.path().display()
                );
            }
        }
    }

    fn restore(&self) -> Outcome<String> {
        let (output, opener) = (self.output(), Import::opener());
        if self.dir.is_some() {
            refuse_used(output, output)?;
        } else if !self.is_to_stdout() && output.symlink_metadata().is_ok() {
            return Err(TransferError::Exists(output.into()).into());
        }
        let mut sources = Source::open_all(&self.from)?;
        sources
            .iter_mut()
            .for_each(Source::skip_unfinished_segments);
        let located = match &self.before {
            Some(position) => locate::before_position(sources, position)?,
            None => locate::at_time(sources, self.until.unwrap_or_default())
                .inspect_err(|_| self.name_copies())?,
        };
        let (mut contents, mut expired, now) = (
            Contents {
                target: self.target,
                ..Contents::default()
            },
            0,
            opener.now.unix,
        );
        for mut state in rebuild(located, &opener, self.allow_partial)? {
            retain(&mut state, |entry| {
                let matches = self.patterns.is_empty()
                    || self
                        .patterns
                        .iter()
                        .any(|pattern| glob::matches(pattern.as_encoded_bytes(), entry.key()));
                let is_alive = entry.deadline().is_none_or(|at| at > now);
                expired += u64::from(matches && !is_alive);
                matches && is_alive
            });
            for change in state.libraries.iter().filter(|_| self.patterns.is_empty()) {
                contents.libraries.apply(change.args()).map_err(|error| {
                    TransferError::Library {
                        path: self.from.clone(),
                        error,
                    }
                })?;
            }
            if !self.patterns.is_empty() {
                state.keyspace.iter_mut().for_each(Keyspace::drop_indexes);
            }
            contents.keyspaces.extend(state.keyspace);
        }
        let keys: usize = contents.keyspaces.iter().map(Keyspace::len).sum();
        if keys == 0 {
            eprintln!(
                "kevy: warning: the result has no keys. Check the time and any --match pattern with `kevy log`"
            );
        }
        if self.dir.is_some() {
            write_directory(
                output,
                &mut contents.keyspaces,
                &contents.libraries.requests(),
            )?;
        } else if self.is_to_stdout() {
            self.write(&contents, &mut io::stdout().lock(), now)?;
        } else {
            write_new_file(output, |file| self.write(&contents, file, now))?;
        }
        Ok(format!(
            "restored {keys} keys to {}; {expired} more have expired since",
            output.display()
        ))
    }

    fn write(
        &self,
        contents: &Contents,
        mut file: &mut dyn Write,
        now: UnixMillis,
    ) -> Result<(), TransferError> {
        if self.rdb.is_some() {
            return write_keys(contents, &mut file, self.output(), now).map(drop);
        }
        self.write_commands(&contents.keyspaces, file, now)
            .map_err(TransferError::writing(self.output()))
    }

    fn write_commands(
        &self,
        keyspaces: &[Keyspace],
        file: &mut dyn Write,
        now: UnixMillis,
    ) -> io::Result<()> {
        let (mut file, mut out, mut definitions) =
            (BufWriter::new(file), BytesMut::new(), Vec::new());
        kevy_engine::search::merge(
            &mut definitions,
            keyspaces.iter().flat_map(Keyspace::index_definitions),
        );
        for args in definitions.iter().map(RequestBuffer::args) {
            let name = match args.at(0) {
                b"FT.ALIASUPDATE" if !self.replace => b"FT.ALIASADD",
                name => name,
            };
            encode_request(
                (0..args.len()).map(|at| if at == 0 { name } else { args.at(at) }),
                &mut out,
            );
        }
        file.write_all(&out)?;

        let entries = || {
            keyspaces.iter().flat_map(|keyspace| {
                let of_database = move |number| {
                    keyspace
                        .entries_of(number)
                        .map(move |entry| (number, entry))
                };
                keyspace.databases().into_iter().flat_map(of_database)
            })
        };
        // A value above `proto-max-bulk-len` ends the connection. The largest values come last, so that it costs no other key.
        let is_large = |(_, entry): &(u32, &Entry)| entry.memory_bytes() >= LARGE_VALUE_BYTES;
        let (mut large, mut selected): (Vec<_>, _) = (entries().filter(is_large).collect(), 0);
        large.sort_by_key(|(_, entry)| entry.memory_bytes());
        for (database, entry) in entries().filter(|entry| !is_large(entry)).chain(large) {
            // Skip a hash whose fields have all expired, since it has no value to dump.
            let Some(payload) = payload::for_redis(entry, now.0) else {
                continue;
            };
            if payload.len() > MAX_BULK_BYTES {
                eprintln!(
                    "kevy: warning: \"{}\" has {} bytes. Raise the server's proto-max-bulk-len and client-query-buffer-limit above that, or restore with --dir",
                    entry.key().escape_ascii(),
                    payload.len()
                );
            }
            out.clear();
            if std::mem::replace(&mut selected, database) != database {
                encode_request([b"SELECT", database.to_string().as_bytes()], &mut out);
            }
            let deadline = entry.deadline().map_or(0, |at| at.0).to_string();
            let words = [
                b"RESTORE",
                entry.key(),
                deadline.as_bytes(),
                &payload,
                b"ABSTTL",
                b"REPLACE",
            ];
            encode_request(
                words.into_iter().take(5 + usize::from(self.replace)),
                &mut out,
            );
            file.write_all(&out)?;
        }
        file.flush()
    }
}
