//! The label that divides an entry into *units*, and names their clients. A unit is one command, transaction or script.
//!
//! ```text
//! label     EVENT key runs clients
//! runs      format | server, u32 | run ...
//! run       flags | [client] | [length, command] | [number] | [each] | [units]
//! clients   (client | length, address | length, name | length, library | length, version) ...
//! ```
//!
//! The runs cover the entry's other requests, in order. The label has the form of those for keyspace events, so older releases pass it on
//! and otherwise ignore it. Its key selects a scope.

use super::{Entries, Requests, push_encoded_effects};
use crate::log::LABEL;
use crate::resp::Args;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::fmt;
use unsigned_varint::encode;

/// The first byte of the runs. It is no digit, which tells this label from the others.
const FORMAT: u8 = 1;
const WORDS: u8 = 4;

/// The flags of a run. The client and the command are those of the previous run, unless they follow.
const HAS_CLIENT: u8 = 1;
const HAS_COMMAND: u8 = 1 << 1;
const HAS_NUMBER: u8 = 1 << 2;
const IS_TRANSACTION: u8 = 1 << 3;
const HAS_EACH: u8 = 1 << 4;
/// The remaining bits hold the number of units, or 0 if that follows.
const UNITS_SHIFT: u8 = 5;

/// Consecutive requests of an entry that one client has caused with one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run<'a> {
    /// The number that the server has given to the client. It is 0 for the server's own writes.
    pub client: u64,
    /// The name of the command that the client has sent.
    pub command: &'a str,
    /// Set if the unit may have further runs. They have the same client and number.
    pub number: Option<u32>,
    /// The command was sent between `MULTI` and `EXEC`.
    pub is_transaction: bool,
    /// How many units the run has. It is 1 if there is a `number`.
    pub units: u64,
    /// How many requests each of them has.
    pub each: u64,
}

impl Run<'_> {
    /// A run of `count` requests that no client has caused.
    pub fn of_server(count: u64) -> Self {
        Self {
            number: Some(0),
            units: 1,
            each: count,
            ..Self::default()
        }
    }

    /// Extends this run by the `next` one, if it can describe both. Returns whether it has.
    #[inline]
    pub fn absorb(&mut self, next: &Self) -> bool {
        let is_alike = self.client == next.client
            && self.number == next.number
            && (self.number.is_some() || self.each == next.each)
            && self.is_transaction == next.is_transaction
            && is_same(self.command, next.command);
        match self.number {
            _ if !is_alike => {}
            Some(_) => self.each += next.each,
            None => self.units += next.units,
        }
        is_alike
    }
}

#[inline]
fn is_same(one: &str, other: &str) -> bool {
    core::ptr::eq(one, other) || one == other
}

/// What a client has told about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientDetails<'a> {
    /// Its address, as `CLIENT LIST` shows it.
    pub address: &'a [u8],
    /// `CLIENT SETNAME`.
    pub name: &'a [u8],
    /// `CLIENT SETINFO LIB-NAME`.
    pub library: &'a [u8],
    /// `CLIENT SETINFO LIB-VER`.
    pub version: &'a [u8],
}

impl<'a> ClientDetails<'a> {
    /// A longer field is cut off, so that a client cannot fill the log with its name.
    pub const FIELD_BYTES: usize = 256;

    /// Appends the details of the client with this number, as a label has them.
    pub fn encode(&self, client: u64, out: &mut Vec<u8>) {
        push_number(out, client);
        for field in [self.address, self.name, self.library, self.version] {
            push_word(out, &field[..field.len().min(Self::FIELD_BYTES)]);
        }
    }

    /// Reads what [`ClientDetails::encode`] has written, up to the first malformed client.
    pub fn decode(bytes: &'a [u8]) -> impl Iterator<Item = (u64, Self)> {
        let mut reader = Entries::of(bytes);
        core::iter::from_fn(move || {
            let client = reader.number().ok()?;
            let details = Self {
                address: reader.word()?,
                name: reader.word()?,
                library: reader.word()?,
                version: reader.word()?,
            };
            Some((client, details))
        })
    }
}

impl fmt::Display for ClientDetails<'_> {
    /// The fields that are set, as `CLIENT LIST` names them. All but printable ASCII is escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "addr={}", self.address.escape_ascii())?;
        let fields = [
            ("name", self.name),
            ("lib-name", self.library),
            ("lib-ver", self.version),
        ];
        (fields.iter().filter(|(_, text)| !text.is_empty()))
            .try_for_each(|(name, text)| write!(f, " {name}={}", text.escape_ascii()))
    }
}

/// A label is made of single bytes, mostly, which a `Vec` takes faster than the `BytesMut` of an entry does.
#[inline]
fn push_number(out: &mut Vec<u8>, number: u64) {
    match number {
        ..0x80 => out.push(number as u8),
        _ => out.extend_from_slice(encode::u64(number, &mut encode::u64_buffer())),
    }
}

#[inline]
fn push_word(out: &mut Vec<u8>, word: &[u8]) {
    push_number(out, word.len() as u64);
    if !word.is_empty() {
        out.extend_from_slice(word);
    }
}

impl<'a> Entries<'a> {
    #[inline]
    fn word(&mut self) -> Option<&'a [u8]> {
        let length = self.bounded_count().ok()?;
        let (word, rest) = self.rest.split_at(length);
        self.rest = rest;
        Some(word)
    }
}

/// Encodes the runs of a label.
#[derive(Debug)]
pub struct RunWriter<'a> {
    out: &'a mut Vec<u8>,
    previous: Run<'a>,
    number: u32,
}

impl<'a> RunWriter<'a> {
    /// Begins the runs in `out`. `server` identifies the process that has numbered the clients.
    #[inline]
    pub fn new(server: u32, out: &'a mut Vec<u8>) -> Self {
        let [a, b, c, d] = server.to_le_bytes();
        out.extend_from_slice(&[FORMAT, a, b, c, d]);
        Self {
            out,
            previous: Run::default(),
            number: 0,
        }
    }

    /// Appends a run.
    #[inline]
    pub fn push(&mut self, run: Run<'a>) {
        let (has_client, has_command) = (
            run.client != self.previous.client,
            !is_same(run.command, self.previous.command),
        );
        let units = if run.units < 8 { run.units as u8 } else { 0 };
        let flags = (u8::from(has_client) * HAS_CLIENT)
            | (u8::from(has_command) * HAS_COMMAND)
            | (u8::from(run.number.is_some()) * HAS_NUMBER)
            | (u8::from(run.is_transaction) * IS_TRANSACTION)
            | (u8::from(run.each != 1) * HAS_EACH)
            | (units << UNITS_SHIFT);
        self.out.push(flags);
        if has_client {
            push_number(self.out, run.client);
        }
        if has_command {
            push_word(self.out, run.command.as_bytes());
        }
        if let Some(number) = run.number {
            // The commands of a transaction repeat the number, which then takes one byte.
            push_number(self.out, (number ^ self.number).into());
            self.number = number;
        }
        if run.each != 1 {
            push_number(self.out, run.each);
        }
        if units == 0 {
            push_number(self.out, run.units);
        }
        self.previous = run;
    }
}

/// Appends the label, as one request. `runs` comes from a [`RunWriter`], and `clients` from [`ClientDetails::encode`].
#[inline]
pub fn push_units(out: &mut Vec<u8>, key: &[u8], runs: &[u8], clients: &[u8]) {
    out.push(WORDS);
    push_word(out, LABEL);
    push_word(out, key);
    push_word(out, runs);
    push_word(out, clients);
}

/// The unit to which a request belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unit<'a> {
    /// The units of an entry are counted from 0, in the order of their first requests.
    pub index: u64,
    /// The run that has the request.
    pub run: Run<'a>,
}

/// The label of an entry, with the entry's other requests.
#[derive(Clone, Copy, Debug)]
pub struct Units<'a> {
    key: &'a [u8],
    runs: &'a [u8],
    clients: &'a [u8],
    /// The encoded requests before and after the label.
    others: [&'a [u8]; 2],
    count: u64,
}

impl<'a> Units<'a> {
    /// Finds the label among an entry's requests. It usually comes first.
    #[inline]
    pub fn find(requests: &Requests<'a>) -> Option<Self> {
        let (all, mut reader) = (requests.bytes, Entries::of(requests.bytes));
        while !reader.rest.is_empty() {
            let before = &all[..all.len() - reader.rest.len()];
            let (count, mut words) = (reader.bounded_count().ok()?, [&[][..]; WORDS as usize]);
            for at in 0..count {
                words[at.min(words.len() - 1)] = reader.word()?;
            }
            if let [LABEL, key, runs @ [FORMAT, _, _, _, _, ..], clients] = words
                && count == words.len()
            {
                return Some(Self {
                    key,
                    runs,
                    clients,
                    others: [before, reader.rest],
                    count: requests.count.checked_sub(1)?,
                });
            }
        }
        None
    }

    /// Whether a request is such a label.
    pub fn is_label(request: Args<'_>) -> bool {
        request.len() == usize::from(WORDS)
            && request.at(0) == LABEL
            && matches!(request.at(2), [FORMAT, _, _, _, _, ..])
    }

    /// Identifies the process that has numbered the clients.
    pub fn server(&self) -> u32 {
        u32::from_le_bytes([1, 2, 3, 4].map(|at| self.runs[at]))
    }

    /// The runs, up to the first malformed one.
    pub fn runs(&self) -> impl Iterator<Item = Run<'a>> + use<'a> {
        let (mut reader, mut run, mut number) = (Entries::of(&self.runs[5..]), Run::default(), 0);
        core::iter::from_fn(move || {
            let flags = reader.byte().ok()?;
            let has = |flag| flags & flag != 0;
            if has(HAS_CLIENT) {
                run.client = reader.number().ok()?;
            }
            if has(HAS_COMMAND) {
                run.command = str::from_utf8(reader.word()?).ok()?;
            }
            if has(HAS_NUMBER) {
                number ^= u32::try_from(reader.number().ok()?).ok()?;
            }
            run.number = has(HAS_NUMBER).then_some(number);
            run.is_transaction = has(IS_TRANSACTION);
            run.each = if has(HAS_EACH) {
                reader.number().ok()?
            } else {
                1
            };
            run.units = match flags >> UNITS_SHIFT {
                0 => reader.number().ok()?,
                units => units.into(),
            };
            Some(run).filter(|run| run.each > 0 && run.units > 0)
        })
    }

    /// The clients whose details this label has, each with its number.
    pub fn clients(&self) -> impl Iterator<Item = (u64, ClientDetails<'a>)> + use<'a> {
        ClientDetails::decode(self.clients)
    }

    /// The unit of each request but the label. `None` if the runs do not fit, because an older release has left requests out.
    pub fn of_requests(&self) -> Option<Vec<Unit<'a>>> {
        let (mut units, mut numbered, mut next) = (Vec::new(), BTreeMap::new(), 0);
        for run in self.runs() {
            if run.units.checked_mul(run.each)? > self.count - units.len() as u64 {
                return None;
            }
            for _ in 0..run.units {
                let index = run.number.map_or(next, |number| {
                    *numbered.entry((run.client, number)).or_insert(next)
                });
                next += u64::from(index == next);
                units.extend((0..run.each).map(|_| Unit { index, run }));
            }
        }
        (units.len() as u64 == self.count).then_some(units)
    }

    /// Appends the entry, with the encoded details of further clients in its label.
    pub fn push_entry_with(&self, clients: &[u8], out: &mut BytesMut) {
        let mut label = Vec::new();
        push_units(
            &mut label,
            self.key,
            self.runs,
            &[self.clients, clients].concat(),
        );
        push_encoded_effects(out, &Requests::encoded(self.count + 1, &label));
        for requests in self.others {
            out.extend_from_slice(requests);
        }
    }
}

/// Appends an entry with some of the `requests`, and with a label for those that has this `key`. `select` gets each request with its
/// encoding. It appends that or another one to the buffer and returns true, or else returns false.
pub fn push_selected_units(
    out: &mut BytesMut,
    requests: &Requests<'_>,
    key: &[u8],
    mut select: impl FnMut(Args<'_>, &[u8], &mut BytesMut) -> bool,
) {
    let label = Units::find(requests);
    let units = label.and_then(|label| label.of_requests());
    let mut units = units.into_iter().flatten();
    let (mut selected, mut count, mut kept) = (BytesMut::new(), 0, Vec::<Unit<'_>>::new());
    requests.walk(|request, encoded| {
        if Units::is_label(request) {
            return;
        }
        let unit = units.next();
        if !select(request, encoded, &mut selected) {
            return;
        }
        count += 1;
        let Some(mut unit) = unit else { return };
        (unit.run.units, unit.run.each) = (1, 1);
        let is_continued =
            |last: &&mut Unit<'_>| (last.index, last.run.command) == (unit.index, unit.run.command);
        match kept.last_mut().filter(is_continued) {
            Some(last) => last.run.each += 1,
            None => kept.push(unit),
        }
    });
    let mut new_label = Vec::new();
    if let Some(label) = label.filter(|_| !kept.is_empty()) {
        kept.dedup_by(|next, last| last.run.absorb(&next.run));
        let mut runs = Vec::new();
        let mut writer = RunWriter::new(label.server(), &mut runs);
        kept.iter().for_each(|unit| writer.push(unit.run));
        // The details of all clients stay, since the writer takes them for sent in each scope of the entry.
        push_units(&mut new_label, key, &runs, label.clients);
        count += 1;
    }
    push_encoded_effects(out, &Requests::encoded(count, &new_label));
    out.extend_from_slice(&selected);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Entry, push_request};
    use crate::resp::RequestBuffer;
    use alloc::string::ToString;
    use proptest::prelude::*;

    fn runs() -> impl Strategy<Value = Vec<Run<'static>>> {
        let command = prop::sample::select(&["set", "unlink", ""][..]);
        let number = prop::option::of(prop::sample::select(&[0, 1, u32::MAX][..]));
        let run = (
            0..3_u64,
            command,
            number,
            any::<bool>(),
            1..12_u64,
            1..4_u64,
        );
        let run = run.prop_map(
            |(client, command, number, is_transaction, units, each)| Run {
                client: client * 300,
                command,
                number,
                is_transaction: is_transaction && number.is_some_and(|number| number > 0),
                units: if number.is_some() { 1 } else { units },
                each,
            },
        );
        prop::collection::vec(run, 1..8)
    }

    /// An entry whose requests are `DEL 0`, `DEL 1` and so on, followed by their label.
    fn entry(runs: &[Run<'_>]) -> BytesMut {
        let count = runs.iter().map(|run| run.units * run.each).sum();
        let (mut out, mut label, mut encoded, mut clients) = Default::default();
        push_encoded_effects(&mut out, &Requests::encoded(count + 1, &[]));
        for at in 0..count {
            let request = RequestBuffer::from_slices([b"DEL", at.to_string().as_bytes()]);
            push_request(&mut out, request.args());
        }
        let mut writer = RunWriter::new(7, &mut encoded);
        runs.iter().for_each(|run| writer.push(*run));
        let name = b"billing";
        ClientDetails {
            name,
            ..ClientDetails::default()
        }
        .encode(300, &mut clients);
        push_units(&mut label, b"", &encoded, &clients);
        out.extend_from_slice(&label);
        out
    }

    fn requests(entry: &[u8]) -> Requests<'_> {
        let Some(Ok(Entry::Effects(requests))) = Entries::of(entry).next() else {
            panic!("the entry has no effects");
        };
        requests
    }

    proptest! {
        #[test]
        fn a_label_is_read_as_it_was_written(runs in runs()) {
            let entry = entry(&runs);
            let label = Units::find(&requests(&entry)).unwrap();
            prop_assert_eq!(label.runs().collect::<Vec<_>>(), runs);
            let names: Vec<_> = label.clients().map(|(number, it)| (number, it.name)).collect();
            prop_assert_eq!((label.server(), names), (7, alloc::vec![(300, &b"billing"[..])]));
        }

        #[test]
        fn selected_requests_keep_their_clients_commands_and_units(runs in runs(), mask: u64) {
            let (entry, mut selected, mut at) = (entry(&runs), BytesMut::new(), 0);
            let is_kept = |at: usize| at == 0 || mask >> (at % 64) & 1 == 1;
            push_selected_units(&mut selected, &requests(&entry), b"a:", |_, encoded, out| {
                at += 1;
                out.extend_from_slice(if is_kept(at - 1) { encoded } else { &[] });
                is_kept(at - 1)
            });
            let units = |entry| Units::find(&requests(entry)).unwrap().of_requests().unwrap();
            let all = units(&entry).into_iter().enumerate();
            let before: Vec<_> = all.filter(|(at, _)| is_kept(*at)).map(|(_, unit)| unit).collect();
            let after = units(&selected);
            prop_assert_eq!(before.len(), after.len());
            for (old, new) in before.iter().zip(&after) {
                prop_assert_eq!((old.run.client, old.run.command), (new.run.client, new.run.command));
                for (other_old, other_new) in before.iter().zip(&after) {
                    prop_assert_eq!(old.index == other_old.index, new.index == other_new.index);
                }
            }
        }
    }

    #[test]
    fn a_label_does_not_describe_an_entry_from_which_requests_were_left_out() {
        let (entry, mut filtered) = (entry(&[Run::of_server(3)]), BytesMut::new());
        crate::log::push_selected_effects(&mut filtered, &requests(&entry), |it| it.at(1) != b"1");
        let label = Units::find(&requests(&filtered)).unwrap();
        assert_eq!(label.of_requests(), None);
    }
}
