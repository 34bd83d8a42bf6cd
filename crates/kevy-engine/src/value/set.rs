//! Sets: members without order, each once.
//!
//! As in Redis 7.2, a small set is one allocation of sorted integers ([`ints`]) or of consecutive
//! strings ([`strings`]). A large set is a table ([`large`]). The reported encoding never goes back
//! to a smaller one, but a set [`stays_compact`] while it has few members.

mod ints;
mod large;
mod member;
mod strings;
#[cfg(test)]
mod tests;

pub(crate) use member::Member;

use super::batch::emit_in_batches;
use super::capture::Capturable;
use super::{Collection, EncodingLimits, becomes_compact, stays_compact};
use crate::Effects;
use crate::keyspace::{Encoding, Value};
use crate::mover::Mover;
use crate::number::parse_i64;
use crate::raw::CompactBytes;
use crate::segmented::{POSITIONS, draw_to_front};
use alloc::boxed::Box;
use alloc::vec::Vec;
use either::Either::{Left, Right};
use ints::Ints;
use kevy_proto::rng::Rng;
use large::Large;
use strings::Strings;

/// A set.
#[derive(Clone, Debug)]
pub struct Set {
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    /// An encoded [`Ints`] or [`Strings`], distinguished by the first byte. The empty set has no bytes.
    Small(SmallBytes),
    Large(Box<Large>),
}

type SmallBytes = CompactBytes<14>;

/// A borrowed view of the set in its current representation.
enum View<'a> {
    Ints(Ints<'a>),
    Strings(Strings<'a>),
    Large(&'a Large),
}

impl Default for Set {
    fn default() -> Self {
        Self {
            form: Form::Small(SmallBytes::default()),
        }
    }
}

impl Set {
    /// Number of members.
    pub(crate) fn len(&self) -> usize {
        match self.view() {
            View::Ints(ints) => ints.len(),
            View::Strings(strings) => strings.len(),
            View::Large(large) => large.len(),
        }
    }

    /// Whether there are no members.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `member` is in the set.
    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        match self.view() {
            View::Ints(ints) => parse_i64(member).is_some_and(|number| ints.find(number).is_ok()),
            View::Strings(strings) => strings.find(member).is_some(),
            View::Large(large) => large.contains(member),
        }
    }

    /// All members: of a set of integers in ascending order, of a small set in the order of insertion, of a large one in no
    /// order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Member<'_>> {
        match self.view() {
            View::Ints(ints) => Left(ints.iter().map(Member::from)),
            View::Strings(strings) => Right(Left(strings.iter().map(Member::from))),
            View::Large(large) => Right(Right(large.iter().map(Member::from))),
        }
    }

    /// Adds a member; says whether it is new.
    pub(crate) fn add(&mut self, member: &[u8], limits: &EncodingLimits) -> bool {
        match &mut self.form {
            Form::Large(large) => large.add(member),
            Form::Small(bytes) if bytes.is_empty() => {
                self.add_first(member, limits);
                true
            }
            Form::Small(bytes) if Ints::are_in(bytes) => match parse_i64(member) {
                Some(number) => self.add_number(number, limits),
                None => self.add_string_to_ints(member, limits),
            },
            Form::Small(bytes) => {
                let is_new = Strings::of(bytes).find(member).is_none();
                if is_new {
                    self.add_string(member, limits);
                }
                is_new
            }
        }
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match &mut self.form {
            Form::Small(bytes) => mover.move_bytes(bytes),
            Form::Large(large) => {
                mover.move_box(large);
                large.relocate(mover);
            }
        }
    }

    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match &mut self.form {
            Form::Small(_) => None,
            Form::Large(large) => Some(&mut **large),
        }
    }

    /// Removes all members, and returns them.
    pub(crate) fn take_all(&mut self) -> Vec<Vec<u8>> {
        let all: Vec<Vec<u8>> = self.iter().map(|member| member.to_vec()).collect();
        if let Form::Large(large) = &mut self.form
            && large.is_captured()
        {
            all.iter().for_each(|member| _ = large.remove(member));
        } else {
            *self = Self::default();
        }
        all
    }

    /// Removes a member; says whether it was there.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match &mut self.form {
            Form::Large(large) => large.remove(member),
            Form::Small(bytes) if bytes.is_empty() => false,
            Form::Small(bytes) if Ints::are_in(bytes) => {
                parse_i64(member).is_some_and(|number| ints::remove(bytes, number))
            }
            Form::Small(bytes) => strings::remove(bytes, member),
        }
    }

    /// A random member; all are equally likely.
    pub(crate) fn random(&self, rng: &mut Rng) -> Option<Member<'_>> {
        let mut pick = |length: usize| rng.below(length as u64) as usize;
        match self.view() {
            View::Ints(ints) => ints.get(pick(ints.len())).map(Member::from),
            View::Strings(strings) => strings.iter().nth(pick(strings.len())).map(Member::from),
            View::Large(large) => large.random(rng).map(Member::from),
        }
    }

    /// `count` different random members in random order, or all if there are no more.
    pub(crate) fn sample(&self, count: usize, rng: &mut Rng) -> Vec<Member<'_>> {
        if let Form::Large(large) = &self.form {
            let chosen = large.sample(count, rng).into_iter();
            return chosen.map(Member::from).collect();
        }
        let mut all: Vec<Member<'_>> = self.iter().collect();
        draw_to_front(&mut all, count, rng);
        all
    }

    /// Returns about `count` members from cursor `from` (0 at first), and the next cursor (`None`
    /// at the end). A member that exists throughout the scan is returned at least once.
    pub(crate) fn scan(&self, from: u64, count: usize) -> (Vec<Member<'_>>, Option<u64>) {
        let Form::Large(large) = &self.form else {
            let has_ended = from >= POSITIONS && self.encoding() == Encoding::Hashtable;
            return (self.iter().take_while(|_| !has_ended).collect(), None);
        };
        let (found, next) = large.scan(from, count);
        (found.into_iter().map(Member::from).collect(), next)
    }

    #[inline]
    fn view(&self) -> View<'_> {
        match &self.form {
            Form::Large(large) => View::Large(large),
            Form::Small(bytes) if Ints::are_in(bytes) => View::Ints(Ints::of(bytes)),
            Form::Small(bytes) => View::Strings(Strings::of(bytes)),
        }
    }

    fn add_first(&mut self, member: &[u8], limits: &EncodingLimits) {
        match parse_i64(member) {
            Some(number) if limits.set_max_intset_entries > 0 => {
                _ = self.add_number(number, limits);
            }
            Some(_) | None => self.add_string(member, limits),
        }
    }

    /// Adds a new member to a set that is empty or holds [`Strings`].
    fn add_string(&mut self, member: &[u8], limits: &EncodingLimits) {
        if let Form::Small(bytes) = &mut self.form {
            let len = Strings::of(bytes).len();
            let is_outgrown = strings::is_outgrown(bytes) || !may_be_string(member, len, limits);
            if !is_outgrown
                || stays_compact(
                    len + 1,
                    bytes.len() + member.len(),
                    limits.set_max_listpack_entries,
                )
            {
                strings::push(bytes, member);
                if is_outgrown {
                    strings::set_outgrown(bytes);
                }
                return;
            }
        }
        self.enlarge(limits);
        self.add(member, limits);
    }

    fn add_number(&mut self, number: i64, limits: &EncodingLimits) -> bool {
        let Form::Small(bytes) = &mut self.form else {
            return false;
        };
        if !ints::add(bytes, number) {
            return false;
        }
        if Ints::of(bytes).len() > limits.set_max_intset_entries {
            self.enlarge(limits);
        }
        true
    }

    /// Converts an intset so that it can hold a non-integer, and adds `member`. Always returns
    /// true, since the member must be new.
    fn add_string_to_ints(&mut self, member: &[u8], limits: &EncodingLimits) -> bool {
        let numbers_fit = self
            .iter()
            .all(|number| number.len() <= limits.set_max_listpack_value);
        if self.len() >= limits.set_max_listpack_entries.min(strings::MOST) {
            self.enlarge(limits);
            return self.add(member, limits);
        }
        self.make_strings(!numbers_fit);
        self.add_string(member, limits);
        true
    }

    fn make_strings(&mut self, is_outgrown: bool) {
        let mut bytes = SmallBytes::default();
        self.iter()
            .for_each(|member| strings::push(&mut bytes, &member));
        if is_outgrown {
            strings::set_outgrown(&mut bytes);
        }
        self.form = Form::Small(bytes);
    }

    /// Converts the set to a hash table.
    fn enlarge(&mut self, limits: &EncodingLimits) {
        let mut large = Large::new(limits.hash_seed);
        self.iter().for_each(|member| {
            large.add(&member);
        });
        self.form = Form::Large(Box::new(large));
    }
}

/// Whether a set of `length` strings stays within the listpack limits after adding `member`.
fn may_be_string(member: &[u8], length: usize, limits: &EncodingLimits) -> bool {
    length < limits.set_max_listpack_entries.min(strings::MOST)
        && member.len() <= limits.set_max_listpack_value
}

impl Collection for Set {
    fn view(value: &Value) -> Option<&Self> {
        if let Value::Set(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::Set(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn into_value(self) -> Value {
        Value::Set(self)
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }

    fn encoding(&self) -> Encoding {
        match &self.form {
            Form::Small(bytes) if Ints::are_in(bytes) => Encoding::Intset,
            Form::Small(bytes) if !strings::is_outgrown(bytes) => Encoding::Listpack,
            Form::Small(_) | Form::Large(_) => Encoding::Hashtable,
        }
    }

    #[inline]
    fn shrink_to_fit(&mut self, limits: &EncodingLimits) {
        if let Form::Large(large) = &mut self.form
            && becomes_compact(
                large.len(),
                || large.member_bytes(),
                limits.set_max_listpack_entries,
            )
            && !large.is_captured()
        {
            self.make_strings(true);
        }
    }

    fn heap_bytes(&self) -> usize {
        match &self.form {
            Form::Small(bytes) => bytes.heap_bytes(),
            Form::Large(large) => large.heap_bytes(),
        }
    }

    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        let members: Vec<Member<'_>> = self.iter().collect();
        emit_in_batches(
            effects,
            b"SADD",
            key,
            members.iter().map(|member| &**member),
        );
    }
}
