//! Builds a document from JSON text, which `jiter` reads.

use crate::builder::Builder;
use crate::limits::{NOT_UTF8, TOO_LARGE};
use crate::packed::{FALSE, NULL, TRUE};
use crate::{Document, MAX_DEPTH, MAX_TEXT_DEPTH, Number, Precision};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use jiter::{Jiter, JiterError, NumberAny, NumberInt, Peek};
use kevy_proto::resp::ErrorReply;

/// A document that has just been parsed.
#[derive(Debug)]
pub struct Parsed {
    pub document: Document,
    /// How deeply the arrays and objects of its text are nested.
    pub depth: usize,
}

/// Which texts are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// A client's text: valid JSON of at most [`MAX_TEXT_DEPTH`] levels.
    Request,
    /// A whole document from a file: valid JSON of at most [`MAX_DEPTH`] levels.
    Stored,
    /// Like `Stored`, but anything may follow the value, since a Redis primary accepts and forwards such texts.
    Replayed,
}

/// Parses `text`. With a `precision`, the arrays that hold only numbers are rounded to it.
pub fn parse(
    text: &[u8],
    strictness: Strictness,
    precision: Option<Precision>,
) -> Result<Parsed, ErrorReply> {
    // Refuse a text of 4 GiB or more, because item positions and name lengths are stored in 32 bits.
    u32::try_from(text.len()).map_err(|_| TOO_LARGE)?;

    let mut parser = Parser {
        text,
        reader: Jiter::new(text),
        builder: Builder::new(text.len()),
        deepest: 0,
        max_depth: if strictness == Strictness::Request {
            MAX_TEXT_DEPTH
        } else {
            MAX_DEPTH
        },
        precision,
    };
    match parser.document(strictness) {
        Ok(()) => Ok(Parsed {
            document: parser.builder.finish(),
            depth: parser.deepest,
        }),
        Err(_) if str::from_utf8(text).is_err() => Err(NOT_UTF8),
        Err(fault) => {
            let position = parser.reader.error_position(fault.offset);
            Err(ErrorReply::Quoting(
                format!("{} at {position}", fault.message).into(),
            ))
        }
    }
}

struct Parser<'a> {
    text: &'a [u8],
    reader: Jiter<'a>,
    builder: Builder,
    deepest: usize,
    max_depth: usize,
    precision: Option<Precision>,
}

/// What is wrong with a text. It is boxed, so that results fit in a register.
struct Fault {
    message: String,
    offset: usize,
}

impl Fault {
    #[cold]
    #[expect(clippy::unnecessary_box_returns, reason = "every caller needs the box")]
    fn new(message: &dyn ToString, offset: usize) -> Box<Self> {
        Box::new(Self {
            message: message.to_string(),
            offset,
        })
    }
}

impl From<JiterError> for Box<Fault> {
    #[cold]
    fn from(error: JiterError) -> Self {
        Fault::new(&error.error_type, error.index)
    }
}

impl Parser<'_> {
    fn document(&mut self, strictness: Strictness) -> Result<(), Box<Fault>> {
        let first = self.reader.peek()?;
        self.value(first, 0)?;
        if strictness != Strictness::Replayed {
            self.reader.finish()?;
        }
        Ok(())
    }

    #[expect(
        clippy::inline_always,
        reason = "a call costs as much as a short scalar"
    )]
    #[inline(always)]
    fn value(&mut self, first: Peek, depth: usize) -> Result<(), Box<Fault>> {
        match first {
            Peek::String => {
                let string = self.reader.known_str()?;
                self.builder
                    .push_string(string, has_no_escapes(string, self.text));
            }
            Peek::Array | Peek::Object if depth == self.max_depth => {
                return Err(Fault::new(
                    &"recursion limit exceeded",
                    self.reader.current_index(),
                ));
            }
            Peek::Array => self.array(depth + 1)?,
            Peek::Object => self.object(depth + 1)?,
            Peek::True | Peek::False => self.builder.push_tag(if self.reader.known_bool(first)? {
                TRUE
            } else {
                FALSE
            }),
            Peek::Null => {
                self.reader.known_null()?;
                self.builder.push_tag(NULL);
            }
            _ => self.number(first)?,
        }
        Ok(())
    }

    fn number(&mut self, first: Peek) -> Result<(), Box<Fault>> {
        let start = self.reader.current_index();
        let number = match self.reader.known_number(first) {
            Ok(NumberAny::Int(NumberInt::Int(0))) if first == Peek::Minus => Number::Float(-0.0),
            Ok(NumberAny::Int(NumberInt::Int(integer))) => Number::Integer(integer),
            Ok(NumberAny::Float(float)) if float.is_finite() => Number::Float(float),
            _ => self.long_number(first, start)?,
        };
        self.builder.push_number(number);
        Ok(())
    }

    /// The fallback for a number that `jiter` failed to parse because it is invalid or too long. `jiter` may already have consumed it.
    #[cold]
    fn long_number(&mut self, first: Peek, start: usize) -> Result<Number, Box<Fault>> {
        if self.reader.current_index() == start {
            self.reader.known_float(first)?;
        }
        let number = Number::from_digits(self.reader.slice_to_current(start));
        number.ok_or_else(|| Fault::new(&"number out of range", self.reader.current_index() - 1))
    }

    fn array(&mut self, depth: usize) -> Result<(), Box<Fault>> {
        self.deepest = self.deepest.max(depth);
        let (mut open, mut next) = (self.builder.open(false), self.reader.known_array()?);
        while let Some(first) = next {
            self.value(first, depth)?;
            self.builder.end_item(&mut open);
            next = self.reader.array_step()?;
        }
        self.builder.close(&mut open);
        if let Some(precision) = self.precision {
            let array = self.builder.pop_closed(&open);
            self.push_rounded(array, precision)?;
        }
        Ok(())
    }

    fn object(&mut self, depth: usize) -> Result<(), Box<Fault>> {
        self.deepest = self.deepest.max(depth);
        let (mut open, mut next) = (self.builder.open(true), self.reader.known_object()?);
        while let Some(name) = next {
            self.builder
                .push_name(&mut open, name.as_bytes(), has_no_escapes(name, self.text));
            let first = self.reader.peek()?;
            self.value(first, depth)?;
            self.builder.end_item(&mut open);
            next = self.reader.next_key()?;
        }
        self.builder.close(&mut open);
        Ok(())
    }

    /// Adds `array` to the document. If it holds only numbers, they are first rounded to `precision` (the `FPHA` option).
    #[cold]
    fn push_rounded(&mut self, array: Document, precision: Precision) -> Result<(), Box<Fault>> {
        let numbers: Option<Vec<Number>> = array
            .root()
            .items()
            .map(|(_, value)| value.as_number())
            .collect();
        let Some(numbers) = numbers else {
            self.builder.push(array);
            return Ok(());
        };
        let mut open = self.builder.open(false);
        for number in numbers {
            let Some(rounded) = precision.shorten(number.to_f64()) else {
                let message = format!("value out of range for {}", precision.name());
                return Err(Fault::new(&message, self.reader.current_index() - 1));
            };
            self.builder.push_number(Number::Float(rounded));
            self.builder.end_item(&mut open);
        }
        self.builder.close(&mut open);
        Ok(())
    }
}

/// Whether `string` was written without escapes in the JSON `text`. Only then does the parser return a slice of `text` instead of a copy.
#[inline]
fn has_no_escapes(string: &str, text: &[u8]) -> bool {
    text.as_ptr_range().contains(&string.as_ptr())
}
