//! Which keys a store writes, if several members share out writing by prefix.
//!
//! The table and what it answers are the server's. What a store lacks is a server's lease: it tells nobody that it is there, and hears of
//! nobody. So the table alone says who writes, from beginning to end, and a prefix of this store can have no fallback: that member
//! would find the store silent, take over, and write beside it.

use crate::config::Config;
use crate::{KevyError, KevyResult};
use kevy_elect::Membership;
use kevy_engine::Command;
use kevy_proto::election::NodeId;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_scope::ScopeTable;

/// Who writes what, as one member sees it.
#[derive(Debug)]
pub(crate) struct Scopes {
    members: Membership,
    table: ScopeTable,
}

impl Scopes {
    /// What `config` says, if it says anything.
    ///
    /// # Errors
    /// What is wrong with it.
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
        check_fallbacks(&table, own)?;
        Ok(Self { members, table })
    }

    /// Whether the keys of a command that writes are this member's to write. One without keys concerns what is here.
    ///
    /// # Errors
    /// Who writes them.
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

/// The store's own scopes have no fallback, which would write beside it.
fn check_fallbacks(table: &ScopeTable, own: NodeId) -> Result<(), String> {
    let mut scopes = table.iter().map(|(_, scope)| scope);
    let endangered = scopes.find(|scope| scope.writer == own && scope.fallback.is_some());
    let Some(scope) = endangered else {
        return Ok(());
    };
    let fallback = scope.fallback.as_ref().map_or("", NodeId::as_str);
    Err(format!(
        "'{}' in scopes has the fallback '{fallback}', which gets no heartbeats from this store and would become a second writer; remove the fallback",
        scope.prefix
    ))
}
