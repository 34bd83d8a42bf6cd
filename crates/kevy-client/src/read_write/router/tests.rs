use super::*;

fn set() -> Call {
    Call::write("SET").key(b"k").arg("v")
}

fn address(host: &str) -> Address {
    Address::new(host, 1)
}

/// Retries a `SET` until the router gives a result, with `answer` as the outcome of every attempt. Also returns the retry delays.
fn travel(answer: impl Fn() -> Result<Reply, Failure>) -> (KevyResult<Reply>, Vec<Duration>) {
    let mut router = Router::new(("primary", 1), &[]);
    let call = set();
    let mut in_flight = router.begin_call(&call, Access::Write);
    let mut pauses = Vec::new();
    loop {
        assert_eq!(in_flight.target(), &address("primary"));
        if let Some(end) = router.arrive(&mut in_flight, answer()) {
            return (end, pauses);
        }
        pauses.extend(in_flight.take_pause());
    }
}

/// A server replies `QUIESCED` while it pauses writes to keys that are migrating.
#[test]
fn a_write_refused_with_quiesced_gets_seven_attempts_5_to_80_ms_apart() {
    let (end, pauses) = travel(|| Ok(Reply::Error("QUIESCED migrating to h:1".into())));
    assert!(matches!(end, Ok(Reply::Error(_))));
    let expected = [5, 10, 20, 40, 80, 80].map(Duration::from_millis);
    assert_eq!(pauses.len(), expected.len());
    for (pause, whole) in pauses.into_iter().zip(expected) {
        assert!(
            (whole / 2..=whole).contains(&pause),
            "{pause:?} of {whole:?}"
        );
    }
}

#[test]
fn invalid_input_fails_without_a_retry() {
    let refused = || Err(Failure::unsent(KevyError::InvalidInput("no".to_owned())));
    let (end, pauses) = travel(refused);
    assert!(matches!(end, Err(KevyError::InvalidInput(_))));
    assert_eq!(pauses, []);
}

#[test]
fn an_interrupted_read_is_retried_on_the_same_node() {
    let mut router = Router::new(("primary", 1), &[("replica", 1)]);
    let (set, get) = (set(), Call::read("GET").key(b"k"));
    let writer = address("writer");
    router.writers.remember(&set, &writer);
    let mut in_flight = router.begin_call(&get, Access::Read);
    assert_eq!(in_flight.target(), &writer, "a replica would not have it");
    let cut = Err(Failure::sent(KevyError::Closed));
    assert!(router.arrive(&mut in_flight, cut).is_none());
    assert_eq!(in_flight.target(), &writer);
    assert!(in_flight.take_pause().is_some() && router.knows(&writer));
    // The key's server refuses connections, so the client asks the primary for the current one with `SCOPE LIST`.
    let refused = Err(Failure::unsent(KevyError::Closed));
    assert!(router.arrive(&mut in_flight, refused).is_none());
    assert_eq!(in_flight.target(), &address("primary"));
    assert_eq!(in_flight.call().words().at(0), b"SCOPE");
    assert!(!router.knows(&writer));
}
