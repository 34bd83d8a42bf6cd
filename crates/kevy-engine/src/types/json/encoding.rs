//! Documents in snapshots and RDB files. The RDB data is one string, the document's text.

use super::TYPE;
use crate::Effects;
use crate::mover::Mover;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::{ModuleType, ModuleValue, RdbEncoder, Rebuilder, Stored};
use crate::value::capture::Piece;
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_json::{CommandPieces, Document, Strictness, TextPieces};

impl ModuleValue for Document {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        Self::heap_bytes(self)
    }

    fn copy(&self) -> Box<Stored> {
        Stored::new(self.clone())
    }

    /// Sorts the members of all objects, so that documents can be compared with Redis's. Redis reorders an object's
    /// members when it deletes one.
    fn canonical(&self) -> Box<Stored> {
        Stored::new(self.root().to_sorted())
    }

    fn rebuilder(&self) -> Box<dyn Rebuilder> {
        Box::new(CommandPieces::new(self))
    }

    fn rdb_encoder(&self) -> Box<dyn RdbEncoder> {
        Box::new(TextEncoder {
            measuring: Some(TextPieces::new(self)),
            length: 0,
            writing: TextPieces::new(self),
        })
    }

    fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.visit_buffers(&mut |buffer| mover.part(|mover| mover.move_vec(buffer)));
    }
}

impl Rebuilder for CommandPieces {
    fn emit_piece(&mut self, key: &[u8], bytes: usize, effects: &mut Effects) -> Piece {
        piece(self.emit(bytes, &mut |name, path, values| {
            effects.emit_with_tail(&[name.as_bytes(), key, path], values.iter().copied());
        }))
    }
}

/// Writes a document's JSON text as one RDB string, in chunks. An RDB string starts with its length, so a long text is
/// generated twice instead of being held in memory: first to measure it, then to write it.
#[derive(Debug)]
struct TextEncoder {
    measuring: Option<TextPieces>,
    length: usize,
    writing: TextPieces,
}

impl RdbEncoder for TextEncoder {
    fn write_piece(&mut self, bytes: usize, out: &mut ModuleWriter<'_>) -> Piece {
        let Some(measuring) = &mut self.measuring else {
            return piece(self.writing.write(bytes, out.bytes_mut()));
        };
        let mut text = Vec::with_capacity(bytes.min(4096));
        let is_measured = measuring.write(bytes, &mut text);
        self.length += text.len();
        if is_measured {
            self.measuring = None;
            out.begin_string(self.length);
            if text.len() == self.length {
                out.bytes_mut().extend_from_slice(&text);
                return Piece::Last;
            }
        }
        Piece::NotLast
    }
}

pub(super) fn decode(reader: &mut ModuleReader<'_, '_>) -> Option<Box<Stored>> {
    if reader.version() != TYPE.encoding_version {
        return None;
    }
    let parsed = kevy_json::parse(&reader.string()?, Strictness::Stored, None).ok()?;
    Some(Stored::new(parsed.document))
}

fn piece(is_last: bool) -> Piece {
    if is_last { Piece::Last } else { Piece::NotLast }
}
