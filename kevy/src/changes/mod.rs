//! `kevy changes` prints the change feed as JSON lines (docs/CHANGES.md).

mod cursor_file;
mod lines;

use crate::client::Server;
use crate::endpoint::{Endpoint, Refusal};
use crate::history::{Outcome, fail};
use cursor_file::Place;
use kevy_proto::changes::{ChangeBatch, Failure, GONE, LOST, Remedy, Rotation};
use kevy_proto::resp::{FromReply, Reply};
use nix::sys::signal::{SigSet, Signal};
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// A member that sends nothing for this long is left. It is longer than the `BLOCK` of a call.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The pause after all members have failed.
const PAUSE: Duration = Duration::from_millis(200);
/// How often the list of members is read again.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// With `--no-follow`, the command fails once no member has answered for this long.
const PATIENCE: Duration = Duration::from_secs(30);

/// What to print, and where to begin.
#[derive(Debug, clap::Args)]
pub(crate) struct Changes {
    #[command(flatten)]
    server: Endpoint,
    /// Only the keys that begin with this. It may be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Where to begin if there is no cursor file yet: $ for now, 0 for all keys first, or a cursor
    #[arg(long, value_name = "CURSOR", default_value = "$", value_parser = cursor_file::parse_cursor)]
    from: String,
    /// Keep the cursor in this file, and resume from it
    #[arg(long, value_name = "PATH")]
    cursor_file: Option<PathBuf>,
    /// Print each changed key's value in place of the effect
    #[arg(long)]
    values: bool,
    /// Exit once there is nothing more to print
    #[arg(long)]
    no_follow: bool,
}

struct Follower<'a> {
    flags: &'a Changes,
    place: Place,
    rotation: Rotation,
    /// The connection, and when it has last listed the members.
    server: Option<(Server, Instant)>,
    /// Whether the address has proved right, in this run or an earlier one.
    has_reached: bool,
}

impl Changes {
    pub(crate) fn run(&self) -> ExitCode {
        let is_closed = |error: &io::Error| error.kind() == ErrorKind::BrokenPipe;
        match self.follow() {
            Err(error) if !error.downcast_ref().is_some_and(is_closed) => fail(&*error),
            Ok(()) | Err(_) => ExitCode::SUCCESS,
        }
    }

    /// The message for an error reply that ends the command.
    fn explain(&self, reply: &[u8]) -> String {
        let error = Refusal::error(String::new(), reply);
        let is_ended = [GONE, LOST]
            .iter()
            .any(|code| reply.starts_with(code.as_bytes()));
        match self.cursor_file.as_ref().filter(|_| is_ended) {
            Some(path) => format!(
                "{error}. To do that, remove {} and give --from 0",
                path.display()
            ),
            None => error.to_string(),
        }
    }

    fn follow(&self) -> Outcome<()> {
        let stored = self
            .cursor_file
            .as_deref()
            .map(Place::load)
            .transpose()?
            .flatten();
        let mut follower = Follower {
            flags: self,
            has_reached: stored.is_some(),
            place: stored.unwrap_or_else(|| Place::new(self.from.clone())),
            rotation: Rotation::default(),
            server: None,
        };
        loop {
            let batch = follower.next_batch()?;
            let is_idle = batch.events.is_empty() && batch.cursor == follower.place.cursor;
            if !is_idle {
                follower.print(batch)?;
            } else if self.no_follow
                && !matches!(&*batch.cursor, "0" | "$")
                && !batch.cursor.starts_with("s-")
            {
                return Ok(());
            }
        }
    }
}

impl Follower<'_> {
    /// Gets one reply from any member.
    fn next_batch(&mut self) -> Outcome<ChangeBatch> {
        let (since, mut has_warned) = (Instant::now(), false);
        loop {
            let (servers, reply) = (self.place.members.len() + 1, self.call());
            let mut warning = format!("{} does not answer", self.endpoint());
            let (remedy, error) = match reply {
                Ok(Reply::Error(text)) => {
                    let error = Refusal::error(format!("{}: ", self.endpoint()), &text);
                    warning = error.to_string();
                    (self.rotation.fail(Failure::Reply(&text), servers), error)
                }
                Ok(reply) => {
                    self.rotation.succeed();
                    if has_warned {
                        eprintln!("kevy: going on with {}", self.endpoint());
                    }
                    let batch = ChangeBatch::from_reply(reply);
                    return batch.map_err(|_| "the reply to CHANGES is malformed".into());
                }
                Err(error) => (self.rotation.fail(Failure::Connection, servers), error),
            };
            self.server = None;
            let is_hopeless =
                !self.has_reached || (self.flags.no_follow && since.elapsed() > PATIENCE);
            match remedy {
                Remedy::GiveUp(text) => return Err(self.flags.explain(&text).into()),
                Remedy::Pause if is_hopeless => return Err(error.into()),
                Remedy::Pause => std::thread::sleep(PAUSE),
                Remedy::AskNext => {}
            }
            if !std::mem::replace(&mut has_warned, true) {
                eprintln!("kevy: warning: {warning}; retrying");
            }
        }
    }

    /// The server to ask. The one on the command line comes first.
    fn endpoint(&self) -> &Endpoint {
        let members = &self.place.members;
        let other = self.rotation.current(members.len() + 1).checked_sub(1);
        other.map_or(&self.flags.server, |index| &members[index])
    }

    fn call(&mut self) -> io::Result<Reply> {
        let endpoint = self.endpoint().clone();
        let (mut server, mut listed) = match self.server.take() {
            Some((server, listed)) => (server, Some(listed)),
            None => (Server::open_with_timeout(&endpoint, None, TIMEOUT)?, None),
        };
        self.has_reached = true;
        if listed.is_none_or(|at| at.elapsed() > DISCOVERY_INTERVAL) {
            self.place
                .learn(&endpoint.relatives(&server.info()?), &self.flags.server);
            listed = None;
        }
        // The first call is short, so that a cursor file soon has the place that `$` stands for.
        let cursor = &self.place.cursor;
        let is_brief = cursor == "$" || (self.flags.no_follow && cursor != "0");
        let block: &[u8] = if is_brief { b"1" } else { b"1000" };
        let mut words = vec![
            b"CHANGES",
            cursor.as_bytes(),
            b"COUNT",
            b"10000",
            b"BLOCK",
            block,
        ];
        let prefixes = self.flags.prefix.iter();
        words.extend(prefixes.flat_map(|prefix| [b"PREFIX", prefix.as_encoded_bytes()]));
        words.extend(self.flags.values.then_some(&b"VALUES"[..]));
        let reply = server.ask(&words)?;
        self.server = Some((server, listed.unwrap_or_else(Instant::now)));
        Ok(reply)
    }

    /// Prints the events, and then stores the cursor that follows them.
    fn print(&mut self, batch: ChangeBatch) -> Outcome<()> {
        let (text, mut out) = (lines::of(&batch), io::stdout().lock());
        self.place.cursor = batch.cursor;
        let Some(path) = &self.flags.cursor_file else {
            return Ok(out.write_all(text.as_bytes())?);
        };
        // A signal between the two steps would make the next run print these events again.
        let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
        signals.thread_block()?;
        out.write_all(text.as_bytes())?;
        // The lines must be durable before the cursor is. This fails for a pipe or a terminal, which have nothing to sync.
        _ = rustix::fs::fdatasync(&out);
        self.place.store(path)?;
        Ok(signals.thread_unblock()?)
    }
}
