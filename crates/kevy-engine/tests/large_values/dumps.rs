//! Large values in the RDB file of a dump.

use super::*;
use crate::runner::CountedFiles;
use kevy_engine::keyspace::{DumpProgress, DumpReader};
use kevy_engine::rdb::file::{FileReader, FileVersion, FileWriter, Item, Step};
use kevy_engine::value::EncodingLimits;

const ELEMENTS: u64 = 600;

/// A dump and its file so far.
pub(super) struct Dumping {
    reader: DumpReader,
    writer: FileWriter,
}

impl Dumping {
    pub(super) fn begin(keyspace: &mut Keyspace, version: FileVersion, now: Now) -> Self {
        let reader = DumpReader::new(version, now.unix, usize::MAX);
        keyspace.begin_dump(&reader);
        let writer = FileWriter::new(version);
        Self { reader, writer }
    }

    /// Runs one step of the dump. Returns the bytes written, or `None` after the last step.
    pub(super) fn advance(&mut self, keyspace: &mut Keyspace) -> Option<usize> {
        let before = self.writer.waiting_bytes();
        let (records, progress) = keyspace.advance_dump(&self.reader);
        assert_ne!(progress, DumpProgress::Outrun);
        records.iter().for_each(|of| self.writer.records(of, None));
        (progress != DumpProgress::Complete).then(|| self.writer.waiting_bytes() - before)
    }

    pub(super) fn load(self) -> Keyspace {
        let (mut keyspace, mut reader) = (empty(), FileReader::new(EncodingLimits::default()));
        reader.push(&self.writer.finish());
        loop {
            match reader.next().expect("it is whole") {
                Step::Item(Item::Key(found)) => {
                    let mut access =
                        keyspace.lookup_for_write(&found.key, NOW, &mut Effects::off());
                    assert!(!access.exists());
                    access.set_loaded(found.value, found.deadline);
                }
                Step::Item(_) => {}
                Step::NeedsMore | Step::Ended => break,
            }
        }
        reader.end().expect("it is whole");
        keyspace
    }
}

#[test]
fn dumps_hold_large_values_as_they_were_while_they_change() {
    for seed in 0..40 {
        let mut rng = Rng::from_seed(seed);
        let mut keyspace = keyspace_of_every_type(seed, ELEMENTS);
        keyspace.set_large_value_bytes(256);
        keyspace.set_database_count(2);
        let (mut dumps, mut begun) = (Vec::new(), 0);
        while begun < 3 || !dumps.is_empty() {
            let [kind, other] = [(); 2].map(|()| TYPES[rng.below(6) as usize]);
            let line = match (rng.below(100 + seed * 20), keyspace.held(kind.as_bytes())) {
                (0, _) => ["FLUSHALL", "FLUSHDB"][seed as usize % 2].to_owned(),
                (1 | 2, _) => "SWAPDB 0 1".to_owned(),
                (3, _) => format!("MOVE {kind} 1"),
                (4..12, _) => upheaval(kind, other, &mut rng),
                (_, found) => change(
                    found.map_or(kind, Entry::type_name),
                    kind,
                    ELEMENTS,
                    &mut rng,
                ),
            };
            // `load` puts all keys into one database, so allow `SWAPDB` and `MOVE` only after all
            // dumps have begun.
            if begun == 3 || !(line.starts_with("SWAPDB") || line.starts_with("MOVE")) {
                run_into(&mut keyspace, &mut Effects::off(), &line);
            }
            if begun < 3 && rng.below(40) == 0 {
                let version = [FileVersion::Redis7_4, FileVersion::Valkey9][begun % 2];
                dumps.push((
                    Dumping::begin(&mut keyspace, version, NOW),
                    state(&keyspace),
                ));
                keyspace.begin_snapshot();
                begun += 1;
            }
            keyspace.advance_snapshot(1, &mut Effects::on());
            for (dump, expected) in
                dumps.extract_if(.., |(of, _)| of.advance(&mut keyspace).is_none())
            {
                assert_eq!(state(&dump.load()), expected, "seed {seed}");
            }
        }
    }
}

#[test]
fn old_values_wait_in_a_file_when_many_change_at_once() {
    for kind in TYPES {
        let mut keyspace = Keyspace::new(1);
        keyspace.set_large_value_bytes(2048);
        let keys: Vec<_> = (0..3000).map(|number| format!("key{number}")).collect();
        keys.iter()
            .for_each(|key| fill(&mut keyspace, kind, key, 50));
        let (before, files) = (state(&keyspace), CountedFiles::of(&mut keyspace));
        let change_all = |keyspace: &mut Keyspace| {
            for key in &keys {
                run(keyspace, &format!("PEXPIREAT {key} 1800000000000"));
            }
        };

        keyspace.begin_snapshot();
        change_all(&mut keyspace);
        let (spilled_bytes, mut restored) = (files.written_bytes(), empty());
        assert!(
            keyspace.snapshot_backlog_bytes() - spilled_bytes < 600 * 1024,
            "{kind}"
        );
        while keyspace.has_snapshot() {
            let mut effects = Effects::on();
            keyspace.advance_snapshot(64, &mut effects);
            assert!(effects.encoded().bytes().len() < 600 * 1024, "{kind}");
            replay(&mut restored, &effects);
        }
        assert_eq!(state(&restored), before, "{kind}");

        restored.set_large_value_bytes(2048);
        CountedFiles::of(&mut restored);
        let mut dump = Dumping::begin(&mut restored, FileVersion::Redis7_0, NOW);
        change_all(&mut restored);
        while let Some(bytes) = dump.advance(&mut restored) {
            assert!(bytes < 600 * 1024, "{kind}");
        }
        assert_eq!(state(&dump.load()), before, "{kind}");
    }
}

#[test]
fn rdb_dump_steps_stay_small_whichever_command_changes_a_large_value() {
    for kind in TYPES {
        let (mut keyspace, mut borrower) = (Keyspace::new(1), Keyspace::new(2));
        fill(&mut keyspace, kind, "a", 20_000);
        run(&mut keyspace, "PEXPIREAT a 1800000000000");
        let before = state(&keyspace);
        let mut dump = Dumping::begin(&mut keyspace, FileVersion::Redis7_0, NOW);
        let mut steps = 0;
        while let Some(bytes) = dump.advance(&mut keyspace) {
            assert!(bytes < 160 * 1024, "{kind}");
            steps += 1;
            match steps {
                1 => _ = run(&mut keyspace, &addition(kind, "a", 20_000)),
                2 => _ = run(&mut keyspace, "RENAME a b"),
                3 | 4 => {
                    borrower.accept_loan(keyspace.lend(b"b").expect("it is there"));
                    run(&mut borrower, ["TYPE b", "SET b other"][steps - 3]);
                    keyspace.take_back(borrower.give_back(b"b"));
                }
                _ => {}
            }
        }
        let loaded = dump.load();
        assert!(steps > 8 && state(&loaded) == before, "{kind}");
        let deadline = loaded.held(b"a").and_then(Entry::deadline);
        assert_eq!(deadline, Some(UnixMillis(1_800_000_000_000)));
    }
}

#[test]
fn fields_that_have_expired_are_left_out_of_a_large_hash() {
    for version in [FileVersion::Redis7_4, FileVersion::Valkey9] {
        let mut keyspace = Keyspace::new(1);
        fill(&mut keyspace, "hash", "a", 3000);
        let at = LATER.unix.0;
        for (number, deadline) in [(0, at - 1), (1, at), (2, at + 5)] {
            let field = element(number);
            run(
                &mut keyspace,
                &format!("HPEXPIREAT a {deadline} FIELDS 1 {field}"),
            );
        }
        let mut dump = Dumping::begin(&mut keyspace, version, LATER);
        while dump.advance(&mut keyspace).is_some() {}
        run(&mut keyspace, &format!("HDEL a {}", element(0)));
        assert_eq!(state(&dump.load()), state(&keyspace));
    }
}
