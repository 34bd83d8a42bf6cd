//! `kevy backup` fetches a point-in-time RDB file from a running server, with the same protocol as `redis-cli --rdb`.

mod scopes;

use crate::endpoint::{Connection, Endpoint, call, unexpected};
use crate::export::{Target, write_new_file};
use crate::history;
use crate::transfer::{STANDARD_STREAM, TransferError, say};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How much is read at once.
const PIECE_BYTES: usize = 1 << 20;
/// The length of the mark that ends the file.
const MARK_BYTES: usize = 40;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may send nothing.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// A substring of the error with which a member refuses a backup because it replicates only some of the group's key prefixes (scopes).
const LACKS_SCOPE: &str = "has no complete copy of scope";

/// Text that identifies the error of a server that may lack its primary's latest writes.
const IS_STALE: &str = "--allow-stale";

type Stream = BufReader<Box<dyn Connection>>;

/// Which server to back up, and where to.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Backup {
    /// The RDB file to make; it must not exist. A name that ends in .gz is compressed, and - is standard output
    #[arg(long, value_name = "FILE", required_unless_present = "follow")]
    rdb: Option<PathBuf>,
    /// In place of one file, keep the history of the server or its group in this directory, for `kevy restore`. Runs until it is stopped
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rdb", "target", "allow_stale"])]
    follow: Option<PathBuf>,
    /// How far back that history reaches
    #[arg(long, value_name = "DURATION", default_value = "7d", conflicts_with = "rdb", value_parser = history::parse_duration)]
    keep: u64,
    #[command(flatten)]
    server: Endpoint,
    /// Who is to load the file. It matters only if fields of hashes expire, which each writes in its own way
    #[arg(long, value_enum, default_value_t)]
    target: Target,
    /// Take the data of a server that may be behind, such as a replica whose link to its primary is down
    #[arg(long)]
    allow_stale: bool,
}

impl Backup {
    /// Takes the backup; exit code 1 if it fails.
    pub(crate) fn run(&self) -> ExitCode {
        if let Some(directory) = &self.follow {
            let Err(error) = history::follow(directory, &self.server, self.keep);
            return history::fail(&*error);
        }
        let is_to_stdout = self.rdb() == Path::new(STANDARD_STREAM);
        let result = if is_to_stdout {
            self.receive(&mut io::stdout().lock())
        } else if self.rdb().symlink_metadata().is_ok() {
            Err(TransferError::Exists(self.rdb().into()))
        } else {
            write_new_file(self.rdb(), |file| self.receive(file))
        };
        match result.map(|bytes| format!("backed up {bytes} bytes to {}", self.rdb().display())) {
            Ok(words) if is_to_stdout => {
                eprintln!("{words}");
                ExitCode::SUCCESS
            }
            Ok(words) => say(&words),
            Err(error) => {
                eprintln!("kevy: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn rdb(&self) -> &Path {
        self.rdb
            .as_deref()
            .expect("the command line has --rdb or --follow")
    }

    /// Calls [`ask_for_file`]. With `--allow-stale`, the `rdb-stale` option is sent only after the server has refused, so that a warning
    /// can be printed, and so that older servers without the option still work.
    fn begin(&self, server: &Endpoint, more: &[&str]) -> io::Result<(Stream, Vec<u8>)> {
        match ask_for_file(server, self.target, more) {
            Err(error) if self.allow_stale && error.to_string().contains(IS_STALE) => {
                eprintln!("kevy: warning: the data of {server} may be stale");
                ask_for_file(
                    server,
                    self.target,
                    &[more, &["rdb-stale", "allowed"]].concat(),
                )
            }
            begun => begun,
        }
    }

    /// Writes the file to `out`, and returns its size.
    fn receive(&self, out: &mut dyn Write) -> Result<u64, TransferError> {
        let fault = server_fault(&self.server);
        let (mut server, mark) = match self.begin(&self.server, &[]) {
            Err(error) if error.to_string().contains(LACKS_SCOPE) => {
                return scopes::gather(self, out);
            }
            begun => begun.map_err(fault)?,
        };
        // The server closes the connection after the EOF mark, so the last bytes are held back until then.
        let (mut held, mut bytes) = (Vec::new(), 0);
        while let piece @ [_, ..] = server.fill_buf().map_err(fault)? {
            held.extend_from_slice(piece);
            let length = piece.len();
            server.consume(length);
            let free = held.len().saturating_sub(MARK_BYTES);
            out.write_all(&held[..free])
                .map_err(TransferError::writing(self.rdb()))?;
            held.drain(..free);
            bytes += free as u64;
        }
        if held != mark {
            let words = "the connection ended before the file did; the server's log says why";
            return Err(fault(io::Error::other(words)));
        }
        out.flush().map_err(TransferError::writing(self.rdb()))?;
        Ok(bytes)
    }
}

fn server_fault(server: &Endpoint) -> impl Fn(io::Error) -> TransferError + Copy {
    move |error| TransferError::Server {
        address: server.to_string(),
        error,
    }
}

fn connect(server: &Endpoint) -> io::Result<Stream> {
    let connection = server.connect(CONNECT_TIMEOUT, READ_TIMEOUT)?;
    Ok(BufReader::with_capacity(PIECE_BYTES, connection))
}

/// Requests the RDB file, with `more` as extra `REPLCONF` options. Returns the connection and the EOF mark.
fn ask_for_file(server: &Endpoint, target: Target, more: &[&str]) -> io::Result<(Stream, Vec<u8>)> {
    let mut server = connect(server)?;
    let mut options = vec!["REPLCONF", "capa", "eof", "rdb-only", "1"];
    options.extend(more);
    if target == Target::Valkey {
        options.extend(["rdb-target", "valkey"]);
    }
    let line = call(&mut server, &options)?;
    if line != b"+OK" {
        return Err(unexpected(&line));
    }
    let line = call(&mut server, &["SYNC"])?;
    let mark = line
        .strip_prefix(b"$EOF:")
        .filter(|mark| mark.len() == MARK_BYTES);
    Ok((server, mark.ok_or_else(|| unexpected(&line))?.to_vec()))
}
