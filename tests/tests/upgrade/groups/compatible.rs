//! Releases from 0.2.1 on work with this version, so they are upgraded one server at a time.

use super::{
    Pair, SYNCHRONOUS, assert_in_database_1, audit_group, released, released_group, stop,
    write_to_database_1,
};
use fastrand::Rng;
use kevy_tests::chaos::ScopedCluster;

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_rolling_upgrade_of_a_group_loses_no_acknowledged_write() {
    // The primary goes last, first, and in between.
    let orders = [[1, 2, 0], [0, 1, 2], [1, 0, 2]];
    // Without settings, the members differ in their policy until all are upgraded.
    for (config, steps) in [SYNCHRONOUS, ""]
        .into_iter()
        .flat_map(|config| orders.map(|steps| (config, steps)))
    {
        let (mut members, workload) = released_group(2, config);
        let primary = members.primary();
        for index in steps.map(|step| (primary + step) % 3) {
            stop(&mut members, index);
            members.start_again(index);
            members.await_following(index);
            write_to_database_1(&members, &format!("upgraded:{index}"));
            workload.await_more(1000);
        }
        audit_group(&members, workload);
        (0..3).for_each(|index| assert_in_database_1(&members, &format!("upgraded:{index}")));
    }
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_rolling_upgrade_of_a_group_with_scopes_loses_no_acknowledged_write() {
    for (config, order) in [
        (SYNCHRONOUS, [0, 1, 2, 3]),
        (SYNCHRONOUS, [3, 2, 1, 0]),
        ("", [0, 1, 2, 3]),
    ] {
        let mut cluster = ScopedCluster::start_on(Some(released()), config, Rng::with_seed(1));
        let loads = cluster.load(0);
        cluster.restart_in_turn(order, &loads);
        cluster.audit(loads);
    }
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_new_primary_does_not_wait_for_followers_that_cannot_be_asked_to_sync() {
    let (mut members, workload) = released_group(2, "[persistence]\nappendfsync = \"no\"\n");
    let upgraded = (members.primary() + 1) % 3;
    stop(&mut members, upgraded);
    members.set_config("");
    members.start_again(upgraded);
    members.await_following(upgraded);
    let handover = format!("FAILOVER TO 127.0.0.1 {}", members.port(upgraded));
    members.write(members.primary(), &handover);
    // Under `no`, the followers would not sync these writes for a long time.
    members.write(upgraded, "SET led 1");
    members.await_reply(upgraded, "INFO persistence", |info| {
        info.text()
            .contains("durability_weakened_by:old-followers\r")
    });
    audit_group(&members, workload);
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_replica_follows_a_primary_of_the_other_version() {
    for first in [0, 1] {
        let mut pair = Pair::start();
        pair.upgrade(first);
        pair.write("MSET c 2 d 2");
        pair.await_replicated(4);

        pair.upgrade(1 - first);
        pair.write("MSET e 3 f 3");
        pair.await_replicated(6);
    }
}
