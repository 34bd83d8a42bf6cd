//! The RDB encoding of module values: `[module id]([opcode][datum])..[0]`.
#![cfg_attr(
    not(feature = "all-types"),
    allow(dead_code, reason = "each type uses only some kinds of data")
)]

use super::file::ModuleId;
use super::{Reader, put_length};
use crate::types::{ModuleType, RdbEncoder, Stored};
use crate::value::capture::Piece;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

const END: u8 = 0;
const UNSIGNED: u8 = 2;
const DOUBLE: u8 = 4;
const STRING: u8 = 5;

/// Decodes a module value. Returns `None` if it is damaged, or kevy lacks its type.
pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Box<Stored>> {
    read_module(reader, |id, data| ModuleType::of_id(id)?.decode(data))
}

/// Reads a module's id, and calls `read`, which must consume all of the data.
pub(crate) fn read_module<T>(
    reader: &mut Reader<'_>,
    read: impl FnOnce(ModuleId, &mut ModuleReader<'_, '_>) -> Option<T>,
) -> Option<T> {
    let id = ModuleId(reader.length()?);
    let version = id.version();
    let mut data = ModuleReader { reader, version };
    let value = read(id, &mut data)?;
    data.after(END).map(|_| value)
}

/// Appends a whole module value.
pub(super) fn encode(out: &mut Vec<u8>, stored: &Stored) {
    let mut encoder = ModuleEncoder::begin(stored, out);
    while encoder.advance(usize::MAX, out) == Piece::NotLast {}
}

/// Encodes one module value incrementally. Changes to the value after the encoder was created do not affect the output.
#[derive(Debug)]
pub(crate) struct ModuleEncoder(Box<dyn RdbEncoder>);

impl ModuleEncoder {
    pub(crate) fn begin(stored: &Stored, out: &mut Vec<u8>) -> Self {
        put_length(out, stored.value().module_type().id().0);
        Self(stored.value().rdb_encoder())
    }

    /// Appends about `bytes` more of the value.
    pub(crate) fn advance(&mut self, bytes: usize, out: &mut Vec<u8>) -> Piece {
        let piece = self.0.write_piece(bytes, &mut ModuleWriter(out));
        out.extend((piece == Piece::Last).then_some(END));
        piece
    }
}

/// Reads the data of a module value. A method returns `None` if the next datum is of another kind.
#[derive(Debug)]
pub(crate) struct ModuleReader<'r, 'a> {
    reader: &'r mut Reader<'a>,
    version: u16,
}

impl<'a> ModuleReader<'_, 'a> {
    /// The version of the type's encoding.
    pub(crate) fn version(&self) -> u16 {
        self.version
    }

    pub(crate) fn unsigned(&mut self) -> Option<u64> {
        self.after(UNSIGNED)?.length()
    }

    pub(crate) fn double(&mut self) -> Option<f64> {
        self.after(DOUBLE)?.double()
    }

    pub(crate) fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        self.after(STRING)?.string()
    }

    fn after(&mut self, opcode: u8) -> Option<&mut Reader<'a>> {
        (self.reader.length()? == u64::from(opcode)).then_some(self.reader)
    }
}

/// Writes the data of a module value.
#[derive(Debug)]
pub(crate) struct ModuleWriter<'a>(&'a mut Vec<u8>);

impl ModuleWriter<'_> {
    pub(crate) fn unsigned(&mut self, number: u64) {
        self.0.push(UNSIGNED);
        put_length(self.0, number);
    }

    pub(crate) fn double(&mut self, number: f64) {
        self.0.push(DOUBLE);
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    /// Begins a string. Exactly `length` bytes must then be appended to [`Self::bytes_mut`], in
    /// this piece or later ones.
    pub(crate) fn begin_string(&mut self, length: usize) {
        self.0.push(STRING);
        put_length(self.0, length as u64);
    }

    /// The output, which may already hold other data.
    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        self.0
    }
}
