use super::*;
use crate::{replay, replay_spilling};
use kevy_engine::Context;
use kevy_engine::digest::Digest;
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use kevy_proto::rng::Rng;

#[derive(Debug, Default)]
struct InMemory {
    bytes: Vec<u8>,
    capacity: usize,
}

impl SpillFile for InMemory {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        assert_eq!(offset as usize, self.bytes.len());
        if self.bytes.len() + bytes.len() > self.capacity {
            return Err("the disk is full".into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), String> {
        bytes.copy_from_slice(&self.bytes[offset as usize..][..bytes.len()]);
        Ok(())
    }
}

fn file(capacity: usize) -> Box<dyn SpillFile> {
    let bytes = Vec::new();
    Box::new(InMemory { bytes, capacity })
}

const COMMON: &[&str] = &[
    "SET $k $v",
    "SET $k $v PX 5000",
    "APPEND $k $v",
    "RPUSH $k $v",
    "LPOP $k",
    "SADD $k $v",
    "HSET $k f $v",
    "XADD $k * f $v",
    "XGROUP CREATE $k g 0",
    "XREADGROUP GROUP g c STREAMS $k >",
    "PEXPIRE $k 9000",
    "PERSIST $k",
    "DEL $k",
    "RENAME $k $k",
    "COPY $k $k REPLACE",
    "COPY $k $k DB $d",
    "SUNIONSTORE $k $k $k",
    "MOVE $k $d",
];
const RARE: &[&str] = &["FLUSHDB", "SWAPDB $d $d", "SWAPDB $d $d", "FLUSHALL"];

/// The keyspace after random commands, and their log.
fn history(seed: u64) -> (Keyspace, Effects) {
    let (mut rng, mut keyspace, mut effects) =
        (Rng::from_seed(seed), Keyspace::new(1), Effects::on());
    keyspace.set_database_count(3);
    keyspace.allow_derived_effects(seed.is_multiple_of(2));
    for _ in 0..3000 {
        let lines = if rng.below(400) == 0 { RARE } else { COMMON };
        let words = lines[rng.below(lines.len() as u64) as usize].split(' ');
        let words: Vec<String> = words
            .map(|word| match word {
                "$k" => format!("key{}", rng.below(100)),
                "$d" => rng.below(3).to_string(),
                "$v" => rng
                    .next_u64()
                    .to_string()
                    .repeat(1 + rng.below(20) as usize),
                word => word.into(),
            })
            .collect();
        let request = RequestBuffer::from_slices(words.iter().map(String::as_bytes));
        let (command, mut out) = (
            crate::COMMANDS.find(request.args()).unwrap(),
            bytes::BytesMut::new(),
        );
        keyspace.select(rng.below(3) as u32);
        let reply = Encoder::new(&mut out, RespVersion::V2);
        _ = Context::new(&mut keyspace, reply, &mut effects, Now::default())
            .run(command, request.args());
    }
    (keyspace, effects)
}

fn empty() -> Keyspace {
    let mut keyspace = Keyspace::new(2);
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    keyspace
}

fn digest(keyspace: &mut Keyspace) -> BTreeMap<(u32, Vec<u8>), Digest> {
    let names = keyspace.keys_where(|_, _| true).into_iter();
    let digest = |(database, key): (u32, Vec<u8>)| {
        keyspace.select(database);
        let digest = Digest::of_key(keyspace.held(&key).unwrap(), Now::default());
        ((database, key), digest)
    };
    names.map(digest).collect()
}

#[test]
fn a_log_gives_the_same_keys_whatever_was_set_aside_and_however_full_the_disk_is() {
    for seed in 0..24 {
        let (mut expected, log) = history(seed);
        let (mut plain, mut keyspace) = (empty(), empty());
        replay(&mut plain, Now::default(), &log.encoded()).unwrap();
        assert_eq!(digest(&mut plain), digest(&mut expected), "{seed}");
        let capacity = [usize::MAX, 100_000, 0][seed as usize % 3];
        let mut spill = Spill::new(file(capacity), [1, 16, 1000][seed as usize / 8]);
        spill.set_ceiling(seed as usize % 4 * 5000);
        replay_spilling(&mut keyspace, Now::default(), &log.encoded(), &mut spill).unwrap();
        assert!(spill.is_used());
        while spill.restore_next(&mut keyspace, Now::default()).unwrap() {}
        assert_eq!(digest(&mut keyspace), digest(&mut expected), "{seed}");
    }
}

#[test]
fn memory_stays_near_the_ceiling_while_keys_are_added_grown_and_renamed() {
    let (mut log, value) = (Effects::on(), [b'x'; 1000]);
    for round in 0..20 {
        for number in 0..200 {
            let (key, new) = (
                format!("{round}:{number}"),
                format!("{}:{number}", round + 1),
            );
            log.emit(&[b"RPUSH", key.as_bytes(), &value]);
            log.emit(&[b"RENAME", key.as_bytes(), new.as_bytes()]);
        }
    }
    let (mut keyspace, mut spill) = (empty(), Spill::new(file(usize::MAX), 256));
    spill.set_ceiling(100_000);
    log.encoded().walk(|_, encoded| {
        replay_spilling(
            &mut keyspace,
            Now::default(),
            &Requests::encoded(1, encoded),
            &mut spill,
        )
        .unwrap();
        assert!(keyspace.used_bytes() < 200_000);
    });
    while spill.restore_next(&mut keyspace, Now::default()).unwrap() {}
    assert_eq!(keyspace.len(), 200);
    assert!(keyspace.used_bytes() > 4_000_000);
}

#[test]
fn a_queue_gives_its_batches_in_order_from_the_file_and_from_memory() {
    let mut queue = kevy_engine::spill::SpillQueue::new(file(100_000));
    let batch = |number: u64| {
        (
            [number, 7],
            vec![number as u8; 500 * (1 + number as usize % 3)],
        )
    };
    (0..200)
        .map(batch)
        .for_each(|(words, bytes)| queue.push(words, &bytes));
    for number in 0..200 {
        assert_eq!(queue.pop(), Ok(Some(batch(number))));
    }
    assert!(queue.pop().unwrap().is_none());
}
