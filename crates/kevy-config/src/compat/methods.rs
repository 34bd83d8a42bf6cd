//! The released methods of the settings.

use super::directives::released_rows;
use super::{Change, Configuration, SECTIONS, Settings, Startup};
use crate::rewrite::resolved;
use crate::{Fault, Include, Inputs, internal};
use kevy_elect::{Membership, MembershipFault};
use kevy_proto::election::NodeId;
use kevy_proto::resp::ErrorReply;
use kevy_scope::{Duties, ScopeFault, ScopeTable};

impl Settings {
    pub(super) fn to_live(&self) -> internal::Settings {
        self.into()
    }

    /// How many shards accept connections: shards `0..n`.
    pub fn accepting_shards(&self) -> u16 {
        self.to_live().accepting_shards()
    }

    /// Whether a machine other than this one can reach a TCP listener.
    pub fn reachable_from_outside(&self) -> bool {
        self.to_live().reachable_from_outside()
    }

    /// In cluster mode shard `i` listens on this port + 1 + `i`.
    pub fn port_base(&self) -> u16 {
        self.to_live().port_base()
    }

    /// In cluster mode clients are told this port + 1 + `i` for shard `i`.
    pub fn announce_port_base(&self) -> u16 {
        self.to_live().announce_port_base()
    }

    /// The table of members, if there is one.
    ///
    /// # Errors
    /// What is wrong with it; never once the settings are resolved.
    pub fn membership(&self) -> Result<Option<Membership>, MembershipFault> {
        self.to_live().membership()
    }

    /// The table of scopes, if there is one.
    ///
    /// # Errors
    /// What is wrong with it; never once the settings are resolved.
    pub fn scopes(&self) -> Result<Option<ScopeTable>, ScopeFault> {
        self.to_live().scopes()
    }

    /// Whether several members write, by prefixes.
    pub fn has_scopes(&self) -> bool {
        self.to_live().has_scopes()
    }

    /// Whether a primary of all keys is elected.
    pub fn elects(&self) -> bool {
        self.to_live().elects()
    }

    /// Whether other nodes may follow this one, or it them.
    pub fn replicates(&self) -> bool {
        self.to_live().replicates()
    }

    /// Where other members reach this one's election, if there is one.
    pub fn election_port(&self) -> Option<u16> {
        self.to_live().election_port()
    }

    /// Replicas connect to this port, and readers of shard `i`'s view to this port + `i`, unless the node stands alone.
    pub fn replication_port_base(&self) -> u16 {
        self.to_live().replication_port_base()
    }

    /// On a replica: `host:port` of the primary's shard `shard`.
    pub fn upstream_of(&self, shard: u16) -> Option<String> {
        self.to_live().upstream_of(shard)
    }

    /// What the member `own` does for the scopes of `table` that others write.
    ///
    /// # Errors
    /// The entry of `follow` that is no scope; never once the settings are resolved.
    pub fn duties(&self, table: &ScopeTable, own: &NodeId) -> Result<Duties, &str> {
        let duties = Duties::parse(self.cluster.follow.as_deref(), table, own)?;
        Ok(Duties {
            may_be_primary: true,
            ..duties
        })
    }

    /// The settings that `inputs` ask for on a machine with `usable_cores` cores.
    ///
    /// # Errors
    /// Every fault of the inputs: syntax, unknown names, impossible values, values that do not go together. A fault in a
    /// value that another source overrides is reported all the same.
    pub fn resolve(inputs: &Inputs, usable_cores: usize) -> Result<Self, Vec<Fault>> {
        let include = |_: &str| Err("no file is read here".into());
        Configuration::resolve(inputs, usable_cores, &include).map(|resolved| resolved.settings)
    }

    /// The names and values that `CONFIG GET` replies with: each setting that one of the `patterns` matches, once, in the
    /// order of the table.
    ///
    /// `matches(pattern, name)` is the glob match of `KEYS`; the patterns reach it in lower case, as the names are. Who asks for
    /// a whole name gets it back as they wrote it.
    pub fn config_get(
        &self,
        patterns: &[&[u8]],
        matches: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<(String, String)> {
        self.to_live().get_of(released_rows(), patterns, matches)
    }

    /// What `CONFIG SET` with these arguments (name, value, name, value, ...) changes: all of it or, on an error, nothing.
    ///
    /// # Errors
    /// The error reply.
    pub fn config_set(&self, arguments: &[&[u8]]) -> Result<Change, ErrorReply> {
        let mut changed = self.to_live();
        let names = changed.set_of(&released_rows(), arguments)?;
        Ok(Change {
            settings: Self::from(&changed),
            names,
        })
    }

    /// These settings as the text of a `kevy.toml`; what is unset is left out.
    pub fn to_toml(&self) -> String {
        let all = self.to_live();
        SECTIONS
            .map(|(section, _)| all.toml_table(section, released_rows()))
            .join("\n")
    }
}

impl Startup {
    /// The priority that Redis Sentinel is told. Unless it is set, a server that follows a Redis is not promoted.
    pub fn replica_priority(&self, follows_redis: bool) -> u32 {
        let live = self.clone().join(&Settings::default());
        live.replication.priority(follows_redis)
    }
}

impl Configuration {
    /// The configuration of a running server.
    pub fn new(settings: Settings, startup: Startup) -> Self {
        Self {
            settings,
            startup,
            warnings: Vec::new(),
            has_threads_of_machine: false,
        }
    }

    fn to_live(&self) -> internal::Settings {
        self.startup.clone().join(&self.settings)
    }

    /// As [`Settings::resolve`], with the files that a `redis.conf` includes.
    ///
    /// # Errors
    /// Every fault of the inputs.
    pub fn resolve(
        inputs: &Inputs,
        usable_cores: usize,
        include: Include<'_>,
    ) -> Result<Self, Vec<Fault>> {
        let live = internal::Configuration::resolve(inputs, usable_cores, include)?;
        Ok(Self {
            settings: (&live.settings).into(),
            startup: (&live.settings).into(),
            warnings: live.warnings,
            has_threads_of_machine: live.has_threads_of_machine,
        })
    }

    /// The text of a `kevy.toml` that gives the same settings.
    pub fn to_toml(&self) -> String {
        let live = internal::Configuration {
            settings: self.to_live(),
            warnings: Vec::new(),
            has_threads_of_machine: self.has_threads_of_machine,
        };
        live.to_toml()
    }

    /// As [`Settings::config_get`], with every setting. A password may be any bytes.
    pub fn config_get(
        &self,
        patterns: &[&[u8]],
        matches: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<(String, Vec<u8>)> {
        self.to_live().config_get(patterns, matches)
    }

    /// Applies a `CONFIG SET` with these arguments, and returns the names of the rows among them.
    ///
    /// # Errors
    /// The error reply. Nothing has changed then.
    pub fn config_set(&mut self, arguments: &[&[u8]]) -> Result<Vec<&'static str>, ErrorReply> {
        let mut live = self.to_live();
        let names = live.config_set(arguments)?;
        (self.settings, self.startup) = ((&live).into(), (&live).into());
        Ok(names)
    }

    /// As [`rewritten`], with every setting.
    ///
    /// # Errors
    /// If the old text is invalid, or the new one would not give these settings.
    pub fn rewritten(&self, text: &str) -> Result<String, String> {
        self.to_live().rewritten(text)
    }
}

impl From<Settings> for Configuration {
    fn from(settings: Settings) -> Self {
        Self::new(settings, Startup::default())
    }
}

/// The text of a configuration file, changed so that it gives `settings`.
///
/// Only what the file would give otherwise is written: a value that is the same in another notation stays, and so does a
/// missing one that is the default. `threads = 0` stays, since it gives what the machine has.
///
/// # Errors
/// If the text is no configuration file any more, or the new one would not give the settings.
pub fn rewritten(text: &str, settings: &Settings) -> Result<String, String> {
    let in_file = resolved(text, &settings.to_live())?;
    Startup::from(&in_file).join(settings).rewritten(text)
}
