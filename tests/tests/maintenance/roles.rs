//! Who may become the primary of a group without scopes.

use super::{await_status, await_value, stop};
use kevy_tests::members::Members;
use kevy_tests::proxy::Proxy;
use kevy_tests::reply::Reply;
use std::net::Ipv4Addr;

const REPLICATED: &str = "min_replicas_to_write = 1";
const BEHIND_FIREWALL: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[test]
fn a_member_with_priority_zero_gives_its_writes_to_the_winner_instead_of_leading() {
    let mut members = Members::start(3, 1, REPLICATED);
    members.write_everywhere("SET k old");
    let primary = members.primary();
    let (distant, behind) = ((primary + 1) % 3, (primary + 2) % 3);
    members.write(distant, "CONFIG SET replica-priority 0");
    members.kill(behind);
    members.write(primary, "SET k new");
    members.kill(primary);
    members.start_again(behind);
    assert_eq!(members.primary(), behind);
    await_value(&members, behind, "k", "new");
}

#[test]
fn an_operator_promotes_the_last_intact_member() {
    let mut members = Members::start(3, 1, REPLICATED);
    members.write_everywhere("SET k v");
    let survivor = (members.primary() + 1) % 3;
    let mut client = members.connect(survivor);
    assert!(
        client
            .run("SCOPE TAKEOVER *")
            .error()
            .ends_with("is the primary; use FAILOVER there")
    );
    let lost = [1, 2].map(|step| (survivor + step) % 3);
    lost.iter().for_each(|index| members.kill(*index));
    for index in lost {
        members.wipe(index);
        members.start_again(index);
    }
    let refusal = members.connect(lost[0]).run("SCOPE TAKEOVER *");
    assert!(refusal.error().starts_with("ERR"), "{refusal:?}");
    members.await_reply(survivor, "SCOPE TAKEOVER *", |reply| {
        matches!(reply, Reply::Simple(_)) && reply.text().ends_with("even acknowledged ones")
    });
    assert_eq!(members.primary(), survivor);
    members.write(survivor, "SET after v");
    lost.iter()
        .for_each(|index| await_value(&members, *index, "k", "v"));
}

#[test]
fn a_primary_whose_replication_port_is_closed_resigns_and_status_names_the_port() {
    let mut members = Members::new(3, 1, REPLICATED);
    members.set_hosts(|_, _| BEHIND_FIREWALL);
    let open = |port| Proxy::at(BEHIND_FIREWALL, port);
    let _others: Vec<_> = (0..3)
        .flat_map(|index| [members.port(index), members.inner_ports(index).0].map(open))
        .collect();
    let mut streams: Vec<_> = (0..3)
        .map(|index| open(members.inner_ports(index).1[0]))
        .collect();
    let mut members = members.start_all();
    members.write_everywhere("SET k v");
    let walled = members.primary();
    drop(streams.remove(walled));
    let next = members.primary_but(walled);
    members.write(next, "SET k after");
    let problem = format!(
        "cannot reach the replication port of {}",
        Members::name(walled)
    );
    await_status(members.port(next), &[], 1, &[&problem]);
    let line = format!("FAILOVER TO {BEHIND_FIREWALL} {}", members.port(walled));
    assert!(
        members
            .connect(next)
            .run(&line)
            .error()
            .ends_with("Check its firewall")
    );
    stop(&mut members, next);
    assert_ne!(members.primary(), walled);
}
