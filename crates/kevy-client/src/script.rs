//! Distinguishes the server's refusal to run a script from an error that the script raised itself. No I/O.
//!
//! A script can write and then fail with any error text, even `MOVED` or `LOADING`. Its error therefore counts as a refusal only
//! if the server gives the same error to a probe: a script with the same keys, whose only write is invalid.

use kevy_proto::resp::Reply;

use crate::cluster::redirect::{is_redirect, lacks_replicas, refusal};
use crate::{Access, Call};

/// A script that tests whether the server accepts writes to a key. The server checks that first, and then
/// rejects the invalid `PEXPIRE` time, so nothing is ever written.
const PROBE: &str = "return redis.pcall('PEXPIRE', KEYS[1] or '', 'probe')";

/// Whether `call` runs a script that may write. `EVAL_RO`, `EVALSHA_RO` and `FCALL_RO` cannot.
pub(crate) fn may_write(call: &Call) -> bool {
    let is_script = ["EVAL", "EVALSHA", "FCALL"]
        .iter()
        .any(|name| call.is(name));
    is_script && call.access() == Access::Write
}

/// Builds the probe that checks whether `reply` came from the server or from the script in `call`. Returns
/// `None` unless `reply` is a retryable error and `call` is a script that may write.
pub(crate) fn probe(call: &Call, reply: &Reply) -> Option<Call> {
    if !(is_redirect(reply) || lacks_replicas(reply)) || !may_write(call) {
        return None;
    }
    let words = call.words();
    let count = words.get(2).and_then(|count| str::from_utf8(count).ok());
    let count = count.and_then(|count| count.parse().ok()).unwrap_or(0);
    let keys: Vec<_> = words.iter().skip(3).take(count).collect();
    Some(Call::write("EVAL").arg(PROBE).count(keys.len()).keys(&keys))
}

/// Whether the probe failed with the same error as the original script.
pub(crate) fn is_same_refusal(reply: &Reply, probed: &Reply) -> bool {
    refusal(probed).is_some_and(|text| refusal(reply) == Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A probe is a harmless script that the client sends to learn whether an error came from the server or from the user's script.
    #[test]
    fn the_probe_script_declares_the_keys_of_the_failed_script_and_drops_its_other_arguments() {
        for (script, expected) in [
            ("FCALL f 2 a b c", "2 a b"),
            ("EVAL s 0 c", "0"),
            ("EVAL s 9 a", "1 a"),
            ("EVAL s -1 a", "0"),
            ("EVAL", "0"),
        ] {
            let call = Call::from_args(&script.split(' ').collect::<Vec<_>>()).unwrap();
            let probe = probe(&call, &Reply::Error("LOADING x".into())).unwrap();
            let words: Vec<_> = probe.words().iter().skip(2).collect();
            assert_eq!(words.join(&b' '), expected.as_bytes(), "{script}");
        }
    }

    /// A probe is a harmless script that the client sends to learn whether an error came from the server or from the user's script.
    #[test]
    fn only_a_retryable_error_from_a_writing_script_triggers_a_probe_script() {
        assert!(probe(&Call::write("EVAL"), &Reply::Error("ERR x".into())).is_none());
        for call in [
            Call::write("SET"),
            Call::write("FCALL_RO"),
            Call::read("EVAL"),
        ] {
            assert!(probe(&call, &Reply::Error("LOADING x".into())).is_none());
        }
    }
}
