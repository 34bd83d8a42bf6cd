//! The locks that a command or a transaction holds, and what it does under them.
//!
//! Locks are taken in the order of the shards, all at once, so that nobody waits in a circle. The clocks are read after the
//! last one: what comes later on a shard has a later time.

use crate::FromReply;
use crate::core::Core;
use crate::reach::Reach;
use crate::shard::{Ran, Shard};
use crate::{KevyError, KevyResult};
use bytes::BytesMut;
use kevy_engine::commands::sort_reach;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::{Command, Context, Effects};
use kevy_proto::command::{Flags, Join, Placement};
use kevy_proto::log::key_of_effect;
use kevy_proto::resp::{Args, Encoder, Reply, ReplyDecoder, RequestBuffer, RespVersion};
use kevy_proto::time::Now;
use std::sync::MutexGuard;

type Guard<'a> = (usize, MutexGuard<'a, Shard>);

/// Locked shards, in order.
#[derive(Debug)]
pub(crate) struct Held<'a> {
    core: &'a Core,
    first: Guard<'a>,
    others: Vec<Guard<'a>>,
    /// Changes counted on all of them when they were locked.
    changes_before: u64,
    /// Something was changed where entries met.
    has_changed_together: bool,
    /// The locks were taken for a read. Set only under `Always`.
    pub(crate) is_read: bool,
    /// When whatever is done took place.
    pub(crate) now: Now,
}

impl<'a> Held<'a> {
    /// Locks `first` and, behind it, `others`.
    ///
    /// # Errors
    /// [`KevyError::Broken`] if one of them is in doubt, [`KevyError::Closed`] after the end.
    pub(crate) fn lock(
        core: &'a Core,
        first: usize,
        others: impl Iterator<Item = usize>,
    ) -> KevyResult<Self> {
        let lock = |index| (index, core.lock_shard(index));
        let first = lock(first);
        let others: Vec<Guard<'a>> = others.map(lock).collect();
        let is_broken = first.1.is_broken || others.iter().any(|(_, shard)| shard.is_broken);
        if is_broken {
            return Err(KevyError::Broken);
        }
        // Who ends the store has waited for us, or we see that it did.
        core.check_open()?;
        let mut held = Self {
            core,
            first,
            others,
            changes_before: 0,
            has_changed_together: false,
            is_read: false,
            now: core.clock.now(),
        };
        // A store's own commands are in database 0. Following a server may have left another selected.
        for (_, shard) in held.shards() {
            shard.keyspace.select(0);
            shard.effects.set_database(0);
        }
        held.changes_before = held.changes();
        Ok(held)
    }

    fn changes(&self) -> u64 {
        let others = self.others.iter().map(|(_, shard)| shard.effects.changes());
        self.first.1.effects.changes() + others.sum::<u64>()
    }

    /// Whether anything was changed since the locks were taken.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed_together || self.changes() != self.changes_before
    }

    /// The shard `index`.
    ///
    /// # Errors
    /// If it is not held.
    pub(crate) fn shard(&mut self, index: usize) -> KevyResult<&mut Shard> {
        if self.first.0 == index {
            return Ok(&mut self.first.1);
        }
        let found = self.others.iter_mut().find(|(held, _)| *held == index);
        found.map(|(_, shard)| &mut **shard).ok_or_else(|| {
            KevyError::InvalidInput(
                "the key is not part of this transaction; pass it to atomic_keys".to_owned(),
            )
        })
    }

    /// Every shard that is held, in order.
    pub(crate) fn shards(&mut self) -> impl Iterator<Item = (usize, &mut Shard)> {
        let first = std::iter::once(&mut self.first);
        let all = first.chain(self.others.iter_mut());
        all.map(|(index, shard)| (*index, &mut **shard))
    }

    /// How many shards are held.
    pub(crate) fn len(&self) -> usize {
        1 + self.others.len()
    }

    /// Makes room on each shard that `command` may let grow.
    ///
    /// # Errors
    /// [`KevyError::OutOfMemory`] if there is none.
    pub(crate) fn make_room(&mut self, command: &Command) -> KevyResult<()> {
        let limit_bytes = self.core.memory_limit_bytes();
        if limit_bytes == 0 || !command.flags.contains(Flags::DENYOOM) {
            return Ok(());
        }
        let (policy, now) = (self.core.config.eviction, self.now);
        let mut shards = self.shards();
        if shards.all(|(_, shard)| shard.make_room(limit_bytes, policy, now)) {
            Ok(())
        } else {
            Err(KevyError::OutOfMemory)
        }
    }

    /// Runs a command whose shards are held.
    ///
    /// # Errors
    /// What it refuses; [`KevyError::Broken`] after a bug.
    pub(crate) fn run(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reach: &Reach,
    ) -> KevyResult<Ran> {
        let now = self.now;
        match reach {
            Reach::One(index) => self.shard(*index)?.run(command, args, now),
            Reach::Owners(_) => {
                let keys = keys_of(command, args);
                self.run_together(command, args, keys.args())
            }
            Reach::Followed => {
                let keys = self.followed(args)?;
                self.run_together(command, args, keys.args())
            }
            Reach::Each => self.run_on_each(command, args),
        }
    }

    /// Brings the entries of `keys` together, runs the command on them, and takes them back.
    fn run_together(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        keys: Args<'_>,
    ) -> KevyResult<Ran> {
        let (core, now) = (self.core, self.now);
        let owner = |key: &[u8]| core.map.owner_of_key(key).index();
        for key in keys.iter() {
            let entry = self.shard(owner(key))?.keyspace.take(key);
            entry.into_iter().for_each(|e| self.first.1.meeting.put(e));
        }
        let mut effects = if self.first.1.effects.wanted() {
            Effects::on()
        } else {
            Effects::off()
        };
        let meeting = &mut self.first.1;
        let ran = meeting.run_at_meeting(&mut effects, command, args, now);
        self.has_changed_together |= effects.changes() > 0;
        for key in keys.iter() {
            if let Some(entry) = self.first.1.meeting.take(key) {
                self.shard(owner(key))?.keyspace.put(entry);
            }
        }
        for effect in effects.iter() {
            let words: Vec<&[u8]> = effect.iter().collect();
            let key = key_of_effect(effect).unwrap_or_default();
            self.shard(owner(key))?.effects.emit(&words);
        }
        if matches!(ran, Err(KevyError::Broken)) {
            self.shards().for_each(|(_, shard)| shard.is_broken = true);
        }
        ran
    }

    /// The keys that a `SORT` with patterns looks at.
    fn followed(&mut self, args: Args<'_>) -> KevyResult<RequestBuffer> {
        let now = self.now;
        let shard = self.shard(self.core.map.owner_of_key(args.at(1)).index())?;
        let mode = shard.keyspace.expiry_mode();
        shard.keyspace.set_expiry_mode(ExpiryMode::Hide);
        let mut nothing = BytesMut::new();
        let mut context = Context {
            keyspace: &mut shard.keyspace,
            reply: Encoder::new(&mut nothing, RespVersion::V3),
            effects: &mut Effects::off(),
            now,
            wait: None,
        };
        let keys = sort_reach(&mut context, args);
        shard.keyspace.set_expiry_mode(mode);
        Ok(keys)
    }

    /// Runs the command on every shard and makes one reply of the replies.
    fn run_on_each(&mut self, command: &'static Command, args: Args<'_>) -> KevyResult<Ran> {
        if self.len() < usize::from(self.core.map.shards()) {
            return Err(KevyError::InvalidInput(format!(
                "{} needs all keys; use atomic instead of atomic_keys",
                command.name
            )));
        }
        let now = self.now;
        let mut parts = Vec::with_capacity(self.len());
        for (_, shard) in self.shards() {
            let weight = shard.keyspace.database_len() as u64;
            let mut ran = shard.run(command, args, now)?;
            let decoded = ReplyDecoder::new().decode(&ran.reply);
            if let Ok(Some((reply, _))) = decoded {
                parts.push((weight, reply));
            }
            ran.reply.clear();
        }
        let how = match command.placement {
            Placement::Split(how) | Placement::EveryShard(how) => how,
            Placement::Together | Placement::Cursor(_) | Placement::Session | Placement::Node => {
                Join::Same
            }
        };
        let total = parts.iter().map(|(weight, _)| weight).sum();
        let ticket = self.first.1.keyspace.rng().below(total);
        let mut reply = BytesMut::new();
        join(how, parts, ticket).encode(&mut reply);
        Ok(Ran { reply, wait: None })
    }
}

pub(crate) fn keys_of(command: &Command, args: Args<'_>) -> RequestBuffer {
    let mut positions = Vec::new();
    command.keys.positions(args, &mut positions);
    RequestBuffer::from_slices(positions.iter().map(|position| args.at(*position)))
}

/// Makes one reply of those of all shards, each with the number of its keys; `ticket` is drawn from their sum.
fn join(how: Join, parts: Vec<(u64, Reply)>, mut ticket: u64) -> Reply {
    let first = parts
        .first()
        .map_or(Reply::Null, |(_, reply)| reply.clone());
    match how {
        Join::Same => first,
        Join::Sum => {
            let number = |reply| i64::from_reply(reply).unwrap_or_default();
            let numbers = parts.into_iter().map(|(_, reply)| number(reply));
            Reply::Integer(numbers.sum())
        }
        Join::Concat | Join::ByPosition => {
            let items = |reply| Vec::<Reply>::from_reply(reply).unwrap_or_default();
            let lists = parts.into_iter().map(|(_, reply)| items(reply));
            Reply::Array(lists.flatten().collect())
        }
        Join::Xor => exclusive_or(&parts),
        Join::Weighted => {
            for (weight, reply) in parts {
                match ticket.checked_sub(weight) {
                    Some(left) => ticket = left,
                    None => return reply,
                }
            }
            first
        }
    }
}

/// The exclusive or of hexadecimal digits.
fn exclusive_or(parts: &[(u64, Reply)]) -> Reply {
    let mut sums: Vec<u32> = Vec::new();
    for (_, reply) in parts {
        let digits = reply.as_bytes().map(|digits| &digits[..]);
        let digits = digits.unwrap_or_default().iter();
        let digits = digits.filter_map(|digit| char::from(*digit).to_digit(16));
        for (place, digit) in digits.enumerate() {
            match sums.get_mut(place) {
                Some(sum) => *sum ^= digit,
                None => sums.push(digit),
            }
        }
    }
    let digits = sums.into_iter().filter_map(|sum| char::from_digit(sum, 16));
    Reply::Simple(digits.collect::<String>().into())
}
