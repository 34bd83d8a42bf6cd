//! The settings of a store that shares out writing with others, by prefixes of keys.

use super::Config;
use crate::{KevyError, KevyResult};

impl Config {
    /// Lets the store write only its own prefixes of keys, and others theirs: `prefix=writer[|fallback], ...`, the same text in
    /// each of them. The longest prefix that a key begins with counts. A write to a key of another member is refused with
    /// [`KevyError::Misdirected`], which says where that one takes writes.
    ///
    /// The store is a full member of the cluster if one of its prefixes has a fallback, or with [`Config::with_elect_port_base`].
    /// Otherwise it talks to nobody and the table alone decides: a key with no prefix is written by nobody, and reads are
    /// answered from what is here.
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

    /// All members that write, this store included: `name@host:port` for each, with commas between, or `name@host:elect_port:client_port`
    /// as servers have it. The (last) port is where the member takes writes; for a program that is whatever it offers.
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

    /// Makes the store a full member: it sends heartbeats, votes, writes under a lease, and its scopes are replicated. `port` is
    /// `[cluster] elect_port_base` of the servers: where this store listens for other members, and the election port of every
    /// entry `name@host:port`. With 0 those are at that port + 200, and an entry with two ports says its own.
    #[must_use]
    pub fn with_elect_port_base(mut self, port: u16) -> Self {
        self.elect_port_base = Some(port);
        self
    }

    /// The address at which a full member listens for the others, such as `0.0.0.0`. If not said: its host in the table of members.
    #[must_use]
    pub fn with_elect_bind(mut self, host: &str) -> Self {
        self.elect_bind = Some(host.to_owned());
        self
    }

    /// The scopes that a full member follows so that it can read them: prefixes with commas between, `*` for all keys, or `none`.
    /// If not said: all keys, unless the store is the writer of a scope.
    #[must_use]
    pub fn with_follow(mut self, scopes: &str) -> Self {
        self.follow = Some(scopes.to_owned());
        self
    }

    /// A write of a full member returns only once so many followers of its scope have it, and is refused while there are fewer.
    /// With 1, a take-over by the fallback loses no write that has returned.
    #[must_use]
    pub fn with_min_replicas_to_write(mut self, followers: usize) -> Self {
        self.min_replicas_to_write = followers;
        self
    }

    /// For a full member that is a fallback: it moves a scope back by itself when the writer has returned (`handback = "auto"`).
    #[must_use]
    pub fn with_auto_handback(mut self) -> Self {
        self.auto_handback = true;
        self
    }

    /// Refuses the settings that only a full member heeds.
    pub(crate) fn check_without_member(&self) -> KevyResult<()> {
        let given = [
            (self.elect_port_base.is_some(), "with_elect_port_base"),
            (self.elect_bind.is_some(), "with_elect_bind"),
            (self.follow.is_some(), "with_follow"),
            (self.min_replicas_to_write > 0, "with_min_replicas_to_write"),
            (self.auto_handback, "with_auto_handback"),
        ];
        match given.iter().find(|(is_given, _)| *is_given) {
            Some((_, name)) => Err(KevyError::InvalidInput(format!(
                "{name} is for a full member, which needs with_node_id, with_peers, with_scopes and with_elect_port_base"
            ))),
            None => Ok(()),
        }
    }
}
