//! This version refuses the primaries and replicas of any release before 0.2.1.

use super::Pair;

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_replica_refuses_a_primary_of_the_release_and_keeps_its_data() {
    Pair::start().assert_refused_after_upgrade_of(1);
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_replica_of_the_release_is_refused_and_keeps_its_data() {
    Pair::start().assert_refused_after_upgrade_of(0);
}
