//! Log segments through the loader and the routing: nothing panics, and the loaded keys do not depend on the shard count.

mod history;

use bytes::BytesMut;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::{Effects, Keyspace};
use kevy_log::routing::{lenders, replay_routed, route};
use kevy_log::{Files, Loader, Manifest, SnapshotFile};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{
    FileKind, Requests, SEGMENT_HEADER_BYTES, SegmentHeader, encode_frame, push_effects,
    split_effect,
};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Now;
use std::collections::BTreeMap;

const SHARDS: u16 = 3;
const MAX_FRAMES: usize = 64;

/// Each line of `data` becomes a frame with a valid checksum: once as its entries, and once as the words of an effect.
pub fn check(data: &[u8]) {
    let lines = || data.split(|byte| *byte == b'\n').take(MAX_FRAMES);
    let effect = |line: &[u8]| {
        let request = RequestBuffer::from_slices(line.split(|byte| *byte == b' '));
        let mut entry = BytesMut::new();
        push_effects(&mut entry, std::iter::once(request.args()));
        entry
    };
    history::check(data);
    load(data);
    load(&segment(lines().map(BytesMut::from)));
    // The input itself is a torn tail there.
    load(&[&segment(lines().map(effect)), data].concat());
}

/// Reads `text` as the index of the segments before snapshot 7.
pub fn check_backlog(text: &str) {
    let manifest = Manifest {
        shard: ShardId(0),
        shards: 1,
        snapshot: Some(SnapshotFile {
            number: 7,
            position: 9000,
        }),
        segments: (7, 7),
    };
    Loader::new(Files { generation: 1 }, manifest).index_backlog(4096, text.as_bytes());
}

fn segment(frames: impl Iterator<Item = BytesMut>) -> Vec<u8> {
    let header = SegmentHeader {
        kind: FileKind::Log,
        shard: ShardId(0),
        shards: 1,
        segment: 1,
        position: 0,
        run: 1,
    };
    let mut file = header.encode().to_vec();
    for entries in frames.filter(|entries| !entries.is_empty()) {
        let position = (file.len() - SEGMENT_HEADER_BYTES) as u64;
        file.extend(encode_frame(
            position,
            position,
            1_700_000_000_000,
            &entries,
        ));
        file.extend(entries);
    }
    file
}

fn load(file: &[u8]) {
    let manifest = Manifest {
        shard: ShardId(0),
        shards: 1,
        snapshot: None,
        segments: (1, 1),
    };
    replay(Loader::new(Files { generation: 1 }, manifest), file);
    replay_as_old_log(manifest, file);
}

/// The conversion of an old directory surveys each log before it loads it.
fn replay_as_old_log(manifest: Manifest, file: &[u8]) {
    let mut loader = Loader::surveying(Files { generation: 1 }, manifest);
    if loader.handle_piece(file, |_| {}).is_ok() {
        loader.recover(&[loader.survey().clone()]);
        replay(loader, file);
    }
}

fn replay(mut loader: Loader, file: &[u8]) {
    let mut nodes = [1, SHARDS].map(|shards| Vec::from_iter((0..shards).map(|_| Keyspace::new(1))));
    for store in nodes.iter_mut().flatten() {
        store.set_expiry_mode(ExpiryMode::Ignore);
    }
    loader.index_backlog(4096, &[]);
    let _ = loader.handle_piece(file, |requests| {
        requests.walk(|effect, encoded| {
            route(SlotMap::new(SHARDS), effect);
            lenders(SlotMap::new(SHARDS), effect);
            if is_modelled(effect) {
                let request = Requests::encoded(1, encoded);
                let [one, several] = nodes
                    .each_mut()
                    .map(|stores| replay_routed(stores, Now::default(), &request));
                assert_eq!(one, several);
            }
        });
    });
    let [one, several] = nodes.map(strings);
    assert_eq!(one, several);
}

/// One effect or more for each route. An arbitrary command could be random, or take any amount of memory.
fn is_modelled(effect: Args<'_>) -> bool {
    let words: Vec<&[u8]> = split_effect(effect).1.iter().collect();
    matches!(
        words[..],
        [b"SET" | b"APPEND" | b"RENAME" | b"MOVE" | b"SWAPDB", _, _]
            | [b"DEL", _]
            | [b"FLUSHALL" | b"FLUSHDB"]
            | [b"DERIVE", _, b"COPY", _, _]
            | [b"DERIVE", _, b"BITOP", ..]
    )
}

fn strings(stores: Vec<Keyspace>) -> BTreeMap<(u32, Vec<u8>), Vec<u8>> {
    let (map, mut all) = (SlotMap::new(stores.len() as u16), BTreeMap::new());
    for (id, mut store) in (0..).map(ShardId).zip(stores) {
        for (database, key) in store.keys_where(|_, _| true) {
            assert_eq!(map.owner_of_key(&key), id);
            store.select(database);
            let value = store.string(&key, Now::default(), &mut Effects::off());
            all.insert((database, key.to_vec()), value.unwrap().unwrap().to_vec());
        }
    }
    all
}
