//! Serializes a document incrementally, in pieces of bounded size. It reads a copy-on-write clone, so the original may change meanwhile.

use crate::document::has_null_member;
use crate::path::push_step;
use crate::print::{
    brackets, close, push_escaped, push_member_name, push_string, push_value, push_within,
};
use crate::{Document, Kind, MAX_TEXT_DEPTH, Value};
use alloc::vec::Vec;

/// A value whose JSONPath is longer than this is not split over several commands, because each of them would repeat the path.
const SPLIT_PATH_BYTES: usize = 2048;
/// The bytes that each item adds to a step's size budget besides its text, since the cost of replaying short items depends on their
/// number.
const ITEM_BYTES: usize = 32;

/// A string, array or object that is partly written.
#[derive(Debug)]
struct Unfinished {
    value: Document,
    /// How much has been output or started: the bytes of a string, or the items of an array or object.
    done: usize,
}

impl Unfinished {
    fn new(value: Value<'_>) -> Self {
        Self {
            value: value.to_document(),
            done: 0,
        }
    }

    fn is_finished(&self) -> bool {
        let value = self.value.root();
        self.done == value.as_string().map_or(value.len(), <[u8]>::len)
    }

    /// Takes about `bytes` more of a string, in whole characters.
    fn take_characters(&mut self, bytes: usize) -> Option<&[u8]> {
        let rest = &self.value.root().as_string()?[self.done..];
        let is_boundary = |at: &usize| rest[*at] & 0xC0 != 0x80;
        let length = (bytes.max(1)..rest.len())
            .find(is_boundary)
            .unwrap_or(rest.len());
        self.done += length;
        Some(&rest[..length])
    }
}

/// Serializes a document to JSON text incrementally.
#[derive(Debug)]
pub struct TextPieces {
    /// The document to serialize. The first call of `write` takes it.
    root: Option<Document>,
    stack: Vec<Unfinished>,
}

impl TextPieces {
    pub fn new(document: &Document) -> Self {
        Self {
            root: Some(document.clone()),
            stack: Vec::new(),
        }
    }

    /// Appends about `bytes` more of the text. Returns whether it is complete.
    pub fn write(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        let end = out.len().saturating_add(bytes.max(1));
        if let Some(root) = self.root.take() {
            self.stack.extend(begin_text(root.root(), out));
        }
        while let Some(top) = self.stack.last_mut().filter(|_| out.len() < end) {
            if top.is_finished() {
                out.push(delimiters(top.value.root())[1]);
                self.stack.pop();
            } else if let Some(characters) = top.take_characters(end - out.len()) {
                push_escaped(out, characters);
            } else {
                let begun = write_items(top, end, out);
                self.stack.extend(begun);
            }
        }
        self.stack.is_empty()
    }
}

/// Writes the next items of `parent` until `out` has `end` bytes. At a large item, writes only its opening delimiter and returns it, for
/// the caller to continue with.
fn write_items(parent: &mut Unfinished, end: usize, out: &mut Vec<u8>) -> Option<Unfinished> {
    let container = parent.value.root();
    for (name, value) in container.items_from(parent.done) {
        out.extend((parent.done > 0).then_some(b','));
        parent.done += 1;
        if container.kind() == Kind::Object {
            push_member_name(out, name);
        }
        let begun = begin_text(value, out);
        if begun.is_some() || out.len() >= end {
            return begun;
        }
    }
    None
}

/// Writes a small value completely. For a large one, writes only its opening quote or bracket, and returns the state to continue from.
fn begin_text(value: Value<'_>, out: &mut Vec<u8>) -> Option<Unfinished> {
    if value.as_packed().is_some() {
        push_value(out, value);
        return None;
    }
    out.push(delimiters(value)[0]);
    Some(Unfinished::new(value))
}

/// The first and last characters of a string, array or object.
fn delimiters(value: Value<'_>) -> [u8; 2] {
    if value.kind() == Kind::String {
        [b'"'; 2]
    } else {
        brackets(value.kind() == Kind::Object)
    }
}

/// Incrementally produces the `JSON.*` commands that rebuild a document. Each call of `emit` yields one piece of bounded size.
///
/// A value that is too long for one piece is created empty, and filled by later commands. The
/// pieces depend only on the document's text, not on how it is stored.
#[derive(Debug)]
pub struct CommandPieces {
    /// The document to serialize. The first call of `emit` takes it.
    root: Option<Document>,
    /// The values that were created empty and that later commands must still fill, each with its JSONPath.
    stack: Vec<(Unfinished, Vec<u8>)>,
}

/// Receives a command: its name, its path and its JSON arguments.
type Emit<'a> = &'a mut dyn FnMut(&str, &[u8], &[&[u8]]);

impl CommandPieces {
    pub fn new(document: &Document) -> Self {
        Self {
            root: Some(document.clone()),
            stack: Vec::new(),
        }
    }

    /// Emits the commands for about `bytes` more of the document. Returns whether it is complete.
    pub fn emit(&mut self, bytes: usize, emit: Emit<'_>) -> bool {
        let mut piece = Piece {
            bytes: bytes.max(1),
            spent_bytes: 0,
            text: Vec::new(),
            emit,
        };
        if let Some(root) = self.root.take() {
            piece.text.reserve(bytes.min(2 * root.heap_bytes()));
            let begun = piece.begin(root.root(), 0);
            piece.flush("JSON.SET", b"$");
            self.stack.extend(begun.map(|begun| (begun, b"$".to_vec())));
        } else if let Some((top, path)) = self.stack.last_mut() {
            if let Some(characters) = top.take_characters(bytes) {
                push_string(&mut piece.text, characters);
                piece.flush("JSON.STRAPPEND", path);
            } else if let Some(begun) = piece.add_items(top, path) {
                let mut path = path.clone();
                push_step(&mut path, top.value.root(), top.done - 1);
                self.stack.push((begun, path));
            }
        }
        while self.stack.pop_if(|(top, _)| top.is_finished()).is_some() {}
        self.stack.is_empty()
    }
}

struct Piece<'a> {
    bytes: usize,
    spent_bytes: usize,
    /// The JSON arguments of the next command.
    text: Vec<u8>,
    emit: Emit<'a>,
}

impl Piece<'_> {
    /// Appends `value` as JSON to the next command's arguments. If it is too long or too deeply nested, appends an empty string, array or
    /// object instead, and returns the state from which later commands fill it.
    fn begin(&mut self, value: Value<'_>, path_bytes: usize) -> Option<Unfinished> {
        let start = self.text.len();
        let is_divisible = value.kind().has_items() || value.kind() == Kind::String;
        // Reserve one nesting level for the `JSON.MERGE` patch object that wraps a member's value.
        let (limit_bytes, levels) = (start.saturating_add(self.bytes), MAX_TEXT_DEPTH - 1);
        if !is_divisible || path_bytes > SPLIT_PATH_BYTES {
            push_value(&mut self.text, value);
        } else if push_within(&mut self.text, value, limit_bytes, levels).is_none() {
            self.text.truncate(start);
            self.text.extend(delimiters(value));
            return Some(Unfinished::new(value));
        }
        self.spent_bytes += self.text.len() - start + ITEM_BYTES;
        None
    }

    fn flush(&mut self, command: &str, path: &[u8]) {
        (self.emit)(command, path, &[&self.text]);
        self.spent_bytes += path.len();
        self.text.clear();
    }

    /// Emits commands that add the next items of `parent`, until the size budget is spent. Stops early at an item that had to be created
    /// empty, and returns it so that it is filled next.
    fn add_items(&mut self, parent: &mut Unfinished, path: &[u8]) -> Option<Unfinished> {
        let container = parent.value.root();
        let (mut elements, mut begun) = (Vec::new(), None);
        for (name, value) in container.items_from(parent.done) {
            parent.done += 1;
            if container.kind() == Kind::Object {
                begun = self.add_member(path, name, value);
            } else {
                let start = self.text.len();
                begun = self.begin(value, path.len());
                elements.push(start..self.text.len());
            }
            if begun.is_some() || self.spent_bytes >= self.bytes {
                break;
            }
        }
        if container.kind() == Kind::Object {
            self.flush_patch(path);
        } else {
            let elements: Vec<&[u8]> = elements
                .into_iter()
                .map(|range| &self.text[range])
                .collect();
            (self.emit)("JSON.ARRAPPEND", path, &elements);
        }
        begun
    }

    /// Adds a member to the merge patch in `text`.
    fn add_member(&mut self, path: &[u8], name: &[u8], value: Value<'_>) -> Option<Unfinished> {
        let member_start = self.text.len();
        self.text.push(if member_start == 0 { b'{' } else { b',' });
        push_member_name(&mut self.text, name);
        self.spent_bytes += name.len();
        let value_start = self.text.len();
        let begun = self.begin(value, path.len() + name.len());
        // In a `JSON.MERGE` patch, null deletes a member. So a value that is null or has a null member needs its own `JSON.SET`.
        if begun.is_none() && (value.kind() == Kind::Null || has_null_member(value)) {
            let text = self.text.split_off(value_start);
            self.text.truncate(member_start);
            self.flush_patch(path);
            let mut path = path.to_vec();
            crate::push_name(&mut path, name);
            self.text.extend(text);
            self.flush("JSON.SET", &path);
        }
        begun
    }

    fn flush_patch(&mut self, path: &[u8]) {
        if !self.text.is_empty() {
            close(&mut self.text, true);
            self.flush("JSON.MERGE", path);
        }
    }
}
