//! `SENTINEL` on the client port and on the Sentinel port.

use super::{bulks, connect, others, start};
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

fn address(port: u16) -> Reply {
    Reply::Array(bulks(&["127.0.0.1", &port.to_string()]))
}

fn await_master(members: &Members, index: usize, name: &str, primary: usize) {
    let line = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {name}");
    members.await_reply(index, &line, |reply| {
        *reply == address(members.port(primary))
    });
}

/// The port and the flags of each instance.
fn listed(reply: &Reply) -> Vec<(u16, String)> {
    let one = |of: &Reply| (of.at("port").text().parse().unwrap(), of.at("flags").text());
    reply.items().iter().map(one).collect()
}

#[test]
fn every_member_names_the_primary_and_the_others() {
    let (members, primary) = start("service_name = \"orders\"");
    let with =
        |indices: [usize; 2], flags: &str| indices.map(|at| (members.port(at), flags.to_owned()));
    for index in 0..3 {
        await_master(&members, index, "orders", primary);
        let mut client = members.connect(index);
        let master = client.run("SENTINEL MASTER orders");
        let fields = [
            "name",
            "flags",
            "num-slaves",
            "num-other-sentinels",
            "quorum",
        ];
        assert_eq!(
            fields.map(|name| master.at(name).text()),
            ["orders", "master", "2", "2", "2"]
        );
        assert_eq!(
            Some(master.at("config-epoch").text()),
            members.info(primary, "election_epoch")
        );
        assert_eq!(
            *master.at("runid"),
            members.connect(primary).run("SENTINEL MYID")
        );
        assert_eq!(client.run("SENTINEL MASTERS"), Reply::Array(vec![master]));
        for line in ["SENTINEL REPLICAS orders", "SENTINEL SLAVES orders"] {
            assert_eq!(listed(&client.run(line)), with(others(primary), "slave"));
        }
        assert_eq!(
            listed(&client.run("SENTINEL SENTINELS orders")),
            with(others(index), "sentinel")
        );
        assert!(
            client
                .run("SENTINEL CKQUORUM orders")
                .text()
                .starts_with("OK 3 usable Sentinels.")
        );
        assert_eq!(
            client.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"),
            Reply::Null
        );
        assert_eq!(
            client.run("SENTINEL MASTER mymaster").error(),
            "ERR No such master with that name"
        );
        let role = if index == primary {
            "master"
        } else {
            "replica"
        };
        assert_eq!(client.run("HELLO 3").at("role").text(), role);
        assert!(matches!(
            client.run("SENTINEL MASTER orders"),
            Reply::Map(_)
        ));
    }
    check_sentinel_port(&members, primary);
}

fn check_sentinel_port(members: &Members, primary: usize) {
    let mut sentinel = connect(members.sentinel_port(0));
    let role = vec![Reply::bulk("sentinel"), Reply::Array(bulks(&["orders"]))];
    assert_eq!(sentinel.run("ROLE"), Reply::Array(role));
    assert_eq!(sentinel.run("HELLO").at("mode").text(), "sentinel");
    let info = sentinel.run("INFO").text();
    let line = format!(
        "master0:name=orders,status=ok,address=127.0.0.1:{},slaves=2,sentinels=3",
        members.port(primary)
    );
    assert!(
        info.contains("redis_mode:sentinel") && info.contains(&line),
        "{info}"
    );
    let expected = [1, 2].map(|at| (members.sentinel_port(at), "sentinel".to_owned()));
    assert_eq!(listed(&sentinel.run("SENTINEL SENTINELS orders")), expected);
    assert!(
        sentinel
            .run("SET k v")
            .error()
            .starts_with("ERR unknown command 'SET'")
    );
}

#[test]
fn a_failover_is_published_and_the_old_primary_closes_its_connections() {
    let (mut members, old) = start("");
    let mut listeners = [
        members.sentinel_port(old),
        members.sentinel_port(others(old)[0]),
    ]
    .map(connect);
    for listener in &mut listeners {
        listener.run("SUBSCRIBE +switch-master");
    }
    let (mut idle, mut followers) = (
        members.connect(old),
        others(old).map(|at| members.connect(at)),
    );
    assert_eq!(followers[0].run("PING").text(), "PONG");
    assert_eq!(idle.run("GET first"), Reply::bulk("1"));
    assert_eq!(followers[1].run("SENTINEL FAILOVER mymaster"), Reply::ok());
    let new = members.primary_but(old);
    let switch = format!(
        "mymaster 127.0.0.1 {} 127.0.0.1 {}",
        members.port(old),
        members.port(new)
    );
    for listener in &mut listeners {
        assert_eq!(
            listener.read().unwrap().items(),
            bulks(&["message", "+switch-master", &switch])
        );
    }
    assert_eq!(idle.read_to_end().unwrap(), b"");
    assert_eq!(
        followers[0].try_ask(&["PING"]).is_err(),
        new == others(old)[0]
    );
    assert_eq!(followers[1].run("PING").text(), "PONG");
    (0..3).for_each(|index| await_master(&members, index, "mymaster", new));

    // A primary without a majority names nobody, so that clients ask the others.
    others(new)
        .into_iter()
        .for_each(|index| members.kill(index));
    members.await_reply(new, "SENTINEL CKQUORUM mymaster", |reply| {
        matches!(reply, Reply::Error(text) if text.starts_with("NOQUORUM 1 usable Sentinels."))
    });
    let mut client = members.connect(new);
    assert_eq!(
        client.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"),
        Reply::Null
    );
    let flags = client.run("SENTINEL MASTER mymaster").at("flags").text();
    assert_eq!(flags, "s_down,master");
    assert!(
        client
            .run("SENTINEL FAILOVER mymaster")
            .error()
            .starts_with("NOGOODSLAVE")
    );
}

#[test]
fn questions_for_the_primary_wait_for_the_end_of_a_hand_over() {
    let (members, old) = start("");
    let new = others(old)[0];
    // The hand-over cannot end while its target is stopped and lacks a write.
    members.signal(new, Signal::STOP);
    members.write(old, "SET second 1");
    let mut operator = members.connect(old);
    let failover = format!("FAILOVER TO 127.0.0.1 {}\r\n", members.port(new));
    operator.send(failover.as_bytes()).unwrap();
    members.await_reply(old, "INFO replication", |reply| {
        reply.text().contains("waiting-for-sync")
    });
    let questions = [
        "get-master-addr-by-name mymaster",
        "master mymaster",
        "masters",
    ];
    let mut askers = questions.map(|question| {
        let mut asker = members.connect(old);
        asker
            .send(format!("SENTINEL {question}\r\n").as_bytes())
            .unwrap();
        asker
    });
    members.await_reply(old, "CLIENT LIST", |reply| {
        reply.text().matches("cmd=sentinel|").count() == questions.len()
    });
    members.signal(new, Signal::CONT);
    let [named, master, masters] = askers.each_mut().map(|asker| asker.read().unwrap());
    assert_eq!(named, address(members.port(new)));
    for instances in [Reply::Array(vec![master]), masters] {
        assert_eq!(listed(&instances), [(members.port(new), "master".into())]);
    }
    assert_eq!(operator.read().unwrap(), Reply::ok());
}

#[test]
fn members_with_scopes_list_replicas_and_pass_a_failover_on() {
    let members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), "");
    let primary = members.writer_of("unscoped");
    let replicas = others(primary).map(|at| (members.port(at), "slave".to_owned()));
    for index in 0..3 {
        await_master(&members, index, "mymaster", primary);
        members.await_reply(index, "SENTINEL REPLICAS mymaster", |reply| {
            listed(reply) == replicas
        });
    }
    let mut client = members.connect(primary);
    client.run("PING");
    members.await_reply(primary, "INFO replication", |reply| {
        others(primary).iter().all(|at| {
            reply
                .text()
                .contains(&format!("*={}@standby", Members::name(*at)))
        })
    });
    members.write(others(primary)[1], "SENTINEL FAILOVER mymaster");
    await_master(&members, primary, "mymaster", others(primary)[0]);
    assert!(kevy_tests::process::poll(|| client.try_ask_bytes(&["PING"]).err()).is_some());
}

#[test]
fn members_with_scopes_name_the_primary_of_the_keys_under_no_scope() {
    let members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), "");
    let primary = members.writer_of("unscoped");
    for index in 0..3 {
        await_master(&members, index, "mymaster", primary);
    }
    members.write(primary, "SENTINEL FAILOVER mymaster");
    let next = members.writer_of("unscoped");
    assert_ne!(next, primary);
    await_master(&members, primary, "mymaster", next);
}

#[test]
fn a_server_without_peers_says_what_is_missing() {
    let server = Spec::threads(1).start();
    let reply = server.connect().run("SENTINEL MASTERS");
    assert!(
        reply
            .error()
            .starts_with("ERR SENTINEL needs [cluster] peers")
    );
}

#[test]
fn a_killed_primary_is_flagged_as_disconnected_before_it_counts_as_down() {
    let (mut members, old) = start("");
    let follower = others(old)[0];
    let flags = |members: &Members| {
        members
            .connect(follower)
            .run("SENTINEL MASTER mymaster")
            .at("flags")
            .text()
    };
    members.await_reply(follower, "SENTINEL MASTER mymaster", |reply| {
        reply.at("flags").text() == "master"
    });
    let mut listener = connect(members.sentinel_port(follower));
    listener.run("PSUBSCRIBE *");
    // Without a second follower there is no election, so the flags stay until the primary counts as down.
    members.signal(others(old)[1], Signal::STOP);
    members.kill(old);
    let changed =
        kevy_tests::process::poll(|| Some(flags(&members)).filter(|flags| flags != "master"));
    assert!(changed.unwrap().contains("master,disconnected"));

    members.signal(others(old)[1], Signal::CONT);
    let channels = std::iter::repeat_with(|| listener.read().unwrap().items()[2].text());
    let before_switch: Vec<_> = channels
        .take_while(|channel| channel != "+switch-master")
        .collect();
    let last = ["+new-epoch", "+promoted-slave", "+failover-end"].map(String::from);
    assert!(before_switch.ends_with(&last), "{before_switch:?}");
}
