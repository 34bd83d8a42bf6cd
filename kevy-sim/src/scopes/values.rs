//! Values of all types that one client writes in one scope, and what may be seen of them later.
//!
//! Each value is made of a number that is written once. So whatever is read back is either one of those that were written, with its
//! type and its deadline, or a mistake.

use crate::checks::Violation;
use crate::checks::durability::{Ack, Losses};
use crate::reply::{Reply, Request, bulk, request};
use crate::swarm::Options;
use crate::turmoil_host::UNIX_START_MILLIS;

/// How many bytes a long value has: three of them need more than one frame of a move.
const LONG_BYTES: usize = 100_000;
/// No run writes so many values that their numbers need more bits.
const NUMBER_BITS: u32 = 20;
/// Deadlines are after the end of every simulation.
const DEADLINES_FROM: i64 = UNIX_START_MILLIS + 86_400_000;

/// A type of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Document,
    Filter,
    Text,
    List,
    Hash,
    Set,
    SortedSet,
    Stream,
    Long,
}

impl Kind {
    pub(super) const ALL: [Self; 9] = [
        Self::Document,
        Self::Filter,
        Self::Text,
        Self::List,
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::Long,
    ];

    /// The types that a run uses. `Long` is the last.
    pub(super) fn of_run(options: &Options) -> &'static [Self] {
        let first = if options.has_module_types() {
            Self::Document
        } else {
            Self::Text
        };
        &Self::ALL[first as usize..]
    }

    /// The key for a client.
    pub(super) fn key(self, prefix: &str, client: u32) -> String {
        format!("{prefix}{self:?}{client}")
    }

    /// Replaces the value by the one that is made of this number.
    pub(super) fn write(self, prefix: &str, client: u32, number: u64) -> Vec<Request> {
        let key = &self.key(prefix, client);
        let (one, next) = (number.to_string(), (number + 1).to_string());
        let made = match self {
            Self::Document => request(["JSON.SET", key, "$", &document(number)]),
            Self::Filter => [
                request(["BF.INSERT", key, "CAPACITY", "300", "ITEMS"]),
                set_bits(number),
            ]
            .concat(),
            Self::Text => request(["SET", key, &one]),
            Self::List => request(["RPUSH", key, &one, "between", &next]),
            Self::Hash => request(["HSET", key, "one", &one, "next", &next]),
            Self::Set => request(["SADD", key, &one, &next]),
            Self::SortedSet => request(["ZADD", key, "1.5", &one, "2", &next]),
            Self::Stream => request(["XADD", key, &format!("{one}-1"), "next", &next]),
            Self::Long => request(["SET", key, &long(number)]),
        };
        let mut all = vec![request(["DEL", key]), made];
        if let Some(deadline) = deadline(number) {
            all.push(request(["PEXPIREAT", key, &deadline.to_string()]));
        }
        all
    }

    /// Reads value and deadline.
    pub(super) fn read(self, prefix: &str, client: u32) -> [Request; 2] {
        let key = &self.key(prefix, client);
        let value = match self {
            Self::Document => request(["JSON.GET", key]),
            Self::Filter => [request(["BF.MEXISTS", key]), set_bits(u64::MAX)].concat(),
            Self::Text | Self::Long => request(["GET", key]),
            Self::List => request(["LRANGE", key, "0", "-1"]),
            Self::Hash => request(["HGETALL", key]),
            Self::Set => request(["SMEMBERS", key]),
            Self::SortedSet => request(["ZRANGE", key, "0", "-1", "WITHSCORES"]),
            Self::Stream => request(["XRANGE", key, "-", "+"]),
        };
        [value, request(["PEXPIRETIME", key])]
    }

    /// What [`Kind::read`] is answered if the value is the one made of this number, or none.
    fn shown(self, number: Option<u64>) -> [Reply; 2] {
        let Some(number) = number else {
            let is_text = matches!(self, Self::Document | Self::Text | Self::Long);
            let nothing = if is_text {
                Reply::Null
            } else if matches!(self, Self::Filter) {
                bits(0)
            } else {
                Reply::Array(Vec::new())
            };
            return [nothing, Reply::Integer(-2)];
        };
        let (one, next) = (number.to_string(), (number + 1).to_string());
        let array = |texts: &[&str]| Reply::Array(texts.iter().map(bulk).collect());
        let value = match self {
            Self::Document => bulk(document(number)),
            Self::Filter => bits(number),
            Self::Text => bulk(&one),
            Self::List => array(&[&one, "between", &next]),
            Self::Hash => array(&["one", &one, "next", &next]),
            Self::Set => array(&[&one, &next]),
            Self::SortedSet => array(&[&one, "1.5", &next, "2"]),
            Self::Stream => {
                let entry = [bulk(format!("{one}-1")), array(&["next", &next])];
                Reply::Array(vec![Reply::Array(entry.into())])
            }
            Self::Long => bulk(long(number)),
        };
        [value, Reply::Integer(deadline(number).unwrap_or(-1))]
    }
}

fn document(number: u64) -> String {
    format!(r#"{{"z":{number},"a":[{number}.5,{{"text":"{number:0200}"}}]}}"#)
}

/// A filter holds a number as the positions of its set bits. At its capacity, none of them is a false positive of the others.
fn set_bits(number: u64) -> Request {
    (0..NUMBER_BITS)
        .filter(|bit| number >> bit & 1 == 1)
        .map(|bit| bit.to_string().into_bytes())
        .collect()
}

fn bits(number: u64) -> Reply {
    Reply::Array(
        (0..NUMBER_BITS)
            .map(|bit| Reply::Integer((number >> bit & 1) as i64))
            .collect(),
    )
}

fn long(number: u64) -> String {
    let digits = number.to_string();
    "0".repeat(LONG_BYTES - digits.len()) + &digits
}

/// Every other value has one.
fn deadline(number: u64) -> Option<i64> {
    number
        .is_multiple_of(2)
        .then_some(DEADLINES_FROM + number as i64)
}

/// What is known of one value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    /// All numbers that were written, or were to be.
    tried: Vec<u64>,
    /// Of those: writes of which nobody knows whether and when they were done.
    open: Vec<u64>,
    told: Told,
    /// Each acknowledged write, with what it replaced.
    replaced: Vec<(Ack, Told)>,
}

/// What must be there, unless a write that is open was done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Told {
    /// No value.
    #[default]
    Nothing,
    /// The one that is made of this number.
    Made(u64),
}

impl Known {
    /// The last acknowledged write.
    pub(super) fn last_ack(&self) -> Option<Ack> {
        self.replaced.last().map(|(ack, _)| *ack)
    }

    /// A value is about to be written.
    pub(super) fn attempt(&mut self, number: u64) {
        self.tried.push(number);
        self.open.push(number);
    }

    /// It was not done, and never will be.
    pub(super) fn refuse(&mut self, number: u64) {
        self.open.retain(|open| *open != number);
    }

    /// It was done.
    pub(super) fn acknowledge(&mut self, number: u64, ack: Ack) {
        self.replaced.push((ack, self.told));
        self.refuse(number);
        self.told = Told::Made(number);
    }

    /// Compares what is read with what may be there.
    ///
    /// # Errors
    /// Something else is.
    pub(super) fn check(
        &self,
        kind: Kind,
        seen: &[Reply],
        losses: &impl Losses,
    ) -> Result<(), Violation> {
        let is = |number: Option<u64>| kind.shown(number) == seen;
        let may_be = |number: &u64| is(Some(*number));
        let was = || self.tried.iter().any(may_be) || is(None);
        let fits = |told| match told {
            Told::Nothing => is(None),
            Told::Made(number) => is(Some(number)),
        };
        let mut undone = self
            .replaced
            .iter()
            .rev()
            .take_while(|(ack, _)| losses.may_lose(*ack));
        if fits(self.told) || undone.any(|(_, told)| fits(*told)) || self.open.iter().any(may_be) {
            return Ok(());
        }
        let was = was();
        let (check, told) = (
            if was {
                "no_lost_ack"
            } else {
                "move_keeps_values"
            },
            self.told,
        );
        let mut seen = format!("{seen:?}");
        seen.truncate(200);
        let what = format!(
            "{kind:?} is {seen}, acknowledged was {told:?}, open {:?}",
            self.open
        );
        Err(Violation::new(check, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::durability::PowerLosses;

    fn check_name(known: &Known, kind: Kind, seen: &[Reply]) -> Option<&'static str> {
        known
            .check(kind, seen, &PowerLosses::default())
            .err()
            .map(|violation| violation.check)
    }

    #[test]
    fn what_was_acknowledged_or_is_open_may_be_seen() {
        for kind in Kind::ALL {
            let mut known = Known::default();
            assert_eq!(check_name(&known, kind, &kind.shown(None)), None);
            known.attempt(7);
            known.acknowledge(7, Ack::default());
            known.attempt(8);
            known.attempt(9);
            known.refuse(9);
            assert_eq!(check_name(&known, kind, &kind.shown(Some(7))), None);
            assert_eq!(check_name(&known, kind, &kind.shown(Some(8))), None);
            for lost in [None, Some(9)] {
                let found = check_name(&known, kind, &kind.shown(lost));
                assert_eq!(found, Some("no_lost_ack"));
            }
        }
    }

    #[test]
    fn a_value_without_its_deadline_or_of_another_type_is_found() {
        let mut known = Known::default();
        known.attempt(8);
        known.acknowledge(8, Ack::default());
        let [value, _] = Kind::Hash.shown(Some(8));
        let without = [value, Reply::Integer(-1)];
        assert_eq!(
            check_name(&known, Kind::Hash, &without),
            Some("move_keeps_values")
        );
        let of_another = Kind::List.shown(Some(8));
        assert_eq!(
            check_name(&known, Kind::Hash, &of_another),
            Some("move_keeps_values")
        );
    }
}
