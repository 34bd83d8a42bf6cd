//! Parses paths.
//!
//! ```text
//! path      = "$" step*                       a legacy path omits "$" or "$."
//! step      = ("." | "..") (name | "*" | bracket) | bracket
//! bracket   = "[" ("*" | string ("," string)* | integer ("," integer)* | slice | "?" any) "]"
//! slice     = integer? ":" integer? (":" integer?)?
//! any       = all ("||" all)*
//! all       = condition ("&&" condition)*
//! condition = "(" any ")" | operand (operator operand)?
//! operand   = ("@" | "$") (name | "*")? step* | string | number | "true" | "false" | "null"
//! ```
//!
//! Spaces may stand between tokens.

use super::{Condition, Operand, Operator, Path, Selector};
use crate::limits::{NOT_UTF8, PATH_TOO_DEEP};
use crate::{Document, Number, Value};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use kevy_proto::resp::ErrorReply;

/// How deeply filters and parentheses may be nested.
const MAX_NESTING: usize = 64;
/// How much of the path an error quotes on each side of the fault.
const QUOTED_BYTES: usize = 128;

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=~", Operator::Matches),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

pub(super) fn parse(text: &[u8]) -> Result<Vec<Selector<'_>>, ErrorReply> {
    if Path::is_root(text) {
        return Ok(Vec::new());
    }
    if !text.is_ascii() && str::from_utf8(text).is_err() {
        return Err(NOT_UTF8);
    }
    let mut parser = Parser {
        text,
        rest: text,
        nesting: 0,
    };
    let mut selectors = Vec::with_capacity(4);
    if !Path::is_legacy(text) {
        parser.eat("$");
    } else if !text.starts_with(b".") {
        selectors.push(parser.after_dot()?);
    }
    parser.steps(&mut selectors)?;
    match parser.peek() {
        None => Ok(selectors),
        Some(_) => Err(parser.expected("'.', '[' or the end")),
    }
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    nesting: usize,
}

impl<'a> Parser<'a> {
    fn steps(&mut self, selectors: &mut Vec<Selector<'a>>) -> Result<(), ErrorReply> {
        while let Some(b'.' | b'[') = self.peek() {
            if self.eat("..") {
                selectors.push(Selector::Descendants);
            } else {
                self.eat(".");
            }
            // Most steps are names, so those are tried first.
            match self.name() {
                Some(name) => selectors.push(name),
                None => selectors.push(self.after_dot()?),
            }
        }
        Ok(())
    }

    #[inline]
    fn after_dot(&mut self) -> Result<Selector<'a>, ErrorReply> {
        if self.eat("[") {
            let selector = self.in_brackets()?;
            return if self.eat("]") {
                Ok(selector)
            } else {
                Err(self.expected("']'"))
            };
        }
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        self.name()
            .ok_or_else(|| self.expected("a name, '*' or '['"))
    }

    #[inline]
    fn name(&mut self) -> Option<Selector<'a>> {
        let name = self.take_while(|byte| {
            matches!(byte, b'^'..=b'z' | b'A'..=b'Z' | b'/'..=b':' | b'#'..=b'%' | b'+' | b'-' | b'~' | 0x80..)
        });
        (!name.is_empty()).then_some(Selector::Name(Cow::Borrowed(name)))
    }

    fn in_brackets(&mut self) -> Result<Selector<'a>, ErrorReply> {
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            return Ok(Selector::Filter(Box::new(self.any()?)));
        }
        if let Some(b'"' | b'\'') = self.peek() {
            return self.list(",", Selector::Union, |parser| {
                parser.string().map(Selector::Name)
            });
        }
        let mut first = self.integer();
        if self.eat(":") {
            let (start, end) = (first.unwrap_or(0), self.integer().unwrap_or(i64::MAX));
            let step = self.eat(":").then(|| self.integer()).flatten().unwrap_or(1);
            let step = usize::try_from(step).ok().filter(|step| *step > 0);
            let step = step.ok_or_else(|| self.expected("a positive step"))?;
            return Ok(Selector::Slice { start, end, step });
        }
        self.list(",", Selector::Union, |parser| {
            let index = first.take().or_else(|| parser.integer());
            index
                .map(Selector::Index)
                .ok_or_else(|| parser.expected("an index"))
        })
    }

    /// Parses one item, or several with `separator` between them, which `join` combines.
    #[inline]
    fn list<T>(
        &mut self,
        separator: &str,
        join: fn(Vec<T>) -> T,
        mut item: impl FnMut(&mut Self) -> Result<T, ErrorReply>,
    ) -> Result<T, ErrorReply> {
        let first = item(self)?;
        if !self.eat(separator) {
            return Ok(first);
        }
        let mut items = vec![first, item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(join(items))
    }

    fn any(&mut self) -> Result<Condition<'a>, ErrorReply> {
        if self.nesting == MAX_NESTING {
            return Err(PATH_TOO_DEEP);
        }
        self.nesting += 1;
        let condition = self.list("||", Condition::Any, |parser| {
            parser.list("&&", Condition::All, Self::condition)
        });
        self.nesting -= 1;
        condition
    }

    fn condition(&mut self) -> Result<Condition<'a>, ErrorReply> {
        if self.eat("(") {
            let condition = self.any()?;
            return if self.eat(")") {
                Ok(condition)
            } else {
                Err(self.expected("a comparison, '&&', '||' or ')'"))
            };
        }
        let left = self.operand()?;
        Ok(match OPERATORS.iter().find(|(token, _)| self.eat(token)) {
            Some((_, operator)) => Condition::Compare(left, *operator, self.operand()?),
            None => Condition::Exists(left),
        })
    }

    fn operand(&mut self) -> Result<Operand<'a>, ErrorReply> {
        let is_current = self.eat("@");
        if is_current || self.eat("$") {
            // The first step may omit its dot. A name must then follow at once, so that an operator
            // of later Redis versions, as in `@ in [1]`, is refused instead of being read as a member.
            let first = self
                .name()
                .or_else(|| self.eat("*").then_some(Selector::Wildcard));
            let mut selectors = Vec::from_iter(first);
            self.steps(&mut selectors)?;
            return Ok(if is_current {
                Operand::Current(selectors)
            } else {
                Operand::Root(selectors)
            });
        }
        Ok(Operand::Literal(match self.peek() {
            Some(b'"' | b'\'') => Document::string(&self.string()?),
            _ if self.eat("true") => Document::boolean(true),
            _ if self.eat("false") => Document::boolean(false),
            _ if self.eat("null") => Value::NULL.to_document(),
            _ => Document::number(
                self.number()
                    .ok_or_else(|| self.expected("'@', '$' or a literal"))?,
            ),
        }))
    }

    /// Parses a quoted string, in which only the quote and the backslash are escaped.
    fn string(&mut self) -> Result<Cow<'a, [u8]>, ErrorReply> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else {
            return Err(self.expected("a quoted name"));
        };
        self.rest = &self.rest[1..];
        let is_plain = |byte| byte != quote && byte != b'\\';
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        loop {
            match self.rest {
                [b'\\', escaped, rest @ ..] if !is_plain(*escaped) => {
                    self.rest = rest;
                    text.to_mut().push(*escaped);
                    text.to_mut().extend_from_slice(self.take_while(is_plain));
                }
                [b'\\', ..] => {
                    return Err(self.expected("a quote or a backslash after the backslash"));
                }
                [] => return Err(self.expected("a closing quote")),
                [_, rest @ ..] => {
                    self.rest = rest;
                    return Ok(text);
                }
            }
        }
    }

    /// Parses an integer without leading zeros, if there is one. It saturates, since no array is that long.
    #[inline]
    fn integer(&mut self) -> Option<i64> {
        let start = self.rest;
        let sign = if self.eat("-") { -1 } else { 1 };
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if let [] | [b'0', _, ..] = digits {
            self.rest = start;
            return None;
        }
        let append =
            |sum: i64, digit: &u8| sum.saturating_mul(10).saturating_add((digit - b'0').into());
        Some(sign * digits.iter().fold(0, append))
    }

    fn number(&mut self) -> Option<Number> {
        let start = self.rest;
        self.integer()?;
        if let [b'.', b'0'..=b'9', ..] = self.rest {
            self.eat(".");
            self.take_while(|byte| byte.is_ascii_digit());
        }
        Number::from_digits(&start[..start.len() - self.rest.len()])
    }

    /// Skips spaces, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while let [b' ', rest @ ..] = self.rest {
            self.rest = rest;
        }
        self.rest.first().copied()
    }

    /// Skips spaces, and then `token` if it is next.
    #[inline]
    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let rest = self.rest.strip_prefix(token.as_bytes());
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    #[inline]
    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().take_while(|byte| accepts(**byte)).count();
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    #[cold]
    fn expected(&self, what: &str) -> ErrorReply {
        let path = Path::modernize(self.text);
        let position = path.len() - self.rest.len();
        let before =
            String::from_utf8_lossy(&path[position.saturating_sub(QUOTED_BYTES)..position]);
        let after = String::from_utf8_lossy(&self.rest[..self.rest.len().min(QUOTED_BYTES)]);
        let arrow = if after.is_empty() {
            "<<<<----"
        } else {
            "---->>>> "
        };
        ErrorReply::Quoting(format!("Error occurred on position {position}, \"{before} {arrow}{after}\", expected {what}.").into())
    }
}
