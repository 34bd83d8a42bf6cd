//! `kevy status`.

use super::await_status;
use kevy_tests::members::Members;
use kevy_tests::replicas::Node;
use kevy_tests::server::run_kevy;

#[test]
fn it_shows_scopes_differences_and_a_missing_writer() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a|b,auth:=c", ""), "");
    let port = members.port(1);
    let bill = r#"{"prefix":"bill:","owner":"a","writer":"a","standbys":["b"],"state":"open"}"#;
    await_status(
        port,
        &["--json"],
        0,
        &[bill, r#""differences":{},"problems":[]"#],
    );
    members.write(0, "CONFIG SET hz 20");
    await_status(
        port,
        &[],
        0,
        &["hz differs: a has '20', b has '10', c has '10'\nNo problems."],
    );
    members.kill(2);
    await_status(
        port,
        &[],
        1,
        &["c does not answer", "scope 'auth:' has no writer"],
    );
    await_status(members.port(2), &[], 3, &[]);
    assert_eq!(run_kevy(&["status", "6004"], &[]).code, Some(2));
}

#[test]
fn it_names_a_scope_that_lacks_followers_and_the_copies_of_one_without_a_writer() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a|b,auth:=b", ""), "");
    let port = members.port(0);
    await_status(port, &[], 0, &["No problems."]);
    members.write(1, "CONFIG SET min-replicas-to-write 2");
    let short = "scope 'auth:' has too few followers, and refuses writes";
    await_status(port, &[], 1, &[short]);
    members.write(1, "CONFIG SET min-replicas-to-write 1");
    await_status(port, &[], 0, &["No problems."]);
    members.kill(1);
    let closed = "scope 'auth:' has no writer. Complete copies, perhaps old: c.";
    await_status(port, &[], 1, &[closed]);
}

#[test]
fn it_advises_a_majority_if_more_replicas_are_required_than_there_are() {
    let mut members = Members::start(3, 1, "");
    let primary = members.primary();
    let port = members.port(primary);
    members.write(primary, "CONFIG SET min-replicas-to-write 3");
    await_status(
        port,
        &[],
        1,
        &["higher than the number of the other members"],
    );
    members.write(primary, "CONFIG SET min-replicas-to-write 2");
    members.kill((primary + 1) % 3);
    await_status(port, &[], 1, &["Or lower min-replicas-to-write to half"]);
}

#[test]
fn it_reports_too_few_followers_before_a_fallback_gets_its_first_write() {
    let scopes = ("bill:=a|b, auth:=c", "");
    let mut members = Members::start_with_scopes(3, 1, scopes, "min_replicas_to_write = 1");
    members.write(0, "SET bill:1 v");
    members.await_copy(1, "bill:", "standby");
    members.kill(0);
    let short = "scope 'bill:' has too few followers";
    await_status(members.port(1), &[], 1, &["taken over", short]);
}

#[test]
fn it_finds_a_static_primary_from_its_replica() {
    let mut primary = Node::primary(1, "");
    let replica = Node::replica_of(&primary, "");
    await_status(
        replica.port(),
        &[],
        0,
        &[" primary ", " replica ", "\n\nNo problems."],
    );
    primary.kill();
    await_status(replica.port(), &[], 1, &["Problem: link down"]);
}
