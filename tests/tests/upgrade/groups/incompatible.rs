//! A release with a log for each shard and this version refuse each other, and lose nothing by it.

use super::{Pair, SYNCHRONOUS, audit_group, released_group, stop};
use kevy_tests::process::poll;
use kevy_tests::server::run_kevy;

fn await_words(mut log: impl FnMut() -> String, words: &str) {
    assert!(
        poll(|| log().find(words)).is_some(),
        "no {words:?} in {}",
        log()
    );
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn members_of_both_versions_ignore_each_other_and_lose_no_acknowledged_write() {
    // The primary goes last, first, and in between.
    for (threads, steps) in [
        (2, [1, 2, 0]),
        (2, [0, 1, 2]),
        (2, [1, 0, 2]),
        (1, [1, 2, 0]),
        (1, [1, 0, 2]),
    ] {
        let (mut members, workload) = released_group(threads, SYNCHRONOUS);
        let primary = members.primary();
        let [first, second, last] = steps.map(|step| (primary + step) % 3);
        for index in [first, second] {
            stop(&mut members, index);
            members.start_again(index);
            await_words(
                || members.words(index),
                "runs a release before 0.2.0, and is ignored",
            );
            let address = format!("127.0.0.1:{}", members.port(index));
            await_words(
                || run_kevy(&["status", &address], &[]).stdout,
                "members of an earlier release",
            );
            // The version that has the majority takes writes.
            workload.await_more(1000);
        }
        stop(&mut members, last);
        members.start_again(last);
        audit_group(&members, workload);
    }
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_replica_of_the_other_version_is_refused_and_keeps_its_data() {
    for (first, refusal) in [(0, "upgrade this replica"), (1, "Upgrade the primary")] {
        let mut pair = Pair::start();
        pair.upgrade(first);
        pair.write("MSET c 2 d 2");
        await_words(|| pair.servers[1].process().stderr(), refusal);
        pair.await_replicated(2);

        pair.upgrade(1 - first);
        pair.await_replicated(4);
    }
}
