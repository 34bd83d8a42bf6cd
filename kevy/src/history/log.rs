//! `kevy log` prints the logged writes, one per line.

use super::change::{Change, Filter};
use super::remote::Remote;
use super::source::Source;
use super::time::parse_time;
use super::{Outcome, fail};
use crate::endpoint::Endpoint;
use kevy_log::at_once;
use kevy_log::history::{Step, Timeline, for_each_change};
use kevy_proto::log::Requests;
use std::io::{self, BufWriter, ErrorKind, StdoutLock, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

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
        };
        let is_whole = match &self.dir {
            Some(directory) => printer.print_directory(directory)?,
            None => printer.print_server().map(|()| true)?,
        };
        if !printer.has_found {
            eprintln!(
                "kevy: no change in the history matches. Commands are logged by their effect, such as INCR as SET"
            );
        }
        Ok(is_whole)
    }
}

impl Printer<'_> {
    fn print_directory(&mut self, directory: &Path) -> Outcome<bool> {
        let mut is_whole = true;
        for mut source in Source::open_all(directory)? {
            if (1..self.flags.since.unwrap_or(0)).contains(&source.bounds().1) {
                continue;
            }
            let mut visit = |time, position, requests: &Requests<'_>| {
                let position = (&*source.prefix, position);
                for_each_change(requests, |effect, cause| {
                    self.print(Change {
                        time,
                        position,
                        effect,
                        cause,
                    });
                });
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
        let since = self.flags.since.unwrap_or(0);
        let (mut remote, mut tail) =
            Remote::open_log(&self.flags.server, |time, _| (1..since).contains(&time))?;
        remote.read_log(&mut tail, &mut |step| {
            if let Step::Entry(entry) = step {
                Change::for_each(entry, |change| self.print(change));
            }
            self.written.is_ok()
        })?;
        Ok(self.flush()?)
    }

    fn print(&mut self, change: Change<'_>) {
        let flags = self.flags;
        let times = flags.since.unwrap_or(0)..=flags.until.unwrap_or(u64::MAX);
        if self.written.is_ok()
            && times.contains(&change.time)
            && flags.filter.selects(change.effect, change.cause)
        {
            self.has_found = true;
            self.written = if flags.json {
                writeln!(self.out, "{}", change.to_json())
            } else {
                writeln!(self.out, "{change}")
            };
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        std::mem::replace(&mut self.written, Ok(())).and_then(|()| self.out.flush())
    }
}
