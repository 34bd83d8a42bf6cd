//! From a Redis under Sentinel into a group and back, while a client writes. `KEVY_MOVE_KEYS` says with how many keys.

use super::sentinel::Sentinel;
use super::*;
use kevy_tests::contents::fill;
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::SeqCst};

/// Makes keys of all types with the numbers from `ARGV[1]` to `ARGV[2]`.
const POPULATE: &str = "local has_field_deadlines = type(redis.pcall('HTTL', 'h', 'FIELDS', 1, 'f')[1]) == 'number'
for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do
  local key, kind = 'key:' .. i, i % 8
  if kind == 0 then redis.call('RPUSH', key, i, 'b', 'c')
  elseif kind == 1 then redis.call('SADD', key, i, 'member')
  elseif kind == 2 then redis.call('ZADD', key, i / 7, 'a', -i, 'b')
  elseif kind == 3 then
    redis.call('HSET', key, 'f', i, 'g', 'v')
    if has_field_deadlines and i % 5 == 0 then redis.call('HEXPIRE', key, 90000, 'FIELDS', 1, 'f') end
  elseif kind == 4 then
    redis.call('XADD', key, '*', 'f', i)
    redis.call('XGROUP', 'CREATE', key, 'g', 0)
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', key, '>')
  elseif kind == 5 and i % 100 == 5 then redis.call('PFADD', key, i)
  else redis.call('SET', key, 'value:' .. i) end
  if i % 3 == 0 then redis.call('EXPIRE', key, 90000) end
end";

/// Writes numbered keys to the port that it is told, until that is 0.
#[derive(Default)]
struct Audit {
    port: AtomicU16,
    acknowledged: AtomicU64,
}

impl Audit {
    fn write(&self) {
        while let port @ 1.. = self.port.load(SeqCst) {
            let mut client = connect(port);
            client.limit(Duration::from_millis(300));
            while self.port.load(SeqCst) == port {
                let key = format!("audit:{}", self.acknowledged.load(SeqCst));
                if client.try_ask(&["SET", &key, "1"]).ok() != Some(Reply::ok()) {
                    break;
                }
                self.acknowledged.fetch_add(1, SeqCst);
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    fn move_to(&self, port: u16) {
        let goal = self.acknowledged.load(SeqCst) + 100;
        self.port.store(port, SeqCst);
        kevy_tests::process::poll(|| (self.acknowledged.load(SeqCst) >= goal).then_some(()))
            .expect("writes go on");
    }
}

/// Ends the writer also when the test fails.
struct Ending<'a>(&'a Audit);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.port.store(0, SeqCst);
    }
}

#[test]
fn no_acknowledged_write_is_lost_on_the_way_in_or_back() {
    let ([first, second], members) = ([0, 1].map(|_| redis(&[])), Members::start(3, 2, ""));
    let (kevy, mut client) = (members.port(members.primary()), first.connect());
    for from in (0..setting("KEVY_MOVE_KEYS", 2000)).step_by(1000) {
        let reply = client.ask(&[
            "EVAL",
            POPULATE,
            "0",
            &from.to_string(),
            &(from + 999).to_string(),
        ]);
        assert_eq!(reply, Reply::Null);
    }
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    run(&mut client, "SELECT 7");
    fill(&mut client, "", 500);
    follow(second.port(), first.port());
    follow(kevy, first.port());
    // Sentinel leaves the former primary writable for a while, so the audit begins behind its failover.
    let sentinel = Sentinel::watch(first.port(), 2);
    assert_eq!(sentinel.fail_over(), second.port());
    await_field(kevy, "master_port", |port| {
        port == second.port().to_string()
    });
    await_field(kevy, "master_link_status", |status| status == "up");

    let audit = Audit::default();
    audit.port.store(second.port(), SeqCst);
    std::thread::scope(|scope| {
        let _ending = Ending(&audit);
        scope.spawn(|| audit.write());
        audit.move_to(second.port());
        assert_equal(second.port(), kevy);

        drop(sentinel);
        run_all(second.port(), "CLIENT PAUSE 600000 WRITE");
        await_offset(kevy, second.port());
        run_all(kevy, "REPLICAOF NO ONE");
        audit.move_to(kevy);

        follow(first.port(), kevy);
        audit.move_to(kevy);
        members
            .ports()
            .into_iter()
            .for_each(|member| assert_equal(member, first.port()));
        run_all(kevy, "CLIENT PAUSE 600000 WRITE");
        await_redis(kevy);
        run_all(first.port(), "REPLICAOF NO ONE");
        assert_equal(kevy, first.port());
        audit.move_to(first.port());
    });
    let mut client = first.connect();
    for number in 0..audit.acknowledged.load(SeqCst) {
        assert_eq!(
            client.run(&format!("EXISTS audit:{number}")),
            Reply::Integer(1),
            "{number}"
        );
    }
}
