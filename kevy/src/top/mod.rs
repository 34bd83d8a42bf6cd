//! `kevy top`: the members of a group and the shards of one of them, refreshed in place. `kevy status` asks the same servers once.

mod clients;
mod diagnosis;
mod edits;
mod group;
mod health;
mod scopes;
mod screen;
mod server;
mod status;
mod terminal;

pub(crate) use screen::size;
pub(crate) use status::Status;

use crate::endpoint::Endpoint;
use group::Group;
use screen::Detail;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

/// Which server to begin with, and how often to ask.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Top {
    #[command(flatten)]
    server: Endpoint,
    /// Show the commands, the time and the bytes of each application, in place of the shards
    #[arg(long)]
    clients: bool,
    /// Seconds between two updates
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = interval)]
    interval: Duration,
    /// Print so many updates as plain text, and exit. Without a terminal the default is 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let seconds = text
        .parse()
        .ok()
        .filter(|seconds| (0.1..=3600.0).contains(seconds));
    let interval = seconds.map(Duration::from_secs_f64);
    interval.ok_or("give a number from 0.1 to 3600")
}

impl Top {
    /// Exit code 1 if the first server does not answer at the start.
    pub(crate) fn run(&self) -> ExitCode {
        let group = Group::open(self.server.clone()).map_err(|reason| {
            io::Error::other(format!(
                "{reason}. Name a running server with --host and --port"
            ))
        });
        let detail = if self.clients {
            Detail::Clients
        } else {
            Detail::Shards
        };
        let result = group.and_then(|group| match self.count {
            None if io::stdout().is_terminal() => terminal::show(group, detail, self.interval),
            count => print(group, detail, self.interval, count.unwrap_or(1)),
        });
        match result {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                eprintln!("kevy: {error}");
                ExitCode::FAILURE
            }
            Ok(()) | Err(_) => ExitCode::SUCCESS,
        }
    }
}

fn print(mut group: Group, detail: Detail, interval: Duration, count: u64) -> io::Result<()> {
    for _ in 0..count {
        std::thread::sleep(interval);
        let lines = screen::lines(&group.sample(), None, detail, usize::MAX);
        let text: Vec<_> = lines.into_iter().map(|line| line.text).collect();
        writeln!(io::stdout(), "{}\n", text.join("\n"))?;
    }
    Ok(())
}
