use std::io;

use super::*;

fn address(port: u16) -> Address {
    Address::new("h", port)
}

fn slots(ranges: &[(i64, i64, i64)]) -> Reply {
    let range = |&(first, last, port): &(i64, i64, i64)| {
        let node = Reply::Array(vec![Reply::Bulk("h".into()), Reply::Integer(port)]);
        Reply::Array(vec![Reply::Integer(first), Reply::Integer(last), node])
    };
    Reply::Array(ranges.iter().map(range).collect())
}

fn no_scopes() -> Reply {
    Reply::Error("ERR this server has no [cluster] scopes".into())
}

/// Returns a router in which port 1 owns the slots below 8192, and port 2 owns the rest.
fn router() -> Router {
    let mut router = Router::new(address(9), ClusterOptions::default());
    let reply = slots(&[(0, 8191, 1), (8192, 16383, 2)]);
    router.learn(reply, no_scopes(), &address(9)).unwrap();
    router
}

#[allow(clippy::unnecessary_wraps, reason = "it is an outcome of an attempt")]
fn error(text: &'static str) -> Result<Reply, Failure> {
    Ok(Reply::Error(text.into()))
}

fn cut(sent: bool) -> Result<Reply, Failure> {
    let error = KevyError::Io(io::ErrorKind::ConnectionReset.into());
    Err(Failure { error, sent })
}

/// `foo` is in slot 12182.
fn set() -> Call {
    Call::write("SET").key(b"foo").arg("v")
}

fn get() -> Call {
    Call::read("GET").key(b"foo")
}

#[test]
fn commands_go_to_the_owner_of_their_key() {
    let router = router();
    assert_eq!(router.begin_call(&set()).target(), &address(2));
    assert_eq!(router.begin_call(&Call::read("PING")).target(), &address(1));
    let elsewhere = Call::read("PING").routed_by(b"foo");
    assert_eq!(router.begin_call(&elsewhere).target(), &address(2));
}

#[test]
fn a_moved_redirect_updates_the_slot_owner_and_triggers_a_topology_refresh() {
    let mut router = router();
    let call = set();
    let mut in_flight = router.begin_call(&call);
    assert!(
        router
            .arrive(&mut in_flight, error("MOVED 12182 h:3"))
            .is_none()
    );
    assert_eq!(in_flight.target(), &address(3));
    assert!(in_flight.take_refresh() && !in_flight.take_refresh());
    assert_eq!(router.begin_call(&call).target(), &address(3));
    let end = router.arrive(&mut in_flight, Ok(Reply::OK));
    assert!(matches!(end, Some(Ok(Reply::Simple(_)))));
}

#[test]
fn an_ask_redirect_applies_to_one_request_only() {
    let mut router = router();
    let call = set();
    let mut in_flight = router.begin_call(&call);
    assert!(
        router
            .arrive(&mut in_flight, error("ASK 12182 h:3"))
            .is_none()
    );
    assert!(in_flight.is_asking() && !in_flight.take_refresh());
    assert_eq!(router.begin_call(&call).target(), &address(2));
    assert!(
        router
            .arrive(&mut in_flight, error("TRYAGAIN later"))
            .is_none()
    );
    assert!(!in_flight.is_asking());
}

#[test]
fn the_server_that_writes_a_key_prefix_is_cached_after_a_redirect() {
    let mut router = router();
    let key = b"app:billing:1";
    let call = Call::write("SET").key(key).arg("v");
    let mut in_flight = router.begin_call(&call);
    let outcome = error("MISDIRECTED writer is far:7");
    assert!(router.arrive(&mut in_flight, outcome).is_none());
    let far = Address::new("far", 7);
    assert_eq!(in_flight.target(), &far);
    let sister = Call::write("DEL").key(b"app:billing:2");
    assert_eq!(router.begin_call(&sister).target(), &far);
    assert!(router.knows(&far));
    // `far` belongs to another cluster, so its `MOVED` must not change this cluster's slot map.
    assert!(
        router
            .arrive(&mut in_flight, error("MOVED 12182 far:8"))
            .is_none()
    );
    assert_eq!(router.begin_call(&set()).target(), &address(2));
    // Reads of the prefix go to its writer too, but writes of other prefixes do not.
    let read = Call::read("GET").key(key);
    assert_eq!(router.begin_call(&read).target(), &far);
    let other = Call::write("SET").key(b"app:auth:1").arg("v");
    assert_ne!(router.begin_call(&other).target(), &far);
}

/// The client has cached `far:7` as the server for a key prefix. For each failure of that server, checks whether the cache entry is
/// dropped and whether the command is retried.
#[test]
fn an_unreachable_server_for_a_key_prefix_is_dropped_from_the_cache_and_looked_up_again() {
    let read = Call::read("GET").key(b"p:1");
    let write = Call::write("SET").key(b"p:1").arg("v");
    let silent = || {
        let error = KevyError::TimedOut;
        Err(Failure { error, sent: true })
    };
    let fenced = || error("NOREPLICAS primary lost quorum; writes fenced");
    for (call, outcome, forgotten, again) in [
        (&write, cut(false), true, true),
        (&write, fenced(), true, true),
        (&write, error("READONLY no"), true, true),
        (&write, silent(), true, false),
        // A node that has closed a connection may still be up.
        (&write, cut(true), false, false),
        (&read, cut(true), false, true),
    ] {
        let case = format!("{call:?} {outcome:?}");
        let mut router = router();
        let far = Address::new("far", 7);
        router.writers.remember(&write, &far);
        let mut in_flight = router.begin_call(call);
        let end = router.arrive(&mut in_flight, outcome);
        assert_eq!(end.is_none(), again, "{case}");
        assert_eq!(in_flight.take_refresh(), again, "{case}");
        assert_eq!(router.knows(&far), !forgotten, "{case}");
        if !again {
            assert_eq!(router.is_stale(), forgotten, "{case}");
        }
        // A topology refresh returns a `SCOPE LIST` that names the new writer.
        let scopes = [&b"p:"[..], b"owner=c state=elsewhere at=next:8 term=1"];
        let scopes = scopes.map(|word| Reply::Bulk(word.into()));
        let all = slots(&[(0, 16383, 1)]);
        router
            .learn(all, Reply::Array(scopes.into()), &address(1))
            .unwrap();
        assert!(!router.is_stale());
        router.reroute(&mut in_flight);
        let next = Address::new("next", 8);
        assert_eq!(in_flight.target() == &next, again, "{case}");
        assert_eq!(router.begin_call(call).target(), &next);
    }
    // `READONLY` from a slot owner without replicas is returned to the caller.
    let mut router = router();
    let mut in_flight = router.begin_call(&write);
    let end = router.arrive(&mut in_flight, error("READONLY no"));
    assert!(matches!(end, Some(Ok(Reply::Error(_)))));
}

/// A server replies `QUIESCED` while it pauses writes to keys that are migrating.
#[test]
fn a_quiesced_error_is_retried_after_a_pause_up_to_max_pauses_times() {
    let mut router = router();
    let call = set();
    let mut in_flight = router.begin_call(&call);
    for _ in 0..router.options.max_pauses {
        let outcome = error("QUIESCED migrating to h:3");
        assert!(router.arrive(&mut in_flight, outcome).is_none());
        let pause = in_flight.take_pause().unwrap();
        assert!(pause <= router.options.pause && pause >= router.options.pause / 2);
        assert_eq!(in_flight.target(), &address(2));
    }
    let end = router.arrive(&mut in_flight, error("QUIESCED migrating to h:3"));
    assert!(matches!(end, Some(Ok(Reply::Error(_)))));
}

#[test]
fn moved_is_followed_at_most_max_redirects_times() {
    let mut router = router();
    let call = set();
    let mut in_flight = router.begin_call(&call);
    for _ in 0..router.options.max_redirects {
        assert!(
            router
                .arrive(&mut in_flight, error("MOVED 12182 h:3"))
                .is_none()
        );
    }
    let end = router.arrive(&mut in_flight, error("MOVED 12182 h:3"));
    assert!(matches!(end, Some(Ok(Reply::Error(_)))));
}

#[test]
fn a_command_is_retried_only_if_that_cannot_apply_it_twice() {
    let mut router = router();
    let (set, get) = (set(), get());
    for (call, sent, again) in [
        (&set, true, false),
        (&set, false, true),
        (&get, true, true),
        (&get, false, true),
    ] {
        let mut in_flight = router.begin_call(call);
        let end = router.arrive(&mut in_flight, cut(sent));
        assert_eq!(end.is_none(), again, "{call:?} {sent}");
        assert_eq!(in_flight.take_pause().is_some(), again);
        assert_eq!(in_flight.take_refresh(), again);
    }
    let mut in_flight = router.begin_call(&get);
    let error = KevyError::TimedOut;
    let end = router.arrive(&mut in_flight, Err(Failure { error, sent: true }));
    assert!(matches!(end, Some(Err(KevyError::TimedOut))));
}

#[test]
fn a_ping_is_retried_on_each_node_in_turn_up_to_max_failures_times() {
    let mut router = router();
    let call = Call::read("PING");
    let mut in_flight = router.begin_call(&call);
    let mut targets = vec![in_flight.target().clone()];
    while router.arrive(&mut in_flight, cut(false)).is_none() {
        router.reroute(&mut in_flight);
        targets.push(in_flight.target().clone());
    }
    assert_eq!(targets.len(), 1 + router.options.max_failures as usize);
    assert!(targets.contains(&address(1)) && targets.contains(&address(2)));
}

#[test]
fn clusterdown_refreshes_the_topology() {
    let mut router = router();
    let call = set();
    let mut in_flight = router.begin_call(&call);
    let outcome = error("CLUSTERDOWN Hash slot not served");
    assert!(router.arrive(&mut in_flight, outcome).is_none());
    assert!(in_flight.take_pause().is_some() && in_flight.take_refresh());
    let reply = slots(&[(0, 16383, 5)]);
    router.learn(reply, no_scopes(), &address(9)).unwrap();
    router.reroute(&mut in_flight);
    assert_eq!(in_flight.target(), &address(5));
    assert_eq!(router.topology_sources(), [9, 1, 2, 5].map(address));
}

#[test]
fn a_pipeline_is_split_among_nodes_in_order() {
    let router = router();
    let keys: [&[u8]; 4] = [b"foo", b"bar", b"{foo}1", b"{bar}1"];
    let calls: Vec<_> = keys.iter().map(|key| Call::read("GET").key(key)).collect();
    let routed_calls: Vec<_> = calls.iter().map(|call| router.begin_call(call)).collect();
    let groups = by_target(&routed_calls);
    assert_eq!(groups, [(address(2), vec![0, 2]), (address(1), vec![1, 3])]);
}
