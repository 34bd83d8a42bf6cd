//! `DEBUG DIGEST` over any number of shards.

use super::*;

fn answers(shards: u16, seed: u64, requests: &[&str]) -> Vec<String> {
    let mut process = Process::new(shards, seed);
    let client = process.connect(0, 0, ConnectionKind::Main);
    let fill = "DEBUG POPULATE 300\r\nRPUSH list a b c\r\nSADD set a b c\r\nHSET hash a 1 b 2\r\nZADD zset 1 a 2 b\r\n\
                XADD stream 1-1 a b\r\nPEXPIREAT list 99999999999999";
    process.ask(client, fill);
    let replies = requests.iter().map(|request| process.ask(client, request));
    let replies = replies.collect();
    process.assert_nothing_is_left();
    replies
}

#[test]
fn digests_do_not_depend_on_the_number_of_shards() {
    const REQUESTS: &[&str] = &[
        "DEBUG DIGEST",
        "DEBUG DIGEST-VALUE list key:1 nothing stream key:2 zset set hash",
        "MULTI\r\nDEBUG DIGEST\r\nDEBUG DIGEST-VALUE hash list\r\nEXEC",
    ];
    let alone = answers(1, 1, REQUESTS);
    assert_eq!(alone[0].len(), 43);
    assert!(alone[1].starts_with("*8\r\n+"), "{}", alone[1]);
    for shards in 2..6 {
        assert_eq!(answers(shards, 2, REQUESTS), alone, "{shards} shards");
    }
    assert_ne!(
        answers(3, 1, &["SET more 1\r\nDEBUG DIGEST"])[0][5..],
        alone[0]
    );
}
