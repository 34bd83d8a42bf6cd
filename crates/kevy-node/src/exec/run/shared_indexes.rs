//! Search on a member whose key prefixes have their own writers (scopes). Index definitions are sent to the other members as function
//! libraries are, and a query needs a local copy of every scope that its index covers.

use crate::exec::control::ControlMessage;
use crate::scripting::LibraryChange;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::{Command, search};
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer, RespVersion};

impl Shard {
    /// Refuses a query if this member lacks some of the keys that its index covers.
    pub(in crate::exec) fn admit_query(&self, args: Args<'_>) -> Result<(), ErrorReply> {
        self.scopes.as_ref().map_or(Ok(()), |scoping| {
            scoping.admit_query(&self.scripts.index_prefixes(args.at(1)))
        })
    }

    /// Returns one example key for each scope (a key prefix with its own writer) that a search query's index covers. The query is then
    /// forwarded like a read of those keys.
    pub(in crate::exec) fn sample_keys_of_query(
        &self,
        command: &Command,
        args: Args<'_>,
    ) -> Vec<Vec<u8>> {
        let (Some(router), kind @ (Kind::Query | Kind::QueryCursor)) =
            (self.env.router(), command.kind())
        else {
            return Vec::new();
        };
        let prefixes =
            self.scripts
                .index_prefixes(args.at(if kind == Kind::Query { 1 } else { 2 }));
        router.sample_keys(&prefixes).map(<[u8]>::to_vec).collect()
    }

    /// Sends a client's change of the search index definitions to the other members. The caller must hold the latches of all stores.
    pub(super) fn share_definitions(&mut self) {
        if self.env.has_scopes() && !self.exec.unit.is_adopting {
            let at = self.unix_micros().unsigned_abs();
            self.scripts
                .mirror_definitions(&self.stores.own().keyspace, Some(at));
            self.send_control(ShardId(0), ControlMessage::LibrariesChanged);
        }
    }

    /// Applies another member's change of a search index definition, if it is newer than the local one. Returns false if it is unknown
    /// which is newer. The caller must hold the latches of all stores.
    pub(in crate::exec) fn adopt_definition(
        &mut self,
        theirs: &LibraryChange,
    ) -> Result<bool, ErrorReply> {
        let own = match self.scripts.outdated_by(theirs) {
            Ok(own) => own.code.as_deref().and_then(search::decode),
            Err(is_settled) => return Ok(is_settled),
        };
        let mut requests = Vec::from_iter(own.as_ref().map(|own| search::removal_of(own.args())));
        if let Some(code) = &theirs.code {
            let new = search::decode(code).ok_or(ErrorReply::Syntax)?;
            // Dropping the outdated index also removes its aliases. They are not part of this change, so create them again.
            let mut aliases = self.stores.own().keyspace.index_definitions();
            aliases.retain(|known| search::is_alias_of(known.args(), new.args()));
            requests.extend([new].into_iter().chain(aliases));
        }
        self.exec.unit.is_adopting = true;
        let applied = requests
            .iter()
            .try_for_each(|request| self.define_index(request));
        self.exec.unit.is_adopting = false;
        self.scripts
            .mirror_definitions(&self.stores.own().keyspace, None);
        applied?;
        self.scripts.note_adopted(theirs);
        Ok(true)
    }

    /// Runs a command such as `FT.CREATE` that came from another server instead of a client. The caller must hold the latches of all
    /// stores.
    pub(super) fn define_index(&mut self, request: &RequestBuffer) -> Result<(), ErrorReply> {
        let (args, version) = (request.args(), RespVersion::V2);
        let command = kevy_log::COMMANDS.find(args)?;
        self.exec.unit.forget_client();
        self.plan(command, args);
        self.run_sharded(
            super::keys::Call {
                command,
                args,
                version,
                may_attach: false,
            },
            &mut BytesMut::new(),
        )
        .map(drop)
    }
}
