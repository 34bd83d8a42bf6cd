//! A running shard's file I/O through glommio. Reads, writes and syncs use `io_uring`, so the shard keeps serving clients.
//!
//! Each operation is an executor task, and files stay open between operations. Truncating and listing, which
//! glommio does not offer, are rare and short, and use `std::fs`.

use super::executor::Outstanding;
use super::segment::OpenSegment;
use super::uncached;
use bytes::{Bytes, BytesMut};
use glommio::executor;
use glommio::io::{BufferedFile, Directory, remove, rename};
use kevy_log::compressed;
use kevy_log::fs::{FileDisk, PRIVATE_MODE, expand_in_place, inherit_access};
use kevy_log::{DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask, TEMPORARY_SUFFIX};
use kevy_node::host::Event;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

/// The maximum size of one `io_uring` read or write.
const CHUNK_BYTES: usize = 2 << 20;
/// How many files stay open.
const OPEN_FILES: usize = 8;

/// The files of one shard.
#[derive(Clone, Debug)]
pub(crate) struct GlommioDisk {
    shared: Rc<Shared>,
}

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    outstanding: Outstanding,
    open: RefCell<BTreeMap<Arc<str>, OpenFile>>,
    segment: Arc<OpenSegment>,
    done: RefCell<Done>,
}

#[derive(Clone, Debug)]
struct OpenFile {
    file: Rc<BufferedFile>,
    /// Whether the file was created and has not been synced yet. Its first sync must also sync the directory, to make the name
    /// durable.
    is_new: bool,
}

/// The completed operations, and the task that waits for the next completion.
#[derive(Debug, Default)]
struct Done {
    events: VecDeque<Event>,
    waker: Option<Waker>,
}

impl GlommioDisk {
    /// Accesses the files in `directory`, which must exist. Running operations are counted in `outstanding`.
    pub(crate) fn new(
        directory: &Path,
        segment: Arc<OpenSegment>,
        outstanding: Outstanding,
    ) -> Self {
        Self {
            shared: Rc::new(Shared {
                // glommio fails with `EBADF` on a relative path, so the directory is made absolute.
                directory: std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned()),
                outstanding,
                open: RefCell::default(),
                segment,
                done: RefCell::default(),
            }),
        }
    }

    /// Starts an operation. [`GlommioDisk::collect`] delivers its result.
    pub(crate) fn start(&self, operation: DiskOperation) {
        if operation.uses_directories() {
            let mut disk = FileDisk::new(&self.shared.directory);
            let DiskOperation { task, file, action } = operation;
            let work = executor().spawn_blocking(move || disk.act(&file, action));
            return self.spawn(task, work);
        }
        let (shared, DiskOperation { task, file, action }) = (Rc::clone(&self.shared), operation);
        self.spawn(task, async move { shared.perform(file, action).await });
    }

    /// Starts an operation that bypasses the page cache, for the background checksum scrub. It runs on glommio's blocking thread.
    pub(crate) fn start_uncached(&self, DiskOperation { task, file, action }: DiskOperation) {
        let directory = self.shared.directory.clone();
        let work = move || uncached::perform(&directory, &file, action);
        self.spawn(task, executor().spawn_blocking(work));
    }

    fn spawn(&self, task: DiskTask, work: impl Future<Output = DiskResult> + 'static) {
        let shared = Rc::clone(&self.shared);
        let running = shared.outstanding.begin();
        glommio::spawn_local(async move {
            let result = work.await;
            let mut done = shared.done.borrow_mut();
            done.events.push_back(Event::Disk { task, result });
            if let Some(waker) = done.waker.take() {
                waker.wake();
            }
            drop(running);
        })
        .detach();
    }

    /// Closes all cached file handles, so that deleting the files frees their space.
    pub(crate) fn close_all(&self) {
        self.shared.open.borrow_mut().clear();
    }

    /// Appends the results of completed operations to `events`.
    pub(crate) fn collect(&self, events: &mut Vec<Event>) {
        let mut done = self.shared.done.borrow_mut();
        if !done.events.is_empty() {
            events.extend(done.events.drain(..));
        }
    }

    /// Resolves once a completed operation can be collected.
    pub(crate) async fn ended(&self) {
        self.more_ends_than(0).await;
    }

    /// Resolves at the next completion, ignoring results that are already queued.
    pub(crate) async fn next_end(&self) {
        let known = self.shared.done.borrow().events.len();
        self.more_ends_than(known).await;
    }

    async fn more_ends_than(&self, count: usize) {
        poll_fn(|context| {
            let mut done = self.shared.done.borrow_mut();
            if done.events.len() <= count {
                done.waker = Some(context.waker().clone());
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }
}

impl Shared {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    async fn perform(&self, name: Arc<str>, action: DiskAction) -> DiskResult {
        let done = match action {
            DiskAction::Write { offset, bytes } => self.write(name, offset, bytes).await,
            DiskAction::Sync => self.sync(&name).await,
            DiskAction::Replace(bytes) => self.replace(&name, bytes).await,
            DiskAction::Cut { .. } => return FileDisk::new(&self.directory).act(&name, action),
            DiskAction::Remove => self.remove(&name).await,
            DiskAction::Rename { to } => self.rename(&name, &to).await,
            DiskAction::Read { offset, length } => return self.read(&name, offset, length).await,
        };
        done.map(|()| Bytes::new()).map_err(DiskFault::from)
    }

    /// The file, opened for writing, created if it is missing.
    async fn opened(&self, name: &Arc<str>) -> io::Result<OpenFile> {
        if let Some(open) = self.open.borrow().get(name) {
            return Ok(open.clone());
        }
        let path = self.path(name);
        let is_new = !path.exists();
        let file = if is_new {
            create_private(&path).await?
        } else {
            expand_in_place(&self.directory, name)?;
            open_for_writing(&path).await?
        };
        let open = OpenFile {
            file: Rc::new(file),
            is_new,
        };
        let mut files = self.open.borrow_mut();
        if let Some((_, kind)) = name.rsplit_once('.') {
            // Opening a new segment or snapshot means that the earlier ones are finished, so close the files with the same extension.
            files.retain(|other, open| open.is_new || !other.ends_with(kind));
        }
        if files.len() >= OPEN_FILES {
            // Close the oldest file, which sorts first. Running operations keep their own handles. A new file stays
            // until its first sync, which must also make its name durable.
            files.extract_if(.., |_, open| !open.is_new).next();
        }
        files.insert(Arc::clone(name), open.clone());
        Ok(open)
    }

    async fn write(&self, name: Arc<str>, offset: u64, bytes: Bytes) -> io::Result<()> {
        let open = self.opened(&name).await?;
        write_all(&open.file, offset, &bytes).await
    }

    async fn sync(&self, name: &Arc<str>) -> io::Result<()> {
        let open = self.opened(name).await?;
        open.file.fdatasync().await?;
        if open.is_new {
            self.sync_directory().await?;
            if let Some(open) = self.open.borrow_mut().get_mut(name) {
                open.is_new = false;
            }
        }
        Ok(())
    }

    async fn sync_directory(&self) -> io::Result<()> {
        let directory = Directory::open(&self.directory).await?;
        kevy_log::fs::unless_unsupported(directory.sync().await.map_err(io::Error::from))?;
        directory.close().await?;
        Ok(())
    }

    async fn replace(&self, name: &str, content: Bytes) -> io::Result<()> {
        let temporary = self.path(&format!("{name}{TEMPORARY_SUFFIX}"));
        let file = create_private(&temporary).await?;
        inherit_access(&self.path(name), &temporary);
        write_all(&file, 0, &content).await?;
        file.fdatasync().await?;
        file.close().await?;
        rename(&temporary, self.path(name)).await?;
        self.sync_directory().await
    }

    /// Closes a file before it is removed or replaced. The last close of an unlinked file frees its pages, which can
    /// take tens of milliseconds, so that is left to the workers of `io_uring`.
    async fn close(&self, name: &str) -> io::Result<()> {
        self.segment.close(name);
        let open = self.open.borrow_mut().remove(name);
        if let Some(file) = open.and_then(|open| Rc::into_inner(open.file)) {
            file.close().await?;
        }
        Ok(())
    }

    async fn remove(&self, name: &Arc<str>) -> io::Result<()> {
        self.close(name).await?;
        match remove(self.path(name)).await.map_err(io::Error::from) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn rename(&self, name: &str, to: &str) -> io::Result<()> {
        self.close(name).await?;
        self.close(to).await?;
        inherit_access(&self.path(to), &self.path(name));
        rename(self.path(name), self.path(to)).await?;
        self.sync_directory().await
    }

    async fn read(&self, name: &str, offset: u64, length: usize) -> DiskResult {
        let file = BufferedFile::open(self.path(name))
            .await
            .map_err(io::Error::from)?;
        if compressed::applies_to(name) {
            let start = file
                .read_at(0, compressed::HEADER_BYTES)
                .await
                .map_err(io::Error::from)?;
            if compressed::original_length(&start).is_some() {
                file.close().await.map_err(io::Error::from)?;
                // Decompress the log segment on another thread, so that the shard keeps serving clients.
                let (mut disk, name) = (FileDisk::new(&self.directory), name.to_owned());
                return executor()
                    .spawn_blocking(move || disk.act(&name, DiskAction::Read { offset, length }))
                    .await;
            }
        }
        let mut content = BytesMut::new();
        while content.len() < length {
            let wanted = CHUNK_BYTES.min(length - content.len());
            let position = offset + content.len() as u64;
            let chunk = file
                .read_at(position, wanted)
                .await
                .map_err(io::Error::from)?;
            if chunk.is_empty() {
                break;
            }
            content.extend_from_slice(&chunk);
        }
        file.close().await.map_err(io::Error::from)?;
        Ok(content.freeze())
    }
}

/// As `BufferedFile::create`, but a new file is private.
async fn create_private(path: &Path) -> io::Result<BufferedFile> {
    let mut options = glommio::io::OpenOptions::new();
    options.write(true).create(true).truncate(true);
    Ok(options.mode(PRIVATE_MODE).buffered_open(path).await?)
}

/// Opens an existing file for writing. `BufferedFile::create` would truncate it, and `BufferedFile::open` is read-only.
async fn open_for_writing(path: &Path) -> io::Result<BufferedFile> {
    let file = glommio::io::OpenOptions::new()
        .write(true)
        .read(true)
        .buffered_open(path)
        .await?;
    Ok(file)
}

async fn write_all(file: &BufferedFile, offset: u64, content: &[u8]) -> io::Result<()> {
    let mut position = 0;
    while position < content.len() {
        let end = content.len().min(position + CHUNK_BYTES);
        let written = file
            .write_at(content[position..end].to_vec(), offset + position as u64)
            .await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        position += written;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use glommio::{LocalExecutorBuilder, Placement};

    /// Runs `work` on an executor of its own, with an empty directory.
    fn in_directory(work: impl AsyncFnOnce(&Path)) {
        let directory = tempfile::tempdir().unwrap();
        on_executor(work(directory.path()));
    }

    fn on_executor(work: impl Future<Output = ()>) {
        let executor = LocalExecutorBuilder::new(Placement::Unbound).make();
        executor.unwrap().run(work);
    }

    #[test]
    fn files_are_written_replaced_read_truncated_and_removed() {
        in_directory(async |path: &Path| {
            let disk = GlommioDisk::new(path, Arc::default(), Outstanding::default()).shared;
            let large: Bytes = (0..3_000_000_u32).map(|byte| byte as u8).collect();
            let name: Arc<str> = "a".into();
            let write = |offset, bytes: &Bytes| DiskAction::Write {
                offset,
                bytes: bytes.clone(),
            };
            let read = |offset, length| DiskAction::Read { offset, length };
            disk.perform(Arc::clone(&name), write(0, &large))
                .await
                .unwrap();
            disk.perform(Arc::clone(&name), write(3_000_000, &large))
                .await
                .unwrap();
            disk.perform(Arc::clone(&name), DiskAction::Sync)
                .await
                .unwrap();
            let back = disk
                .perform(Arc::clone(&name), read(2_999_999, 4_000_000))
                .await
                .unwrap();
            assert_eq!(back.len(), 3_000_001, "fewer bytes: the file ends there");
            assert_eq!(back[1..], large);
            disk.perform(Arc::clone(&name), DiskAction::Cut { length: 5 })
                .await
                .unwrap();
            let back = disk.perform(Arc::clone(&name), read(0, 100)).await.unwrap();
            assert_eq!(back, large[..5]);
            disk.perform("b".into(), DiskAction::Replace(large.clone()))
                .await
                .unwrap();
            disk.perform("b".into(), DiskAction::Replace(Bytes::from_static(b"2nd")))
                .await
                .unwrap();
            let to = "c".to_owned();
            disk.perform("b".into(), DiskAction::Rename { to })
                .await
                .unwrap();
            let back = disk.perform("c".into(), read(0, 100)).await.unwrap();
            assert_eq!(back, b"2nd"[..]);
            let missing = disk.perform("b".into(), read(0, 100)).await.unwrap_err();
            assert_eq!(missing.kind, io::ErrorKind::NotFound);
            disk.perform(name, DiskAction::Remove).await.unwrap();
            disk.perform("a".into(), DiskAction::Remove).await.unwrap();
            assert_eq!(std::fs::read_dir(path).unwrap().count(), 1);
        });
    }

    #[test]
    fn a_directory_may_be_relative() {
        let here = std::env::current_dir().unwrap();
        let directory = tempfile::tempdir_in(&here).unwrap();
        let relative = directory.path().strip_prefix(&here).unwrap().to_owned();
        on_executor(async move {
            let disk = GlommioDisk::new(&relative, Arc::default(), Outstanding::default()).shared;
            let content = Bytes::from_static(b"x");
            disk.perform("a".into(), DiskAction::Replace(content.clone()))
                .await
                .unwrap();
            let read = DiskAction::Read {
                offset: 0,
                length: 2,
            };
            assert_eq!(disk.perform("a".into(), read).await.unwrap(), content);
        });
    }

    #[test]
    fn a_finished_disk_write_is_returned_as_a_completion_event() {
        in_directory(async |path: &Path| {
            let outstanding = Outstanding::default();
            let disk = GlommioDisk::new(path, Arc::default(), outstanding.clone());
            disk.start(DiskOperation {
                task: DiskTask::LogWrite,
                file: "log".into(),
                action: DiskAction::Write {
                    offset: 0,
                    bytes: Bytes::from_static(b"x"),
                },
            });
            assert!(outstanding.any());
            disk.ended().await;
            let mut events = Vec::new();
            disk.collect(&mut events);
            let expected = Event::Disk {
                task: DiskTask::LogWrite,
                result: Ok(Bytes::new()),
            };
            assert_eq!(events, [expected]);
        });
    }
}
