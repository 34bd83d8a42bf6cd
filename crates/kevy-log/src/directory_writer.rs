//! Writes a new data directory from a stream of keys, with one snapshot per shard. Only pending writes are held in memory.
//!
//! `kevy.layout` is written last, so a directory whose writing was interrupted is never loaded.

use super::directory::{DirectoryFault, files, perform, replace, write_segment};
use super::manifest::{LAYOUT_FILE, Layout, Manifest, SnapshotFile};
use super::snapshot::SnapshotWriter;
use crate::Disk;
use crate::journal::push_closing;
use crate::pieces::framed;
use bytes::{Bytes, BytesMut};
use kevy_engine::Effects;
use kevy_engine::keyspace::Detached;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SegmentHeader};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::slot::SlotMap;

/// The generation number in the file names of a new directory.
const GENERATION: u64 = 1;
/// The file number of each shard's snapshot and first segment.
const NUMBER: u64 = 1;
/// This many bytes of the commands that rebuild keys are compressed together.
const BLOCK_BYTES: usize = 64 * 1024;

/// Writes a new data directory, one key at a time.
#[derive(Debug)]
pub struct DirectoryWriter {
    layout: Layout,
    map: SlotMap,
    run: u64,
    shards: Vec<ShardFile>,
    /// Whether to end each log with the marker of a clean shutdown.
    pub(super) is_closed: bool,
}

#[derive(Debug)]
struct ShardFile {
    writer: SnapshotWriter,
    /// The commands that rebuild keys, collected for the next compressed block.
    effects: Effects,
    keys: u64,
}

impl DirectoryWriter {
    /// Starts a directory for `shards` shards. `run` is a unique id for this run of the process.
    pub fn new(shards: u16, run: u64) -> Self {
        Self::at_position(shards, run, None)
    }

    /// Begins a directory for keys that are at `position` of a replication history.
    pub fn at_position(shards: u16, run: u64, position: Option<&Position>) -> Self {
        let layout = Layout {
            generation: GENERATION,
            shards,
        };
        Self::with_layout(layout, &[], run, position)
    }

    /// Starts writing the files of `layout`. Every shard's snapshot gets `libraries`, the commands that load the function libraries.
    pub(super) fn with_layout(
        layout: Layout,
        libraries: &[RequestBuffer],
        run: u64,
        position: Option<&Position>,
    ) -> Self {
        let shards = layout.shards;
        let shard_file = |index| {
            let header = SegmentHeader {
                kind: FileKind::Snapshot,
                shard: ShardId(index),
                shards,
                segment: NUMBER,
                position: 0,
                run,
            };
            let file = files(layout).snapshot(header.shard, NUMBER);
            let mut writer = SnapshotWriter::new(file.into(), &header, &[], false, position);
            writer.push(libraries.iter().map(RequestBuffer::args));
            ShardFile {
                writer,
                effects: Effects::on(),
                keys: 0,
            }
        };
        Self {
            layout,
            map: SlotMap::new(shards),
            run,
            shards: (0..shards).map(shard_file).collect(),
            is_closed: false,
        }
    }

    /// Adds `requests`, which load function libraries or define search indexes, to every shard's snapshot.
    pub fn put_libraries(&mut self, requests: &[RequestBuffer]) {
        for shard in &mut self.shards {
            shard.writer.push(requests.iter().map(RequestBuffer::args));
        }
    }

    /// Writes a key, which must not have been written before.
    ///
    /// # Errors
    /// If a file operation fails.
    pub async fn put(
        &mut self,
        disk: &mut impl Disk,
        entry: &Detached,
    ) -> Result<(), DirectoryFault> {
        let owner = self.map.owner_of_key(entry.key());
        let shard = &mut self.shards[owner.index()];
        entry.emit_effects(&mut shard.effects);
        entry.emit_access(&mut shard.effects);
        shard.keys += 1;
        if shard.effects.encoded().bytes().len() >= BLOCK_BYTES {
            shard.end_block();
        }
        shard.write(disk).await
    }

    /// Completes the files and writes the layout, which makes the directory valid.
    ///
    /// # Errors
    /// If a file operation fails.
    pub async fn finish(mut self, disk: &mut impl Disk) -> Result<(), DirectoryFault> {
        let mut frames = Bytes::new();
        if self.is_closed {
            let mut entries = BytesMut::new();
            push_closing(&mut entries);
            frames = framed(0, 0, 0, &entries);
        }
        for (index, shard) in (0..).zip(&mut self.shards) {
            shard.end_block();
            shard.writer.complete(shard.keys);
            shard.write(disk).await?;
            let manifest = Manifest {
                shard: ShardId(index),
                shards: self.layout.shards,
                snapshot: Some(SnapshotFile {
                    number: NUMBER,
                    position: 0,
                }),
                segments: (NUMBER, NUMBER),
            };
            write_segment(disk, self.layout, &manifest, self.run, &frames).await?;
            let name = files(self.layout).manifest(manifest.shard);
            replace(disk, &name, manifest.to_string()).await?;
        }
        replace(disk, LAYOUT_FILE, self.layout.to_string()).await
    }
}

impl ShardFile {
    fn end_block(&mut self) {
        crate::block::compress_unsorted(&mut self.effects);
        self.writer.push_encoded(&self.effects.encoded());
        self.effects.clear();
    }

    /// Performs the snapshot writer's pending file operations.
    async fn write(&mut self, disk: &mut impl Disk) -> Result<(), DirectoryFault> {
        while let Some(action) = self.writer.poll_action() {
            perform(disk, &self.writer.file, action).await?;
            self.writer.handle_done();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::directory::{Opener, load_directory};
    use super::super::memory_disk::MemoryDisk;
    use super::*;
    use crate::at_once;
    use kevy_engine::Keyspace;
    use kevy_engine::keyspace::Expiry;
    use kevy_proto::time::Now;

    const OPENER: Opener = Opener {
        run: 1,
        seed: 7,
        now: Now {
            monotonic: kevy_proto::time::Instant::from_nanos(0),
            unix: kevy_proto::time::UnixMillis(0),
        },
    };

    #[test]
    fn the_directory_writer_stores_each_key_in_its_shard_and_its_output_loads_only_after_finish() {
        let mut disk = MemoryDisk::default();
        let mut writer = DirectoryWriter::new(3, 1);
        let mut keys = Keyspace::new(7);
        let value = vec![b'x'; 10_000];
        for number in 0..300_u32 {
            let key = number.to_be_bytes();
            let mut effects = Effects::off();
            keys.set_string(&key, &value, Expiry::Never, Now::default(), &mut effects);
            let entry = keys.take(&key).expect("it was set");
            at_once(writer.put(&mut disk, &entry)).expect("it is written");
        }
        assert!(at_once(load_directory(&mut disk.clone(), &OPENER)).is_err());
        at_once(writer.finish(&mut disk)).expect("it is written");
        let loaded = at_once(load_directory(&mut disk, &OPENER)).expect("it is whole");
        let map = SlotMap::new(3);
        for (index, keyspace) in (0..).zip(&loaded) {
            let owner = |key: &[u8]| map.owner_of_key(key);
            assert!(
                keyspace
                    .iter()
                    .all(|entry| owner(entry.key()) == ShardId(index))
            );
        }
        assert_eq!(loaded.iter().map(Keyspace::len).sum::<usize>(), 300);
    }
}
