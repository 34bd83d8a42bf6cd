//! Parses the top level of a stateless library, which may only define constants and functions, and register functions.
//!
//! Such a library cannot keep state between calls, since it has no top-level table and never reassigns a top-level local.

use super::expressions::BINARY_OPERATORS;
use super::{Parser, RECOGNISED_GLOBALS, Value, require};
use crate::outline::Outline;
use crate::outline::lexer::Token::{self, Name, Reserved};
use std::collections::BTreeSet;

pub(in crate::outline) fn parse_library(code: &[u8]) -> Option<Outline> {
    // The first pass finds the functions that Lua code refers to. The others can be called only by `FCALL`,
    // so their first parameter is certain to be the table of declared keys.
    let mut first = Parser::new(code, "");
    first.top_level(&|_| false)?;
    let used = first.scope.iter().filter(|(_, index)| first.lasting[index]);
    let used: BTreeSet<_> = used.map(|(name, _)| *name).collect();
    let mut second = Parser::new(code, "");
    second.top_level(&|name| !used.contains(name))?;
    second.finish()
}

impl<'a> Parser<'a> {
    /// Parses the top-level statements. `is_callback` tells whether the named function is called only by `FCALL`, and never from Lua.
    fn top_level(&mut self, is_callback: &dyn Fn(&str) -> bool) -> Option<()> {
        while self.token != Token::End {
            match self.advance() {
                Reserved("local") => self.definition(is_callback)?,
                Name("redis" | "server") => self.registration()?,
                _ => return None,
            }
            self.accept(";");
        }
        Some(())
    }

    fn definition(&mut self, is_callback: &dyn Fn(&str) -> bool) -> Option<()> {
        let (is_function, name) = (self.accept("function"), self.name()?);
        if is_function {
            self.declare_lasting(name)?;
            return self.top_function(is_callback(name));
        }
        self.expect("=")?;
        if self.accept("function") {
            self.top_function(is_callback(name))?;
        } else {
            self.constant()?;
        }
        self.declare_lasting(name)
    }

    fn declare_lasting(&mut self, name: &'a str) -> Option<()> {
        self.lasting.insert(self.locals.len(), false);
        self.declare(name, Value::Unknown)
    }

    fn constant(&mut self) -> Option<()> {
        loop {
            self.accept("-");
            require(matches!(
                self.advance(),
                Token::Number | Token::String(_) | Reserved("true" | "false" | "nil")
            ))?;
            if !BINARY_OPERATORS
                .iter()
                .any(|operator| self.accept(operator))
            {
                return Some(());
            }
        }
    }

    fn registration(&mut self) -> Option<()> {
        require(self.accept_all(&[Reserved("."), Name("register_function")]))?;
        if self.accept("(") {
            self.arguments(")")
        } else {
            self.expect("{")?;
            self.arguments("}")
        }
    }

    /// Parses the arguments or table fields of `register_function` up to the token `end`. They may contain no
    /// calls, so only the server receives their values.
    fn arguments(&mut self, end: &'static str) -> Option<()> {
        while !self.accept(end) {
            if let Name(field) = self.token {
                self.accept_all(&[Name(field), Reserved("=")]);
            }
            if self.accept("function") {
                self.top_function(true)?;
            } else if self.accept("{") {
                self.nested(|parser| parser.arguments("}"))?;
            } else if let Name(name) = self.token {
                require(self.scope.iter().any(|(local, _)| *local == name))?;
                self.advance();
            } else {
                self.constant()?;
            }
            require(self.accept(",") || self.accept(";") || self.token == Reserved(end))?;
        }
        Some(())
    }

    fn top_function(&mut self, is_callback: bool) -> Option<()> {
        self.may_loop |= !is_callback;
        self.expect("(")?;
        match self.token {
            Name(keys) if is_callback => {
                require(keys == "KEYS" || !RECOGNISED_GLOBALS.contains(&keys))?;
                self.keys = keys;
                self.advance();
                self.accept(",");
            }
            // Lua code may call this function with any argument, so a parameter named `KEYS` is an ordinary local here.
            Name("KEYS") => {
                return self.scoped(|parser| {
                    parser.scope.push(("KEYS", parser.locals.len()));
                    parser.locals.push(Value::Unknown);
                    parser.advance();
                    parser.accept(",");
                    parser.parameters_and_body()
                });
            }
            _ => {}
        }
        self.scoped(Self::parameters_and_body)?;
        self.keys = "";
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the analysis proves that the library keeps no state, and that each command's first argument is a declared key.
    fn is_confined(code: &str) -> bool {
        parse_library(code.as_bytes())
            .is_some_and(|outline| outline.calls().iter().all(|call| call.is_declared_key(1)))
    }

    #[test]
    fn the_analysis_accepts_functions_that_use_only_their_declared_keys() {
        for code in [
            "redis.register_function('f', function(keys) return redis.call('get', keys[1]) end)",
            "local function f(KEYS, ARGV) return redis.call('del', unpack(KEYS)) end redis.register_function('f', f)",
            "local f = function(k) for _, key in ipairs(k) do redis.call('get', key) end end server.register_function{callback = f, flags = {'no-writes'}}",
            "local TTL = 5 * 60 local function twice(n) return 2 * n end redis.register_function('f', function(k) redis.call('expire', k[1], twice(TTL)) end)",
        ] {
            assert!(is_confined(code), "{code}");
        }
    }

    #[test]
    fn the_analysis_rejects_function_libraries_that_could_keep_state_between_calls() {
        for code in [
            "local n = 0 local function f() n = n + 1 end",
            "local t = {} local function f() t[1] = 1 end",
            "local t = nil or {}",
            "local function f() function f() end end",
            "local function make() local n = 0 return function() n = n + 1 end end redis.register_function('f', make())",
            "local function make() end redis.register_function('f', make{})",
            "do local n = 0 end",
        ] {
            assert!(!is_confined(code), "{code}");
        }
    }

    #[test]
    fn the_analysis_rejects_a_function_whose_keys_argument_could_be_replaced() {
        for code in [
            "local function f(k) redis.call('get', k[1]) end local function g() f({'x'}) end",
            "local function f(KEYS) redis.call('get', KEYS[1]) f({'x'}) end",
            "local function f(k) k[1] = 'x' redis.call('get', k[1]) end",
            "local function f(k, a) k = a redis.call('get', k[1]) end",
            "local function f(k, k) redis.call('get', k[1]) end",
            "local function f(k, a) local k = a redis.call('get', k[1]) end",
            "local function f(k) table.insert(k, 1, 'x') redis.call('get', k[1]) end",
            "local function f(arg, ...) redis.call('get', arg[1]) end",
            "local function f(k, a) redis.call('get', a[1]) end",
        ] {
            assert!(!is_confined(code), "{code}");
        }
    }
}
