//! The two encodings of a filter, as observed in Redis.
//!
//! ```text
//! BF.SCANDUMP's header, little endian; later chunks are the layers' bit arrays
//!   [items: 8][layers: 4][options: 4][expansion: 4]
//!   ([bytes: 8][bits: 8][items: 8][error rate: 8][bits per item: 8][hashes: 4][capacity: 8][0: 1])..
//! RDB
//!   [items][layers][options][expansion]
//!   ([capacity][error rate][hashes][bits per item][bits][0][bit array][items])..
//! ```
//!
//! The iterator of a chunk is 1 plus the offset of its end in the concatenated bit arrays.

use super::filter::{Filter, Growth, MOST_LAYERS};
use super::layer::Shape;
use crate::Effects;
use crate::rdb::Reader;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::{RdbEncoder, Rebuilder};
use crate::value::capture::Piece;
use alloc::vec::Vec;

/// The values of the `options` field in Redis's encoding of a scaling and a non-scaling filter. Any other value selects another hash
/// function or size, so kevy refuses to load it.
const SCALING: u32 = 5;
const NOT_SCALING: u32 = 13;

fn options(growth: Growth) -> u32 {
    if growth.is_scaling {
        SCALING
    } else {
        NOT_SCALING
    }
}

fn growth(options: u32, expansion: u32) -> Option<Growth> {
    matches!(options, SCALING | NOT_SCALING).then_some(Growth {
        is_scaling: options == SCALING,
        expansion,
    })
}

/// The first chunk of `BF.SCANDUMP`.
pub(super) fn header(filter: &Filter) -> Vec<u8> {
    let (mut out, growth) = (filter.items().to_le_bytes().to_vec(), filter.growth());
    for number in [
        filter.layers().len() as u32,
        options(growth),
        growth.expansion,
    ] {
        out.extend(number.to_le_bytes());
    }
    for layer in filter.layers() {
        let shape = layer.shape();
        for number in [shape.bytes(), shape.bits, layer.items()] {
            out.extend(number.to_le_bytes());
        }
        out.extend(shape.error_rate.to_le_bytes());
        out.extend(shape.bits_per_item.to_le_bytes());
        out.extend(shape.hashes.to_le_bytes());
        out.extend(shape.capacity.to_le_bytes());
        out.push(0);
    }
    out
}

/// Decodes a [`header`] into a filter whose bits are all zero.
pub(super) fn read_header(bytes: &[u8]) -> Option<Filter> {
    let long = |reader: &mut Reader<'_>| reader.array().map(u64::from_le_bytes);
    let short = |reader: &mut Reader<'_>| reader.array().map(u32::from_le_bytes);
    let (reader, mut layers) = (&mut Reader::new(bytes), Vec::new());
    let items = long(reader)?;
    let count = short(reader).filter(|count| *count as usize <= MOST_LAYERS)?;
    let growth = growth(short(reader)?, short(reader)?)?;
    for _ in 0..count {
        let (bytes, bits, items) = (long(reader)?, long(reader)?, long(reader)?);
        let shape = Shape {
            error_rate: f64::from_bits(long(reader)?),
            bits_per_item: f64::from_bits(long(reader)?),
            hashes: short(reader)?,
            capacity: long(reader)?,
            bits,
        };
        if reader.byte()? != 0 || bytes != shape.bytes() {
            return None;
        }
        layers.push((shape, items));
    }
    Filter::with_layers(&layers, growth)
        .filter(|filter| filter.items() == items && reader.rest().is_empty())
}

pub(super) fn read_rdb(reader: &mut ModuleReader<'_, '_>) -> Option<Filter> {
    if reader.version() != super::TYPE.encoding_version {
        return None;
    }
    let short = |reader: &mut ModuleReader<'_, '_>| u32::try_from(reader.unsigned()?).ok();
    let items = reader.unsigned()?;
    let count = short(reader).filter(|count| *count as usize <= MOST_LAYERS)?;
    let growth = growth(short(reader)?, short(reader)?)?;
    let (mut layers, mut arrays) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let shape = Shape {
            capacity: reader.unsigned()?,
            error_rate: reader.double()?,
            hashes: short(reader)?,
            bits_per_item: reader.double()?,
            bits: reader.unsigned()?,
        };
        let (zero, array) = (reader.unsigned()?, reader.string()?);
        if zero != 0 || array.len() as u64 != shape.bytes() {
            return None;
        }
        layers.push((shape, reader.unsigned()?));
        arrays.push(array);
    }
    let mut filter =
        Filter::with_layers(&layers, growth).filter(|filter| filter.items() == items)?;
    for (layer, array) in filter.layers_mut().iter_mut().zip(arrays) {
        layer.bits_mut().write(0, &array);
    }
    Some(filter)
}

/// The state of serializing a filter in chunks. It holds a copy-on-write clone, which later writes do not affect.
#[derive(Debug)]
pub(super) struct Cursor {
    filter: Filter,
    /// How much of the concatenated bit arrays is written.
    offset: usize,
}

impl Cursor {
    pub(super) fn new(filter: Filter) -> Self {
        Self { filter, offset: 0 }
    }

    /// Appends the next part of one layer's bit array.
    fn advance(&mut self, bytes: usize, out: &mut Vec<u8>) -> Piece {
        self.offset += self.filter.read(self.offset, bytes.max(1), out);
        if self.offset as u64 == self.filter.bytes() {
            Piece::Last
        } else {
            Piece::NotLast
        }
    }
}

impl Rebuilder for Cursor {
    fn emit_piece(&mut self, key: &[u8], bytes: usize, effects: &mut Effects) -> Piece {
        if self.offset == 0 {
            effects.emit(&[b"BF.LOADCHUNK", key, b"1", &header(&self.filter)]);
        }
        let (mut chunk, mut digits) = (Vec::new(), itoa::Buffer::new());
        let piece = self.advance(bytes, &mut chunk);
        effects.emit(&[
            b"BF.LOADCHUNK",
            key,
            digits.format(self.offset + 1).as_bytes(),
            &chunk,
        ]);
        piece
    }
}

impl RdbEncoder for Cursor {
    fn write_piece(&mut self, bytes: usize, out: &mut ModuleWriter<'_>) -> Piece {
        let filter = &self.filter;
        if self.offset == 0 {
            out.unsigned(filter.items());
            out.unsigned(filter.layers().len() as u64);
            out.unsigned(options(filter.growth()).into());
            out.unsigned(filter.growth().expansion.into());
        }
        let (index, start) = filter
            .locate(self.offset)
            .expect("no piece follows the last");
        let (shape, items) = (
            filter.layers()[index].shape(),
            filter.layers()[index].items(),
        );
        if start == 0 {
            out.unsigned(shape.capacity);
            out.double(shape.error_rate);
            out.unsigned(shape.hashes.into());
            out.double(shape.bits_per_item);
            out.unsigned(shape.bits);
            out.unsigned(0);
            out.begin_string(shape.bytes() as usize);
        }
        let layer_end = self.offset - start + shape.bytes() as usize;
        let piece = self.advance(bytes, out.bytes_mut());
        if self.offset == layer_end {
            out.unsigned(items);
        }
        piece
    }
}
