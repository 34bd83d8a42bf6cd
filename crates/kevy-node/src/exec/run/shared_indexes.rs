//! Search on a member whose key prefixes have their own writers (scopes). Index definitions are sent to the other members as function
//! libraries are, and a query needs a local copy of every scope that its index covers.

use crate::clients::Selection;
use crate::exec::Unit;
use crate::exec::control::ControlMessage;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::index_requests::deletes_documents;
use kevy_engine::keyspace::ExpiryMode;
use kevy_member::searched_index;
use kevy_proto::command::Kind;
use kevy_proto::domain::NamedChange;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer, RespVersion};
use std::sync::Arc;

impl Shard {
    /// Refuses a query if this member lacks some of the keys that its index covers.
    pub(in crate::exec) fn admit_query(&self, args: Args<'_>) -> Result<(), ErrorReply> {
        self.scopes.as_ref().map_or(Ok(()), |scoping| {
            scoping.admit_query(&self.stores.shared_definitions().prefixes(args.at(1)))
        })
    }

    /// Refuses `FT.DROPINDEX .. DD` if this member could delete only some of the documents.
    pub(super) fn admit_definition(&self, args: Args<'_>) -> Result<(), ErrorReply> {
        let Some(scoping) = self.scopes.as_ref().filter(|_| deletes_documents(args)) else {
            return Ok(());
        };
        let prefixes = self.stores.shared_definitions().prefixes(args.at(1));
        Ok(scoping.admit_deletion(&prefixes, self.env.now().monotonic)?)
    }

    /// Returns a representative key for each scope (key prefix) that a search command's index covers. The
    /// command names no keys, so these decide which member it is forwarded to.
    pub(in crate::exec) fn sample_keys_of_query(&self, kind: Kind, args: Args<'_>) -> Vec<Vec<u8>> {
        let (Some(router), Some(name)) = (self.env.router(), searched_index(kind, args)) else {
            return Vec::new();
        };
        let prefixes = self.stores.shared_definitions().prefixes(name);
        router.sample_keys(&prefixes).map(<[u8]>::to_vec).collect()
    }

    /// Copies the search index definitions from this shard's store, which the caller must have latched, to the list that is sent to other
    /// members. `at` is the time of the change, if a client made it.
    pub(crate) fn mirror_definitions(&self, at: Option<u64>) {
        self.stores
            .shared_definitions()
            .mirror(&self.stores.latched(self.env.id()).keyspace, at);
    }

    /// Passes a change of the search index definitions on to the other members. `synonyms` is the request, if it has added some. All
    /// stores must be latched.
    pub(super) fn share_definitions(&mut self, unit: &mut Unit, synonyms: Option<Args<'_>>) {
        if self.env.has_scopes() {
            let at = (!unit.is_adopting).then(|| unit.unix_micros(&self.env).unsigned_abs());
            // An adopted change can add many groups, so it is mirrored once, at its end.
            if synonyms.is_some_and(|update| {
                at.is_none_or(|at| {
                    self.stores
                        .shared_definitions()
                        .collect_synonyms(update, at)
                })
            }) {
                return;
            }
            self.mirror_definitions(at);
            if at.is_some() {
                self.send_control(ShardId(0), ControlMessage::LibrariesChanged);
            }
        }
    }

    /// Applies another member's change of a search index definition, if it is newer than the local definition. Returns
    /// false if neither has a timestamp. All stores must be latched.
    pub(in crate::exec) fn adopt_definition(
        &mut self,
        unit: &mut Unit,
        theirs: &NamedChange,
    ) -> Result<bool, ErrorReply> {
        let feeds = Arc::clone(self.stores.feeds().ok_or(ErrorReply::Syntax)?);
        // The other member has accepted the definition, so no limit applies, as in a replay.
        let set_mode = |shard: &mut Self, id, mode| {
            let keyspace = &mut shard.stores.get(id).keyspace;
            let before = keyspace.expiry_mode();
            keyspace.set_expiry_mode(mode);
            (id, before)
        };
        let modes: Vec<_> = (self.env.all_shards())
            .map(|id| set_mode(self, id, ExpiryMode::Ignore))
            .collect();
        unit.is_adopting = true;
        let adopted = feeds.definitions().adopt(theirs, &mut |requests| {
            let outcome =
                (requests.iter()).try_for_each(|request| self.define_index(unit, request));
            self.mirror_definitions(None);
            outcome
        });
        unit.is_adopting = false;
        for (id, mode) in modes {
            set_mode(self, id, mode);
        }
        adopted
    }

    /// Runs a command such as `FT.CREATE` that came from another server instead of a client. The caller must hold the latches of all
    /// stores.
    pub(super) fn define_index(
        &mut self,
        unit: &mut Unit,
        request: &RequestBuffer,
    ) -> Result<(), ErrorReply> {
        let (args, version) = (request.args(), RespVersion::V2);
        let command = kevy_log::COMMANDS.find(args)?;
        unit.selection = Selection::default();
        self.plan(unit, command, args);
        self.run_sharded(
            unit,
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
