//! Valkey keeps a hash whose fields have all expired until it has removed them, and accepts it as the source of `RENAME` and `COPY`.

use crate::exec::Unit;
use crate::shard::Shard;
use kevy_engine::commands::copy_database;
use kevy_engine::keyspace::Entry;
use kevy_engine::value::{Collection, Hash};
use kevy_proto::resp::{Args, RequestBuffer};

impl Shard {
    /// Applies a Valkey `RENAME`, `RENAMENX` or `COPY` whose source is missing here. Returns whether it did.
    ///
    /// An `HDEL` skips expired fields on the primary, but is propagated unchanged and removes them here. So a source that is missing here
    /// is a hash with no live fields, and the request's only visible result is that its destination is deleted.
    pub(super) fn apply_to_expired_hash(
        &mut self,
        unit: &mut Unit,
        name: &str,
        args: Args<'_>,
    ) -> Result<bool, String> {
        if !(self.exec.upstream.is_valkey && matches!(name, "rename" | "renamenx" | "copy")) {
            return Ok(false);
        }
        let now = self.env.now().unix.0;
        let has_expired_fields = |entry: &Entry| match entry {
            Entry::Object(object) => (object.collection::<Hash>())
                .and_then(Hash::next_deadline)
                .is_some_and(|at| at < now),
            Entry::String(_) => false,
        };
        let source = self
            .keyspace_of(args.at(1))
            .held(args.at(1))
            .map(has_expired_fields);
        // Warn that the result may differ from the primary's: Valkey's `COPY` omits expired fields, and its stream does not say which
        // those were.
        if source.is_none_or(|has_expired| has_expired && name == "copy") {
            self.report_ambiguity(name, args.at(2));
        }
        if source.is_some() {
            return Ok(false);
        }
        let selected = self.exec.upstream.database;
        let destination = (name == "copy").then(|| copy_database(args)).flatten();
        self.exec.upstream.database = destination.unwrap_or(selected);
        let applied =
            self.apply_requests(unit, &[RequestBuffer::from_slices([b"DEL", args.at(2)])]);
        self.exec.upstream.database = selected;
        applied.map(|()| true)
    }
}
