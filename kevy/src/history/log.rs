//! `kevy log` prints the logged writes, one per line.

use super::change::{Change, Clients};
use super::filter::Filter;
use super::remote::Remote;
use super::source::Source;
use super::time::{CLOCK_SLACK_MS, parse_time, show};
use super::{Outcome, fail};
use crate::endpoint::Endpoint;
use kevy_log::at_once;
use kevy_log::history::{Changes, Step, Timeline};
use kevy_proto::log::Requests;
use std::io::{self, BufWriter, ErrorKind, StdoutLock, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// How far reading goes back at first, if the details of a client were logged before the first change. That usually suffices.
const FIRST_REWIND_BYTES: u64 = 1024 * 1024;

/// What to print.
#[derive(Debug, clap::Args)]
pub(crate) struct Log {
    /// A data directory, whose server may be running, or the directory of `kevy backup --follow`. It is only read. Without it, the history of a running server is read over its port
    #[arg(conflicts_with_all = ["host", "port", "unixsocket"])]
    dir: Option<PathBuf>,
    #[command(flatten)]
    server: Endpoint,
    /// Only from this time on: RFC 3339, Unix seconds, or an age such as '10m ago'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Only up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    #[command(flatten)]
    filter: Filter,
    /// Print one JSON object on each line
    #[arg(long)]
    json: bool,
}

struct Printer<'a> {
    flags: &'a Log,
    out: BufWriter<StdoutLock<'static>>,
    written: io::Result<()>,
    has_found: bool,
    /// How many changes in the range of times have no known client.
    anonymous: u64,
}

impl Log {
    pub(crate) fn run(&self) -> ExitCode {
        match self.print() {
            Ok(is_whole) => ExitCode::from(u8::from(!is_whole)),
            Err(error)
                if error
                    .downcast_ref::<io::Error>()
                    .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) =>
            {
                ExitCode::SUCCESS
            }
            Err(error) => fail(&*error),
        }
    }

    /// Prints the matching writes. Returns whether all files could be read.
    fn print(&self) -> Outcome<bool> {
        let mut printer = Printer {
            flags: self,
            out: BufWriter::new(io::stdout().lock()),
            written: Ok(()),
            has_found: false,
            anonymous: 0,
        };
        let is_whole = match &self.dir {
            Some(directory) => printer.print_directory(directory)?,
            None => printer.print_server().map(|()| true)?,
        };
        self.filter.warn_of_anonymous(printer.anonymous);
        if !printer.has_found {
            eprintln!("kevy: no change in the history matches");
        }
        Ok(is_whole)
    }

    fn times(&self) -> std::ops::RangeInclusive<u64> {
        self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX)
    }

    /// Warns if the requested times begin before the `oldest` one of a history that has lost its beginning.
    fn warn_if_before(&self, oldest: u64) {
        if self
            .since
            .or(self.until)
            .is_some_and(|first| first < oldest)
        {
            eprintln!(
                "kevy: warning: the history begins at {}, so earlier changes are missing. Another member or a backup may have them",
                show(oldest)
            );
        }
    }
}

impl Printer<'_> {
    fn print_directory(&mut self, directory: &Path) -> Outcome<bool> {
        let (mut is_whole, mut sources) = (true, Source::open_all(directory)?);
        let starts = sources.iter_mut().map(|source| {
            if source.listing.begins_empty {
                0
            } else {
                source.bounds().0
            }
        });
        self.flags.warn_if_before(starts.min().unwrap_or(0));
        for mut source in sources {
            if (1..self.flags.since.unwrap_or(0)).contains(&source.bounds().1) {
                continue;
            }
            let mut clients = Clients::new();
            let mut visit = |time, position, requests: &Requests<'_>| {
                self.print(&clients.read(time, (&source.prefix, position), &Changes::of(requests)));
                self.written.is_ok()
            };
            let timeline = at_once(Timeline::scan(
                &mut source.files,
                &source.listing,
                None,
                Some(&mut visit),
            ));
            self.flush()?;
            source.warn_of_faults(&timeline);
            is_whole &= timeline.faults.is_empty();
        }
        Ok(is_whole)
    }

    fn print_server(&mut self) -> Outcome<()> {
        let (since, until) = self.flags.times().into_inner();
        let is_early = |time: u64| (1..since.saturating_sub(CLOCK_SLACK_MS)).contains(&time);
        let (mut remote, oldest) =
            Remote::open_log(&self.flags.server, |time, _| (1..since).contains(&time))?;
        if oldest.position() > 0 {
            self.flags.warn_if_before(oldest.since());
        }
        // Reading begins just before the first change. If an entry then names a client whose details came earlier, it begins again
        // further back, and skips what is printed already.
        let (mut latest, mut rewind_bytes, mut unprinted) = (u64::MAX, FIRST_REWIND_BYTES, 0);
        loop {
            let mut tail = remote.skip(&oldest, |time, position| {
                is_early(time) && position <= latest
            })?;
            let (start, mut clients, mut lacks_client) = (tail.position(), Clients::new(), false);
            remote.read_log(&mut tail, &mut |step| {
                let Step::Entry(entry) = step else {
                    return true;
                };
                let changes = entry.changes();
                let changes = clients.read(entry.time, ("", entry.position), &changes);
                if entry.position >= unprinted && (since..=until).contains(&entry.time) {
                    let mut senders = changes.iter().filter_map(|change| change.sent);
                    lacks_client =
                        start > oldest.position() && senders.any(|it| it.client.is_none());
                    unprinted = entry.position;
                    if !lacks_client {
                        self.print(&changes);
                    }
                }
                self.written.is_ok()
                    && !lacks_client
                    && entry.time <= until.saturating_add(CLOCK_SLACK_MS)
            })?;
            if !lacks_client {
                return Ok(self.flush()?);
            }
            (latest, rewind_bytes) = (
                start.saturating_sub(rewind_bytes),
                rewind_bytes.saturating_mul(4),
            );
        }
    }

    /// Prints the selected changes of an entry.
    fn print(&mut self, changes: &[Change<'_>]) {
        let flags = self.flags;
        if changes
            .first()
            .is_none_or(|first| !flags.times().contains(&first.time))
        {
            return;
        }
        for (change, is_selected) in changes.iter().zip(flags.filter.select(changes)) {
            self.anonymous += u64::from(change.is_anonymous());
            if is_selected && self.written.is_ok() {
                self.has_found = true;
                self.written = if flags.json {
                    writeln!(self.out, "{}", change.to_json())
                } else {
                    writeln!(self.out, "{change}")
                };
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        std::mem::replace(&mut self.written, Ok(())).and_then(|()| self.out.flush())
    }
}
