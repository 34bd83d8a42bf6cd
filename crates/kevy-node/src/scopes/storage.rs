//! Files of scopes: `scopes.meta`, replaced as a whole, and `scope.stage`, which grows with a move to this member. One operation at a
//! time, in the order in which they were asked for.

use super::control::Control;
use crate::base::{Env, NodeEvent};
use bytes::Bytes;
use kevy_log::{Disk, DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask};
use kevy_proto::scope::{
    MAX_SCOPE_MEMORY_BYTES, MoveId, SCOPE_MEMORY_FILE, ScopeMemory, ScopeMemoryFault,
};
use kevy_proto::time::Instant;
use kevy_scope::Memory;
use std::collections::VecDeque;
use std::time::Duration;
use std::{fmt, io};

/// The keys of a scope on their way to this member.
pub(super) const STAGE_FILE: &str = "scope.stage";
/// Where a file is kept that cannot be read.
const DAMAGED_FILE: &str = "scopes.meta.damaged";
/// Where keys of a move are kept of which nothing is known any more.
const DAMAGED_STAGE_FILE: &str = "scope.stage.damaged";
/// After an operation on which later ones build could not be done it is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Why a node must not start.
#[derive(Debug)]
pub enum ScopesError {
    /// A newer kevy wrote it.
    Newer(u32),
    /// The disk does not work.
    Disk(DiskFault),
}

impl fmt::Display for ScopesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newer(version) => write!(
                f,
                "{SCOPE_MEMORY_FILE} is of format {version}, which a newer kevy has written: start that one"
            ),
            Self::Disk(fault) => write!(f, "{SCOPE_MEMORY_FILE}: {fault}"),
        }
    }
}

impl std::error::Error for ScopesError {}

/// Reads what this node remembers of scopes. A file that cannot be understood is renamed, for whoever looks for the reason.
///
/// # Errors
/// If the node must not start.
pub async fn read_scopes(disk: &mut impl Disk) -> Result<Memory, ScopesError> {
    let read = DiskAction::Read {
        offset: 0,
        length: MAX_SCOPE_MEMORY_BYTES + 1,
    };
    let bytes = match disk.perform(SCOPE_MEMORY_FILE, read).await {
        Ok(bytes) => bytes,
        Err(fault) if fault.kind == io::ErrorKind::NotFound => return Ok(Memory::Lost),
        Err(fault) => return Err(ScopesError::Disk(fault)),
    };
    match ScopeMemory::decode(&bytes) {
        Ok(memory) => Ok(Memory::Known(memory)),
        Err(ScopeMemoryFault::Version(version)) => Err(ScopesError::Newer(version)),
        Err(_) => {
            tracing::error!("{SCOPE_MEMORY_FILE} is damaged: it is kept as {DAMAGED_FILE}");
            let to = DAMAGED_FILE.into();
            let renamed = disk
                .perform(SCOPE_MEMORY_FILE, DiskAction::Rename { to })
                .await;
            renamed.map_err(ScopesError::Disk)?;
            Ok(Memory::Lost)
        }
    }
}

/// Something to be done with a file.
#[derive(Debug)]
pub(super) enum File {
    /// Make this version of what is remembered durable.
    Memory(u64, Bytes),
    /// Add a frame of a move there.
    Append(MoveId, u64, Bytes),
    /// Make all of them durable.
    Seal,
    /// Forget them.
    Remove,
    /// Keep them under another name.
    SetAside,
    /// Read so many bytes of them from there.
    Read(u64, usize),
}

/// Operations on files.
#[derive(Debug, Default)]
pub(super) struct Storage {
    waiting: VecDeque<File>,
    under_way: Option<File>,
    /// Not before.
    rests_until: Option<Instant>,
}

impl Storage {
    /// This is to be remembered; older versions that wait need not be written.
    pub(super) fn persist(&mut self, version: u64, memory: &ScopeMemory) {
        let newest = File::Memory(version, Bytes::from(memory.encode()));
        // In the place of an older one: what was asked for behind that counts on it.
        let mut waiting = self.waiting.iter_mut();
        match waiting.find(|file| matches!(file, File::Memory(..))) {
            Some(older) => *older = newest,
            None => self.waiting.push_back(newest),
        }
    }

    pub(super) fn push(&mut self, file: File) {
        self.waiting.push_back(file);
    }

    /// When an operation that failed is tried again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.rests_until.filter(|_| !self.waiting.is_empty())
    }

    /// Does it after a while, before anything that was asked for later.
    fn try_again(&mut self, file: File, now: Instant) {
        self.rests_until = Some(now + TRY_AGAIN_AFTER);
        let is_memory = |file: &File| matches!(file, File::Memory(..));
        let newer = self.waiting.iter().position(is_memory);
        let newer = newer.filter(|_| is_memory(&file));
        let newer = newer.and_then(|at| self.waiting.remove(at));
        self.waiting.push_front(newer.unwrap_or(file));
    }

    fn poll(&mut self, now: Instant) -> Option<DiskOperation> {
        if self.under_way.is_some() || self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        self.rests_until = None;
        let next = self.waiting.pop_front()?;
        let (file, action) = match &next {
            File::Memory(_, bytes) => (SCOPE_MEMORY_FILE, DiskAction::Replace(bytes.clone())),
            File::Append(_, offset, bytes) => {
                let (offset, bytes) = (*offset, bytes.clone());
                (STAGE_FILE, DiskAction::Write { offset, bytes })
            }
            File::Seal => (STAGE_FILE, DiskAction::Sync),
            File::Remove => (STAGE_FILE, DiskAction::Remove),
            File::SetAside => {
                let to = DAMAGED_STAGE_FILE.into();
                (STAGE_FILE, DiskAction::Rename { to })
            }
            File::Read(offset, length) => {
                let (offset, length) = (*offset, *length);
                (STAGE_FILE, DiskAction::Read { offset, length })
            }
        };
        self.under_way = Some(next);
        Some(DiskOperation {
            task: DiskTask::Scopes,
            file: file.into(),
            action,
        })
    }
}

impl Control {
    /// The next operation on a file of scopes.
    pub(crate) fn poll_scope_storage(&mut self, env: &Env) -> Option<DiskOperation> {
        let now = env.now().monotonic;
        self.storage.poll(now)
    }

    /// An operation has ended.
    pub(crate) fn handle_scope_storage(&mut self, env: &mut Env, result: &DiskResult) {
        let now = env.clock();
        let done = self.storage.under_way.take();
        let fault = result.as_ref().err().map(ToString::to_string);
        match (done, fault) {
            (Some(File::Memory(version, _)), None) => {
                self.ownership.handle_persisted(version, now);
            }
            (Some(File::Memory(version, bytes)), Some(fault)) => {
                tracing::error!(
                    "{SCOPE_MEMORY_FILE} cannot be written, so no scope can change its writer: {fault}. Check the disk and its free space"
                );
                self.storage.try_again(File::Memory(version, bytes), now);
            }
            (Some(File::Append(id, ..)), fault) => self.note_appended(env, id, fault),
            (Some(File::Seal), fault) => self.note_sealed(env, fault),
            (Some(File::Remove), Some(fault)) => {
                tracing::warn!("{STAGE_FILE} cannot be removed: {fault}");
                // The next move's keys would be written over these, and their rest be taken for keys of that move.
                self.storage.try_again(File::Remove, now);
            }
            (Some(File::Read(..)), _) => {
                self.note_read(env, result.clone().map_err(|fault| fault.to_string()));
            }
            (Some(File::SetAside), None) => {
                tracing::error!(
                    "{STAGE_FILE} belongs to an unknown move, and is kept as {DAMAGED_STAGE_FILE}"
                );
                env.emit(NodeEvent::StageOrphaned);
            }
            (Some(File::SetAside), Some(fault)) if !is_missing(result) => {
                tracing::error!("{STAGE_FILE} cannot be kept as {DAMAGED_STAGE_FILE}: {fault}");
                self.storage.try_again(File::SetAside, now);
            }
            (Some(File::SetAside), Some(_)) | (Some(File::Remove), None) | (None, _) => {}
        }
        self.carry_out_scope_effects(env);
    }
}

fn is_missing(result: &DiskResult) -> bool {
    let fault = result.as_ref().err();
    fault.is_some_and(|fault| fault.kind == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::election::NodeId;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(0) + Duration::from_secs(seconds)
    }

    fn next(storage: &mut Storage, now: Instant) -> Option<DiskAction> {
        let operation = storage.poll(now)?;
        Some(operation.action)
    }

    #[test]
    fn what_failed_is_done_before_what_builds_on_it() {
        let mut storage = Storage::default();
        storage.push(File::Remove);
        let keys = Bytes::from_static(b"keys");
        storage.push(File::Append(MoveId(1), 0, keys));
        assert!(matches!(
            next(&mut storage, at(1)),
            Some(DiskAction::Remove)
        ));
        assert!(next(&mut storage, at(1)).is_none(), "one at a time");
        let failed = storage.under_way.take().unwrap();
        storage.try_again(failed, at(1));
        assert!(next(&mut storage, at(1)).is_none());
        assert_eq!(storage.deadline(), Some(at(1) + TRY_AGAIN_AFTER));
        assert!(matches!(
            next(&mut storage, at(2)),
            Some(DiskAction::Remove)
        ));
        storage.under_way = None;
        let written = next(&mut storage, at(2));
        assert!(matches!(written, Some(DiskAction::Write { offset: 0, .. })));
    }

    #[test]
    fn only_the_newest_memory_is_written_again() {
        let mut storage = Storage::default();
        let memory = ScopeMemory::empty(NodeId::new("a").unwrap());
        storage.persist(1, &memory);
        assert!(next(&mut storage, at(1)).is_some());
        storage.push(File::Seal);
        storage.persist(2, &memory);
        let failed = storage.under_way.take().unwrap();
        storage.try_again(failed, at(1));
        assert!(matches!(storage.waiting[0], File::Memory(2, _)));
        assert!(matches!(storage.waiting[1], File::Seal));
        assert_eq!(storage.waiting.len(), 2);
    }
}
