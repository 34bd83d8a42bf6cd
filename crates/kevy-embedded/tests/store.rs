//! Tests of an in-memory store: data types, multi-key commands, transactions, expiry, memory limits, pub/sub and threads.

use kevy_embedded::{Config, EvictionPolicy, KevyError, KevyResult, Reply, Store};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

fn store() -> Store {
    Store::open(Config::default().with_shards(8)).expect("a store in memory opens")
}

fn text(bytes: &str) -> Vec<u8> {
    bytes.as_bytes().to_vec()
}

#[test]
fn typed_methods_work_for_every_data_type() {
    let s = store();
    s.set(b"s", b"Hello").unwrap();
    assert_eq!(s.append(b"s", b"!").unwrap(), 6);
    assert_eq!(s.getrange(b"s", 1, -2).unwrap(), b"ello");
    assert_eq!(s.incr_by_float(b"f", 1.5).unwrap().to_string(), "1.5");
    assert_eq!(s.hset(b"h", &[(b"a", b"1"), (b"b", b"2")]).unwrap(), 2);
    let mut pairs = s.hgetall(b"h").unwrap();
    pairs.sort();
    assert_eq!(pairs, [(text("a"), text("1")), (text("b"), text("2"))]);
    assert_eq!(s.rpush(b"l", &[b"a", b"b", b"c"]).unwrap(), 3);
    assert_eq!(s.lrange(b"l", 0, -1).unwrap().len(), 3);
    assert_eq!(s.lindex(b"l", -1).unwrap(), Some(text("c")));
    assert_eq!(s.sadd(b"set", &[b"x", b"y", b"x"]).unwrap(), 2);
    assert!(s.sismember(b"set", b"x").unwrap());
    s.zadd(b"z", &[(2.0, b"b"), (1.0, b"a")]).unwrap();
    let ranked = s.zrange_with_scores(b"z", 0, -1).unwrap();
    assert_eq!(ranked, [(text("a"), 1.0), (text("b"), 2.0)]);
    assert!(s.setbit(b"bits", 7, true).is_ok_and(|was| !was));
    assert_eq!(s.bitcount(b"bits").unwrap(), 1);
    assert!(s.pfadd(b"hll", &[b"a", b"b"]).unwrap());
    assert_eq!(s.pfcount(&[b"hll"]).unwrap(), 2);
    assert_eq!(s.type_of(b"z").unwrap(), "zset");
    assert_eq!(s.dbsize().unwrap(), 8);
    let mut keys = s.keys(b"*").unwrap();
    keys.sort();
    assert_eq!(keys.len(), 8);
    s.flushall().unwrap();
    assert_eq!(s.dbsize().unwrap(), 0);
    assert_eq!(s.randomkey().unwrap(), None);
}

#[test]
fn stream_and_consumer_group_methods_work() {
    let s = store();
    assert_eq!(
        s.xadd_with_id(b"st", "1-1", &[(b"k", b"v")]).unwrap(),
        "1-1"
    );
    let id = s.xadd(b"st", &[(b"k", b"w")]).unwrap();
    let all = s.xrange(b"st", "-", "+", None).unwrap();
    assert_eq!(all.len(), 2);
    assert_eq!(all[0].fields, [(text("k"), text("v"))]);
    assert_eq!(s.xrevrange(b"st", "+", "-", Some(1)).unwrap()[0].id, id);
    let after = s.xread(&[(b"st", "1-1")], None).unwrap().unwrap();
    assert_eq!((after[0].0.clone(), after[0].1.len()), (text("st"), 1));
    assert_eq!(s.xread(&[(b"st", &id)], None).unwrap(), None);
    s.xgroup_create(b"st", "g", "0").unwrap();
    let given = s
        .xreadgroup("g", "one", &[(b"st", ">")], Some(1))
        .unwrap()
        .unwrap();
    assert_eq!(given[0].1[0].id, "1-1");
    let claimed = s
        .xclaim(b"st", "g", "two", Duration::ZERO, &["1-1"])
        .unwrap();
    assert_eq!(claimed.len(), 1);
    assert_eq!(s.xdel(b"st", &["1-1"]).unwrap(), 1);
    let gone = s
        .xreadgroup("g", "two", &[(b"st", "0")], None)
        .unwrap()
        .unwrap();
    assert_eq!(gone[0].1[0].fields, []);
    assert_eq!(s.xack(b"st", "g", &["1-1"]).unwrap(), 1);
    assert_eq!(s.xtrim(b"st", 0).unwrap(), 1);
    assert!(s.xgroup_destroy(b"st", "g").unwrap());
}

#[test]
fn multi_key_commands_work_across_shards() {
    let s = store();
    let keys: Vec<Vec<u8>> = (0..50).map(|n| format!("k{n}").into_bytes()).collect();
    let pairs: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &key[..])).collect();
    s.mset(&pairs).unwrap();
    let names: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    let values = s.mget(&names).unwrap();
    assert!(
        values
            .iter()
            .zip(&keys)
            .all(|(value, key)| value.as_ref() == Some(key))
    );
    assert_eq!(s.del(&names[..10]).unwrap(), 10);
    assert_eq!(s.exists(&names).unwrap(), 40);
    assert_eq!(s.dbsize().unwrap(), 40);
    for key in &keys[10..49] {
        s.rename(key, b"target").unwrap();
    }
    assert_eq!(s.get(b"target").unwrap(), Some(text("k48")));
    assert_eq!(s.dbsize().unwrap(), 2);
    s.sadd(b"a", &[b"1", b"2"]).unwrap();
    s.sadd(b"b", &[b"2", b"3"]).unwrap();
    assert_eq!(s.sinterstore(b"c", &[b"a", b"b"]).unwrap(), 1);
    assert_eq!(s.smembers(b"c").unwrap(), [text("2")]);
    for (member, weight) in [("1", "30"), ("2", "20")] {
        s.set(format!("w_{member}").as_bytes(), weight.as_bytes())
            .unwrap();
    }
    let sorted = s
        .command(&["SORT", "a", "BY", "w_*", "GET", "w_*"])
        .unwrap();
    let expected = ["20", "30"].map(|word| Reply::Bulk(word.into()));
    assert_eq!(sorted, Reply::Array(expected.to_vec()));
    let odd = s.command(&["MSET", "a", "1", "b"]);
    assert!(matches!(odd, Err(KevyError::Command(text)) if text.starts_with("ERR wrong number")));
}

#[test]
fn scan_returns_every_key_of_all_shards_with_one_cursor() {
    let s = store();
    for n in 0..500 {
        s.set(format!("key{n}").as_bytes(), b"").unwrap();
    }
    let (mut cursor, mut met) = (0, Vec::new());
    loop {
        let page = s.scan(cursor, None, Some(20)).unwrap();
        met.extend(page.items);
        cursor = page.cursor;
        if cursor == 0 {
            break;
        }
    }
    met.sort();
    met.dedup();
    assert_eq!(met.len(), 500);
}

#[test]
fn failed_commands_return_typed_errors_and_change_nothing() {
    let s = store();
    s.set(b"s", b"text").unwrap();
    assert!(matches!(s.lpush(b"s", &[b"x"]), Err(KevyError::WrongType)));
    assert!(matches!(s.incr(b"s"), Err(KevyError::NotInteger)));
    assert!(matches!(s.rename(b"none", b"x"), Err(KevyError::NoSuchKey)));
    assert!(matches!(
        s.command::<&str>(&[]),
        Err(KevyError::InvalidInput(_))
    ));
    assert!(matches!(
        s.command(&["EVAL", "return 1", "0"]),
        Err(KevyError::Command(_))
    ));
    assert!(matches!(
        s.blpop(&[b"l"], Some(Duration::ZERO)),
        Err(KevyError::InvalidInput(_))
    ));
    assert!(Store::open(Config::default().with_shards(0)).is_err());
    assert_eq!(s.get(b"s").unwrap(), Some(text("text")));
    s.shutdown().unwrap();
    assert!(matches!(s.get(b"s"), Err(KevyError::Closed)));
}

#[test]
fn a_transaction_is_atomic() {
    let s = store();
    s.rpush(b"list", &[b"a"]).unwrap();
    s.set(b"n", b"1").unwrap();
    let before = s.command(&["DEBUG", "DIGEST"]).unwrap();
    let given_up: KevyResult<()> = s.atomic(|tx| {
        tx.rpush(b"list", &[b"b"])?;
        tx.incr(b"n")?;
        tx.set(b"new", b"x")?;
        tx.rename(b"n", b"m")?;
        tx.del(&[b"list"])?;
        assert_eq!(tx.get(b"m")?, Some(text("2")));
        assert_eq!(tx.dbsize()?, 2);
        Err(KevyError::Aborted("on purpose".to_owned()))
    });
    assert!(matches!(given_up, Err(KevyError::Aborted(_))));
    assert_eq!(s.command(&["DEBUG", "DIGEST"]).unwrap(), before);
    let flushed = s.atomic(|tx| tx.command(&["FLUSHALL"]));
    assert!(matches!(flushed, Err(KevyError::Unsupported(_))));
    s.atomic(|tx| {
        // A command that fails changes nothing, and the caller may go on.
        assert!(tx.lpush(b"n", &[b"x"]).is_err());
        tx.incr(b"n")
    })
    .unwrap();
    assert_eq!(s.get(b"n").unwrap(), Some(text("2")));
}

#[test]
fn a_panic_rolls_a_transaction_back_and_the_store_stays_usable() {
    let s = store();
    s.set(b"n", b"1").unwrap();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        s.atomic::<()>(|tx| {
            tx.incr(b"n")?;
            panic!("user code");
        })
    }));
    assert!(panicked.is_err());
    assert_eq!(s.get(b"n").unwrap(), Some(text("1")));
    assert_eq!(s.incr(b"n").unwrap(), 2);
}

#[test]
fn using_a_store_within_its_own_transaction_is_refused() {
    let s = store();
    s.atomic(|_| {
        assert!(matches!(s.get(b"k"), Err(KevyError::InvalidInput(_))));
        assert!(matches!(
            s.atomic(|_| Ok(())),
            Err(KevyError::InvalidInput(_))
        ));
        // Another store may be used within the transaction.
        store().set(b"k", b"v")
    })
    .unwrap();
    assert_eq!(s.get(b"k").unwrap(), None);
    let beside = s.atomic_keys(&[b"a"], |tx| {
        tx.set(b"a", b"1")?;
        (0..20).try_for_each(|n| tx.set(format!("other{n}").as_bytes(), b""))
    });
    assert!(matches!(beside, Err(KevyError::InvalidInput(_))));
    assert_eq!(s.dbsize().unwrap(), 0);
}

#[test]
fn concurrent_transfers_preserve_the_total_balance() {
    let s = store();
    let name = |n: usize| format!("account{n}").into_bytes();
    for n in 0..10 {
        s.set(&name(n), b"100").unwrap();
    }
    let sum = |s: &Store| {
        s.atomic(|tx| {
            (0..10)
                .map(|n| tx.incr_by(&name(n), 0))
                .sum::<KevyResult<i64>>()
        })
    };
    let movers: Vec<_> = (0..4)
        .map(|seed| {
            let s = s.clone();
            thread::spawn(move || {
                let mut rng = fastrand::Rng::with_seed(seed);
                for _ in 0..500 {
                    let (from, to) = (name(rng.usize(..10)), name(rng.usize(..10)));
                    let moved = s.atomic_keys(&[&from, &to], |tx| {
                        tx.incr_by(&to, 7)?;
                        if tx.incr_by(&from, -7)? < 0 {
                            return Err(KevyError::Aborted("poor".to_owned()));
                        }
                        Ok(())
                    });
                    assert!(matches!(moved, Ok(()) | Err(KevyError::Aborted(_))));
                }
            })
        })
        .collect();
    for _ in 0..50 {
        assert_eq!(sum(&s).unwrap(), 1000);
    }
    movers.into_iter().for_each(|mover| mover.join().unwrap());
    assert_eq!(sum(&s).unwrap(), 1000);
}

#[test]
fn keys_expire_at_their_deadline() {
    let s = Store::open(Config::default().with_ttl_reaper_manual()).unwrap();
    s.set_with_ttl(b"k", b"v", Duration::from_secs(100))
        .unwrap();
    assert!((99_000..=100_000).contains(&s.ttl_ms(b"k").unwrap()));
    assert_eq!(s.info().expiring_keys, 1);
    // An expired key is invisible, but is removed only when it is accessed.
    s.set_with_ttl(b"short", b"v", Duration::from_millis(1))
        .unwrap();
    while s.exists(&[b"short"]).unwrap() > 0 {
        thread::yield_now();
    }
    assert!(s.pexpireat(b"k", 1).unwrap());
    assert_eq!(s.get(b"k").unwrap(), None);
    s.set_with_ttl(b"unseen", b"v", Duration::from_millis(1))
        .unwrap();
    while s.info().keys > 0 {
        s.tick();
    }
    assert_eq!(s.info().expired_keys, 2);
}

#[test]
fn the_reaper_removes_expired_keys_that_are_never_read() {
    let config = Config::default().with_reaper_interval(Duration::from_millis(1));
    let s = Store::open(config).unwrap();
    for n in 0..100 {
        let key = format!("k{n}");
        s.set_with_ttl(key.as_bytes(), b"v", Duration::from_millis(2))
            .unwrap();
    }
    while s.info().keys > 0 {
        thread::yield_now();
    }
    assert_eq!(s.info().expired_keys, 100);
}

#[test]
fn memory_use_stays_within_maxmemory() {
    let limit = 1 << 20;
    let config = Config::default().with_max_memory(limit).with_shards(4);
    let value = vec![b'x'; 1000];
    let cache = Store::open(config.clone().with_eviction(EvictionPolicy::AllKeysLru)).unwrap();
    for n in 0..5000 {
        cache.set(format!("k{n}").as_bytes(), &value).unwrap();
    }
    let info = cache.info();
    assert!(
        info.used_memory_bytes < limit as usize + 4 * 2000,
        "{info:?}"
    );
    assert!(info.evicted_keys > 3000, "{info:?}");
    let strict = Store::open(config).unwrap();
    let refused = (0..5000).find_map(|n| strict.set(format!("k{n}").as_bytes(), &value).err());
    assert!(matches!(refused, Some(KevyError::OutOfMemory)));
    assert_eq!(strict.del(&[b"k0"]).unwrap(), 1);
    let refused =
        strict.atomic(|tx| (0..5000).try_for_each(|n| tx.set(format!("t{n}").as_bytes(), &value)));
    assert!(matches!(refused, Err(KevyError::OutOfMemory)));
    assert_eq!(strict.exists(&[b"t0"]).unwrap(), 0);
}

#[test]
fn a_blocking_call_returns_data_that_is_written_later() {
    let s = store();
    let other = s.clone();
    let waiting = thread::spawn(move || other.blpop(&[b"a", b"b"], None));
    while !waiting.is_finished() {
        s.rpush(b"b", &[b"x"]).unwrap();
        thread::yield_now();
    }
    let popped = waiting.join().unwrap().unwrap();
    assert_eq!(popped, Some((text("b"), text("x"))));
    let nothing = s.brpop(&[b"none"], Some(Duration::from_millis(1))).unwrap();
    assert_eq!(nothing, None);
    let other = s.clone();
    let reading = thread::spawn(move || other.xread_blocking(&[(b"st", "$")], None, None));
    while !reading.is_finished() {
        s.xadd(b"st", &[(b"k", b"v")]).unwrap();
        thread::yield_now();
    }
    assert!(reading.join().unwrap().unwrap().is_some());
    let other = s.clone();
    let waiting = thread::spawn(move || other.blpop(&[b"never"], None));
    s.shutdown().unwrap();
    assert!(matches!(waiting.join().unwrap(), Err(KevyError::Closed)));
}

#[test]
fn published_messages_reach_channel_and_pattern_subscribers() {
    let s = store();
    let news = s.subscribe(&[b"news"]);
    let all = s.psubscribe(&[b"n*", b"*s"]);
    assert_eq!(s.publish(b"news", b"hi"), 3);
    assert_eq!(news.recv().unwrap().payload, b"hi");
    assert_eq!(all.recv().unwrap().pattern, Some(text("n*")));
    assert_eq!(all.try_recv().unwrap().pattern, Some(text("*s")));
    assert_eq!(all.try_recv(), None);
    drop(all);
    assert_eq!(s.publish(b"news", b"ho"), 1);
    assert_eq!(
        news.recv_timeout(Duration::from_secs(9)).unwrap().payload,
        b"ho"
    );
    assert_eq!(
        (news.recv_timeout(Duration::ZERO), news.missed()),
        (None, 0)
    );
    drop(s);
    assert_eq!(news.recv(), None);
}

#[test]
fn a_store_is_shared_by_threads_and_ends_with_its_last_handle() {
    fn is_shared<T: Clone + Send + Sync>(_: &T) {}
    let s = store();
    is_shared(&s);
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let s = s.clone();
            thread::spawn(move || (0..1000).try_for_each(|_| s.incr(b"n").map(drop)))
        })
        .collect();
    threads.into_iter().for_each(|t| t.join().unwrap().unwrap());
    assert_eq!(s.get(b"n").unwrap(), Some(text("4000")));
    let news = s.subscribe(&[b"x"]);
    drop(s);
    assert_eq!(news.recv(), None);
}

/// A thread-local value that is dropped late in the thread's exit, after most others.
struct Kept(RefCell<Option<Store>>);

impl Drop for Kept {
    fn drop(&mut self) {
        if let Some(store) = self.0.take() {
            store.incr(b"ended").expect("it is open");
            let done = store.atomic(|tx| tx.incr(b"ended"));
            done.expect("it is open");
        }
    }
}

thread_local! {
    static KEPT: Kept = const { Kept(RefCell::new(None)) };
}

#[test]
fn a_store_can_be_used_in_a_thread_local_destructor() {
    let s = store();
    let other = s.clone();
    let thread = thread::spawn(move || {
        KEPT.with(|kept| kept.0.replace(Some(other.clone())));
        other.atomic(|tx| tx.incr(b"ended")).unwrap();
    });
    thread.join().unwrap();
    assert_eq!(s.get(b"ended").unwrap(), Some(text("3")));
}

#[test]
fn reading_an_undeclared_key_fails_a_transaction_and_leaves_the_value_of_the_declared_key_intact() {
    let s = store();
    s.sadd(b"a", &[b"1"]).unwrap();
    for words in [
        &["SUNION", "a", "b"][..],
        &["EXISTS", "a", "b"],
        &["SORT_RO", "a", "GET", "{b}*"],
    ] {
        let refused = s.atomic_keys(&[b"a"], |tx| tx.command(words));
        assert!(
            matches!(refused, Err(KevyError::InvalidInput(_))),
            "{words:?}"
        );
        assert_eq!(s.scard(b"a").unwrap(), 1, "{words:?}");
    }
}

#[test]
fn eviction_works_when_all_writes_are_transactions() {
    let config = Config::default().with_max_memory(1 << 20).with_shards(4);
    let cache = Store::open(config.with_eviction(EvictionPolicy::AllKeysLru)).unwrap();
    for n in 0..1000 {
        let mut keys = (0..5).map(|part| format!("{n}:{part}"));
        cache
            .atomic(|tx| keys.try_for_each(|key| tx.set(key.as_bytes(), &[0; 1000])))
            .unwrap();
    }
    assert!(cache.info().used_memory_bytes < (1 << 20) + 10_000);
}

#[test]
fn info_in_a_transaction_and_a_subscription_after_shutdown_do_not_block() {
    let store = store();
    assert_eq!(store.atomic(|_| Ok(store.info().shards)).unwrap(), 8);
    store.shutdown().unwrap();
    assert_eq!(store.subscribe(&[b"news"]).recv(), None);
}
