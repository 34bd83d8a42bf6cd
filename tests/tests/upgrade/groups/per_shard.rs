//! A release with a log for each shard and this version refuse each other, and lose nothing by it.

use super::{SYNCHRONOUS, audit_group, await_refusal, released_group, stop};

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
            await_refusal(|| members.words(index));
            // The version that has the majority takes writes.
            workload.await_more(1000);
        }
        stop(&mut members, last);
        members.start_again(last);
        audit_group(&members, workload);
    }
}
