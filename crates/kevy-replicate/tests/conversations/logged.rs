//! Tests of a primary that serves older entries from its log on disk.

use super::{A, B, at, entry, events, greet, said, source};
use crate::world::effects;
use kevy_proto::replication::{Epoch, Handshake};
use kevy_proto::time::UnixMillis;
use kevy_replicate::{LinkId, Logged, Source, SourceEvent};
use std::time::Duration;

const LINK: LinkId = LinkId(1);

/// A primary with entries 1 to 10. Entry 10 is in memory, and the log has those from 3 on.
fn logged_source() -> Source {
    let mut source = source(0, 10);
    log_from(&mut source, 3);
    source
}

fn log_from(source: &mut Source, first: u64) {
    source.set_logged(Some(Logged {
        first,
        uses_reserve: false,
    }));
}

fn wanted(source: &Source, ahead_bytes: usize) -> Option<u64> {
    let mut wanted = source.wanted_entries(ahead_bytes);
    wanted.next().map(|(_, offset)| offset)
}

#[test]
fn a_replica_gets_entries_from_disk_with_their_original_epoch_and_then_from_memory() {
    let mut source = logged_source();
    source.lead(B, Epoch(2));
    assert!(greet(&mut source, 1, &at(A, 1, 2)).starts_with("+ACK"));
    assert!(!source.has_output(LINK));
    assert_eq!(wanted(&source, 1), Some(3));
    for offset in [1, 2, 5, 3, 3, 4] {
        source.supply(LINK, offset, effects(offset - 1, 0));
    }
    assert!(source.has_output(LINK));
    assert_eq!((wanted(&source, 1), wanted(&source, 1000)), (None, Some(5)));
    let mut sent = said(&mut source, 1);
    while let Some(offset) = wanted(&source, 1) {
        source.supply(LINK, offset, effects(offset - 1, 0));
        sent += &said(&mut source, 1);
    }
    let expected: Vec<_> = (3..=10)
        .flat_map(|offset| entry(offset, 1, &effects(offset - 1, 0)))
        .collect();
    assert_eq!(sent, String::from_utf8_lossy(&expected));
    assert!(!source.reads_log(LINK));
}

#[test]
fn a_replica_before_the_start_of_the_log_gets_a_snapshot() {
    let mut source = logged_source();
    greet(&mut source, 1, &at(A, 1, 1));
    assert_eq!(source.wants_snapshot().next(), Some(LINK));
}

#[test]
fn a_replica_needs_a_full_sync_when_the_log_loses_its_next_entry() {
    let mut source = logged_source();
    greet(&mut source, 1, &at(A, 1, 2));
    events(&mut source);
    log_from(&mut source, 4);
    assert!(matches!(
        events(&mut source)[..],
        [SourceEvent::FellOut { .. }]
    ));
    assert_eq!(wanted(&source, 1), None);
}

#[test]
fn entries_written_during_a_full_sync_are_kept_in_the_log_and_not_in_memory() {
    let mut source = logged_source();
    source.set_sync_reserve(50_000);
    greet(&mut source, 1, &Handshake::new("r1", 0));
    source.snapshot_begin(LINK, 10).unwrap();
    for number in 10..20 {
        source.append(effects(number, 0));
    }
    assert_eq!(source.sync_reserve(), Some((11, 50_000)));
    assert_eq!(source.backlog().first_offset(), 20);
    source.snapshot_end(LINK).unwrap();
    assert_eq!(wanted(&source, 1), Some(11));
}

#[test]
fn the_backlog_on_disk_is_not_served_after_a_full_sync_has_replaced_the_data() {
    let mut source = logged_source();
    source.adopt(source.history().clone(), 10, true);
    assert_eq!(source.first_offset(), 11);
}

#[test]
fn old_entries_leave_the_memory_once_no_connected_replica_needs_them() {
    let mut source = logged_source();
    source.set_backlog_bytes(1 << 20);
    greet(&mut source, 1, &Handshake::new("r1", 0));
    source.snapshot_begin(LINK, 10).unwrap();
    source.append(effects(10, 0));
    let expire = |source: &mut Source, hour: i64| {
        source.expire_backlog(Duration::from_hours(1), UnixMillis(hour * 3_600_000));
        (source.backlog().first_offset(), source.needs_log())
    };
    assert_eq!(expire(&mut source, 1), (10, true));
    assert_eq!(expire(&mut source, 9), (11, true));
    source.snapshot_end(LINK).unwrap();
    said(&mut source, 1);
    assert_eq!(expire(&mut source, 9), (12, false));
}
