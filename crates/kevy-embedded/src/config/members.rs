//! The settings for a cluster in which each key prefix (a scope) is written by one member.

use super::Config;
use crate::{KevyError, KevyResult};

impl Config {
    /// Assigns key prefixes (scopes) to the members that may write them: `prefix=writer[|fallback], ...`. All
    /// members must use the same text. A key belongs to its longest matching prefix. A write to another
    /// member's key fails with [`KevyError::Misdirected`], which contains that member's address.
    ///
    /// The store becomes a full member, which takes part in elections and replication, if one of its prefixes has a
    /// fallback or [`Config::with_elect_port_base`] is set. Otherwise it contacts no other member and only enforces
    /// this table: it refuses writes to keys that match no prefix, and serves reads from its own data.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let config = Config::default()
    ///     .with_node_id("billing")
    ///     .with_peers("billing@10.0.0.1:7001, auth@10.0.0.2:7001")
    ///     .with_scopes("app:billing:=billing, app:auth:=auth");
    /// let store = Store::open(config)?;
    /// store.set(b"app:billing:invoice:42", b"...")?;
    /// let refused = store.set(b"app:auth:session:7", b"...");
    /// assert!(matches!(refused, Err(KevyError::Misdirected { writer }) if writer == "10.0.0.2:7001"));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_scopes(mut self, scopes: &str) -> Self {
        self.scopes = Some(scopes.to_owned());
        self
    }

    /// The store's name among the members of [`Config::with_peers`]: 1 to 32 visible ASCII characters, none of `@ , | =`.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let config = Config::default()
    ///     .with_peers("a@10.0.0.1:7001, b@10.0.0.2:7001")
    ///     .with_scopes("a:=a, b:=b");
    /// assert!(Store::open(config.clone().with_node_id("b")).is_ok());
    /// assert!(Store::open(config.with_node_id("c")).is_err(), "it is not in the table");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_node_id(mut self, node_id: &str) -> Self {
        self.node_id = Some(node_id.to_owned());
        self
    }

    /// Lists all writing members, including this store, separated by commas. Each is `name@host:port`, or
    /// `name@host:elect_port:client_port` as in a server's configuration. The last port is where the member
    /// accepts writes. For an embedded store, that is the port of the program's own interface.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let config = Config::default()
    ///     .with_node_id("a")
    ///     .with_peers("a@10.0.0.1:7001, b@10.0.0.2:16204:6004")
    ///     .with_scopes("a:=a, b:=b");
    /// let refused = Store::open(config)?.incr(b"b:visits").unwrap_err();
    /// assert_eq!(refused.to_string(), "MISDIRECTED writer is 10.0.0.2:6004");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_peers(mut self, peers: &str) -> Self {
        self.peers = Some(peers.to_owned());
        self
    }

    /// Makes the store a full cluster member: it sends heartbeats, votes, writes under a lease, and replicates its
    /// scopes. `port` matches the servers' `[cluster] elect_port_base`. The store listens there for other members, and
    /// uses it as the election port of every peer given as `name@host:port`. With 0, such a peer's election port is its
    /// own port + 200. A peer with two ports names its election port explicitly.
    #[must_use]
    pub fn with_elect_port_base(mut self, port: u16) -> Self {
        self.elect_port_base = Some(port);
        self
    }

    /// Sets the address on which a full member listens for other members, such as `0.0.0.0`. The default is its own host in the peer list.
    #[must_use]
    pub fn with_elect_bind(mut self, host: &str) -> Self {
        self.elect_bind = Some(host.to_owned());
        self
    }

    /// Sets which key prefixes a full member replicates from other members, so that it can read them: a comma-separated
    /// list, `*` for all keys, or `none`. The default is all keys, unless the store is the writer of a scope.
    #[must_use]
    pub fn with_follow(mut self, scopes: &str) -> Self {
        self.follow = Some(scopes.to_owned());
        self
    }

    /// Makes each write of a full member wait until this many followers (members that replicate the key's prefix) have it. Writes
    /// are refused while fewer are available. By default a write waits for the followers that may take over, and is not
    /// refused without them. With 0 it waits for nobody, and a take-over can lose it.
    #[must_use]
    pub fn with_min_replicas_to_write(mut self, followers: usize) -> Self {
        self.min_replicas_to_write = Some(followers);
        self
    }

    /// Makes a fallback member hand a scope back automatically when the scope's configured writer returns (`handback = "auto"`).
    #[must_use]
    pub fn with_auto_handback(mut self) -> Self {
        self.auto_handback = true;
        self
    }

    /// Lets a full member read the scopes that it writes while it has no lease, as `READONLY` does on a server. Another member may have
    /// taken over and changed those keys. By default such reads fail with [`KevyError::Unavailable`].
    #[must_use]
    pub fn with_stale_reads(mut self) -> Self {
        self.stale_reads = true;
        self
    }

    /// Returns an error if a setting is used that applies only to a full cluster member.
    pub(crate) fn check_without_member(&self) -> KevyResult<()> {
        let given = [
            (self.elect_port_base.is_some(), "with_elect_port_base"),
            (self.elect_bind.is_some(), "with_elect_bind"),
            (self.follow.is_some(), "with_follow"),
            (
                self.min_replicas_to_write > Some(0),
                "with_min_replicas_to_write",
            ),
            (self.auto_handback, "with_auto_handback"),
            (self.stale_reads, "with_stale_reads"),
        ];
        match given.iter().find(|(is_given, _)| *is_given) {
            Some((_, name)) => Err(KevyError::InvalidInput(format!(
                "{name} is for a full member, which needs with_node_id, with_peers, with_scopes and with_elect_port_base"
            ))),
            None => Ok(()),
        }
    }
}
