//! Runs search commands on shards that are all locked, one shard after the other.

use super::catalog::Catalog;
use super::define::{UNKNOWN_INDEX, check_database};
use super::documents::Documents;
use super::query::{Deadline, Query};
use super::running::{Search, run_in_turn};
use crate::commands::is_option;
use crate::executor::{QueryOptions, Ran, Request, Shards, run_everywhere};
use crate::index_requests::deletes_documents;
use crate::{Command, Context, Keyspace};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::BytesMut;
use kevy_proto::command::{Join, Kind};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::slot::SlotMap;
use kevy_proto::time::UnixMillis;
use kevy_search::{Lookup, Summary};

/// The most that `percent_indexed` shows before the build is done, since clients wait for 1.
const ALMOST_DONE: f64 = 0.99;

/// The keyspaces that a command reads.
enum Locked<'a> {
    One(&'a mut Keyspace),
    All(&'a mut dyn Shards, SlotMap),
}

/// Runs any search command, and appends its reply or its error.
pub(crate) fn execute(shards: &mut impl Shards, request: Request<'_>, out: &mut BytesMut) -> Ran {
    let Request { command, args, .. } = request;
    let (options, mut reply) = (shards.query_options(), Encoder::new(out, request.version));
    let mut locked = Locked::All(shards, request.map);
    if command.is_write() {
        // Check all shards before changing any: a failure in a later shard could not be undone in the earlier ones.
        let built =
            needed_index(command, args).map_or(Ok(()), |name| locked.check_built(name, &|_| true));
        built.inspect_err(|error| reply.error(error))?;
        return run_everywhere(shards, request, Join::Same, out);
    }
    let read = locked.read(
        (args, request.database),
        (options, request.now.unix),
        &mut reply,
    );
    read.map(|()| None).inspect_err(|error| reply.error(error))
}

/// Runs a command that only reads, on a keyspace that has all keys. It has no clock, and so no time limit.
pub(super) fn read_unsharded(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let database = cx.keyspace.database();
    Locked::One(cx.keyspace).read(
        (args, database),
        (QueryOptions::default(), cx.now.unix),
        &mut cx.reply,
    )
}

/// The name of the index that must be built before a request can run.
pub(crate) fn needed_index<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    let is_needed = command.kind == Kind::Query
        || (command.kind == Kind::DefineIndex && deletes_documents(args));
    is_needed.then(|| args.at(1))
}

impl Locked<'_> {
    fn count(&self) -> u16 {
        match self {
            Self::One(_) => 1,
            Self::All(_, map) => map.shards(),
        }
    }

    fn keyspace(&mut self, shard: u16) -> &mut Keyspace {
        match self {
            Self::One(keyspace) => keyspace,
            Self::All(shards, _) => shards.keyspace(ShardId(shard)),
        }
    }

    /// Runs a read-only search command and writes its reply. After an error, nothing has been written.
    fn read(
        &mut self,
        (args, database): (Args<'_>, u32),
        (options, now): (QueryOptions, UnixMillis),
        reply: &mut Encoder<'_>,
    ) -> Result<(), ErrorReply> {
        if is_option(args, 0, "FT.INFO") {
            self.describe(args.at(1), now, reply)
        } else if is_option(args, 0, "FT._LIST") {
            let names: Vec<_> = self
                .keyspace(0)
                .catalog()
                .into_iter()
                .flat_map(Catalog::names)
                .collect();
            reply.set(names.len());
            names.iter().for_each(|name| reply.bulk(name));
            Ok(())
        } else if is_option(args, 0, "FT.SYNDUMP") {
            let index = self
                .keyspace(0)
                .catalog()
                .and_then(|catalog| catalog.get(args.at(1)));
            index
                .map(|index| index.synonyms().write(reply))
                .ok_or(UNKNOWN_INDEX)
        } else if is_option(args, 0, "FT.DICTDUMP") {
            let words = self
                .keyspace(0)
                .catalog()
                .and_then(|catalog| catalog.dictionary(args.at(1)))
                .unwrap_or_default();
            reply.set(words.len());
            words.iter().for_each(|word| reply.bulk(word));
            Ok(())
        } else if is_option(args, 0, "FT.CURSOR") {
            self.use_cursor(args, (options, now), reply)
        } else {
            let name = args.at(1);
            let mut query = self.parse(args, options)?;
            check_database(database)?;
            if (0..self.count()).any(|shard| self.keyspace(shard).is_building_index(name)) {
                self.check_built(name, &|keyspace| keyspace.lacks_fields_for(args))?;
                query = self.parse(args, options)?;
            }
            self.answer(query, now, reply)
        }
    }

    /// Parses a query with the definition of the shard that has the fewest fields ready.
    fn parse(&mut self, args: Args<'_>, options: QueryOptions) -> Result<Query, ErrorReply> {
        let slowest = (0..self.count())
            .min_by_key(|shard| self.keyspace(*shard).ready_index_fields(args.at(1)));
        Query::parse(self.keyspace(slowest.unwrap_or(0)), args, options)
    }

    /// Runs `FT.CURSOR`. The first shard has the cursors, and any may have their documents.
    fn use_cursor(
        &mut self,
        args: Args<'_>,
        (options, now): (QueryOptions, UnixMillis),
        reply: &mut Encoder<'_>,
    ) -> Result<(), ErrorReply> {
        let taken = (self.keyspace(0)).with_catalog(|catalog, _| {
            catalog.cursors().command(args, now.0.unsigned_abs(), reply)
        });
        let Some(mut cursor) = taken? else {
            return Ok(());
        };
        let deadline = Deadline::after(cursor.timeout_ms(), options.clock);
        let definition = Arc::clone(cursor.definition());
        for shard in 0..self.count() {
            (self.keyspace(shard))
                .with_catalog(|catalog, keyspace| catalog.update_at(keyspace, now.0));
        }
        let lookup: &mut Lookup<'_> = &mut |key, visit| {
            let shard = match self {
                Self::One(_) => 0,
                Self::All(_, map) => map.owner_of_key(key).0,
            };
            (self.keyspace(shard)).in_database(0, |keyspace| {
                let index = keyspace
                    .catalog()
                    .and_then(|catalog| catalog.get(definition.name()));
                let index =
                    index.filter(|index| index.ready_fields() >= Some(definition.ready_fields()));
                let index = index.map(|index| (index.index(), index.synonyms()));
                Documents {
                    keyspace,
                    now_ms: now.0,
                }
                .read_live(key, &mut |content| visit(content, index));
            });
        };
        cursor.load(lookup, &|| deadline.has_passed())?;
        (self.keyspace(0)).with_catalog(|catalog, _| catalog.cursors().write_batch(cursor, reply));
        Ok(())
    }

    fn answer(
        &mut self,
        query: Query,
        now: UnixMillis,
        reply: &mut Encoder<'_>,
    ) -> Result<(), ErrorReply> {
        let mut search = Search::new(query, now, reply.version());
        let suits = (0..self.count()).all(|shard| search.add_shard(self.keyspace(shard)));
        if !suits {
            return Err(UNKNOWN_INDEX);
        }
        loop {
            search.compute(&run_in_turn, &|| false);
            let Some(shard) = search.shard_to_read() else {
                return search.reply(reply);
            };
            search.read(self.keyspace(shard.0));
        }
    }

    /// Fails if the index is still being built in a shard for which `is_needed` holds. It first advances the build once in each shard,
    /// which completes a small index.
    fn check_built(
        &mut self,
        name: &[u8],
        is_needed: &dyn Fn(&Keyspace) -> bool,
    ) -> Result<(), ErrorReply> {
        for shard in 0..self.count() {
            let keyspace = self.keyspace(shard);
            keyspace.with_catalog(|catalog, keyspace| catalog.advance(name, keyspace));
            if keyspace.is_building_index(name) && is_needed(keyspace) {
                return Err(ErrorReply::quoting(
                    "LOADING the index '",
                    name,
                    "' is still being built; FT.INFO shows the progress",
                ));
            }
        }
        Ok(())
    }

    fn describe(
        &mut self,
        name: &[u8],
        now: UnixMillis,
        reply: &mut Encoder<'_>,
    ) -> Result<(), ErrorReply> {
        let is_building = self.check_built(name, &|_| true).is_err();
        let (mut summary, mut progress, count) = (Summary::default(), 0.0, self.count());
        for shard in 0..count {
            self.keyspace(shard).with_catalog(|catalog, keyspace| {
                catalog.update_at(keyspace, now.0);
                if let Some(index) = catalog.get(name) {
                    summary.add(&index.index().summary(now.0.unsigned_abs()));
                    progress += catalog.progress(index) / f64::from(count);
                }
            });
        }
        let index = self
            .keyspace(0)
            .catalog()
            .and_then(|catalog| catalog.get(name))
            .ok_or(UNKNOWN_INDEX)?;
        index.definition().write_info(
            &summary,
            is_building.then_some(ALMOST_DONE.min(progress)),
            reply,
        );
        Ok(())
    }
}
