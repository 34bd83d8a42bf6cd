mod limits;

use super::*;
use crate::memory_disk::MemoryDisk;
use crate::{Disk, Journal, Loader, Opener, SyncPolicy, at_once, open_directory, run_pass};
use kevy_engine::Effects;
use kevy_proto::log::push_effects;
use kevy_proto::time::{Instant, Now};
use std::sync::Arc;

const NOW: Instant = Instant::from_nanos(0);
const HOUR: Limits = Limits {
    seconds: 3600,
    bytes: 0,
    is_pinned: false,
};

fn opener(run: u64) -> Opener {
    Opener {
        run,
        seed: 0,
        now: Now::default(),
    }
}

/// A test server whose keys are single letters, and whose methods take times in seconds.
struct Node {
    disk: MemoryDisk,
    journal: Journal,
    archive: Arc<Archive>,
}

fn sets(keys: &str) -> Effects {
    let mut effects = Effects::on();
    keys.bytes()
        .for_each(|key| effects.emit(&[b"SET", &[key], b"value"]));
    effects
}

impl Node {
    fn start(mut disk: MemoryDisk, run: u64) -> Self {
        at_once(adopt_superseded(&mut disk)).unwrap();
        let config = at_once(open_directory(&mut disk, &opener(run))).unwrap();
        let mut loader = Loader::new(config.files, config.manifest);
        at_once(run_pass(&mut disk, &mut loader, u64::MAX, None, |_, _| {})).unwrap();
        let (mut journal, archive) = (
            Journal::resume(config, SyncPolicy::Always, &loader, NOW),
            Arc::new(Archive::new(|| {})),
        );
        archive.set_limits(Some(HOUR));
        journal.set_archive(Some(Arc::clone(&archive)));
        let mut node = Self {
            disk,
            journal,
            archive,
        };
        node.drain();
        node
    }

    fn drain(&mut self) {
        while let Some(operation) = self.journal.poll_operation(NOW) {
            let result = at_once(self.disk.perform(&operation.file, operation.action));
            self.journal.handle_done(operation.task, result, NOW);
        }
    }

    fn write(&mut self, time: u64, keys: &str) {
        for effect in sets(keys).iter() {
            self.journal.append(NOW, time * 1000, |out| {
                push_effects(out, [effect].into_iter());
            });
        }
        self.drain();
    }

    fn snapshot(&mut self, time: u64, keys: &str) {
        self.journal.begin_snapshot(None);
        self.journal.stamp_snapshot(time * 1000, 1);
        self.journal
            .settle_snapshot(self.journal.snapshot_number().unwrap());
        self.journal.push_entries(sets(keys).iter());
        self.journal.complete_snapshot(keys.len() as u64);
        self.drain();
    }

    fn trim(&mut self, time: u64) {
        for name in at_once(
            self.archive
                .trim(&mut self.disk, |_| 1, Space::UNLIMITED, time * 1000),
        )
        .unwrap()
        {
            let bytes = self.disk.files.remove(&name.to_string()).unwrap();
            self.disk.files.insert(
                name.with(Form::Compressed).to_string(),
                crate::compressed::from_slice(&bytes),
            );
        }
    }

    fn follow(&mut self, disk: &mut MemoryDisk, time: u64) -> Followed {
        let mut track = at_once(Track::resume(disk)).unwrap().unwrap();
        at_once(track.follow(
            disk,
            &mut self.disk,
            self.journal.head(time * 1000).unwrap(),
        ))
        .unwrap()
    }
}

fn sample() -> Node {
    let mut node = Node::start(MemoryDisk::default(), 1);
    node.write(10, "a");
    node.snapshot(20, "a");
    node.write(30, "bc");
    let mut node = Node::start(node.disk, 2);
    node.write(1000, "d");
    node.snapshot(2000, "abcd");
    node.write(3000, "e");
    node
}

/// Restores to the time or position `moment`, which may match several points. Returns the keys of each, or `!` if its restore fails.
fn states(disk: &mut MemoryDisk, moment: Moment) -> Vec<String> {
    let listing = at_once(Listing::read(disk)).unwrap();
    let cuts = at_once(Timeline::scan(disk, &listing, Some(moment), None)).cuts;
    let letters = |state: State| {
        let mut keys: Vec<_> = state
            .keyspace
            .unwrap()
            .entries_of(0)
            .map(|entry| entry.key()[0])
            .collect();
        keys.sort_unstable();
        String::from_utf8(keys).unwrap()
    };
    cuts.iter()
        .map(|cut| at_once(restore(disk, cut, Some(&opener(0)))).map_or("!".into(), letters))
        .collect()
}

fn at(disk: &mut MemoryDisk, time: u64) -> String {
    states(disk, Moment::Until(time * 1000)).join("|")
}

const SAMPLE: [(u64, &str); 7] = [
    (9, ""),
    (10, "a"),
    (29, "a"),
    (30, "abc"),
    (1999, "abcd"),
    (2000, "abcd"),
    (3500, "abcde"),
];

#[test]
fn a_point_in_time_stays_restorable_until_the_snapshot_after_it_is_older_than_the_retention_period()
{
    let mut node = sample();
    node.trim(3600);
    assert_eq!(
        SAMPLE.map(|(time, _)| (time, at(&mut node.disk, time))),
        SAMPLE.map(|(time, keys)| (time, keys.into()))
    );
    node.trim(3620);
    assert_eq!([19, 20].map(|time| at(&mut node.disk, time)), ["", "a"]);
    assert_eq!(node.archive.summary().oldest_time, 20_000);
    node.trim(5600);
    assert!(!node.disk.files.keys().any(|name| is_kept(name)));
}

#[test]
fn a_compressed_copy_replaces_a_log_segment_only_if_that_segment_is_closed_and_still_in_the_current_log()
 {
    let mut node = Node::start(sample().disk, 3);
    let (closed, open) = node.journal.config().manifest.segments;
    let plain = node.disk.files[&Name::segment(1, closed).to_string()].clone();
    let (copy, mut expected) = (
        crate::compressed::from_slice(&plain),
        node.disk.files.clone(),
    );
    let offer = |node: &mut Node, segment, journals| {
        node.disk.files.insert("copy".into(), copy.clone());
        node.archive.offer(CompressedCopy {
            segment,
            file: "copy".into(),
            journals,
        });
        node.drain();
    };
    for (generation, number, journals) in [
        (1, open, 1),
        (1, closed - 1, 1),
        (2, closed, 1),
        (1, closed, 0),
    ] {
        offer(&mut node, Name::segment(generation, number), journals);
        assert_eq!(node.disk.files, expected);
    }
    node.journal.pin();
    offer(&mut node, Name::segment(1, closed), 1);
    assert!(
        node.disk.files.contains_key("copy"),
        "it waits for the full sync"
    );
    node.journal.unpin();
    node.drain();
    expected.insert(Name::segment(1, closed).to_string(), copy.clone());
    assert_eq!(node.disk.files, expected);
    assert_eq!(at(&mut Node::start(node.disk, 4).disk, 3500), "abcde");
}

#[test]
fn restoring_by_position_can_stop_between_the_entries_of_one_frame() {
    let (disk, mut positions) = (&mut sample().disk, Vec::new());
    let listing = at_once(Listing::read(disk)).unwrap();
    at_once(Timeline::scan(
        disk,
        &listing,
        None,
        Some(&mut |_, position, _| {
            positions.push(position);
            true
        }),
    ));
    let found: Vec<_> = positions
        .into_iter()
        .flat_map(|position| states(disk, Moment::Before(position)))
        .collect();
    assert_eq!(found, ["", "a", "ab", "abc", "abcd"]);
}

#[test]
fn a_time_repeated_after_a_clock_step_back_matches_two_restore_points() {
    let mut node = sample();
    node.write(2500, "f");
    assert_eq!(
        [2400, 2600].map(|time| at(&mut node.disk, time)),
        ["abcd", "abcd|abcdef"]
    );
}

#[test]
fn trimming_the_point_in_time_history_keeps_the_snapshot_that_a_full_sync_created() {
    let mut node = sample();
    node.journal.forget_copies();
    for time in [3010, 3020, 3030] {
        node.snapshot(time, "xy");
    }
    node.trim(3030);
    assert_eq!(
        [3000, 3005, 3010, 3025].map(|time| at(&mut node.disk, time)),
        ["abcde", "", "xy", "xy"]
    );
}

#[test]
fn a_restore_never_returns_wrong_data_when_a_file_is_damaged_or_missing() {
    let mut node = sample();
    node.trim(3000);
    for (name, bytes) in node.disk.files.iter().filter(|(name, _)| is_kept(name)) {
        for place in (0..=bytes.len()).step_by(3).chain([bytes.len()]) {
            let mut flipped = bytes.clone();
            let is_flipped = flipped.get_mut(place).map(|byte| *byte ^= 4).is_some();
            for damaged in [is_flipped.then_some(flipped), Some(bytes[..place].to_vec())] {
                let mut disk = node.disk.clone();
                disk.files.remove(name);
                disk.files
                    .extend(damaged.map(|bytes| (name.clone(), bytes)));
                for (time, keys) in SAMPLE {
                    assert!(
                        ["", "!", keys].contains(&&*at(&mut disk, time)),
                        "{name} at {place}, {time}"
                    );
                }
                assert_eq!(at(&mut disk, 3000), "abcde");
            }
        }
    }
}

#[test]
fn a_full_disk_deletes_the_history_before_it_refuses_writes() {
    let (mut node, full) = (
        sample(),
        std::io::Error::from(std::io::ErrorKind::StorageFull).into(),
    );
    node.trim(3000);
    assert!(node.journal.make_room(&full));
    node.trim(3000);
    assert!(!node.disk.files.keys().any(|name| is_kept(name)) && !node.journal.make_room(&full));
}

#[test]
fn a_continuous_backup_resumes_after_a_crash_at_any_step() {
    let mut node = sample();
    node.write(3100, "a");
    node.trim(3100);
    for steps in 0..20 {
        let disk = &mut MemoryDisk::default();
        let mut track = at_once(Track::begin(disk, &mut node.disk, 1, 1)).unwrap();
        disk.changes_left = Some(steps);
        _ = at_once(track.follow(disk, &mut node.disk, node.journal.head(0).unwrap()));
        disk.changes_left = None;
        assert_eq!(node.follow(disk, 3501), Followed::CaughtUp);
        for (time, keys) in SAMPLE.into_iter().chain([(3501, "")]) {
            assert_eq!(at(disk, time), keys, "{steps} {time}");
        }
    }
}

#[test]
fn a_continuous_backup_closes_its_segment_while_the_server_is_idle_and_still_notices_other_data() {
    let (mut node, disk) = (sample(), &mut MemoryDisk::default());
    at_once(Track::begin(disk, &mut node.disk, 1, 1)).unwrap();
    let mut other = sample();
    other.write(3001, "x");
    node.write(3001, "f");
    let counts = [3002, 3100, 3200].map(|time| {
        assert_eq!(node.follow(disk, time), Followed::CaughtUp);
        disk.files.len()
    });
    assert_eq!(counts.map(|count| count - counts[0]), [0, 1, 1]);
    assert!(matches!(other.follow(disk, 3300), Followed::Ended(_)));
}

#[test]
fn a_continuous_backup_ends_where_the_server_was_restored_or_resynced() {
    let (mut node, disk) = (sample(), &mut MemoryDisk::default());
    at_once(Track::begin(disk, &mut node.disk, 1, 1)).unwrap();
    let mut restored = Node::start(node.disk.clone(), 3);
    restored.write(3001, "xyz");
    node.write(3001, "f");
    assert_eq!(node.follow(disk, 3002), Followed::CaughtUp);
    assert_eq!(restored.follow(disk, 3003), Followed::Ended(5));
    node.journal.forget_copies();
    node.snapshot(3004, "x");
    assert_eq!(node.follow(disk, 3005), Followed::Ended(6));
    assert_eq!([3001, 3002].map(|time| at(disk, time)), ["abcdef", ""]);
}

#[test]
fn a_snapshot_whose_timestamp_is_written_last_is_restorable_from_that_timestamp() {
    let mut node = sample();
    node.journal.retain_no_present_segment();
    node.journal.begin_snapshot(None);
    node.journal.defer_stamp();
    node.journal.push_entries(sets("xy").iter());
    node.drain();
    assert_eq!(at(&mut node.disk, 3500), "abcde");
    node.journal.stamp_snapshot(4_000_000, u64::MAX);
    node.journal.complete_snapshot(2);
    node.journal
        .settle_snapshot(node.journal.snapshot_number().unwrap());
    node.drain();
    assert_eq!(
        [3000, 3999, 4000].map(|time| at(&mut node.disk, time)),
        ["abcde", "", "xy"]
    );
}

#[test]
fn times_after_a_torn_tail_cannot_be_restored() {
    let mut node = sample();
    node.write(3100, "f");
    let last = at_once(Listing::read(&mut node.disk))
        .unwrap()
        .names
        .pop()
        .unwrap();
    *node
        .disk
        .files
        .get_mut(&last.to_string())
        .unwrap()
        .last_mut()
        .unwrap() ^= 1;
    assert_eq!(
        [3000, 3200].map(|time| at(&mut node.disk, time)),
        ["abcde", ""]
    );
}

#[test]
fn no_time_during_the_load_of_a_redis_snapshot_can_be_restored() {
    let load = |node: &mut Node, time: u64, command: &[&[u8]], label: &[u8]| {
        let mut effects = Effects::on();
        effects.emit(command);
        effects.emit(&[b"EVENT", b"", b"0", label]);
        node.journal
            .append(NOW, time * 1000, |out| push_effects(out, effects.iter()));
        node.drain();
    };
    let mut node = Node::start(MemoryDisk::default(), 1);
    let restorable = |node: &mut Node| {
        [19, 20, 35, 45, 50].map(|time| states(&mut node.disk, Moment::Until(time * 1000)).pop())
    };
    node.write(10, "a");
    load(&mut node, 20, &[b"FLUSHALL"], b"loading");
    node.snapshot(30, "");
    load(&mut node, 40, &[b"SET", b"x", b"1"], b"loading");
    assert_eq!(
        restorable(&mut node),
        [Some("a".into()), None, None, None, None]
    );
    load(&mut node, 50, &[b"SET", b"y", b"1"], b"loaded");
    // The history now begins with the snapshot from the middle of the load.
    node.trim(3630);
    assert_eq!(
        restorable(&mut node),
        [None, None, None, None, Some("xy".into())]
    );
}
