//! The password of the Redis is sent to it, and shown to nobody.

use super::*;

#[test]
fn a_password_is_needed_and_never_logged() {
    let (redis, mut primary) = redis(&[]);
    run_all(
        &mut primary,
        "SET k v; ACL SETUSER mover on >sesame +psync +replconf; CONFIG SET requirepass other",
    );
    let mut kevy = Node::primary(2, "");
    let mut client = kevy.connect();
    follow(&kevy, redis.port());
    kevy.await_log("it wants a password (NOAUTH)", 1);
    run(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    run(&mut client, "CONFIG SET masterauth sesame");
    kevy.await_log("WRONGPASS", 1);
    assert!(kevy.info("master_link_error").contains("WRONGPASS"));
    run(&mut client, "CONFIG SET masteruser mover");
    kevy.await_info("master_link_status", "up");
    assert_eq!(client.run("GET k"), Reply::bulk("v"));
    let slow = client.run("SLOWLOG GET 100");
    let words = slow
        .items()
        .iter()
        .flat_map(|entry| entry.items()[3].items());
    let words: Vec<String> = words.map(Reply::text).collect();
    assert!(words.join(" ").contains("masterauth (redacted)"));
    assert!(!(kevy.log() + &client.run("INFO everything").text()).contains("sesame"));
}

#[test]
fn a_password_shows_in_no_reply_and_no_list_of_processes() {
    let (redis, mut primary) = redis(&[]);
    run(&mut primary, "CONFIG SET requirepass sesame");
    let mut kevy = Spec::threads(1)
        .durable()
        .arg("--masterauth")
        .arg("sesame")
        .start();
    let listed =
        std::fs::read_to_string(format!("/proc/{}/cmdline", kevy.process().pid())).unwrap();
    assert!(listed.contains("--masterauth\0******\0"), "{listed:?}");
    let mut client = kevy.connect();
    for name in ["masterauth", "primaryauth"] {
        let shown = client.ask(&["CONFIG", "GET", name]).items()[1].text();
        assert_eq!(shown, "(redacted)");
        assert_eq!(client.ask(&["CONFIG", "SET", name, &shown]), Reply::ok());
    }
    run(&mut primary, "SET k v");
    run(
        &mut client,
        &format!("REPLICAOF 127.0.0.1 {}", redis.port()),
    );
    process::poll(|| (client.run("GET k") == Reply::bulk("v")).then_some(())).expect("it logs in");
}
