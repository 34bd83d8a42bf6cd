//! Expressions, and the uses of `KEYS` and `redis` that are allowed in them.

use super::{List, Parser, Value, require};
use crate::outline::Tail;
use crate::outline::lexer::Token::{self, Name, Reserved};

/// Functions of `redis` that run no command.
const HARMLESS_FIELDS: &[&str] = &[
    "acl_check_cmd",
    "breakpoint",
    "debug",
    "error_reply",
    "log",
    "replicate_commands",
    "set_repl",
    "setresp",
    "sha1hex",
    "status_reply",
];
const CONSTANT_PREFIXES: &[&str] = &["LOG_", "REDIS_VERSION", "REPL_"];

pub(super) const BINARY_OPERATORS: &[&str] = &[
    "+", "-", "*", "/", "%", "^", "..", "==", "~=", "<", "<=", ">", ">=", "and", "or",
];

impl<'a> Parser<'a> {
    pub(super) fn list(&mut self, element: fn(&mut Self) -> Option<Value<'a>>) -> Option<List<'a>> {
        let mut list = List::closed(Vec::new());
        let mut value = element(self)?;
        while self.accept(",") {
            list.fixed.push(value.first());
            value = element(self)?;
        }
        match value {
            Value::AllKeys => list.tail = Tail::Keys,
            Value::Multiple => list.tail = Tail::Unknown,
            _ => list.fixed.push(value),
        }
        Some(list)
    }

    pub(super) fn escaping_expression(&mut self) -> Option<Value<'a>> {
        self.expression()?.escape()
    }

    /// Parses an expression. Operator precedence is ignored, since the analysis treats the result of every operator as unknown.
    pub(super) fn expression(&mut self) -> Option<Value<'a>> {
        self.nested(|parser| {
            let mut value = parser.operand()?;
            while BINARY_OPERATORS
                .iter()
                .any(|operator| parser.accept(operator))
            {
                value.escape()?;
                parser.operand()?.escape()?;
                value = Value::Unknown;
            }
            Some(value)
        })
    }

    fn operand(&mut self) -> Option<Value<'a>> {
        let mut innermost = None;
        while let Reserved(operator @ ("not" | "-" | "#")) = self.token {
            innermost = Some(operator);
            self.advance();
        }
        match (innermost, self.simple()?) {
            // `#KEYS` is harmless. `#KEYS ^ x` is not, because `^` binds tighter and gets the table itself.
            (Some("#"), Value::KeyTable) if self.token != Reserved("^") => Some(Value::Unknown),
            (_, Value::KeyTable) => None,
            (Some(_), value) => value.escape().and(Some(Value::Unknown)),
            (None, value) => Some(value),
        }
    }

    fn simple(&mut self) -> Option<Value<'a>> {
        if matches!(self.token, Name(_) | Reserved("(")) {
            return self.suffixed();
        }
        match self.advance() {
            Token::String(Some(text)) => return Some(Value::Literal(text)),
            Reserved("...") => return Some(Value::Multiple),
            Token::String(None) | Token::Number | Reserved("nil" | "true" | "false") => {}
            Reserved("{") => self.table()?,
            Reserved("function") => self.function(false)?,
            _ => return None,
        }
        Some(Value::Unknown)
    }

    fn table(&mut self) -> Option<()> {
        while !self.accept("}") {
            if self.accept("[") {
                self.escaping_expression()?;
                self.expect("]")?;
                self.expect("=")?;
            } else if let Name(field) = self.token {
                self.accept_all(&[Name(field), Reserved("=")]);
            }
            self.escaping_expression()?;
            require(self.accept(",") || self.accept(";") || self.token == Reserved("}"))?;
        }
        Some(())
    }

    pub(super) fn suffixed(&mut self) -> Option<Value<'a>> {
        let mut value = self.primary()?;
        loop {
            value = if self.accept("[") {
                self.escaping_expression()?;
                self.expect("]")?;
                match value {
                    Value::KeyTable => Value::Key,
                    _ => value.escape().and(Some(Value::Field))?,
                }
            } else if self.accept(".") || self.accept(":") {
                value.escape()?;
                self.repeats_strings |= self.name()? == "rep";
                Value::Field
            } else if matches!(self.token, Token::String(_) | Reserved("(" | "{")) {
                self.call(value)?;
                Value::Multiple
            } else {
                return Some(value);
            };
        }
    }

    fn primary(&mut self) -> Option<Value<'a>> {
        if self.accept_all(&[Name("unpack"), Reserved("("), Name(self.keys)]) {
            if !self.accept(",") {
                return self.expect(")").and(Some(Value::AllKeys));
            }
            self.list(Self::escaping_expression)?;
            return self.expect(")").and(Some(Value::Multiple));
        }
        match self.advance() {
            Reserved("(") => {
                let value = self.escaping_expression()?;
                self.expect(")").and(Some(value.first()))
            }
            Name(name) if name == self.keys => Some(Value::KeyTable),
            Name("redis" | "server") => {
                self.expect(".")?;
                let field = self.name()?;
                if matches!(field, "call" | "pcall") {
                    return Some(Value::Dispatcher);
                }
                let is_constant = CONSTANT_PREFIXES.iter().any(|p| field.starts_with(p));
                (is_constant || HARMLESS_FIELDS.contains(&field)).then_some(Value::Unknown)
            }
            Name(name) => self.resolve(name),
            _ => None,
        }
    }

    fn call(&mut self, callee: Value<'a>) -> Option<()> {
        let arguments = if !self.accept("(") {
            List::closed(vec![self.simple()?])
        } else if self.accept(")") {
            List::closed(Vec::new())
        } else {
            let list = self.list(Self::escaping_expression)?;
            self.expect(")")?;
            list
        };
        if let (Value::Dispatcher, [Value::Literal(command), ..]) = (callee, &arguments.fixed[..]) {
            self.calls.push((command, arguments));
            return Some(());
        }
        callee.escape().map(drop)
    }
}
