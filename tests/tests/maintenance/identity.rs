//! Groups with the same names do not mix.

use super::{await_field, await_status, await_value, files, run_on, stop};
use kevy_embedded::Store;
use kevy_tests::binary::repository;
use kevy_tests::connection::request;
use kevy_tests::members::Members;
use kevy_tests::process::poll;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

const SAMPLE_ID: &str = "5b0222de224aa79afe7f92b5dd531cee";
const C: usize = 2;

/// Member `c` of another group comes to have the address of ours.
fn stranger_is_ignored_until_it_is_reset(start: fn() -> Members) {
    let (mut ours, mut theirs) = (start(), start());
    for (members, value) in [(&mut ours, "ours"), (&mut theirs, "theirs")] {
        members.write(members.writer_of("key"), &format!("SET key {value}"));
        (0..3).for_each(|index| await_value(members, index, "key", value));
        await_field(members, C, "group_id");
        stop(members, C);
    }
    let id = await_field(&ours, 0, "group_id");
    ours.wipe(C);
    fs::rename(theirs.directory(C), ours.directory(C)).expect("it replaces an empty directory");
    ours.start_again(C);
    assert_eq!(await_field(&ours, 0, "group_stranger"), "c");
    await_field(&ours, C, "group_stranger");
    await_status(ours.port(0), &[], 1, &[&id, "c belongs to another group"]);
    let writer = ours.writer_of("other");
    assert_ne!(writer, C);
    await_value(&ours, writer, "key", "ours");
    assert_eq!(ours.connect(C).run("KEYS *").items(), [Reply::bulk("key")]);
    assert_ne!(await_field(&ours, C, "group_id"), id);

    stop(&mut ours, C);
    run_on(&ours, C, &["reset"]);
    ours.start_again(C);
    await_value(&ours, C, "key", "ours");
    assert_eq!(await_field(&ours, C, "group_id"), id);
    assert_eq!(files(&ours, C, "kevy.replaced.").len(), 1);
}

#[test]
fn an_electing_group_ignores_a_stranger_until_it_is_reset() {
    stranger_is_ignored_until_it_is_reset(|| Members::start(3, 2, ""));
}

#[test]
fn a_group_with_scopes_ignores_a_stranger_until_it_is_reset() {
    stranger_is_ignored_until_it_is_reset(|| {
        Members::start_with_scopes(3, 2, ("bill:=a|b", ""), "")
    });
}

#[test]
fn status_ignores_the_newer_terms_of_a_stranger() {
    let start = || Members::start_with_scopes(3, 1, ("bill:=a", ""), "");
    let (mut ours, mut theirs) = (start(), start());
    for members in [&ours, &theirs] {
        members.write(0, "SET bill:1 x");
    }
    theirs.write(0, "MOVE-SCOPE bill: from a to c");
    stop(&mut theirs, C);
    stop(&mut ours, C);
    ours.wipe(C);
    fs::rename(theirs.directory(C), ours.directory(C)).expect("it replaces an empty directory");
    ours.start_again(C);
    let bill = r#""prefix":"bill:","owner":"a","writer":"a","standbys":[],"state":"open""#;
    let parts = [bill, "c belongs to another group"];
    await_status(ours.port(0), &["--json"], 1, &parts);
}

/// The only member of another group comes to have the address of the one that a server and a store follow.
fn replicas_keep_their_data_from_a_stranger(cluster: &str) {
    const STRANGER: &str = "but this replica follows the group";
    let mut members = Members::new(1, 2, "");
    members.set_cluster(cluster);
    let mut members = members.start_all();
    members.write(0, "SET key ours");
    let (id, port_base) = (
        await_field(&members, 0, "group_id"),
        members.inner_ports(0).1[0],
    );
    let mut replica = Node::replica(2, port_base, "");
    let store = Store::open_replica(&format!("127.0.0.1:{port_base}")).expect("a store");
    let has = |replica: &Node, value| replica.connect().run("GET key") == Reply::bulk(value);
    let is_stored = || {
        store
            .get(b"key")
            .ok()
            .flatten()
            .is_some_and(|value| value == b"ours")
    };
    assert!(poll(|| (has(&replica, "ours") && is_stored()).then_some(())).is_some());
    replica.await_info("master_group_id", &id);
    let follows = || store.info().replica.expect("a replica");
    assert_eq!(follows().group_id.as_ref(), Some(&id));

    stop(&mut members, 0);
    members.wipe(0);
    members.start_again(0);
    members.write(0, "SET key theirs");
    let other = await_field(&members, 0, "group_id");
    let refusal = || follows().last_error.filter(|text| text.contains(&other));
    assert!(poll(refusal).is_some_and(|text| text.contains(STRANGER)));
    replica.await_log(&other, 1);
    replica.stop();
    replica.start_again();
    replica.await_log(STRANGER, 1);
    await_status(
        replica.port(),
        &[],
        1,
        &[&format!("follows the group {id}")],
    );
    // It has tried several times by now.
    let has_retried = || replica.count("uptime_in_seconds") >= 2;
    assert!(poll(|| has_retried().then_some(())).is_some());
    assert_eq!(replica.log().matches(STRANGER).count(), 1);
    assert_eq!(members.words(0).matches("handshake was refused").count(), 1);
    assert!(has(&replica, "ours") && is_stored());

    let adopt = format!("REPLICAOF 127.0.0.1 {}", members.port(0));
    assert_eq!(replica.connect().run(&adopt), Reply::ok());
    assert!(poll(|| has(&replica, "theirs").then_some(())).is_some());
    replica.stop();
    replica.start_again();
    replica.await_info("master_link_status", "up");
    assert_eq!(replica.info("master_group_id"), other);
}

#[test]
fn replicas_of_an_electing_group_keep_their_data_from_a_stranger() {
    replicas_keep_their_data_from_a_stranger("");
}

#[test]
fn replicas_of_a_member_with_scopes_keep_their_data_from_a_stranger() {
    replicas_keep_their_data_from_a_stranger("scopes = \"bill:=a\"");
}

#[test]
fn an_id_in_format_1_spreads_and_guards_streams_and_forwarding() -> std::io::Result<()> {
    let members = Members::new(3, 1, "");
    fs::copy(
        repository().join("tests/data/group-1/group.meta"),
        members.directory(C).join("group.meta"),
    )?;
    let members = members.start_all();
    assert_eq!(await_field(&members, 0, "group_id"), SAMPLE_ID);
    // The file was written in the middle of a change from a,b, which the others complete.
    super::await_members(&members, "abc");
    members.await_reply(0, &format!("SCOPE NOFORWARD {SAMPLE_ID}/a"), |reply| {
        *reply == Reply::ok()
    });
    for other in [format!("{SAMPLE_ID}/b"), format!("{:032}/a", 0)] {
        let refusal = format!(
            "ERR this server is {SAMPLE_ID}/a, not {other}: check the address in [cluster] peers"
        );
        assert_eq!(
            members
                .connect(0)
                .ask(&["SCOPE", "NOFORWARD", &other])
                .error(),
            refusal
        );
        let (mut stream, mut answer) = (
            TcpStream::connect(("127.0.0.1", members.inner_ports(0).1[0]))?,
            String::new(),
        );
        stream.write_all(&request(&[
            "REPLICATE",
            "FROM",
            "0",
            "ID",
            "r",
            "TO",
            &other,
        ]))?;
        stream.read_to_string(&mut answer)?;
        assert_eq!(answer, format!("-{refusal}\r\n"));
    }
    Ok(())
}
