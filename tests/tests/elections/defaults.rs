//! Without any setting, a group keeps what it has acknowledged, and says so.

use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;

fn setting(members: &Members, index: usize, name: &str) -> String {
    members.connect(index).ask(&["CONFIG", "GET", name]).items()[1].text()
}

#[test]
fn a_killed_primary_loses_no_acknowledged_write() {
    let mut members = Members::start(3, 2, "");
    let old = members.primary();
    let writers = Writers::start(&members, 4);
    writers.await_more(500);
    members.kill(old);
    let new = members.primary_but(old);
    writers.await_more(50);
    assert_kept(&mut members.connect(new), &writers.end());
}

#[test]
fn a_reply_means_that_a_follower_has_synced_the_write_whatever_its_policy() {
    let members = Members::start(3, 1, "");
    let primary = members.primary();
    for follower in (0..3).filter(|index| *index != primary) {
        members.write(follower, "CONFIG SET appendfsync no");
    }
    members.write(primary, "SET first 1");
    let mut client = members.connect(primary);
    for number in 0..20 {
        assert_eq!(client.run(&format!("SET key {number}")), Reply::ok());
        // Under `no`, a follower would never sync these few bytes by itself.
        let counts = client.run("WAITAOF 1 1 1");
        assert!(
            matches!(counts.items(), [Reply::Integer(1), Reply::Integer(1..)]),
            "{counts:?}"
        );
    }
}

#[test]
fn the_log_the_settings_and_the_status_name_the_guarantee() {
    let members = Members::start(3, 1, "");
    let primary = members.primary();
    members.write_everywhere("SET key 1");
    let whole = "Acknowledged writes survive a kill, a power loss and a failover";
    assert!(members.words(primary).contains(whole));
    assert_eq!(setting(&members, primary, "appendfsync"), "always");
    assert_eq!(setting(&members, primary, "min-replicas-to-write"), "1");
    let status = || {
        run_kevy(
            &["status", &format!("127.0.0.1:{}", members.port(primary))],
            &[],
        )
        .stdout
    };
    assert!(status().contains(&format!("\n{whole}.\n")));
    members.await_reply(primary, "INFO persistence", |info| {
        !info.text().contains("aof_fsync_recent_usec:0\r")
    });
    assert!(status().contains("A sync of the log takes"));

    members.write(primary, "CONFIG SET min-replicas-to-write 0");
    let info = members.connect(primary).run("INFO persistence").text();
    let fields = "durability_full:0\r\ndurability_survives:kill,power-loss\r\ndurability_weakened_by:min-replicas-to-write\r\n";
    assert!(info.contains(fields), "{info}");
    let name = Members::name(primary);
    let weakened = format!(
        "{name}: Acknowledged writes survive a kill and a power loss. Because of the setting min-replicas-to-write"
    );
    assert!(status().contains(&weakened));
    let is_logged = || {
        members
            .words(primary)
            .contains("Because of the setting")
            .then_some(())
    };
    poll(is_logged).expect("the log names the new guarantee");
    members.write(primary, "CONFIG SET min-replicas-to-write auto");
    assert_eq!(setting(&members, primary, "min-replicas-to-write"), "1");
    let info = members.connect(primary).run("INFO persistence").text();
    assert!(info.contains("durability_full:1\r"), "{info}");
}

#[test]
fn writing_back_the_reported_minimum_keeps_the_guarantee_of_scopes() {
    let members =
        Members::start_with_scopes(3, 1, ("p:=a|b", ""), "min_replicas_to_write = \"auto\"\n");
    let reported = setting(&members, 0, "min-replicas-to-write");
    assert_eq!(reported, "auto");
    members.write(0, &format!("CONFIG SET min-replicas-to-write {reported}"));
    let info = members.connect(0).run("INFO persistence").text();
    assert!(info.contains("durability_full:1\r"), "{info}");
}
