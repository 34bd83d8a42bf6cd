//! Reads a running server's log files over its client port, with the `BACKUP.*` commands.

use super::Outcome;
use crate::endpoint::{Connection, Endpoint, read_line, send, unexpected};
use crate::info::Info;
use crate::transfer::Progress;
use kevy_log::history::{Head, Step, Tail};
use kevy_log::{DirectoryFault, Disk, DiskAction, DiskFault, DiskResult, PIECE_BYTES, at_once};
use std::collections::VecDeque;
use std::io::{self, BufReader, ErrorKind, Read};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How many pieces of a file are requested ahead. That fills a link of 1 Gbit/s with a round trip of 100 ms.
const PIECES_AHEAD: usize = 16;
/// How long a server's disk may take to sync its log, and how often the server is asked meanwhile.
const SYNC_TIMEOUT: Duration = Duration::from_mins(1);
const SYNC_POLL: Duration = Duration::from_micros(500);

pub(super) struct Remote {
    connection: BufReader<Box<dyn Connection>>,
    /// The file and the offset of each piece that was requested ahead.
    ahead: VecDeque<(String, u64)>,
    /// How many whole pieces were read in a row.
    streak: usize,
    pub(super) progress: Option<Progress>,
}

impl Remote {
    pub(super) fn connect(server: &Endpoint) -> io::Result<Self> {
        Ok(Self {
            connection: BufReader::new(server.connect(CONNECT_TIMEOUT, READ_TIMEOUT)?),
            ahead: VecDeque::new(),
            streak: 0,
            progress: None,
        })
    }

    /// Makes all further requests fail, since a late reply could be taken for theirs.
    pub(super) fn close(&mut self) {
        self.connection = BufReader::new(Box::new(io::empty()));
    }

    /// Sends a request and returns its reply. The pieces that were requested ahead are dropped, since their file may have grown.
    fn ask(&mut self, words: &[&str]) -> io::Result<Vec<u8>> {
        send(&mut self.connection, words)?;
        while self.ahead.pop_front().is_some() {
            _ = self.read_reply()?;
        }
        self.read_reply()?
    }

    /// Reads a bulk reply. The inner error is the server's, and is `NotFound` for a null.
    fn read_reply(&mut self) -> io::Result<io::Result<Vec<u8>>> {
        let line = read_line(&mut self.connection)?;
        if line == b"$-1" {
            return Ok(Err(ErrorKind::NotFound.into()));
        } else if line.starts_with(b"-") {
            return Ok(Err(unexpected(&line)));
        }
        let length = line
            .strip_prefix(b"$")
            .and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        let length: usize = length
            .filter(|length| *length <= PIECE_BYTES)
            .ok_or_else(|| unexpected(&line))?;
        let mut bytes = vec![0; length + 2];
        self.connection.read_exact(&mut bytes)?;
        bytes.truncate(length);
        Ok(Ok(bytes))
    }

    pub(super) fn info(&mut self) -> io::Result<Info> {
        let reply = self.ask(&["INFO", "persistence", "replication", "members"])?;
        Ok(Info::parse(&String::from_utf8_lossy(&reply)))
    }

    pub(super) fn head(&mut self) -> io::Result<Head> {
        let reply = self.ask(&["BACKUP.HEAD"])?;
        Head::parse(&String::from_utf8_lossy(&reply)).ok_or_else(|| unexpected(&reply))
    }

    /// Waits until all that the server has logged so far can be read.
    pub(super) fn synced_head(&mut self) -> io::Result<Head> {
        let (reply, began) = (self.ask(&["BACKUP.SYNC"])?, Instant::now());
        let end = str::from_utf8(&reply)
            .ok()
            .and_then(|text| text.parse().ok());
        let end: u64 = end.ok_or_else(|| unexpected(&reply))?;
        while began.elapsed() < SYNC_TIMEOUT {
            match self.head()? {
                head if head.position >= end => return Ok(head),
                _ => std::thread::sleep(SYNC_POLL.max(began.elapsed() / 4)),
            }
        }
        Err(io::Error::other(
            "the server cannot sync its log. Check its disk",
        ))
    }

    /// Connects to a server, and begins to read its log at the newest snapshot whose time and position `is_early` accepts.
    pub(super) fn open_log(
        server: &Endpoint,
        is_early: impl Fn(u64, u64) -> bool,
    ) -> Outcome<(Self, Tail)> {
        let advice = "Name a running kevy with the log on, of this release";
        let explain = |error| format!("cannot read the history of {server}: {error}. {advice}");
        let mut remote = Self::connect(server).map_err(explain)?;
        let head = remote.synced_head().map_err(explain)?;
        let tail =
            at_once(Tail::find(&mut remote, head, is_early)).map_err(|fault| describe(&fault))?;
        Ok((remote, tail))
    }

    /// As [`Tail::skip`].
    pub(super) fn skip(
        &mut self,
        tail: &Tail,
        is_early: impl Fn(u64, u64) -> bool,
    ) -> Outcome<Tail> {
        let head = self.head()?;
        Ok(at_once(tail.skip(self, head, is_early)).map_err(|fault| describe(&fault))?)
    }

    /// Passes all that the server has logged up to now to `visit`, until that returns false.
    pub(super) fn read_log(
        &mut self,
        tail: &mut Tail,
        visit: &mut dyn FnMut(Step<'_>) -> bool,
    ) -> Outcome<()> {
        let (mut head, mut goes_on) = (self.synced_head()?, true);
        let (end, mut waits_since) = (head.position, None);
        loop {
            let mut visit = |step: Step<'_>| {
                goes_on = visit(step);
                goes_on
            };
            at_once(tail.read(self, head, &mut visit)).map_err(|fault| describe(&fault))?;
            if !goes_on || tail.position() >= end {
                return Ok(());
            } else if waits_since.get_or_insert_with(Instant::now).elapsed() > SYNC_TIMEOUT {
                return Err("the server's log ends early. Run `kevy status`".into());
            }
            // The end may lie in a new segment, which the server lists a moment later.
            std::thread::sleep(SYNC_POLL);
            head = self.head()?;
        }
    }

    fn read_piece(&mut self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let is_next =
            |(name, at): &(String, u64)| (&**name, *at, length) == (file, offset, PIECE_BYTES);
        let piece = if self.ahead.pop_front_if(|next| is_next(next)).is_some() {
            self.read_reply()??
        } else {
            self.ask(&[
                "BACKUP.READ",
                file,
                &offset.to_string(),
                &length.to_string(),
            ])?
        };
        // A reader that has got whole pieces wants the next ones too. Without this, each piece would take a round trip. It gets no more
        // in advance than it has read, since it may stop at any time.
        let end = offset + piece.len() as u64;
        self.streak = if piece.len() == PIECE_BYTES {
            self.streak + 1
        } else {
            0
        };
        while self.ahead.len() < self.streak.min(PIECES_AHEAD) {
            let offset = end + (self.ahead.len() * PIECE_BYTES) as u64;
            send(
                &mut self.connection,
                &[
                    "BACKUP.READ",
                    file,
                    &offset.to_string(),
                    &PIECE_BYTES.to_string(),
                ],
            )?;
            self.ahead.push_back((file.into(), offset));
        }
        Ok(piece)
    }
}

/// Words a failure to read a running server's history.
pub(super) fn describe(fault: &DirectoryFault) -> String {
    if let DirectoryFault::Missing(name) = fault {
        return format!(
            "the server has removed {name} meanwhile. `CONFIG SET history-pinned yes` keeps the history from moving on"
        );
    }
    format!("cannot read the server's history: {fault}").replace(char::is_control, "?")
}

impl Disk for Remote {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        let DiskAction::Read { offset, length } = action else {
            unreachable!("a server's files are only read");
        };
        let piece = self.read_piece(file, offset, length)?;
        if let Some(progress) = &mut self.progress {
            progress.advance(piece.len() as u64, 0);
        }
        Ok(piece.into())
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        Err(io::Error::from(ErrorKind::Unsupported).into())
    }
}
