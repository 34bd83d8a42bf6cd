//! A single-pass recursive descent parser for Lua 5.1 that resolves names and collects `redis.call` sites. A
//! rule returns `None` to abandon the analysis.

mod expressions;
mod library;

pub(super) use library::parse_library;

use super::lexer::Token::{Name, Reserved};
use super::lexer::{Lexer, Token};
use super::{CallSite, Outline, Tail};
use std::collections::BTreeMap;

/// How deep blocks and expressions may nest.
const DEPTH_MAX: usize = 64;
/// How many locals may be in scope. It bounds the cost of resolving a name.
const SCOPE_MAX: usize = 256;

/// Globals through which a script cannot reach the table of globals, the compiler (`load`) or a metatable.
const HARMLESS_GLOBALS: &[&str] = &[
    "ARGV", "_VERSION", "assert", "bit", "cjson", "cmsgpack", "error", "ipairs", "math", "next",
    "os", "pairs", "pcall", "rawequal", "select", "string", "struct", "table", "tonumber",
    "tostring", "type", "unpack", "xpcall",
];

/// Globals that are recognised by name, so no local may shadow them.
const RECOGNISED_GLOBALS: &[&str] = &["KEYS", "ipairs", "pairs", "redis", "server", "unpack"];

pub(super) fn parse(code: &[u8]) -> Option<Outline> {
    let mut parser = Parser::new(code, "KEYS");
    parser.statements()?;
    parser.finish()
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    token: Token<'a>,
    depth: usize,
    /// The visible locals, innermost last, each with its index in `locals`.
    scope: Vec<(&'a str, usize)>,
    /// The initial value of every local declared so far. It becomes `Value::Unknown` if the local is reassigned.
    locals: Vec<Value<'a>>,
    calls: Vec<(&'a [u8], List<'a>)>,
    may_loop: bool,
    repeats_strings: bool,
    /// The name of the variable that holds the declared keys: `KEYS`, or a library function's first
    /// parameter. It is empty if there is none.
    keys: &'a str,
    /// Maps the index of each top-level local of a library to whether a function refers to it. These locals
    /// outlive a call, so they must not be reassigned.
    lasting: BTreeMap<usize, bool>,
}

impl<'a> Parser<'a> {
    fn new(code: &'a [u8], keys: &'a str) -> Self {
        let mut lexer = Lexer::new(code);
        Self {
            token: lexer.next_token(),
            lexer,
            depth: 0,
            scope: Vec::new(),
            locals: Vec::new(),
            calls: Vec::new(),
            may_loop: false,
            repeats_strings: false,
            keys,
            lasting: BTreeMap::new(),
        }
    }

    fn finish(self) -> Option<Outline> {
        require(self.token == Token::End)?;
        // Decide which locals hold keys only after the whole script is parsed. In a loop or a function, an
        // assignment later in the source can run before a use.
        let mut holds_key = Vec::new();
        for value in self.locals {
            holds_key.push(value.is_key(&holds_key));
        }
        let calls = self.calls.into_iter().map(|(command, list)| CallSite {
            command: command.into(),
            is_declared: list
                .fixed
                .iter()
                .map(|value| value.is_key(&holds_key))
                .collect(),
            tail: list.tail,
        });
        Some(Outline {
            calls: calls.collect(),
            may_loop: self.may_loop,
            repeats_strings: self.repeats_strings,
        })
    }
}

/// What the analysis knows about an expression's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value<'a> {
    /// The `KEYS` table itself. The analysis allows only `KEYS[i]` and `#KEYS`.
    KeyTable,
    /// `redis.call` or `redis.pcall`. The analysis allows it only to be called, or to initialise a local.
    Dispatcher,
    /// An element of `KEYS`, or nil.
    Key,
    /// `unpack(KEYS)`.
    AllKeys,
    /// Any other call, or `...`.
    Multiple,
    Literal(&'a [u8]),
    Local(usize),
    /// A field of anything but `KEYS` and `redis`.
    Field,
    Unknown,
}

struct List<'a> {
    fixed: Vec<Value<'a>>,
    tail: Tail,
}

impl Value<'_> {
    fn is_key(self, holds_key: &[bool]) -> bool {
        match self {
            Self::Local(index) => holds_key.get(index) == Some(&true),
            _ => self == Self::Key,
        }
    }

    /// Checks a value that is used where the analysis cannot track it. Returns `None` for `KEYS` and
    /// `redis.call`, which must stay tracked.
    fn escape(self) -> Option<Self> {
        (!matches!(self, Self::KeyTable | Self::Dispatcher)).then_some(self)
    }

    /// The value after Lua has truncated it to a single result.
    fn first(self) -> Self {
        match self {
            Self::AllKeys => Self::Key,
            Self::Multiple => Self::Unknown,
            _ => self,
        }
    }
}

impl<'a> List<'a> {
    fn closed(fixed: Vec<Value<'a>>) -> Self {
        Self {
            fixed,
            tail: Tail::Nothing,
        }
    }
}

/// Statements.
impl<'a> Parser<'a> {
    /// Parses statements, and leaves their locals in scope.
    fn statements(&mut self) -> Option<()> {
        self.nested(|parser| {
            while !parser.is_at_block_end() {
                parser.statement()?;
                parser.accept(";");
            }
            Some(())
        })
    }

    fn is_at_block_end(&self) -> bool {
        matches!(
            self.token,
            Token::End | Reserved("end" | "else" | "elseif" | "until")
        )
    }

    fn statement(&mut self) -> Option<()> {
        if matches!(self.token, Name(_) | Reserved("(")) {
            return self.call_or_assignment();
        }
        self.may_loop |= matches!(self.token, Reserved("for" | "repeat" | "while"));
        match self.advance() {
            Reserved("local") => self.local(),
            Reserved("if") => self.conditional(),
            Reserved("do") => self.body(),
            Reserved("for") => self.scoped(Self::for_loop),
            Reserved("while") => {
                self.escaping_expression()?;
                self.expect("do")?;
                self.body()
            }
            // In Lua, the `until` condition can see the locals of the loop body, so parse both in one scope.
            Reserved("repeat") => self.scoped(|parser| {
                parser.statements()?;
                parser.expect("until")?;
                parser.escaping_expression().map(drop)
            }),
            Reserved("function") => self.function_statement(),
            Reserved("return") if !self.is_at_block_end() && self.token != Reserved(";") => {
                self.list(Self::escaping_expression).map(drop)
            }
            Reserved("return" | "break") => Some(()),
            _ => None,
        }
    }

    fn body(&mut self) -> Option<()> {
        self.scoped(Self::statements)?;
        self.expect("end")
    }

    fn call_or_assignment(&mut self) -> Option<()> {
        let first = self.suffixed()?;
        if matches!(first, Value::Multiple | Value::AllKeys) {
            return Some(());
        }
        self.assign(first)?;
        while self.accept(",") {
            let target = self.suffixed()?;
            self.assign(target)?;
        }
        self.expect("=")?;
        self.list(Self::escaping_expression).map(drop)
    }

    fn assign(&mut self, target: Value<'a>) -> Option<()> {
        match target {
            Value::Local(index) if !self.lasting.contains_key(&index) => {
                self.locals[index] = Value::Unknown;
            }
            Value::Field => {}
            _ => return None,
        }
        Some(())
    }

    fn local(&mut self) -> Option<()> {
        if self.accept("function") {
            let name = self.name()?;
            self.declare(name, Value::Unknown)?;
            return self.function(false);
        }
        let names = self.names()?;
        let list = if self.accept("=") {
            self.list(Self::expression)?
        } else {
            List::closed(Vec::new())
        };
        let rest = if list.tail == Tail::Keys {
            Value::Key
        } else {
            Value::Unknown
        };
        for (index, name) in names.into_iter().enumerate() {
            self.declare(name, list.fixed.get(index).copied().unwrap_or(rest))?;
        }
        Some(())
    }

    fn conditional(&mut self) -> Option<()> {
        loop {
            self.escaping_expression()?;
            self.expect("then")?;
            self.scoped(Self::statements)?;
            match self.advance() {
                Reserved("elseif") => {}
                Reserved("else") => return self.body(),
                token => return require(token == Reserved("end")),
            }
        }
    }

    fn for_loop(&mut self) -> Option<()> {
        let names = self.names()?;
        // `ipairs` and `pairs` return their table, which would give the script an alias of `KEYS`. So they
        // may take it only in a loop header.
        let is_over_keys = ["ipairs", "pairs"].into_iter().any(|iterator| {
            self.accept_all(&[
                Reserved("in"),
                Name(iterator),
                Reserved("("),
                Name(self.keys),
                Reserved(")"),
            ])
        });
        if !is_over_keys {
            require(self.accept("=") || self.accept("in"))?;
            self.list(Self::escaping_expression)?;
        }
        self.expect("do")?;
        for (index, name) in names.into_iter().enumerate() {
            let is_key = is_over_keys && index == 1;
            self.declare(name, if is_key { Value::Key } else { Value::Unknown })?;
        }
        self.body()
    }

    fn function_statement(&mut self) -> Option<()> {
        let name = self.name()?;
        // Treat `function t.f()` as an assignment to `t`. That loses no precision, since `t` is a table and so cannot be an element of
        // `KEYS`.
        let target = self.resolve(name)?;
        self.assign(target)?;
        while self.accept(".") {
            self.name()?;
        }
        let is_method = self.accept(":");
        if is_method {
            self.name()?;
        }
        self.function(is_method)
    }

    fn function(&mut self, is_method: bool) -> Option<()> {
        self.may_loop = true;
        self.scoped(|parser| {
            if is_method {
                parser.declare("self", Value::Unknown)?;
            }
            parser.expect("(")?;
            parser.parameters_and_body()
        })
    }

    fn parameters_and_body(&mut self) -> Option<()> {
        while !self.accept(")") {
            // Lua 5.1 gives a vararg function an implicit local named `arg`.
            let name = if self.accept("...") {
                "arg"
            } else {
                self.name()?
            };
            self.declare(name, Value::Unknown)?;
            self.accept(",");
        }
        self.body()
    }
}

/// Scopes and tokens.
impl<'a> Parser<'a> {
    fn declare(&mut self, name: &'a str, value: Value<'a>) -> Option<()> {
        require(
            self.scope.len() < SCOPE_MAX
                && name != self.keys
                && !RECOGNISED_GLOBALS.contains(&name),
        )?;
        self.scope.push((name, self.locals.len()));
        self.locals.push(value);
        Some(())
    }

    fn resolve(&mut self, name: &str) -> Option<Value<'a>> {
        match self.scope.iter().rfind(|(local, _)| *local == name) {
            Some(&(_, index)) if self.locals[index] == Value::Dispatcher => Some(Value::Dispatcher),
            Some(&(_, index)) => {
                self.lasting
                    .entry(index)
                    .and_modify(|is_used| *is_used = true);
                Some(Value::Local(index))
            }
            None => HARMLESS_GLOBALS.contains(&name).then_some(Value::Unknown),
        }
    }

    fn scoped(&mut self, rule: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        let outer = self.scope.len();
        rule(self)?;
        self.scope.truncate(outer);
        Some(())
    }

    fn nested<T>(&mut self, rule: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        require(self.depth < DEPTH_MAX)?;
        self.depth += 1;
        let parsed = rule(self);
        self.depth -= 1;
        parsed
    }

    fn names(&mut self) -> Option<Vec<&'a str>> {
        let mut names = vec![self.name()?];
        while self.accept(",") {
            names.push(self.name()?);
        }
        Some(names)
    }

    fn name(&mut self) -> Option<&'a str> {
        match self.advance() {
            Name(name) => Some(name),
            _ => None,
        }
    }

    fn expect(&mut self, text: &'static str) -> Option<()> {
        require(self.accept(text))
    }

    fn accept(&mut self, text: &'static str) -> bool {
        self.accept_all(&[Reserved(text)])
    }

    /// Consumes all of `tokens`, or nothing.
    fn accept_all(&mut self, tokens: &[Token<'a>]) -> bool {
        let (mut lexer, mut token) = (self.lexer.clone(), self.token);
        for expected in tokens {
            if token != *expected {
                return false;
            }
            token = lexer.next_token();
        }
        (self.lexer, self.token) = (lexer, token);
        true
    }

    fn advance(&mut self) -> Token<'a> {
        std::mem::replace(&mut self.token, self.lexer.next_token())
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
