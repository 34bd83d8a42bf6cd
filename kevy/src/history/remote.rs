//! Reads a running server's log files over its client port, with `BACKUP.HEAD` and `BACKUP.READ`.

use crate::endpoint::{Connection, Endpoint, call, unexpected};
use crate::info::Info;
use kevy_log::history::Head;
use kevy_log::{Disk, DiskAction, DiskFault, DiskResult, PIECE_BYTES};
use std::io::{self, BufReader, ErrorKind, Read};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Remote(BufReader<Box<dyn Connection>>);

impl Remote {
    pub(super) fn connect(server: &Endpoint) -> io::Result<Self> {
        Ok(Self(BufReader::new(
            server.connect(CONNECT_TIMEOUT, READ_TIMEOUT)?,
        )))
    }

    /// Sends a request and returns its bulk reply. A null reply becomes a `NotFound` error.
    fn ask(&mut self, words: &[&str]) -> io::Result<Vec<u8>> {
        let line = call(&mut self.0, words)?;
        if line == b"$-1" {
            return Err(ErrorKind::NotFound.into());
        }
        let length = line
            .strip_prefix(b"$")
            .and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        let length: usize = length
            .filter(|length| *length <= PIECE_BYTES)
            .ok_or_else(|| unexpected(&line))?;
        let mut bytes = vec![0; length + 2];
        self.0.read_exact(&mut bytes)?;
        bytes.truncate(length);
        Ok(bytes)
    }

    pub(super) fn info(&mut self) -> io::Result<Info> {
        Ok(Info::parse(&String::from_utf8_lossy(&self.ask(&[
            "INFO",
            "persistence",
            "replication",
            "members",
        ])?)))
    }

    pub(super) fn head(&mut self) -> io::Result<Head> {
        let reply = self.ask(&["BACKUP.HEAD"])?;
        Head::parse(&String::from_utf8_lossy(&reply)).ok_or_else(|| unexpected(&reply))
    }
}

impl Disk for Remote {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        let DiskAction::Read { offset, length } = action else {
            unreachable!("a server's files are only read");
        };
        Ok(self
            .ask(&[
                "BACKUP.READ",
                file,
                &offset.to_string(),
                &length.to_string(),
            ])?
            .into())
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        Err(io::Error::from(ErrorKind::Unsupported).into())
    }
}
