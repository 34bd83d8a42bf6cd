//! The ballot file, which stores this node's election epoch and vote. It is read at startup, and overwritten with one sync on each change.

use super::{Elector, Writing};
use crate::base::Env;
use kevy_elect::Memory;
use kevy_log::{Disk, DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask, SmallFile};
use kevy_proto::election::{BALLOT_FILE, Ballot, BallotFault, MAX_BALLOT_BYTES};
use kevy_proto::slotted;
use std::{fmt, io};

/// The name under which a damaged ballot file is kept.
const DAMAGED_FILE: &str = "elect.meta.damaged";

const MOST_FILE_BYTES: usize = slotted::most_bytes(MAX_BALLOT_BYTES);

/// Why a node must not start.
#[derive(Debug)]
pub enum BallotError {
    /// A newer kevy wrote the ballot file.
    Newer(u32),
    /// The disk does not work.
    Disk(DiskFault),
}

impl fmt::Display for BallotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newer(version) => write!(
                f,
                "{BALLOT_FILE} is of format {version}, which a newer kevy has written: start that one"
            ),
            Self::Disk(fault) => write!(f, "{BALLOT_FILE}: {fault}"),
        }
    }
}

impl std::error::Error for BallotError {}

/// Reads the stored epoch and vote. A damaged file is renamed and kept for diagnosis.
///
/// # Errors
/// If a newer kevy wrote the file, or the disk fails. The node must not start then.
pub async fn read_ballot(disk: &mut impl Disk) -> Result<Memory, BallotError> {
    let read = DiskAction::Read {
        offset: 0,
        length: MOST_FILE_BYTES + 1,
    };
    let bytes = match disk.perform(BALLOT_FILE, read).await {
        Ok(bytes) => bytes,
        Err(fault) if fault.kind == io::ErrorKind::NotFound => return Ok(Memory::Lost),
        Err(fault) => return Err(BallotError::Disk(fault)),
    };
    match Ballot::decode(&bytes) {
        Ok(ballot) => {
            kevy_log::rewrite_slots(disk, BALLOT_FILE, &bytes).await;
            Ok(Memory::Ballot(ballot))
        }
        Err(BallotFault::Version(version)) => Err(BallotError::Newer(version)),
        Err(BallotFault::Checksum | BallotFault::Malformed) => {
            tracing::error!("{BALLOT_FILE} is damaged: it is kept as {DAMAGED_FILE}");
            let to = DAMAGED_FILE.into();
            let renamed = disk.perform(BALLOT_FILE, DiskAction::Rename { to }).await;
            renamed.map_err(BallotError::Disk)?;
            Ok(Memory::Lost)
        }
    }
}

/// Begins to read the ballot file, so that it can be overwritten in place.
pub(super) fn open_file() -> SmallFile {
    let mut file = SmallFile::default();
    file.read(BALLOT_FILE, MOST_FILE_BYTES);
    file
}

impl Elector {
    /// The next disk operation on `group.meta`, or on the file that stores this node's vote. One runs at a time.
    pub(crate) fn poll_ballot(&mut self, env: &Env) -> Option<DiskOperation> {
        let now = env.now().monotonic;
        if self.identity.is_busy() || self.ballot_file.is_busy() {
            return None;
        }
        if let Some(operation) = self.identity.poll_disk(DiskTask::Ballot, now) {
            return Some(operation);
        }
        if let Writing::Due(ballot) = self.ballot
            && self.ballot_file.is_idle()
        {
            self.ballot = Writing::UnderWay(ballot);
            let needs_resync = self.unverified.map_or(ballot.needs_resync(), |unverified| {
                unverified.needs_resync(ballot.needs_resync())
            });
            let text = Ballot::new(ballot.epoch, ballot.vote, needs_resync).encode();
            self.ballot_file.overwrite(BALLOT_FILE, text);
        }
        self.ballot_file.poll(DiskTask::Ballot, now)
    }

    /// Handles the result of a disk operation on `group.meta` or on the ballot.
    pub(crate) fn handle_ballot(&mut self, env: &Env, result: &DiskResult) {
        let now = self.now(env);
        if self.identity.is_busy() {
            self.identity.handle_disk(result, now);
            self.has_news = true;
            return;
        }
        let event = self.ballot_file.handle(result, now);
        let Writing::UnderWay(ballot) = self.ballot else {
            return;
        };
        if event.is_some() {
            (self.ballot, self.doing) = (Writing::Nothing, None);
            self.domain_mut()
                .handle_stored(super::machine::from_file(&ballot));
        } else if let Err(fault) = result {
            tracing::error!(
                "{BALLOT_FILE} cannot be written, so this member takes no part in elections: {fault}"
            );
        }
    }
}
