//! Requests in append-only files of Redis 8 that kevy has no command for.

use kevy_engine::commands::copy_database;
use kevy_engine::number::database_below;
pub(super) use kevy_engine::redis_aof::newer::{
    count_delivery, is_delivery, limits_entries_read, unsupported_type, with_entries_read_limited,
};
use kevy_engine::{Command, Keyspace};
use kevy_proto::command::Kind;
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::resp::Args;
use std::collections::BTreeMap;

/// The keys skipped for their unsupported types, with those types. Later AOF commands may still rename, copy or replace them.
#[derive(Debug, Default)]
pub(super) struct Skipped(BTreeMap<(u32, Vec<u8>), String>);

impl Skipped {
    pub(super) fn add(&mut self, database: u32, key: &[u8], kind: String) {
        self.0.insert((database, key.to_vec()), kind);
    }

    /// The type of each key.
    pub(super) fn types(&self) -> impl Iterator<Item = &String> {
        self.0.values()
    }

    /// Applies a command's effect to the set of skipped keys. Returns true if the command is thereby handled, and must not be executed.
    pub(super) fn follow(
        &mut self,
        command: &Command,
        args: Args<'_>,
        keyspace: &mut Keyspace,
    ) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let database = keyspace.database();
        let name = |at| (database, args.at(at).to_vec());
        let number = |at| database_below(args.at(at), MAX_DATABASES).unwrap_or(database);
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "few commands suit a key of any type"
        )]
        match command.kind {
            Kind::Rename | Kind::RenameIfAbsent | Kind::Copy | Kind::Move
                if let Some(kind) = self.0.get(&name(1)).cloned() =>
            {
                let (database, key) = match command.kind {
                    Kind::Copy => (copy_database(args).unwrap_or(database), args.at(2)),
                    Kind::Move => (number(2), args.at(1)),
                    _ => (database, args.at(2)),
                };
                if command.kind != Kind::Copy {
                    self.0.remove(&name(1));
                }
                keyspace.in_database(database, |keyspace| keyspace.take(key));
                self.add(database, key, kind);
                return true;
            }
            Kind::FlushAll => self.0.clear(),
            Kind::FlushDatabase => self
                .0
                .retain(|(key_database, _), _| *key_database != database),
            Kind::SwapDatabases => {
                let pair = [number(1), number(2)];
                for ((of, key), kind) in std::mem::take(&mut self.0) {
                    let at = pair.iter().position(|swapped| *swapped == of);
                    self.0.insert((at.map_or(of, |at| pair[1 - at]), key), kind);
                }
            }
            // Commands such as `EXPIRE` change only the TTL, so the key stays skipped.
            Kind::Update if command.group == "generic" => {}
            // Any other successful request on a skipped key has removed or replaced it.
            _ => {
                let mut positions = Vec::new();
                command.keys.positions(args, &mut positions);
                for at in positions {
                    self.0.remove(&name(at));
                }
            }
        }
        false
    }
}
