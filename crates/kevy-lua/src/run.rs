//! Compiles scripts, and runs a script or a function in one go.

use super::call::{self, Host};
use super::conversion::Writer;
use super::fault::{Fault, compile_error, is_counted_error};
use super::flags::{self, ScriptFlags};
use super::functions::Registered;
use super::limit::{End, WHILE_BUSY};
use super::raised::Raised;
use super::sandbox::{Vm, unmetered};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use mlua::{Function, MultiValue, Table, Value};
use std::cell::RefCell;
use std::time::Duration;

/// A script or a function that can be run on the [`Vm`] it came from.
#[derive(Debug)]
pub struct Code {
    name: String,
    function: Function,
    flags: Option<ScriptFlags>,
    is_function: bool,
}

/// How a run has ended.
#[derive(Debug)]
pub struct Ending {
    /// What became of its reply.
    pub outcome: Outcome,
    /// [`Host::attend`] has stopped it.
    pub was_killed: bool,
}

/// What became of a run's reply. An error *is counted* if it is a reply of [`Host::call`].
#[derive(Debug)]
pub enum Outcome {
    /// The result is written.
    Replied,
    /// The result is an error, and is written. Holds that error unless it is counted.
    RepliedError(Option<ErrorReply>),
    /// The script has raised an error. Nothing is written.
    Failed {
        /// What to reply.
        error: ErrorReply,
        /// Whether it is counted.
        is_counted: bool,
    },
}

impl Code {
    /// Its name in messages: a digest, or a function's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its flags; `None` for a script without a `#!` line.
    pub fn flags(&self) -> Option<ScriptFlags> {
        self.flags
    }

    /// Whether it is a function of a library.
    pub fn is_function(&self) -> bool {
        self.is_function
    }
}

impl Vm {
    /// The script `source`, which is compiled once and then kept under `digest`. `flags` are those of its first line.
    ///
    /// # Errors
    /// It does not compile, or there is no memory to keep it.
    pub fn script(
        &self,
        digest: &[u8],
        source: &[u8],
        flags: Option<ScriptFlags>,
    ) -> Result<Code, ErrorReply> {
        let function = match self.kept_script(digest) {
            Some(function) => function,
            None => self.compile_script(digest, source)?,
        };
        Ok(Code {
            name: String::from_utf8_lossy(digest).into_owned(),
            function,
            flags,
            is_function: false,
        })
    }

    fn compile_script(&self, digest: &[u8], source: &[u8]) -> Result<Function, ErrorReply> {
        let (_, code) = flags::of_script(source)?;
        let function = self
            .compile(code, "@user_script", &self.environment)
            .map_err(|error| {
                compile_error("ERR Error compiling script (new function): ", &error)
            })?;
        self.keep_script(digest, &function)
            .map_err(|error| compile_error("ERR ", &error))?;
        Ok(function)
    }

    /// A function of a library; `None` if another `Vm` has loaded it.
    pub fn function(&self, function: &Registered) -> Option<Code> {
        Some(Code {
            name: function.name.clone(),
            function: self.lua.registry_value(&function.callback).ok()?,
            flags: Some(function.flags),
            is_function: true,
        })
    }

    /// Runs `code` with these keys and other arguments. After `patience`, [`Host::attend`] is called every few milliseconds.
    pub fn execute(
        &self,
        code: &Code,
        arguments: (Args<'_>, Args<'_>),
        patience: Duration,
        host: &mut impl Host,
        reply: &mut Encoder<'_>,
    ) -> Ending {
        self.begin();
        self.limit.be_busy_after(patience);
        let returned = self.enter(code, arguments, &RefCell::new(host));
        let was_killed = self.limit.ended() == Some(End::Killed);
        let outcome = match returned {
            Ok((true, value)) => self.write_result(&value, reply),
            Ok((false, fault)) => Err(Fault::new(self, &fault)),
            Err(error) => Err(Fault::of_error(&error)),
        };
        let outcome = outcome.unwrap_or_else(|mut fault| {
            if let Some(end) = self.limit.ended() {
                fault.text = end.text().as_bytes().to_vec();
            }
            Outcome::Failed {
                is_counted: fault.is_counted,
                error: fault.reply(&code.name),
            }
        });
        self.end();
        Ending {
            outcome,
            was_killed,
        }
    }

    /// Whether the code has returned, and its result or its error.
    fn enter(
        &self,
        code: &Code,
        (keys, values): (Args<'_>, Args<'_>),
        host: &RefCell<&mut impl Host>,
    ) -> mlua::Result<(bool, Value)> {
        let borrow = || {
            host.try_borrow_mut()
                .map_err(|_| Raised::reply("ERR redis.call within redis.call"))
        };
        self.lua.scope(|scope| {
            let arguments = keys.iter().chain(values.iter());
            let bytes = arguments.map(|arg| arg.len() + 1).sum();
            let (keys, values) = unmetered(&self.lua, bytes, || {
                let (keys, values) = (self.table_of(keys)?, self.table_of(values)?);
                self.set_arguments((!code.is_function).then_some((&keys, &values)))?;
                let call = scope.create_function(|lua, values: MultiValue| {
                    call::call(*borrow()?, lua, &values, self.version.load())
                })?;
                let pcall = scope.create_function(|lua, values: MultiValue| {
                    call::pcall(*borrow()?, lua, &values, self.version.load())
                })?;
                let check = scope
                    .create_function(|_, values: MultiValue| call::check(*borrow()?, &values))?;
                let busy = scope.create_function(|_, ()| {
                    if borrow().is_ok_and(|mut host| host.attend(self.limit.elapsed())) {
                        self.limit.kill();
                    }
                    Ok(())
                })?;
                self.redis.raw_set("call", call)?;
                self.redis.raw_set("pcall", pcall)?;
                self.redis.raw_set("acl_check_cmd", check)?;
                self.lua.set_named_registry_value(WHILE_BUSY, busy)?;
                Ok((keys, values))
            })?;
            if code.is_function {
                self.call.call((&code.function, keys, values))
            } else {
                self.run.call(&code.function)
            }
        })
    }

    fn write_result(&self, value: &Value, reply: &mut Encoder<'_>) -> Result<Outcome, Fault> {
        let mark = reply.mark();
        let mut writer = Writer {
            reply,
            script_version: self.version.load(),
        };
        if let Err(error) = unmetered(&self.lua, 0, || writer.value(&self.lua, value)) {
            reply.truncate(mark);
            return Err(Fault::of_error(&error));
        }
        if let Value::Table(table) = value
            && let Ok(Value::String(text)) = table.raw_get("err")
        {
            let error = || ErrorReply::Quoting(text.as_bytes().to_vec());
            return Ok(Outcome::RepliedError(
                (!is_counted_error(table)).then(error),
            ));
        }
        Ok(Outcome::Replied)
    }

    fn table_of(&self, args: Args<'_>) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(args.len(), 0)?;
        for (index, arg) in args.iter().enumerate() {
            table.raw_set(index + 1, self.lua.create_string(arg)?)?;
        }
        Ok(table)
    }
}
