//! Tells the server's refusal of a script from the script's own error. No I/O.
//!
//! A script can write and then fail in any words, the server's included. So its error counts as a refusal only if the server says
//! the same to a probe: a script with the same keys that tries a write which cannot succeed.

use kevy_proto::resp::Reply;

use crate::cluster::redirect::{is_redirect, lacks_replicas, refusal};
use crate::{Access, Call};

/// A script whose write has an invalid time. The server checks whether it may write the key first, so nothing is ever written.
const PROBE: &str = "return redis.pcall('PEXPIRE', KEYS[1] or '', 'probe')";

/// Whether it is a script that may write. The `_RO` commands cannot.
pub(crate) fn may_write(call: &Call) -> bool {
    let is_script = ["EVAL", "EVALSHA", "FCALL"]
        .iter()
        .any(|name| call.is(name));
    is_script && call.access() == Access::Write
}

/// What to ask the same server before `reply` is taken for a refusal of `call`; `None` if there is no doubt.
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

/// Whether the server refused the probe as it seems to have refused the script.
pub(crate) fn is_same_refusal(reply: &Reply, probed: &Reply) -> bool {
    refusal(probed).is_some_and(|text| refusal(reply) == Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_has_the_keys_of_the_script_and_no_other_argument() {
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

    #[test]
    fn other_errors_and_other_commands_need_no_probe() {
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
