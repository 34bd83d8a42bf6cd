//! The client's cache of which server writes each key prefix.
//!
//! `SCOPE LIST` reports a server's scopes (key prefixes with one writer each), with the writer's address if
//! it is another server. A later `MISDIRECTED` reply updates the writer of the whole scope. If the server
//! lists no scopes, the client assumes that keys which are equal up to their last colon have the same writer.

use std::collections::BTreeMap;

use kevy_proto::resp::Reply;
use kevy_proto::scope::MAX_SCOPES;

use super::Address;
use super::redirect::{address, is_fenced};
use crate::{Call, FromReply, script};

/// The maximum number of cached prefixes. When it is exceeded, the cache is cleared, and later redirects refill it.
const MAX_WRITERS: usize = 4096;

/// The maximum length of a cached prefix. It bounds memory use, since keys can be of any length.
const MAX_PREFIX_BYTES: usize = 1024;

/// Builds `SCOPE LIST`, which asks which server writes each key prefix. [`Writers::learn`] parses the reply.
pub(crate) fn scopes_call() -> Call {
    Call::read("SCOPE").arg("LIST")
}

/// Maps key prefixes to their writers, for prefixes that are written outside the server or cluster that the client connected to.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    /// The prefixes from `SCOPE LIST`, longest first.
    scopes: Vec<Vec<u8>>,
    by_prefix: BTreeMap<Vec<u8>, Address>,
}

impl Writers {
    /// Replaces the cache with the reply of the node `from` to [`scopes_call`]. A server without scopes
    /// replies with an error, which is ignored.
    pub(crate) fn learn(&mut self, reply: Reply, from: &Address) {
        let Ok(mut scopes) = Vec::<(Vec<u8>, String)>::from_reply(reply) else {
            return;
        };
        scopes.truncate(MAX_SCOPES);
        scopes.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        let elsewhere = scopes.iter().filter_map(|(prefix, state)| {
            let at = state.split(' ').find_map(|word| word.strip_prefix("at="));
            Some((prefix.clone(), address(at?, from)?))
        });
        self.by_prefix = elsewhere.collect();
        self.scopes = scopes.into_iter().map(|(prefix, _)| prefix).collect();
    }

    /// Returns the cached writer for the prefix of the command's key, if there is one.
    pub(crate) fn of(&self, call: &Call) -> Option<&Address> {
        self.by_prefix.get(self.prefix(call.key_bytes()?))
    }

    /// Records the writer of a command's key, for all keys with the same prefix.
    pub(crate) fn remember(&mut self, call: &Call, writer: &Address) {
        let prefix = call.key_bytes().map(|key| self.prefix(key));
        let Some(prefix) = prefix.filter(|prefix| prefix.len() <= MAX_PREFIX_BYTES) else {
            return;
        };
        if self.by_prefix.len() >= MAX_WRITERS && !self.by_prefix.contains_key(prefix) {
            self.by_prefix.clear();
        }
        self.by_prefix.insert(prefix.to_vec(), writer.clone());
    }

    /// Forgets a writer that is unreachable or refuses writes. Returns whether it was known.
    pub(crate) fn forget(&mut self, writer: &Address) -> bool {
        let before = self.by_prefix.len();
        self.by_prefix.retain(|_, known| known != writer);
        self.by_prefix.len() < before
    }

    /// Whether the address is the writer of any known prefix.
    pub(crate) fn contains(&self, writer: &Address) -> bool {
        self.by_prefix.values().any(|known| known == writer)
    }

    /// Whether no prefixes are known, so that one primary presumably writes all keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.scopes.is_empty() && self.by_prefix.is_empty()
    }

    /// Whether `call` is a script that may have written before it failed with `NOREPLICAS primary lost quorum`, and so must not be
    /// retried. Quorum is checked per key prefix, so an earlier write under another prefix may have succeeded. For other errors, the
    /// server says whether the script has written.
    pub(crate) fn may_have_written(&self, call: &Call, reply: &Reply) -> bool {
        !self.is_empty() && is_fenced(reply) && script::may_write(call)
    }

    /// Returns the prefix under which the writer of `key` is cached: the longest matching prefix from `SCOPE LIST`, or else the key up to
    /// its last colon, or the whole key.
    fn prefix<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let scope = self.scopes.iter().find(|scope| key.starts_with(scope));
        let colon = || key.iter().rposition(|byte| *byte == b':');
        let length = scope.map(Vec::len).or_else(|| Some(colon()? + 1));
        &key[..length.unwrap_or(key.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(key: impl AsRef<[u8]>) -> Call {
        Call::write("SET").key(key.as_ref()).arg("v")
    }

    fn node(port: u16) -> Address {
        Address::new("h", port)
    }

    #[track_caller]
    fn assert_writers(writers: &Writers, expected: &[(&str, Option<u16>)]) {
        for (key, port) in expected {
            assert_eq!(writers.of(&set(key)), port.map(node).as_ref(), "{key}");
        }
    }

    #[test]
    fn scope_list_replies_are_parsed_and_the_longest_key_prefix_wins() {
        let mut writers = Writers::default();
        let lines = [
            ("app", "owner=b state=elsewhere at=h:1 term=0 writer=b"),
            ("app:auth", "owner=a state=open term=0 writer=a"),
            (
                "app:auth:x:",
                "owner=c state=elsewhere at=:2 term=3 writer=b warning=at=h:9",
            ),
        ];
        let words = lines.iter().flat_map(|(prefix, state)| [*prefix, *state]);
        let reply = Reply::Array(words.map(|word| Reply::Bulk(word.into())).collect());
        writers.learn(reply.clone(), &node(7));
        let expected = [
            ("apple", Some(1)),
            ("app:billing:1", Some(1)),
            ("app:auth:1", None),
            ("app:auth:x:1", Some(2)),
            ("ap", None),
        ];
        assert_writers(&writers, &expected);
        // A later redirect applies to the whole scope, whatever follows the prefix in a key.
        writers.remember(&set("app:billing:2:x"), &node(3));
        assert_writers(&writers, &[("apple", Some(3)), ("app:auth:1", None)]);
        // An error reply changes nothing, and a new list replaces everything.
        writers.learn(Reply::Error("LOADING".into()), &node(7));
        assert_writers(&writers, &[("apple", Some(3))]);
        writers.learn(reply, &node(7));
        assert_writers(&writers, &expected);
    }

    #[test]
    fn a_server_learned_for_one_key_is_used_for_keys_with_the_same_prefix_up_to_the_last_colon() {
        let mut writers = Writers::default();
        assert!(writers.is_empty());
        writers.remember(&set("app:billing:1"), &node(1));
        writers.remember(&set("app:1"), &node(2));
        writers.remember(&set("alone"), &node(2));
        let expected = [
            ("app:billing:2", Some(1)),
            ("app:billing:", Some(1)),
            ("app:2", Some(2)),
            ("app:auth:1", None),
            ("alone", Some(2)),
            ("alone2", None),
            ("", None),
        ];
        assert_writers(&writers, &expected);
        assert_eq!(writers.of(&Call::read("PING")), None);
        assert!(writers.forget(&node(2)) && !writers.forget(&node(2)));
        assert!(writers.contains(&node(1)) && !writers.contains(&node(2)));
        assert_writers(&writers, &[("app:2", None), ("app:billing:1", Some(1))]);
    }

    #[test]
    fn the_cache_of_servers_by_key_prefix_is_bounded() {
        let mut writers = Writers::default();
        for n in 0..=MAX_WRITERS {
            writers.remember(&set(format!("{n}:")), &node(1));
        }
        assert_eq!(writers.by_prefix.len(), 1);
        writers.remember(&set(vec![b'k'; MAX_PREFIX_BYTES + 1]), &node(1));
        writers.remember(&Call::write("FLUSHALL"), &node(1));
        assert_eq!(writers.by_prefix.len(), 1);
    }
}
