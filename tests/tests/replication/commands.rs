//! Every effect of every command is on the replica: after each of the engine's scripts both hold the same.

use kevy_tests::connection::{Args, Connection};
use kevy_tests::contents::run;
use kevy_tests::replicas::{Node, await_same_size};
use kevy_tests::script;

/// What would wait for other clients does not wait in a transaction.
fn may_block(request: &Args) -> bool {
    let name = request[0].to_ascii_uppercase();
    let blocks = |arg: &Vec<u8>| arg.eq_ignore_ascii_case(b"BLOCK");
    let names: [&[u8]; 8] = [
        b"BLPOP",
        b"BRPOP",
        b"BLMOVE",
        b"BRPOPLPUSH",
        b"BLMPOP",
        b"BZPOPMIN",
        b"BZPOPMAX",
        b"BZMPOP",
    ];
    names.contains(&name.as_slice()) || request.iter().any(blocks)
}

pub(crate) fn send(client: &mut Connection, request: &Args) {
    if may_block(request) {
        run(client, "MULTI");
        client.ask(request);
        client.run("EXEC");
    } else {
        client.ask(request);
    }
}

fn every_script_at(shards: u16) {
    let primary = Node::primary(shards, "");
    let replica = Node::replica_of(&primary, "");
    let mut client = primary.connect();
    let scripts = script::all();
    assert!(scripts.len() > 150, "{} scripts", scripts.len());
    for script in scripts {
        eprintln!("{}", script.name);
        for request in &script.requests {
            send(&mut client, request);
        }
        await_same_size(&primary, &replica);
        run(&mut client, "FLUSHALL");
    }
    assert_eq!(
        primary.count("sync_full"),
        0,
        "the replica began with the first entry"
    );
    assert_eq!(
        primary.count("sync_partial_ok"),
        1,
        "and never lost its place"
    );
}

#[test]
fn the_replica_has_every_effect_of_every_script_on_one_shard() {
    every_script_at(1);
}

#[test]
fn the_replica_has_every_effect_of_every_script_on_four_shards() {
    every_script_at(4);
}
