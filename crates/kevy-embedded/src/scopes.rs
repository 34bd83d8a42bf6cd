//! Restricts a store's writes to its own key prefixes (scopes).
//!
//! This module only enforces the configured table, and contacts no other member. A full cluster member (see
//! `member`) starts from the same table.

use crate::config::Config;
use crate::{KevyError, KevyResult};
use kevy_elect::Membership;
use kevy_elect::scope::ScopeTable;
use kevy_engine::Command;
use kevy_proto::election::NodeId;
use kevy_proto::resp::{Args, ErrorReply};

/// The configured members, and the writer of each key prefix.
#[derive(Debug)]
pub(crate) struct Scopes {
    pub(crate) members: Membership,
    pub(crate) table: ScopeTable,
}

impl Scopes {
    /// Parses the scopes in `config`, if it has any.
    ///
    /// # Errors
    /// If the scope settings are incomplete or malformed, or the store is a replica.
    pub(crate) fn of(config: &Config) -> KevyResult<Option<Self>> {
        let invalid = |text: String| Err(KevyError::InvalidInput(text));
        let (node_id, peers, scopes) = match (&config.node_id, &config.peers, &config.scopes) {
            (None, None, None) => return Ok(None),
            (Some(node_id), Some(peers), Some(scopes)) => (node_id, peers, scopes),
            _ => return invalid("node_id, peers and scopes must be set together".to_owned()),
        };
        if config.replica_upstream.is_some() {
            let text = "a replica cannot have scopes; remove with_scopes or with_replica_upstream";
            return Err(KevyError::Unsupported(text.to_owned()));
        }
        match Self::parse(node_id, peers, scopes) {
            Ok(scopes) => Ok(Some(scopes)),
            Err(text) => invalid(text),
        }
    }

    fn parse(node_id: &str, peers: &str, scopes: &str) -> Result<Self, String> {
        let own = NodeId::new(node_id).map_err(|fault| format!("node_id: {fault}"))?;
        let members = Membership::parse(own, peers).map_err(|fault| fault.to_string())?;
        let names: Vec<NodeId> = members.members().iter().map(|member| member.id).collect();
        let table = ScopeTable::parse(scopes, &names).map_err(|fault| fault.to_string())?;
        let table = table.ok_or("scopes is empty")?;
        Ok(Self { members, table })
    }

    /// Whether the store must take part in heartbeats and elections. It must if one of its key prefixes has a fallback member, which would
    /// otherwise consider the store down, take over, and become a second writer.
    pub(crate) fn needs_member(&self, config: &Config) -> bool {
        let own = self.members.own().id;
        let mut rows = self.table.iter().map(|(_, row)| row);
        config.elect_port_base.is_some()
            || rows.any(|row| row.writer == own && row.fallback.is_some())
    }

    /// Checks that this member is the writer of a command's keys. A command without keys affects only local data.
    ///
    /// # Errors
    /// If another member writes one of the keys, or a key matches no scope.
    pub(crate) fn check(&self, command: &Command, args: Args<'_>) -> KevyResult<()> {
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        let keys = || positions.iter().map(|position| args.at(*position));
        let touched = self.table.touched(keys());
        if touched.unscoped {
            let key = keys().find(|key| self.table.lookup(key).is_none());
            let key = key.unwrap_or_default();
            let refusal = ErrorReply::quoting(
                "ERR no scope has the key '",
                key,
                "'. Use a key under a configured prefix",
            );
            return Err(refusal.into());
        }
        let own = self.members.own().id;
        match self.table.writer_of(&touched) {
            Ok(Some(writer)) if self.members.index_of(&writer).is_none() => {
                Err(KevyError::Unavailable(format!(
                    "NOREPLICAS the writer of these keys, {writer}, is not in peers"
                )))
            }
            Ok(Some(writer)) if writer != own => Err(KevyError::Misdirected {
                writer: self.address(&writer),
            }),
            Ok(_) => Ok(()),
            Err(split) => Err(KevyError::Command(split.text(&self.table, own))),
        }
    }

    /// `host:port` at which a member takes writes.
    fn address(&self, id: &NodeId) -> String {
        let index = self.members.index_of(id);
        let member = index.map(|index| &self.members.members()[index]);
        member.map_or_else(String::new, |member| {
            format!("{}:{}", member.host, member.client_port)
        })
    }
}
