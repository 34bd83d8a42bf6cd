//! Parses the error replies that ask a client to retry on another node, or later.

use kevy_proto::resp::Reply;

use super::Address;

/// An error reply that says where or when to retry the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// `MOVED <slot> <host:port>`: that node now owns the slot.
    Moved { slot: u16, to: Address },
    /// `ASK <slot> <host:port>`: send only this command to that node, preceded by `ASKING`.
    Ask { to: Address },
    /// `MISDIRECTED writer is <host:port>`: that node accepts the writes for this key's prefix (scope).
    Misdirected { to: Address },
    /// `TRYAGAIN` or `LOADING`: retry later on the same node.
    Later,
    /// `QUIESCED`: writes are paused during a hand-over to another node. Retry later.
    Quiesced,
    /// `CLUSTERDOWN`: retry later, possibly on another node.
    Down,
    /// `READONLY` or `NOREPLICAS primary lost quorum`: this node no longer accepts writes, and another may.
    Deposed,
}

/// Parses a redirect, or returns `None` for a reply that goes to the caller. A missing host defaults to that of `from`.
pub(crate) fn redirect(reply: &Reply, from: &Address) -> Option<Redirect> {
    let text = refusal(reply)?;
    let mut words = text.split(' ');
    match words.next()? {
        "MOVED" => {
            let slot = words.next()?.parse().ok()?;
            let to = address(words.next()?, from)?;
            Some(Redirect::Moved { slot, to })
        }
        "ASK" => {
            let to = address(words.nth(1)?, from)?;
            Some(Redirect::Ask { to })
        }
        "MISDIRECTED" => {
            let to = address(text.strip_prefix("MISDIRECTED writer is ")?, from)?;
            Some(Redirect::Misdirected { to })
        }
        "QUIESCED" => Some(Redirect::Quiesced),
        "TRYAGAIN" | "LOADING" => Some(Redirect::Later),
        "CLUSTERDOWN" => Some(Redirect::Down),
        "READONLY" | "MASTERDOWN" => Some(Redirect::Deposed),
        "NOREPLICAS" if is_fenced(reply) => Some(Redirect::Deposed),
        _ => None,
    }
}

/// Whether [`redirect`] recognizes the reply.
pub(crate) fn is_redirect(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_)) && redirect(reply, &Address::new("", 0)).is_some()
}

/// Returns the text of an error reply, without the ` script: ...` location that the server appends when a `redis.call` fails.
pub(crate) fn refusal(reply: &Reply) -> Option<&str> {
    let Reply::Error(text) = reply else {
        return None;
    };
    str::from_utf8(text).ok()?.split(" script: ").next()
}

/// Whether the server refused a write because it has lost contact with the majority of its cluster.
pub(crate) fn is_fenced(reply: &Reply) -> bool {
    refusal(reply).is_some_and(|text| text.starts_with("NOREPLICAS primary lost quorum"))
}

/// Whether a primary says that fewer replicas follow it than `min_replicas_to_write`.
pub(crate) fn lacks_replicas(reply: &Reply) -> bool {
    refusal(reply).is_some_and(|text| text.starts_with("NOREPLICAS Not enough good replicas"))
}

/// Parses `host:port`. An empty host defaults to that of `from`.
pub(crate) fn address(text: &str, from: &Address) -> Option<Address> {
    let address = Address::parse(text.trim_end())?;
    if address.host().is_empty() {
        return Some(Address::new(from.host(), address.port()));
    }
    Some(address)
}

/// Whether the server refuses keys of several slots in one command, as a Redis Cluster does and kevy does not.
pub(crate) fn is_cross_slot(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"CROSSSLOT"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_errors_are_parsed_and_other_replies_are_not() {
        let from = Address::new("h", 1);
        let read = |text: &'static str| redirect(&Reply::Error(text.into()), &from);
        let to = Address::new("10.0.0.2", 6005);
        let moved = |to| Some(Redirect::Moved { slot: 3999, to });
        assert_eq!(read("MOVED 3999 10.0.0.2:6005"), moved(to.clone()));
        assert_eq!(read("MOVED 3999 :7"), moved(Address::new("h", 7)));
        assert_eq!(
            read("ASK 3999 10.0.0.2:6005"),
            Some(Redirect::Ask { to: to.clone() })
        );
        assert_eq!(
            read("MISDIRECTED writer is 10.0.0.2:6005"),
            Some(Redirect::Misdirected { to })
        );
        assert_eq!(
            read("QUIESCED migrating to 10.0.0.2:6005"),
            Some(Redirect::Quiesced)
        );
        assert_eq!(read("TRYAGAIN x"), Some(Redirect::Later));
        assert_eq!(read("LOADING x"), Some(Redirect::Later));
        assert_eq!(read("CLUSTERDOWN x"), Some(Redirect::Down));
        assert_eq!(read("READONLY x"), Some(Redirect::Deposed));
        let fenced = "NOREPLICAS primary lost quorum; writes fenced";
        assert_eq!(read(fenced), Some(Redirect::Deposed));
        for other in [
            "NOREPLICAS Not enough good replicas to write.",
            "ERR MOVED",
            "MOVED",
            "MOVED x h:1",
            "MOVED 1 h",
            "MISDIRECTED",
            "",
        ] {
            assert_eq!(read(other), None, "{other}");
        }
        assert_eq!(redirect(&Reply::Simple("MOVED 1 h:1".into()), &from), None);
    }
}
